//! Measures what must stay bounded while the clients run, for the checker `bounded`.
//!
//! # Not covered
//!
//! - `bounded` sees neither buffers without a memory permit nor queues between tasks.
//! - No startup waits long enough to show a slow leak.

use std::collections::BTreeMap;

use norn_clients::check::{Event, History};
use norn_clients::workload::Plan;
use norn_env::sim::{DiskCtl, NetCtl, probes};
use norn_env::wait_report;

use super::{BrokerHost, Presence};
use crate::rules::gauges::usages;
use crate::tape::OPEN_FILES_MAX;

/// The limit on connections per client, including those whose end the broker has not noticed yet.
const CONNECTIONS_PER_CLIENT: u64 = 40;
/// The limit on tasks of a broker. Each idle partition adds one for its replica.
const TASKS_MAX: u64 = 3_000;
/// The limit on open handles per existing file.
const HANDLES_PER_FILE: u64 = 2;
/// Additional handles, for files that are being replaced or deleted.
const HANDLES_UNDER_WAY: u64 = 200;
/// Segments beyond the bound of their cache: those that are being opened, read or replayed.
const SEGMENTS_UNDER_WAY: u64 = 16;
/// Writes whose files were closed while a disk hung.
const ABANDONED_WRITES: u64 = 50;
/// The number of files of a journal.
const JOURNAL_FILES: u64 = 4;
/// The default size of a journal file.
const JOURNAL_FILE_BYTES: u64 = 16 << 20;
/// The size to which a journal file may grow if its checkpoints need the space.
const GROWN_JOURNAL_FILE_BYTES: u64 = 2 << 20;
/// Snapshots of the metadata: the current one, the one before it, and those that are being written and received.
const SNAPSHOTS_MAX: u64 = 6;
/// The default of `queued.max.request.bytes`.
const REQUEST_BYTES: u64 = 64 << 20;
/// The memory for records that are being decompressed.
const DECODED_BYTES: u64 = 256 << 20;
/// The ends of the names of the memory budgets that grant permits beyond their limits. Copies of compacted records count as
/// responses too, so the gauge of responses bounds them.
const MAY_EXCEED: [&str; 6] =
    ["small requests", "for responses", "compacted records", "tails of logs", "of mirrors", "before a login"];

/// How many files each broker had at the last measurement. Retention closes the segments that it removes only after the last one.
#[derive(Default)]
pub struct FormerFiles(BTreeMap<u64, usize>);

/// Records all gauges once.
pub fn record(plan: &Plan, brokers: &[BrokerHost], history: &History, former: &mut FormerFiles) {
    let gauge = |name: &str, value, limit| {
        history.record(Event::Gauge { name: name.to_owned(), value, limit, at: history.now() })
    };
    let count = brokers.iter().filter(|host| host.presence() != Presence::Spare).count();
    let count =
        count + norn_env::testing::provided::<super::mirror::SourceHosts>().map_or(0, |source| source.0);
    let count = count as u64;
    let clients = plan.clients.len() as u64;
    let connections_max = CONNECTIONS_PER_CLIENT * (clients + count) * count;
    gauge("connections", NetCtl::current().connections().len() as u64, connections_max);

    let tasks_max = (TASKS_MAX + u64::from(plan.idle_partitions.unsigned_abs())) * count;
    gauge("tasks", wait_report::task_count() as u64, tasks_max);
    // A broker may be given the data directory of another one, with that one's journal.
    let file_bytes =
        |broker: &BrokerHost| broker.largest_setting("internal.journal.file.bytes", JOURNAL_FILE_BYTES);
    let grown =
        (probes::hits("journal files grow with their checkpoint") > 0).then_some(GROWN_JOURNAL_FILE_BYTES);
    let journal_bytes = JOURNAL_FILES * brokers.iter().map(file_bytes).chain(grown).max().unwrap_or_default();
    for broker in brokers {
        measure_disks(broker, journal_bytes, former, gauge);
        measure_memory(broker, history, gauge);
    }
}

fn measure_disks(
    broker: &BrokerHost,
    journal_bytes: u64,
    former: &mut FormerFiles,
    gauge: impl Fn(&str, u64, u64),
) {
    let disks = DiskCtl::current();
    let dirs = broker.spec.dir_count() as u64;
    let files = disks.files(broker.key);
    let with = |part: &'static str| files.iter().filter(move |file| file.path.contains(part));
    let recent = former.0.insert(broker.key, files.len()).unwrap_or_default().max(files.len());
    let open_files = disks.open_files(broker.key);
    gauge("open files", open_files, HANDLES_PER_FILE * recent as u64 + HANDLES_UNDER_WAY);

    let cached_max = broker.largest_setting(OPEN_FILES_MAX, 0);
    if cached_max > 0 {
        let is_segment = |path: &str| path.ends_with(".log") && !path.starts_with("__cluster_metadata");
        let open_segments = disks.open_files_on_a_disk(broker.key, is_segment);
        gauge("open segments", open_segments, cached_max + SEGMENTS_UNDER_WAY);
    }
    gauge("bytes of journals", with("/.journal/").map(|file| file.len).sum(), journal_bytes * dirs);

    // Each file has one writer, which waits for its write.
    let writes = disks.queued_writes(broker.key);
    gauge("writes in the queues of disks", writes.len() as u64, open_files + ABANDONED_WRITES);
    let queued_max = broker.largest_setting("queued.max.request.bytes", REQUEST_BYTES) + journal_bytes;
    gauge("bytes in the queues of disks", writes.iter().sum(), queued_max * dirs);
    gauge("snapshots of the metadata", with("/__cluster_metadata/snapshot-").count() as u64, SNAPSHOTS_MAX);
}

fn measure_memory(broker: &BrokerHost, history: &History, gauge: impl Fn(&str, u64, u64)) {
    let usages = usages(broker);
    for usage in &usages {
        let name = &*usage.name;
        // The length of a manifest is known only once it is loaded.
        if name == "the tier cache" && usage.used > usage.limit + usage.limit / 2 {
            let what = format!("the tier cache of {}", broker.name());
            history.record(Event::TooLarge {
                what,
                bytes: usage.used,
                limit: usage.limit,
                at: history.now(),
            });
        }
        // `buggify!` gives some brokers far smaller budgets than the tape does.
        if name.starts_with("the memory") && !MAY_EXCEED.iter().any(|end| name.ends_with(end)) {
            gauge(&format!("bytes of {name}"), usage.used, usage.limit);
        }
    }

    let limit = broker.largest_setting("queued.max.request.bytes", REQUEST_BYTES);
    let of = |part: &str| -> u64 {
        usages.iter().filter(|usage| usage.name.contains(part)).map(|usage| usage.used).sum()
    };
    gauge("bytes of requests", of("memory for small requests") + of("memory for large requests"), limit / 2);

    // The default gives each of three directories a quarter.
    gauge("bytes of records that wait for a write or a sync", of("memory for records"), limit * 3 / 4);
    gauge("bytes of responses", of("memory for responses"), limit);
    gauge("bytes of decoded records", of("memory to decode"), DECODED_BYTES);
}
