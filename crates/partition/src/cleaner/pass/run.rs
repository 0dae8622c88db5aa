//! Runs a planned pass: maps the keys, rewrites the segments oldest first, and saves the cleaned offset.
//!
//! This order makes it safe to interrupt a pass at any point: a record is removed only after all older records with its key.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use norn_core::{
    cleaner::{Filter, KeyMap, Mapper, Plan, Work},
    producer::Aborted,
};
use norn_env::{clock, task};
use norn_log::{Applied, CleanedSegment, CleaningStep, LogConfig, LogView, Segment, SegmentReader};
use norn_protocol::{
    batch::Batch,
    types::{Offset, ProducerId},
};

use super::error::PassError;

/// The inputs of a pass other than its log.
#[derive(Debug)]
pub(crate) struct Resources {
    /// The producers that have not expired, as of the log's view or later.
    pub producers: BTreeSet<ProducerId>,
    /// The aborted transactions, as of the last stable offset.
    pub aborted: Aborted,
    pub config: LogConfig,
    /// The memory limit of the key map.
    pub map_bytes: usize,
    /// The share of the key map that may be filled.
    pub load_factor: f64,
    /// The length of one read.
    pub io_bytes: usize,
    /// The free space that the pass leaves on the disk.
    pub min_free_bytes: u64,
}

/// The interface through which a pass reaches its partition and its throttle.
pub(crate) trait Host: Send {
    /// Asks the partition to apply a step. Returns `None` if the partition is gone or offline.
    fn apply(&mut self, step: CleaningStep) -> impl Future<Output = Option<Applied>> + Send;
    /// Waits until the pass may continue, after it has read or written this many bytes.
    fn throttle(&mut self, bytes: u64) -> impl Future<Output = ()> + Send;
}

/// The statistics of a completed pass.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Report {
    /// The cleaned offset afterwards.
    pub cleaned: Offset,
    pub bytes_read: u64,
    pub bytes_written: u64,
    pub records_read: u64,
    pub records_removed: u64,
    /// The share of the key map's capacity that was used.
    pub map_utilization: f64,
}

/// Executes a plan of [`scan`](super::scan()). The future may be dropped at any time.
///
/// The caller must keep no copy of the view: a replaced segment takes space on the disk for as long as its file is open.
pub(crate) async fn run(
    log: LogView,
    plan: Plan,
    resources: Resources,
    host: &mut impl Host,
) -> Result<Report, PassError> {
    let report = Report { cleaned: log.cleaning.cleaned, ..Report::default() };
    let mut pass = Pass { log, resources, host, report };
    match plan.work {
        Work::Note(passed) => pass.apply(CleaningStep::note(&pass.log, passed)).await?,
        Work::Clean { first_dirty, dirty_end, horizon } => {
            pass.clean(first_dirty..dirty_end, plan.end, horizon).await?
        }
    }
    Ok(pass.report)
}

struct Pass<'a, H> {
    /// The log, without the segments that are replaced already.
    log: LogView,
    resources: Resources,
    host: &'a mut H,
    report: Report,
}

impl<H: Host> Pass<'_, H> {
    async fn clean(&mut self, dirty: Range<Offset>, reach: Offset, horizon: Offset) -> Result<(), PassError> {
        let mapper = self.map(dirty.clone()).await?;
        let cleaned = mapper.end();
        if cleaned < dirty.end {
            norn_env::sometimes!("cleaner fills its key map");
        }
        self.report.map_utilization = mapper.utilization();
        self.apply(CleaningStep::flush(&self.log)).await?;
        self.apply(CleaningStep::begin(&self.log, reach)).await?;
        norn_env::sometimes!("cleaner begins");

        CleanedSegment::remove_abandoned(&self.log.segments[0]).await;
        let mut filter = Filter::new(mapper, horizon);
        while self.log.segments[0].base() < cleaned {
            filter = self.replace_next(cleaned, filter).await?;
        }
        let filtered = filter.filtered();
        if filtered.records_expired > 0 {
            norn_env::sometimes!("cleaner removes a tombstone or marker");
        }
        // Freeing a large map takes milliseconds.
        task::blocking("free the key map", move || drop(filter)).await;
        norn_env::sometimes!("cleaner writes its checkpoint");
        self.apply(CleaningStep::finish(&self.log, cleaned, filtered.first_removable)).await?;
        let report = &mut self.report;
        report.records_read = filtered.records_read;
        report.records_removed = filtered.records_removed;
        report.cleaned = cleaned;
        Ok(())
    }

    /// Reads the keys of the dirty offsets, until the map is full.
    async fn map(&mut self, dirty: Range<Offset>) -> Result<Mapper, PassError> {
        let log = self.log.clone();
        let Resources { map_bytes, load_factor, io_bytes, .. } = self.resources;
        let producers = std::mem::take(&mut self.resources.producers);
        let aborted = self.resources.aborted.clone();
        let seed = norn_env::rand::u64();
        let allocate = move || {
            let map = KeyMap::new(dirty.clone(), map_bytes, load_factor);
            Mapper::new(dirty, map, seed, producers, aborted)
        };
        let mut mapper = task::blocking("allocate the key map", allocate).await;
        for segment in log.segments.iter() {
            let mut reader = SegmentReader::new(&log, segment, io_bytes);
            while mapper.needs(reader.remaining()) {
                let Some(batches) = self.read(&mut reader).await? else { break };
                mapper = task::blocking("map keys", move || mapper.visit(&batches).map(|()| mapper)).await?;
            }
        }
        Ok(mapper)
    }

    /// Replaces the first segment, merging in as many following segments that begin below `end` as fit into one.
    async fn replace_next(&mut self, end: Offset, filter: Filter) -> Result<Filter, PassError> {
        let segments = self.log.segments.clone();
        let count = segments.partition_point(|segment| segment.base() < end);
        let mut inputs = &segments[..count];
        let config = &self.resources.config;
        let min_free = self.resources.min_free_bytes;
        let mut output = CleanedSegment::create(&segments[0], config, min_free).await?;
        let filter = match self.fill(&mut output, &mut inputs, filter).await {
            Ok(filter) => filter,
            Err(error) => {
                output.discard().await;
                return Err(error);
            }
        };
        let swap = output.finish(&self.log).await?;
        norn_env::sometimes!("cleaner has synced a segment");
        if let Some(delay) = norn_env::fail_point!("cleaner pauses before a swap") {
            clock::idle_for(delay).await;
        }

        let applied = self.apply(swap).await;
        if applied.is_err() {
            // The topic may no longer be compacted, so that no later pass would remove the file.
            CleanedSegment::remove_abandoned(&segments[0]).await;
        }
        self.log.segments = segments[count - inputs.len()..].into();
        applied.map(|()| filter)
    }

    async fn fill(
        &mut self,
        output: &mut CleanedSegment,
        inputs: &mut &[Arc<Segment>],
        mut filter: Filter,
    ) -> Result<Filter, PassError> {
        let log = self.log.clone();
        while let [input, rest @ ..] = *inputs {
            *inputs = rest;
            let mut reader = SegmentReader::new(&log, input, self.resources.io_bytes);
            while let Some(batches) = self.read(&mut reader).await? {
                let clean = move || filter.clean(batches).map(|kept| (filter, kept));
                let kept;
                (filter, kept) = task::blocking("clean batches", clean).await?;
                self.write(output, &kept).await?;
            }
            if !rest.first().is_some_and(|next| output.merge(next, &self.resources.config)) {
                break;
            }
            norn_env::sometimes!("cleaner merges segments");
        }
        self.write(output, filter.end_segment().as_slice()).await?;
        Ok(filter)
    }

    async fn read(&mut self, reader: &mut SegmentReader<'_>) -> Result<Option<Vec<Batch>>, PassError> {
        let batches = reader.next_batches().await?;
        let bytes: u64 = batches.iter().flatten().map(|batch| batch.bytes.len() as u64).sum();
        self.report.bytes_read += bytes;
        self.host.throttle(bytes).await;
        Ok(batches)
    }

    async fn write(&mut self, output: &mut CleanedSegment, batches: &[Batch]) -> Result<(), PassError> {
        let bytes = output.write(batches).await?;
        self.report.bytes_written += bytes;
        self.host.throttle(bytes).await;
        Ok(())
    }

    async fn apply(&mut self, step: CleaningStep) -> Result<(), PassError> {
        let applied = self.host.apply(step).await.ok_or(PassError::Cancelled)?;
        Ok(applied.completed().await?)
    }
}
