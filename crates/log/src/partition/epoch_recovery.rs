//! Recovers a log's leader epochs at its opening: from the checkpoint file and the journal's changes, or from the batches if
//! one of these is missing or corrupt.

use std::io;
use std::sync::Arc;

use norn_protocol::batch::BatchHeader;
use norn_protocol::types::{LeaderEpoch, Offset};

use super::open::Stored;
use crate::epoch_cache::{EpochCache, EpochRun};
use crate::epoch_changes::EpochChanges;
use crate::error::LogError;
use crate::log_id::LogId;
use crate::segment::Segment;
use crate::segment::batch_scanner::{BatchScanner, CHUNK_LONG, CHUNK_SHORT, Next};
use crate::segment::index::Entry;
use crate::segment::validation::Check;

/// The most runs of one epoch that [`EpochCache::from_runs`] compares. A log has few; more are a sign of widespread
/// corruption.
const RUNS_MAX: usize = 4000;

/// Where the recovered epochs come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EpochSource {
    /// The checkpoint file with the journal's changes, or changes that replace the file.
    Stored,
    /// The journal's changes alone: the log is empty, and has no checkpoint file.
    Journal,
    /// The headers of the batches.
    Records,
}

/// A run of one epoch, as read from the segments.
struct FoundRun {
    run: EpochRun,
    /// The run is known to be one batch, so one flipped bit can explain its epoch.
    is_one_batch: bool,
}

/// The records of a log whose epochs are being recovered.
pub(super) struct EpochRecovery<'a> {
    pub id: &'a LogId,
    pub segments: &'a [Arc<Segment>],
    pub start: Offset,
    pub end: Offset,
}

impl EpochRecovery<'_> {
    /// Recovers the epochs. `stored` has the `changes` applied, if it is valid.
    ///
    /// A corrupt journal may have lost any change of the epochs, not only the last. So all are compared with the batches then.
    pub async fn run(
        &self,
        stored: Stored<EpochCache>,
        changes: &EpochChanges,
        is_journal_corrupt: bool,
    ) -> Result<(EpochCache, EpochSource), LogError> {
        let is_empty = self.segments.iter().all(|s| s.size() == 0);
        let recorded = match stored {
            Stored::Valid(cache) => Some((cache, EpochSource::Stored)),
            Stored::Missing if is_empty => {
                let mut cache = EpochCache::default();
                changes.apply(&mut cache);
                Some((cache, EpochSource::Journal))
            }
            Stored::Missing | Stored::Corrupt => None,
        };
        let suspect = match recorded {
            Some(recorded) if !is_journal_corrupt => return Ok(recorded),
            suspect => suspect,
        };

        let found = self.read_runs().await?;
        let mut runs = match &suspect {
            Some((cache, _)) => self.without_flipped(cache, &found),
            None => found.iter().map(|found| found.run).collect(),
        };
        let read = self.derive_epochs(&runs);
        // A batch whose epoch contradicts those around it is corrupt itself, and proves nothing.
        runs.retain(|run| self.has_run(&read, run));
        if let Some(verified) = suspect.filter(|(cache, _)| runs.iter().all(|run| self.has_run(cache, run))) {
            return Ok(verified);
        }

        norn_env::sometimes!("leader epochs read from the records");
        tracing::warn!(log = %self.id, "the checkpoint file or the journal has lost leader epochs: they are read from the records");
        Ok((read, EpochSource::Records))
    }

    /// Returns whether a cache has the epoch of these records, as far as they are in the log.
    fn has_run(&self, cache: &EpochCache, run: &EpochRun) -> bool {
        let first = run.first.max(self.start);
        let last = run.first.plus(run.offsets - 1);
        first > last || [first, last].iter().all(|offset| cache.epoch_at(*offset) == Some(run.epoch))
    }

    /// Leaves out each single batch whose epoch differs from the `recorded` one, and is out of order with a neighbor that has its
    /// recorded epoch. A lost change cannot explain that. Such a batch may have more records than its intact neighbors, and
    /// would then outweigh them in [`EpochCache::from_runs`].
    fn without_flipped(&self, recorded: &EpochCache, runs: &[FoundRun]) -> Vec<EpochRun> {
        let is_recorded =
            |run: &EpochRun| recorded.epoch_at(run.first.plus(run.offsets - 1)) == Some(run.epoch);
        let mut kept = Vec::with_capacity(runs.len());
        for (at, FoundRun { run, is_one_batch }) in runs.iter().enumerate() {
            let is_below_previous = runs[..at]
                .last()
                .is_some_and(|previous| run.epoch < previous.run.epoch && is_recorded(&previous.run));
            let is_above_next =
                runs.get(at + 1).is_some_and(|next| run.epoch > next.run.epoch && is_recorded(&next.run));
            let is_out_of_order = is_below_previous || is_above_next;
            if *is_one_batch && is_out_of_order && !self.has_run(recorded, run) {
                continue;
            }
            kept.push(*run);
        }
        kept
    }

    /// Reads the epochs of the batches. Only segments in which the epoch changes are scanned completely.
    async fn read_runs(&self) -> Result<Vec<FoundRun>, LogError> {
        let mut runs = Vec::new();
        let filled: Vec<_> = self.segments.iter().filter(|s| s.size() > 0).collect();
        for (at, segment) in filled.iter().enumerate() {
            let io = || LogError::io("read", segment.file().path());
            let first = first_epoch(segment).await.map_err(io())?;
            let last = match filled.get(at + 1) {
                Some(next) => first_epoch(next).await.map_err(io())?,
                None => {
                    last_batch_before(segment, self.end).await.map_err(io())?.map(|last| last.leader_epoch)
                }
            };
            match first {
                Some(epoch) if first == last => {
                    let offsets = segment.next_offset().0 - segment.base().0;
                    add_run(&mut runs, EpochRun { epoch, first: segment.base(), offsets }, false);
                }
                _ => scan_epochs(segment, &mut runs).await.map_err(io())?,
            }
        }
        Ok(runs)
    }

    /// The epochs that most of the records agree on.
    fn derive_epochs(&self, runs: &[EpochRun]) -> EpochCache {
        let mut cache = EpochCache::from_runs(&runs[..runs.len().min(RUNS_MAX)]);
        // The first epoch starts with the log, even if the first batches have wrong epochs in their headers.
        let first = cache.entries().first().copied();
        if let Some(first) = first.filter(|first| first.start > self.segments[0].base()) {
            let mut extended = EpochCache::default();
            extended.assign(first.epoch, self.segments[0].base());
            for later in &cache.entries()[1..] {
                extended.assign(later.epoch, later.start);
            }
            cache = extended;
        }
        cache
    }
}

fn add_run(runs: &mut Vec<FoundRun>, run: EpochRun, is_one_batch: bool) {
    match runs.last_mut() {
        Some(last) if last.run.epoch == run.epoch => {
            last.run.offsets += run.offsets;
            last.is_one_batch = false;
        }
        _ => runs.push(FoundRun { run, is_one_batch }),
    }
}

async fn first_epoch(segment: &Segment) -> io::Result<Option<LeaderEpoch>> {
    let mut scanner = BatchScanner::new(segment.file(), 0, segment.base(), segment.size(), CHUNK_SHORT);
    Ok(match scanner.next(Check::Header).await? {
        Next::Batch { header, .. } => Some(header.leader_epoch),
        Next::Corrupt | Next::End => None,
    })
}

/// The segment's last valid batch that begins before `end`.
pub(super) async fn last_batch_before(segment: &Segment, end: Offset) -> io::Result<Option<BatchHeader>> {
    segment.load().await?;
    let entries = segment.entries_from(0);
    let first_of = |entry: &Entry| segment.base().plus(i64::from(entry.delta));
    let Some(entry) = entries.iter().rfind(|entry| first_of(entry) < end) else { return Ok(None) };
    let position = u64::from(entry.position);
    let first = first_of(entry);
    let mut scanner = BatchScanner::new(segment.file(), position, first, segment.size(), CHUNK_SHORT);
    let mut last = None;
    while scanner.expected_offset() < end {
        let Next::Batch { header, .. } = scanner.next(Check::Header).await? else { break };
        last = Some(header);
    }
    Ok(last)
}

async fn scan_epochs(segment: &Segment, runs: &mut Vec<FoundRun>) -> io::Result<()> {
    let mut scanner = BatchScanner::new(segment.file(), 0, segment.base(), segment.size(), CHUNK_LONG);
    loop {
        match scanner.next(Check::Header).await? {
            Next::Batch { header, .. } => {
                let first = header.base_offset;
                let offsets = header.next_offset().0 - first.0;
                add_run(runs, EpochRun { epoch: header.leader_epoch, first, offsets }, true);
            }
            Next::Corrupt if scanner.resync(segment.next_offset()).await? => {}
            Next::Corrupt | Next::End => return Ok(()),
        }
    }
}
