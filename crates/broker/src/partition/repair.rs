//! Replaces corrupt records by those of another replica, while the partition goes on.
//!
//! Nothing else of the log changes, so the replica keeps its role and its place in the ISR. All replicas repair one another as
//! long as each record is valid in one of them.
//!
//! A log that was opened without some of its records is *restored* in the same way, but stays out of the ISR meanwhile.

use std::{collections::BTreeSet, sync::Arc};

use futures::{future::BoxFuture, FutureExt};
use norn_core::{replica::Event, Millis};
use norn_env::{
    budget::Permit,
    clock::{self, Duration, Instant},
    task,
};
use norn_log::{LogError, LogView, Replacement};
use norn_protocol::types::{NodeId, Offset, TopicId};
use tracing::{debug, error, info, warn};

use super::{actor::Actor, replication::LogOrder, state::PartitionState};
use crate::{controller::Controller, metrics::IncompleteLog};

/// The corrupt offsets of one log that are remembered. Readers report further ones again.
pub(super) const CORRUPT_MAX: usize = 1024;
/// How long replicas that do not answer may still have the records, before readers get a final error.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause before such replicas are asked again.
const ASK_PAUSE: Duration = Duration::from_millis(100);
/// Pause before the replicas are asked again for records that none of them had.
const RETRY_PAUSE: Duration = Duration::from_secs(5);
/// Records that take longer to validate than other tasks should wait.
const VALIDATED_AT_ONCE: usize = 1 << 20;

/// The corrupt records of a partition's log.
#[derive(Default)]
pub(super) struct Repairs {
    /// Offsets of corrupt records, to be searched for in the other replicas.
    corrupt: BTreeSet<Offset>,
    /// Offsets that no replica had when it was asked last. Shared with readers.
    missing: Arc<BTreeSet<Offset>>,
    stage: Stage,
    /// Until when replicas that do not answer are waited for, in all searches since one of them had records.
    deadline: Option<Instant>,
    /// The first corrupt record that the producers' states lack.
    hidden_from: Option<Offset>,
    /// Whether idempotent producers must wait: another replica may have a record that their states lack, and a retry would
    /// duplicate it.
    pub blocks_producers: bool,
    /// The replica that had the last records.
    source: Option<NodeId>,
    /// Set from the opening of an incomplete log until it has all that its leader has.
    restoring: Option<IncompleteLog>,
    /// Whether the leader may have records that the searches since the last pause have not got.
    lacks_leaders_records: bool,
}

/// What is being done about them.
#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Searching(BoxFuture<'static, SearchEnd>),
    /// Records were found, and are not written yet.
    Repairing,
    /// No replica had the records that are left. They are searched for again after this.
    Pausing(BoxFuture<'static, SearchEnd>),
}

/// How a search ended.
pub(super) enum SearchEnd {
    /// The records at this offset are valid, or no longer in the log.
    Valid(Offset),
    Found(Box<Repair>),
    /// No other replica has them, or can be asked.
    Missing(Offset),
    /// The leader has not provided them, and may have them. Their range begins at `first`.
    NotProvided {
        offset: Offset,
        first: Offset,
        has_answered: bool,
    },
    PauseOver,
}

/// Valid records for corrupt ones.
#[derive(Debug)]
pub(super) struct Repair {
    /// The offset that was searched for.
    offset: Offset,
    replacement: Replacement,
    source: NodeId,
    /// For the memory of the records.
    _permit: Permit,
}

impl Repairs {
    /// The records at this offset are not missing, or no longer.
    fn found(&mut self, offset: Offset) {
        if self.missing.contains(&offset) {
            Arc::make_mut(&mut self.missing).remove(&offset);
        }
    }

    pub fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    pub fn is_searching(&self) -> bool {
        matches!(self.stage, Stage::Searching(_) | Stage::Pausing(_))
    }

    /// Ends the search, and frees the memory of what it has found.
    pub fn stop(&mut self) {
        self.stage = Stage::Idle;
    }

    /// Waits for the end of the search. Pending forever if there is none. Cancel-safe.
    pub async fn search_ended(&mut self) -> SearchEnd {
        let end = match &mut self.stage {
            Stage::Searching(end) | Stage::Pausing(end) => end.await,
            Stage::Idle | Stage::Repairing => std::future::pending().await,
        };
        self.stage = Stage::Idle;
        end
    }
}

impl PartitionState {
    /// The log was opened without some of its records, whose offsets follow.
    pub(super) fn begin_restoring(&mut self) {
        self.repairs.restoring = Some(IncompleteLog::new(self.metrics.clone()));
        self.step(Event::Repairing(true));
    }

    /// Ends a pause, since the missing records may have been truncated or deleted.
    pub(super) fn search_missing_now(&mut self) {
        if matches!(self.repairs.stage, Stage::Pausing(_)) {
            self.repairs.stop();
            self.search_ended(SearchEnd::PauseOver);
        }
    }

    /// Adds the offsets of corrupt records that were skipped when the producers' states were read from the log.
    pub(super) fn hide_producers(&mut self, corrupt: BTreeSet<Offset>) {
        let Some(first) = corrupt.first().copied() else { return };
        let has_others = self.other_replicas().next().is_some();
        let repairs = &mut self.repairs;
        repairs.hidden_from = Some(repairs.hidden_from.map_or(first, |hidden| hidden.min(first)));
        repairs.blocks_producers = has_others;
        self.add_corrupt(corrupt);
    }

    /// Adds offsets of corrupt records.
    pub(super) fn add_corrupt(&mut self, offsets: BTreeSet<Offset>) {
        let repairs = &mut self.repairs;
        let new = offsets.into_iter().filter(|offset| !repairs.missing.contains(offset));
        repairs.corrupt.extend(new);
        while repairs.corrupt.len() > CORRUPT_MAX {
            repairs.corrupt.pop_last();
        }
        if matches!(repairs.stage, Stage::Pausing(_)) && !repairs.corrupt.is_empty() {
            repairs.stage = Stage::Idle;
        }
        self.search_replicas();
    }

    /// The corrupt offsets that no other replica has; `None` if there is no other.
    pub(super) fn missing(&self) -> Option<Arc<BTreeSet<Offset>>> {
        self.other_replicas().next().map(|_| self.repairs.missing.clone())
    }

    fn other_replicas(&self) -> impl Iterator<Item = NodeId> + '_ {
        let replicas = self.replica.partition().into_iter().flat_map(|partition| &partition.replicas);
        replicas.copied().filter(|node| *node != self.node)
    }

    /// Searches the other replicas for the next corrupt records, unless a search is in progress.
    pub(super) fn search_replicas(&mut self) {
        // Searches go on after a move has removed the last other replica: producers may wait for their end.
        if !matches!(self.repairs.stage, Stage::Idle) || self.watched.is_empty() || self.is_offline {
            return;
        }
        let mut replicas: Vec<NodeId> = self.other_replicas().collect();
        let repairs = &mut self.repairs;
        // Until a follower has its leader's start and end, some of what it lacks may be deleted or never committed.
        let leader =
            self.replica.followed().filter(|_| repairs.is_restoring()).map(|followed| followed.leader);
        if repairs.is_restoring() && leader.is_none() && self.replica.leads_in().is_none() {
            return;
        }
        if let Some(offset) = repairs.corrupt.pop_first() {
            replicas.sort_by_key(|node| (Some(*node) != repairs.source, *node));
            let search = Search {
                controller: self.controller.clone(),
                partition: (self.id.topic_id, self.id.partition),
                replicas,
                leader,
                log: self.log_snapshot.view.clone(),
                offset,
                deadline: *repairs.deadline.get_or_insert_with(|| clock::now() + SEARCH_TIMEOUT),
            };
            repairs.stage = Stage::Searching(search.run().boxed());
            return;
        }
        (repairs.blocks_producers, repairs.deadline) = (false, None);
        if !repairs.missing.is_empty() {
            let pause = async {
                clock::sleep(RETRY_PAUSE).await;
                SearchEnd::PauseOver
            };
            repairs.stage = Stage::Pausing(pause.boxed());
        } else if repairs.hidden_from.take().is_some() {
            self.producers.all_restored();
        }
        if repairs
            .restoring
            .take_if(|_| !repairs.lacks_leaders_records || repairs.missing.is_empty())
            .is_some()
        {
            self.step(Event::Repairing(false));
        }
    }

    pub(super) fn search_ended(&mut self, end: SearchEnd) {
        let repairs = &mut self.repairs;
        match end {
            SearchEnd::Valid(offset) => repairs.found(offset),
            SearchEnd::Found(repair) => {
                repairs.found(repair.offset);
                (repairs.source, repairs.deadline) = (Some(repair.source), None);
                repairs.stage = Stage::Repairing;
                self.view_is_stale = true;
                self.log_updates.orders.push(LogOrder::Repair(repair));
                // The next search begins once the records are replaced.
                return;
            }
            SearchEnd::Missing(offset) => {
                if Arc::make_mut(&mut repairs.missing).insert(offset) {
                    error!(log = %self.id, %offset, "no other replica has the corrupt records: consumers get CORRUPT_MESSAGE");
                }
                // Followers have not got it. Another one may lead without it, and this log then loses it.
                if let Some(epoch) =
                    self.replica.leads_in().filter(|_| offset >= self.replica.bounds().high_watermark)
                {
                    self.resign(epoch, false);
                }
                self.adopt_log_start(offset);
            }
            SearchEnd::NotProvided { offset, first, has_answered } => {
                Arc::make_mut(&mut repairs.missing).insert(offset);
                repairs.lacks_leaders_records = true;
                // The leader provides committed records only, and may need this replica to commit more.
                if has_answered
                    || self.replica.followed().is_some_and(|leader| first >= leader.high_watermark)
                {
                    warn!(log = %self.id, "the lost records cannot be replaced in place: the log is copied again from offset {first} on");
                    self.step(Event::RepairFailed { from: first });
                }
            }
            SearchEnd::PauseOver => {
                (repairs.corrupt, repairs.lacks_leaders_records) = ((*repairs.missing).clone(), false);
            }
        }
        self.view_is_stale = true;
        self.search_replicas();
    }

    /// Deletes a leader's records as far as a follower has, if that includes the missing ones at `offset`. They were deleted, not lost:
    /// the checkpoint of the log start is missing or old.
    fn adopt_log_start(&mut self, offset: Offset) {
        let bounds = self.replica.bounds();
        let start = self.replica.followers_log_start().map(|start| start.min(bounds.high_watermark));
        if let Some(start) = start.filter(|start| *start > offset.max(bounds.start)) {
            self.log_updates.orders.push(LogOrder::DeleteRecords { start });
        }
    }
}

/// A search for the corrupt records at one offset.
struct Search {
    controller: Controller,
    partition: (TopicId, i32),
    replicas: Vec<NodeId>,
    /// The leader of a log that is being restored.
    leader: Option<NodeId>,
    log: LogView,
    offset: Offset,
    /// Until when replicas that do not answer are asked again.
    deadline: Instant,
}

impl Search {
    async fn run(self) -> SearchEnd {
        let Search { controller, partition: (topic, index), replicas, leader, log, offset, deadline } = self;
        let range = match log.corrupt_range(offset).await {
            Ok(Some(range)) => range,
            Ok(None) => return SearchEnd::Valid(offset),
            Err(error) => {
                debug!(%offset, "cannot search for corrupt records: {error}");
                return SearchEnd::Missing(offset);
            }
        };
        // The others may have deleted what precedes the log start within its batch.
        let from = range.first.max(log.start);
        let (mut unanswered, mut leader_has_others) = (replicas, false);
        loop {
            for node in std::mem::take(&mut unanswered) {
                let Some((batches, permit)) = controller.read_replica(node, topic, index, from).await else {
                    unanswered.push(node);
                    continue;
                };
                let is_long = batches.len() > VALIDATED_AT_ONCE;
                if let Some(replacement) = task::compute(is_long, || log.replacement(&range, &batches)) {
                    let repair = Repair { offset, replacement, source: node, _permit: permit };
                    return SearchEnd::Found(Box::new(repair));
                }
                leader_has_others |= Some(node) == leader && !batches.is_empty();
            }
            let is_leader_silent = leader.is_some_and(|leader| unanswered.contains(&leader));
            if leader_has_others || is_leader_silent && clock::now() >= deadline {
                return SearchEnd::NotProvided {
                    offset,
                    first: range.first,
                    has_answered: leader_has_others,
                };
            }
            if unanswered.is_empty() || clock::now() >= deadline {
                return SearchEnd::Missing(offset);
            }
            task::wait(|| "the replicas of corrupt records to answer".into(), clock::sleep(ASK_PAUSE)).await;
        }
    }
}

impl Actor {
    /// Writes valid records in place of corrupt ones.
    pub(super) async fn repair(&mut self, repair: Repair) -> Result<(), LogError> {
        let Repair { offset, replacement, source, _permit } = repair;
        let (next, headers) = (replacement.next_offset(), replacement.headers());
        let Some(repaired) = self.state.serve_during(self.log.repair(replacement)).await else {
            return Ok(());
        };
        let state = &mut self.state;
        state.repairs.stage = Stage::Idle;
        if repaired? {
            norn_env::sometimes!("corrupt records replaced by those of another replica");
            info!(log = %state.id, %next, %source, "replaced corrupt records by those of another replica");
            let hidden_from = state.repairs.hidden_from;
            for header in
                headers.iter().filter(|header| hidden_from.is_some_and(|at| at <= header.base_offset))
            {
                state.producers.restore(header, Millis(clock::wall_ms()));
            }
            state.log_changed(&self.log);
            // The replacement may be for a part of them.
            state.repairs.corrupt.insert(next);
        } else {
            // The log has changed since the search.
            state.repairs.corrupt.insert(offset);
        }
        state.search_replicas();
        Ok(())
    }
}
