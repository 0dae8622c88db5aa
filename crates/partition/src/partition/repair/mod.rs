//! Replaces corrupt records with copies from another replica, while the partition keeps serving. [`norn_core::repair`] decides
//! what to search for. This module runs the searches, one at a time, and the pauses between them.

pub(super) mod refetch;
pub(super) mod search;

use std::{collections::BTreeSet, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use norn_core::{
    repair::{CorruptRecords, Loss, Next, Restored, must_copy_again},
    replica::Replica,
};
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_log::{CorruptRange, LogView};
use norn_node::metrics::GaugeShare;
use norn_protocol::types::Offset;
use tracing::{error, warn};

use self::search::{Repair, Rewrite, SearchEnd, Searcher};
use super::context::PartitionContext;

/// Pause before the replicas are asked again for records that none of them had.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// A partition's corrupt records, and the search for their replacements.
#[derive(Default)]
pub(super) struct Repairs {
    records: CorruptRecords,
    stage: Stage,
    /// Counts the log in the metrics while it is being restored.
    incomplete: Option<GaugeShare>,
    /// The first repaired offset that the producer state does not include. A single replay follows all repairs, because
    /// separate replays would read the same log.
    unreplayed: Option<Offset>,
    /// The remainder of the last repair's corrupt range, kept until the next search.
    rest: Option<Box<CorruptRange>>,
}

/// The stage of the repair of the corrupt records.
#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    /// The search has its own task, since its computations would delay all partitions of the shard.
    Searching(task::Handle<SearchEnd>),
    /// Records were found, and are not written or replayed yet.
    Repairing,
    /// No replica had the remaining records, or a replay could not read the log. Both are repeated after this pause.
    Pausing(BoxFuture<'static, SearchEnd>),
}

/// The action that the partition must take after a search.
pub(super) enum Consequence {
    Replace(Box<Repair>),
    Rewrite(Box<Rewrite>),
    /// The active segment has to be closed before it can be rewritten.
    Roll,
    Lost(Loss),
    /// The follower truncates its log, and gets the records from its leader.
    CopyAgain {
        from: Offset,
    },
}

impl Repairs {
    /// Records that the log was opened without some of its records. Their offsets are added afterwards.
    pub fn begin_restoring(&mut self, context: &PartitionContext) {
        self.records.begin_restoring();
        self.incomplete = Some(GaugeShare::new(&context.metrics.incomplete_logs, 1));
    }

    pub fn is_restoring(&self) -> bool {
        self.records.is_restoring()
    }

    /// See [`CorruptRecords::blocks_producers`].
    pub fn blocks_producers(&self) -> bool {
        self.records.blocks_producers() || self.unreplayed.is_some()
    }

    /// Returns the first corrupt offset whose repair blocks producers. It may hide a marker, so `read_committed` consumers wait
    /// too.
    pub fn awaited(&self) -> Option<Offset> {
        if !self.blocks_producers() {
            return None;
        }
        self.records.hidden_from()
    }

    /// Returns the first offset whose batch the producer state may not include.
    pub fn hidden_from(&self) -> Option<Offset> {
        self.records.hidden_from()
    }

    /// Records that the batches from `first` onward need a replay. Returns false if that was already known.
    pub fn need_replay(&mut self, first: Offset) -> bool {
        let is_news = self.unreplayed.is_none_or(|known| first < known);
        if is_news {
            self.unreplayed = Some(first);
        }
        is_news
    }

    /// Starts the replay if nothing is left to search for, and returns whether it did. No search starts until
    /// [`Repairs::replayed`] is called.
    pub fn begin_replay(&mut self) -> bool {
        let is_searched = matches!(self.stage, Stage::Idle) && !self.records.has_unsearched();
        let is_due = is_searched && self.unreplayed.is_some();
        if is_due {
            self.stage = Stage::Repairing;
        }
        is_due
    }

    pub fn replayed(&mut self) {
        self.unreplayed = None;
        self.stage = Stage::Idle;
    }

    /// Records that a replacement that ends at `next` was written. It may cover only part of the corrupt range.
    pub fn replaced(&mut self, next: Offset, rest: Option<CorruptRange>) {
        self.records.search_again(next);
        self.rest = rest.map(Box::new);
    }

    /// Returns whether the producer state may not include the batch at this offset.
    pub fn is_hidden(&self, offset: Offset) -> bool {
        self.records.hidden_from().is_some_and(|first| first <= offset)
    }

    /// Returns the corrupt offsets of which no other replica has a valid copy, or `None` if there is no other replica.
    pub fn missing(&self, context: &PartitionContext, replica: &Replica) -> Option<Arc<BTreeSet<Offset>>> {
        context.other_replicas(replica).next().map(|_| self.records.missing().clone())
    }

    pub fn is_searching(&self) -> bool {
        matches!(self.stage, Stage::Searching(_) | Stage::Pausing(_))
    }

    /// Whether records are lost or corrupt that another replica may have.
    pub fn is_active(&self) -> bool {
        self.is_restoring() || !matches!(self.stage, Stage::Idle)
    }

    /// Asserts the invariants that hold while the log has no running or pending operation.
    pub fn assert_at_rest(&self) {
        assert!(
            !matches!(self.stage, Stage::Repairing),
            "the repairing stage may last only while a requested repair is pending"
        );
        assert_eq!(
            self.incomplete.is_some(),
            self.is_restoring(),
            "the metrics must count the log as incomplete exactly while it is being restored"
        );
    }

    pub fn is_pausing(&self) -> bool {
        matches!(self.stage, Stage::Pausing(_))
    }

    /// Ends the search, and frees the memory of what it has found.
    pub fn stop(&mut self) {
        self.stage = Stage::Idle;
    }

    /// Records that the corrupt record at `first` was skipped when the producer state was read from the log.
    pub fn hide(&mut self, context: &PartitionContext, replica: &Replica, first: Offset) {
        self.records.hide(first, context.other_replicas(replica).next().is_some());
    }

    /// Adds offsets of corrupt records.
    pub fn add(&mut self, offsets: BTreeSet<Offset>) {
        self.records.add(offsets);
        if self.is_pausing() && self.records.has_unsearched() {
            self.stage = Stage::Idle;
        }
    }

    /// See [`CorruptRecords::search_again`].
    pub fn search_again(&mut self, offset: Offset) {
        self.records.search_again(offset);
    }

    /// Searches the other replicas for the next corrupt records, unless a search is in progress.
    pub fn search(&mut self, context: &PartitionContext, replica: &Replica, log: &LogView) -> Restored {
        let rest = self.rest.take().map(|rest| *rest);
        if !matches!(self.stage, Stage::Idle) {
            return Restored::default();
        }
        match self.records.plan(replica, context.other_replicas(replica).collect(), clock::now()) {
            Next::Wait => Restored::default(),
            Next::Search(search) => {
                let searcher = Searcher {
                    controller: context.controller.clone(),
                    partition: context.id.partition_id(),
                    log: log.clone(),
                    high_watermark: replica.bounds().high_watermark,
                    is_sparse: replica.cleaned().is_any(),
                    sparse_end: replica.cleaned().sparse_end,
                    rest,
                };
                let name = format!("repair of {}", context.id);
                self.stage = Stage::Searching(task::spawn(name, searcher.run(search)));
                Restored::default()
            }
            Next::End(restored) => {
                if !self.records.missing().is_empty() {
                    self.pause();
                }
                if restored.log {
                    self.incomplete = None;
                }
                restored
            }
        }
    }

    /// Repeats the searches for missing records, and a replay that is still due, after a pause.
    pub fn pause(&mut self) {
        let pause = async {
            clock::sleep(RETRY_PAUSE).await;
            SearchEnd::PauseOver
        };
        self.stage = Stage::Pausing(pause.boxed());
    }

    /// Waits for the end of the search. Pending forever if there is none. Cancel-safe.
    pub async fn search_ended(&mut self) -> SearchEnd {
        let end = match &mut self.stage {
            Stage::Searching(search) => search.await.ok(),
            Stage::Pausing(pause) => Some(pause.await),
            Stage::Idle | Stage::Repairing => std::future::pending().await,
        };
        self.stage = Stage::Idle;
        match end {
            Some(end) => end,
            // A task whose handle is kept is cancelled only when the runtime shuts down.
            None => std::future::pending().await,
        }
    }

    /// Processes the result of a search.
    pub fn conclude(
        &mut self,
        context: &PartitionContext,
        replica: &Replica,
        end: SearchEnd,
    ) -> Option<Consequence> {
        match end {
            SearchEnd::Valid(offset) => self.records.remove(offset),
            SearchEnd::Found(repair) => {
                self.records.found(repair.offset, repair.source);
                // The next search begins once the records are replaced.
                self.stage = Stage::Repairing;
                return Some(Consequence::Replace(repair));
            }
            SearchEnd::Rewritten(rewrite) => {
                self.records.found(rewrite.offset, rewrite.source);
                self.stage = Stage::Repairing;
                return Some(Consequence::Rewrite(rewrite));
            }
            SearchEnd::Later { offset, needs_roll } => {
                self.records.search_again(offset);
                return needs_roll.then_some(Consequence::Roll);
            }
            // The search used an earlier view of the log, and asked for records that have been deleted since.
            SearchEnd::Missing { offset, from } if from < replica.bounds().start => {
                norn_env::sometimes!("rare: records deleted during their repair");
                self.records.search_again(offset);
            }
            SearchEnd::Missing { offset, .. } => {
                if self.records.mark_missing(offset) {
                    error!(
                        code = "repair-impossible",
                        log = %context.id, %offset,
                        "no other replica has an intact copy of the corrupt records: consumers get \
                         CORRUPT_MESSAGE"
                    );
                }
                return Some(Consequence::Lost(Loss::at(offset, replica)));
            }
            SearchEnd::NotProvided { offset, first, has_answered } => {
                self.records.not_provided(offset);
                if must_copy_again(first, has_answered, replica) {
                    warn!(
                        log = %context.id,
                        "the lost records cannot be replaced in place: the log is copied again from offset \
                         {first} onward"
                    );
                    return Some(Consequence::CopyAgain { from: first });
                }
            }
            SearchEnd::PauseOver => self.records.pause_ended(),
        }
        None
    }
}
