//! A cursor tracks how far one partition has been copied, and what to do next.
//!
//! A cursor first reads its position from the local log, checks it against the source's leader, and then advances with each
//! fetch. It does not wait for its appends. After a failure at the source it repeats the check, and after a local failure it
//! reads the log again.

mod invariants;

use std::sync::Arc;

use norn_core::mirror::{
    Continuity, ConvertError, Converted, Position, Run, SourceLog,
    remedy::{Attempts, Diagnosis, Remedy},
    skip_to,
};
use norn_env::backoff::Backoff;
use norn_env::clock::{self, Duration, Instant};
use norn_env::stall::{Awaited, Kind, Work};
use norn_protocol::{
    ErrorCode,
    types::{Offset, PartitionId, PartitionIndex},
};
use tracing::{debug, warn};

use super::{
    exchange::{RequestedPartition, SourceResponse},
    failure::Failure,
    leaders::{Leader, Original, Suspicion},
    local::Local,
    progress::{Counts, Progress},
};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// An error that needs the operator is retried after two sync intervals, but within these bounds.
const SLOW_PAUSE_MIN: Duration = Duration::from_secs(1);
const SLOW_PAUSE_MAX: Duration = Duration::from_secs(10);
/// The maximum number of uncommitted appends per partition. More would only wait in its queue, and make the writes smaller.
const APPENDS_MAX: usize = 16;

/// The sequence number of an operation that a copier starts. A cursor uses it to ignore results that it no longer waits for.
pub(super) type OperationId = u64;

#[derive(Clone, PartialEq)]
enum Stage {
    Unchecked,
    Checked,
    /// The topic must halt for this reason, if the leader that caused the suspicion is the current one.
    Suspected(Arc<str>),
}

/// The request that a cursor needs to send to its leader at the source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    Check,
    Fetch,
    /// The cursor needs nothing until some of its appends are committed.
    Space,
}

pub(super) struct Cursor {
    pub local: Local,
    pub original: Original,
    /// The position after all appends under way; `None` until it is read from the log.
    at: Option<Position>,
    /// The read that determined the position on which the appends build.
    read: Option<OperationId>,
    appends: usize,
    append_bytes: u64,
    leader: Option<Leader>,
    stage: Stage,
    exchange: Option<OperationId>,
    /// The last exchange during which the source reported another leader or epoch.
    pub outdated: Option<OperationId>,
    /// The last exchange that brought records. Partitions with an earlier one come first in a fetch.
    pub served: OperationId,
    /// The maximum number of partitions in a fetch that includes this one. It is halved repeatedly to find the partition whose
    /// batch makes responses too large.
    pub group_max: usize,
    source_start: Offset,
    /// The source's log end at the last check.
    checked_end: Offset,
    pub is_trimming: bool,
    attempts: Attempts,
    backoff: Backoff,
    slow_pause: Duration,
    retry_at: Instant,
    failing_since: Option<Instant>,
    /// Whether the local log has rejected an append and has committed nothing since.
    is_rejected: bool,
    progress: Progress,
    counts: Counts,
}

impl Cursor {
    pub fn new(local: Local, original: Original, sync_interval: Duration) -> Cursor {
        Cursor {
            local,
            original,
            at: None,
            read: None,
            appends: 0,
            append_bytes: 0,
            leader: None,
            stage: Stage::Unchecked,
            exchange: None,
            outdated: None,
            served: 0,
            group_max: usize::MAX,
            source_start: Offset::ZERO,
            checked_end: Offset::ZERO,
            is_trimming: false,
            attempts: Attempts::default(),
            backoff: BACKOFF,
            slow_pause: (sync_interval * 2).clamp(SLOW_PAUSE_MIN, SLOW_PAUSE_MAX),
            retry_at: clock::now(),
            failing_since: None,
            is_rejected: false,
            progress: Progress::default(),
            counts: Counts::default(),
        }
    }

    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    pub fn take_counts(&mut self) -> Counts {
        std::mem::take(&mut self.counts)
    }

    pub fn failing_since(&self) -> Option<Instant> {
        self.failing_since
    }

    pub fn lag(&self) -> i64 {
        self.progress
            .source_end
            .map_or(0, |end| (end.0 - self.local.partition.view().high_watermark.0).max(0))
    }

    /// Whether the source has committed records that are not fetched.
    pub fn is_behind(&self) -> bool {
        self.at.map(|at| at.end) < self.progress.source_stable
    }

    /// Returns whether the position has to be read now, under this operation id.
    pub fn begin_read(&mut self, operation_id: OperationId, now: Instant) -> bool {
        // An append of an earlier cursor, or the tier, may have moved the end. With an idle source no append would reveal that.
        if self.appends == 0 && self.at.is_some_and(|at| at.end != self.local.partition.view().log.end) {
            self.at = None;
            self.read = None;
            self.exchange = None;
            self.stage = Stage::Unchecked;
        }
        let is_due = self.read.is_none() && self.retry_at <= now;
        self.read = self.read.or(is_due.then_some(operation_id));
        is_due
    }

    pub fn read_id(&self) -> Option<OperationId> {
        self.read
    }

    pub fn located(&mut self, position: Result<Position, ErrorCode>) {
        match position {
            Ok(position) => self.at = Some(position),
            Err(code) => self.log_failed(code),
        }
    }

    pub fn broker(&self) -> Option<i32> {
        self.leader.map(|leader| leader.broker)
    }

    pub fn needs_leader(&self, now: Instant) -> bool {
        self.leader.is_none() && self.retry_at <= now
    }

    /// Updates the cursor's leader from a lookup.
    pub fn learn_leader(&mut self, said: Result<Leader, Failure>) {
        match (self.leader, said) {
            (Some(known), Ok(leader)) if !leader.replaces(known) => {}
            (_, Ok(leader)) => {
                self.leader = Some(leader);
                self.stage = Stage::Unchecked;
                self.outdated = self.exchange.or(self.outdated);
                self.exchange = None;
            }
            (None, Err(failure)) => self.source_failed(failure),
            (Some(_), Err(_)) => {}
        }
    }

    pub fn need(&self, window_bytes: u64, now: Instant) -> Option<Need> {
        match self.stage {
            _ if self.at.is_none() || self.exchange.is_some() || now < self.retry_at => None,
            Stage::Suspected(_) => None,
            _ if self.appends >= APPENDS_MAX || self.append_bytes >= window_bytes => Some(Need::Space),
            Stage::Unchecked => Some(Need::Check),
            Stage::Checked => Some(Need::Fetch),
        }
    }

    pub fn begin_exchange(&mut self, operation_id: OperationId) -> Option<RequestedPartition> {
        let id = PartitionId::new(self.local.partition.topic_id(), PartitionIndex(self.original.index));
        let at = self.at?;
        let leader = self.leader?;
        self.exchange = Some(operation_id);
        Some(RequestedPartition { id, original: self.original.clone(), leader_epoch: leader.epoch, at })
    }

    pub fn exchange_id(&self) -> Option<OperationId> {
        self.exchange
    }

    /// Returns whether the cursor has waited for this exchange.
    pub fn end_exchange(&mut self, operation_id: OperationId) -> bool {
        self.exchange.take_if(|awaited| *awaited == operation_id).is_some()
    }

    /// Processes the source's response for the position `at`, and returns the runs of batches to append.
    pub fn answered(&mut self, mirror: &str, at: Position, response: SourceResponse) -> Vec<Run> {
        let converted = match response {
            SourceResponse::Nothing => return vec![],
            SourceResponse::Failed(error) => {
                self.source_failed(Failure::for_partition(mirror, &error));
                return vec![];
            }
            SourceResponse::Log { log, .. } => self.compare(at, log),
            SourceResponse::Records { start, last_stable, high_watermark, converted } => {
                self.source_start = start;
                self.group_max = usize::MAX;
                self.progress.source_stable = Some(last_stable);
                self.progress.source_end = Some(high_watermark);
                self.progress.contact_at = Some(clock::now());
                // A response may omit this partition for lack of space. That does not prove that a persistent error has ended.
                let is_left_out = at.end < last_stable
                    && converted.as_ref().is_ok_and(|converted| converted.runs.is_empty());
                let may_still_fail = is_left_out && self.attempts.has_lasting();
                // An append that timed out may have succeeded. In that case no later append comes to prove that the log works.
                let log_works =
                    !self.is_rejected || self.local.partition.view().high_watermark >= last_stable;
                if converted.is_ok() && !may_still_fail && log_works {
                    self.recovered();
                }
                converted
            }
        };
        match converted {
            Ok(Converted { runs, next }) => {
                self.at = Some(next);
                self.appends += runs.len();
                self.append_bytes += runs.iter().map(|run| run.bytes.len() as u64).sum::<u64>();
                return runs;
            }
            Err(error) => {
                let diagnosis = Diagnosis::of_conversion(&error, self.checked_end);
                self.source_failed(Failure::new(&format!("at offset {}, {error}", at.end), diagnosis));
            }
        }
        vec![]
    }

    fn compare(&mut self, at: Position, log: SourceLog) -> Result<Converted, ConvertError> {
        self.checked_end = log.end;
        match log.continuity(at) {
            Continuity::Continues => self.stage = Stage::Checked,
            Continuity::Diverged(from) => self.suspect(format!(
                "the source has diverged: {} is copied up to offset {}, and the source has lost or replaced offset {from}",
                self.local, at.end
            )),
            Continuity::StartsLater => {
                norn_env::sometimes!("mirror skips what its source has deleted");
                let gap = skip_to(at, log.start)?;
                // Records that the source deleted before copying began do not count as lost. That gap is filled in multiples of
                // 2^31 offsets.
                if at.end.0 % (1 << 31) != 0 || self.progress.contact_at.is_some() {
                    warn!(
                        partition = %self.local,
                        "the source deleted the offsets from {} to {} before they were copied",
                        at.end,
                        gap.next.end
                    );
                    let skipped = gap.next.end.0.abs_diff(at.end.0);
                    self.progress.skipped += skipped;
                    self.counts.skipped += skipped;
                }
                self.source_start = log.start;
                if gap.next.end == log.start {
                    self.stage = Stage::Checked;
                }
                return Ok(gap);
            }
        }
        Ok(Converted { runs: vec![], next: at })
    }

    /// Records that one of the runs from [`Cursor::answered`] was committed or has failed.
    pub fn appended(&mut self, bytes: u64, records: u64, result: Result<(), ErrorCode>) {
        if let Err(code) = result {
            return self.log_failed(code);
        }
        self.appends -= 1;
        self.append_bytes -= bytes;
        self.counts.bytes += bytes;
        self.counts.records += records;
        if self.is_rejected && self.stage == Stage::Checked {
            self.recovered();
        }
    }

    /// Returns the offset to which the log start offset must advance: the source's start offset, capped at the committed end of
    /// the log.
    pub fn next_start(&self) -> Option<Offset> {
        let view = self.local.partition.view();
        Some(self.source_start.min(view.high_watermark))
            .filter(|start| *start > view.log_start && !self.is_trimming)
    }

    /// Returns the reason to halt the topic, if it is time to confirm that reason with the source.
    pub fn take_suspicion(&mut self, now: Instant) -> Option<Suspicion> {
        let Stage::Suspected(reason) = self.stage.clone() else { return None };
        if now < self.retry_at {
            return None;
        }
        let leader = self.leader?;
        self.retry_at = now + self.backoff.next_pause();
        Some(Suspicion {
            topic: self.local.partition.topic_id(),
            original: self.original.clone(),
            leader,
            reason,
        })
    }

    pub fn source_failed(&mut self, failure: Failure) {
        let remedy = self.attempts.failed(failure.remedy);
        if remedy == Remedy::Halt {
            return self.suspect(format!("{}: {}", self.local, failure.text));
        }
        self.leader = None;
        self.failed(Stage::Unchecked, failure.text);

        // The first retries are quick, since a new grant or password may not have reached all brokers of the source.
        let now = clock::now();
        let has_lasted = self.failing_since.is_some_and(|since| since + self.slow_pause <= now);
        if remedy == Remedy::Operator && has_lasted {
            self.retry_at = now + self.slow_pause;
        }
    }

    fn suspect(&mut self, reason: String) {
        norn_env::sometimes!("mirror suspects that its source has diverged");
        let reason = Arc::<str>::from(reason);
        self.failed(Stage::Suspected(reason.clone()), reason);
    }

    fn log_failed(&mut self, code: ErrorCode) {
        self.at = None;
        self.read = None;
        self.appends = 0;
        self.append_bytes = 0;
        self.is_rejected = true;
        let error =
            format!("this cluster cannot store its records ({code:?}): check its disks and its replicas");
        self.failed(Stage::Unchecked, error.into());
    }

    fn failed(&mut self, stage: Stage, error: Arc<str>) {
        debug!(partition = %self.local, "copying has failed: {error}");
        let now = clock::now();
        self.stage = stage;
        self.exchange = None;
        self.retry_at = now + self.backoff.next_pause();
        let since = *self.failing_since.get_or_insert(now);
        Work::new("copy a partition", Awaited::Anything).report(Kind::Paused, now - since);
        self.progress.error = Some(error);
        self.counts.errors += 1;
    }

    fn recovered(&mut self) {
        self.attempts = Attempts::default();
        self.backoff = BACKOFF;
        self.failing_since = None;
        self.progress.error = None;
        self.is_rejected = false;
    }
}
