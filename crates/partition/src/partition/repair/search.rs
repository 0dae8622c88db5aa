//! One search of the other replicas for the records that are corrupt here.

use norn_core::repair::Search;
use norn_env::{
    budget::Permit,
    clock::{self, Duration},
    task,
    watched_task::WatchedTask,
};
use norn_log::{CleaningStep, CorruptRange, LogView, Replacement, RewriteError};
use norn_node::{
    controller::Controller,
    rpc::{ReadRecordsRequest, ReadRecordsResponse},
};
use norn_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionId};
use tracing::debug;

/// Pause before replicas that do not answer are asked again.
const ASK_PAUSE: Duration = Duration::from_millis(100);
/// How long another replica may take to read the records.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// The additional time that a search waits for a replica that has the records but must compact them first.
const CLEANING_TIMEOUT: Duration = Duration::from_secs(300);
/// Validating more bytes than this is a long computation, so the thread's other tasks move to another thread.
const LONG_VALIDATION_BYTES: usize = 1 << 20;

/// How a search ended.
pub(in crate::partition) enum SearchEnd {
    /// The records at this offset are valid, or no longer in the log.
    Valid(Offset),
    Found(Box<Repair>),
    Rewritten(Box<Rewrite>),
    /// Another replica has the records, and their segment can be rewritten once it is closed and committed. Or the leader has
    /// deleted them, and this replica is about to do the same.
    Later {
        offset: Offset,
        needs_roll: bool,
    },
    /// No other replica has the records, or can be asked.
    Missing {
        offset: Offset,
        /// The offset from which the replicas were asked to read.
        from: Offset,
    },
    /// The leader has not provided the records, and may have them. Their range begins at `first`.
    NotProvided {
        offset: Offset,
        first: Offset,
        has_answered: bool,
    },
    PauseOver,
}

/// Valid records that replace corrupt ones.
#[derive(Debug)]
pub(in crate::partition) struct Repair {
    /// The offset that was searched for.
    pub offset: Offset,
    pub replacement: Replacement,
    /// The part of the corrupt range that the replacement does not cover.
    pub rest: Option<CorruptRange>,
    pub source: NodeId,
    /// Covers the memory of the records.
    pub _permit: Permit,
}

/// A new generation of the segment with the corrupt records.
#[derive(Debug)]
pub(in crate::partition) struct Rewrite {
    /// The offset that was searched for.
    pub offset: Offset,
    /// The first offset of its corrupt range.
    pub first: Offset,
    /// The log when the search began.
    pub view: LogView,
    pub step: CleaningStep,
    /// The source's highest sparse end, below which compaction may have removed records. This log inherits it with the records.
    pub sparse_end: Offset,
    /// Whether the source's records have to be cleaned again, although they lie below this log's cleaned offset.
    pub is_dirty: bool,
    pub source: NodeId,
}

/// A log with corrupt records, at the start of a search.
pub(in crate::partition) struct Searcher {
    pub controller: Controller,
    pub partition: PartitionId,
    pub log: LogView,
    pub high_watermark: Offset,
    /// Whether compaction has touched the log, so that other replicas may have other batches.
    pub is_sparse: bool,
    /// The log has been cleaned, or has copied cleaned records, below this offset.
    pub sparse_end: Offset,
    /// The remainder of the last repair's corrupt range. Without it, each replacement would scan the whole range again to find
    /// its end.
    pub rest: Option<CorruptRange>,
}

/// One replica's response in a search.
enum SearchResponse {
    End(SearchEnd),
    Silence,
    /// The replica must first compact its log as far as this log is compacted.
    Cleaning,
    /// The replica lacks the records too.
    Nothing,
    /// The leader has deleted the records, or keeps them only in the object store.
    Deleted,
    /// The replica's batches do not fit into the corrupt range.
    Others,
    /// The batches fit only into a new generation of the segment, which cannot be written yet.
    TooEarly,
}

impl Searcher {
    pub async fn run(self, search: Search) -> SearchEnd {
        let _watched_task = WatchedTask::about("repair", || self.partition);
        let Search { offset, replicas, leader, deadline } = search;
        let found = match self.rest.clone().filter(|rest| rest.first == offset && offset >= self.log.start) {
            Some(rest) => Ok(Some(rest)),
            None => self.log.corrupt_range(offset).await,
        };
        let range = match found {
            Ok(Some(range)) => range,
            Ok(None) => return SearchEnd::Valid(offset),
            Err(error) => {
                debug!(%offset, "cannot search for corrupt records: {error}");
                return SearchEnd::Missing { offset, from: offset.max(self.log.start) };
            }
        };
        let mut unanswered = replicas;
        let mut leader_has_others = false;
        let mut is_too_early = false;
        let mut is_deleted = false;
        loop {
            let mut deadline = deadline;
            let mut is_cleaning = false;
            for node in std::mem::take(&mut unanswered) {
                match self.ask(node, offset, &range).await {
                    SearchResponse::End(end) => return end,
                    response @ (SearchResponse::Silence | SearchResponse::Cleaning) => {
                        is_cleaning |= matches!(response, SearchResponse::Cleaning);
                        unanswered.push(node);
                    }
                    SearchResponse::Nothing => {}
                    SearchResponse::Deleted => is_deleted = true,
                    response @ (SearchResponse::Others | SearchResponse::TooEarly) => {
                        is_too_early |= matches!(response, SearchResponse::TooEarly);
                        leader_has_others |= Some(node) == leader;
                    }
                }
            }
            if is_cleaning {
                deadline += CLEANING_TIMEOUT;
            }

            let is_overdue = clock::now() >= deadline;
            if leader_has_others || (is_overdue && leader.is_some_and(|leader| unanswered.contains(&leader)))
            {
                return SearchEnd::NotProvided {
                    offset,
                    first: range.first,
                    has_answered: leader_has_others,
                };
            }
            if is_overdue || (unanswered.is_empty() && !is_too_early && !is_deleted) {
                return SearchEnd::Missing { offset, from: range.first.max(self.log.start) };
            }
            task::wait(|| "the replicas of corrupt records to answer".into(), clock::sleep(ASK_PAUSE)).await;
            if is_too_early {
                let needs_roll = self.log.segments.last().is_some_and(|active| active.base() <= range.first);
                return SearchEnd::Later { offset, needs_roll };
            }
            if is_deleted {
                // Only a new search sees the log start offset that this replica takes from its leader.
                norn_env::sometimes!("rare: leader has deleted the records of a repair");
                return SearchEnd::Later { offset, needs_roll: false };
            }
        }
    }

    async fn ask(&self, node: NodeId, offset: Offset, range: &CorruptRange) -> SearchResponse {
        let log = &self.log;
        // The other replicas may have deleted the records of this batch that precede the log start offset.
        let from = range.first.max(log.start);
        // Uncommitted batches may only replace the originals in place, where the epoch of each batch is checked.
        let epoch = if range.first >= self.sparse_end { log.epochs.epoch_at(from) } else { None };
        let Some((read, permit)) = self.read(node, from, epoch, range).await else {
            return SearchResponse::Silence;
        };
        if read.is_deleted {
            return SearchResponse::Deleted;
        }
        if read.batches.is_empty() {
            return if read.is_cleaning { SearchResponse::Cleaning } else { SearchResponse::Nothing };
        }

        let is_long = read.batches.len() > LONG_VALIDATION_BYTES;
        // This replica derived its state from the original batches. The source's batches equal them only if no cleaner has
        // touched them on either replica.
        let is_original = range.first >= self.sparse_end.max(Offset(read.sparse_end));
        let fitting = || is_original.then(|| log.replacement(range, &read.batches)).flatten();
        if let Some(replacement) = task::compute(is_long && is_original, fitting) {
            let rest = replacement.rest_of(range);
            let repair = Repair { offset, replacement, rest, source: node, _permit: permit };
            return SearchResponse::End(SearchEnd::Found(Box::new(repair)));
        }
        if !self.is_sparse && read.sparse_end == 0 {
            return SearchResponse::Others;
        }
        if !log.can_rewrite(range, self.high_watermark) {
            return SearchResponse::TooEarly;
        }
        drop((read, permit));
        self.rewrite(node, offset, range).await.unwrap_or_else(|cause| {
            debug!(%offset, "cannot rewrite the segment with corrupt records: {cause}");
            SearchResponse::Others
        })
    }

    /// Writes a copy of the segment with the batches of `source` in place of the corrupt range.
    async fn rewrite(
        &self,
        source: NodeId,
        offset: Offset,
        range: &CorruptRange,
    ) -> Result<SearchResponse, RewriteError> {
        let mut rewriter = self.log.repair_by_rewrite(range).await?;
        let mut sparse_end = Offset::ZERO;
        let mut is_dirty = false;
        while let Some(from) = rewriter.wanted() {
            let Some((read, _permit)) = self.read(source, from, None, range).await else {
                rewriter.abandon().await;
                return Ok(SearchResponse::Silence);
            };
            if read.is_cleaning || !rewriter.add(&read.batches).await? {
                rewriter.abandon().await;
                return Ok(if read.is_cleaning { SearchResponse::Cleaning } else { SearchResponse::Others });
            }
            sparse_end = sparse_end.max(Offset(read.sparse_end));
            is_dirty |= read.is_less_cleaned;
        }

        let rewrite = Rewrite {
            offset,
            first: range.first,
            view: self.log.clone(),
            step: rewriter.finish().await?,
            sparse_end,
            is_dirty,
            source,
        };
        Ok(SearchResponse::End(SearchEnd::Rewritten(Box::new(rewrite))))
    }

    /// Reads batches from another replica. `None` if the replica cannot answer now. The permit covers the memory of the batches.
    async fn read(
        &self,
        node: NodeId,
        from: Offset,
        epoch: Option<LeaderEpoch>,
        range: &CorruptRange,
    ) -> Option<(ReadRecordsResponse, Permit)> {
        let cleaned = self.log.cleaned_for_repair(range).0;
        let request = ReadRecordsRequest {
            topic: self.partition.topic.0.as_bytes().to_vec(),
            partition: self.partition.index.0,
            offset: from.0,
            cleaned,
            leader_epoch: epoch.map(|epoch| epoch.0),
            everywhere: self.log.cleaning.notes.everywhere.0,
        };
        let read = self.controller.calls().call_with_permit(node, request, clock::now() + READ_TIMEOUT).await;
        read.ok().and_then(|(response, permit)| Some((response, permit?)))
    }
}
