//! `flushed-durable`: with `flush.mode=sync`, each flushed append is durable, either in its segment or in a journal frame that
//! recovery would replay. The check runs when a flush future resolves, and again when a background sync ends or the journal
//! discards frames.
//!
//! `loss-noticed`: with `flush.mode=async`, a startup knows that the loss of the page cache may have taken flushed appends. The
//! controller otherwise keeps the replica electable. Clients see that only if the other replicas fail before it has caught up.
//!
//! # Not covered
//!
//! - Appends from before the log was opened.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use norn_env::sim::DiskCtl;
use norn_log::dir::JournalFrames;
use norn_log::{FileChange, FlushMode, LastProcessFound, LogObservation, Observation, numbered_name};
use norn_protocol::types::{Offset, PartitionId, PartitionIndex};

use super::{Checked, ensure};

/// The data directories, by the key of their host and their root.
#[derive(Default)]
pub(super) struct DurableCheck(BTreeMap<u64, BTreeMap<PathBuf, Directory>>);

/// The data that one process has written to a data directory.
#[derive(Default)]
struct Directory {
    logs: BTreeMap<PartitionId, Log>,
    /// The journal knows logs by the names of their directories.
    names: BTreeMap<String, PartitionId>,
    /// By file, the frames with ranges that are neither overwritten nor excluded by a checkpoint.
    journal: BTreeMap<String, Vec<Arc<Frame>>>,
}

#[derive(Default)]
struct Log {
    dir: String,
    unflushed: VecDeque<Append>,
    /// Flushed appends that only the journal is known to have.
    journaled: Vec<Append>,
    /// The latest append with `flush.mode=async`.
    unsynced: Option<Extent>,
    /// How often the host had lost its page cache when the log was opened.
    cache_losses: u64,
}

struct Append {
    segment: Offset,
    end: Offset,
    extent: Extent,
    copy: Weak<Frame>,
}

struct Frame {
    sequence: u64,
    extent: Extent,
    /// Set once the disk has the frame, which saves a read for each further append in it.
    durable: OnceLock<()>,
}

/// Bytes that were written to the file with this absolute path.
struct Extent {
    path: String,
    position: u64,
    bytes: Bytes,
}

impl DurableCheck {
    pub fn observe(&mut self, host: u64, value: &dyn Any) -> Checked {
        if let Some(found) = value.downcast_ref::<LastProcessFound>() {
            return self.check_startup(host, found);
        }
        let Some(observation) = value.downcast_ref::<Observation>() else { return Ok(()) };
        let dirs = self.0.entry(host).or_default();
        match observation {
            // Faults may have changed any file while no process ran.
            Observation::Recovered { root } => {
                dirs.remove(root);
            }
            Observation::Opens { root, id } => {
                let key = id.partition_id();
                let name = id.dir_name();
                for dir in dirs.values_mut() {
                    dir.logs.remove(&key);
                }
                let dir = dirs.entry(root.clone()).or_default();
                dir.forget(&name);
                let cache_losses = DiskCtl::current().stats(host).power_losses;
                dir.logs.insert(key, Log { dir: absolute(root, &name), cache_losses, ..Log::default() });
                dir.names.insert(name, key);
            }
            Observation::WritesJournal { root, path, position, bytes } => {
                let extent = Extent::new(absolute(root, path), *position, bytes);
                return dirs.entry(root.clone()).or_default().write_journal(host, extent);
            }
            Observation::SegmentSynced { root, log, segment, before } => {
                return dirs.entry(root.clone()).or_default().segment_synced(host, log, *segment, *before);
            }
            Observation::Log(topic, index, observation) => {
                let id = PartitionId::new(*topic, PartitionIndex(*index));
                let log = dirs.values_mut().find_map(|dir| dir.logs.get_mut(&id));
                let Some(log) = log else { return Ok(()) };
                return log.observe(host, observation);
            }
        }
        Ok(())
    }

    fn check_startup(&mut self, host: u64, found: &LastProcessFound) -> Checked {
        let former = self.0.entry(host).or_default().remove(&found.root).unwrap_or_default();
        if !found.trusts_page_cache {
            return Ok(());
        }

        let disks = DiskCtl::current();
        let cache_losses = disks.stats(host).power_losses;
        for log in former.logs.values().filter(|log| log.cache_losses < cache_losses) {
            let Some(Extent { path, position, bytes }) = &log.unsynced else { continue };
            let is_kept = disks.read_cached(host, path, *position, bytes.len()) == *bytes;
            ensure(is_kept, "loss-noticed", || {
                format!(
                    "{path} on host {host} has lost the append at byte {position} with the page cache, but the \
                     startup takes all writes for intact"
                )
            })?;
        }
        Ok(())
    }
}

impl Directory {
    fn forget(&mut self, name: &str) {
        if let Some(key) = self.names.remove(name) {
            self.logs.remove(&key);
        }
    }

    /// A later sync of the segment would usually hide what this one has missed.
    fn segment_synced(&mut self, host: u64, name: &str, segment: Offset, before: u64) -> Checked {
        let Some(log) = self.names.get(name).and_then(|key| self.logs.get_mut(key)) else { return Ok(()) };
        let is_covered = |append: &mut Append| {
            append.segment == segment && append.copy.upgrade().is_some_and(|frame| frame.sequence < before)
        };
        for append in log.journaled.extract_if(.., is_covered) {
            append.check_segment(host, "may discard its copy")?;
        }
        Ok(())
    }

    fn write_journal(&mut self, host: u64, extent: Extent) -> Checked {
        let JournalFrames { sequence, live_from, ranges, deleted_logs } =
            JournalFrames::decode(&extent.bytes);
        for name in &deleted_logs {
            self.forget(name);
        }

        let file = self.journal.entry(extent.path.clone()).or_default();
        let kept = file.partition_point(|frame| frame.extent.end() <= extent.position);
        let overwrites = kept < file.len();
        file.truncate(kept);

        let frame = Arc::new(Frame { sequence, extent, durable: OnceLock::new() });
        for (name, at, bytes) in &ranges {
            let Some(log) = self.names.get(&**name).and_then(|key| self.logs.get_mut(key)) else { continue };
            for append in &mut log.unflushed {
                if append.segment == at.segment && append.extent.is_within(at.byte, bytes) {
                    append.copy = Arc::downgrade(&frame);
                }
            }
        }
        if !ranges.is_empty() {
            file.push(frame);
        }

        match live_from {
            Some(first) => {
                for file in self.journal.values_mut() {
                    file.retain(|frame| frame.sequence >= first);
                }
            }
            None if overwrites => {}
            None => return Ok(()),
        }
        for log in self.logs.values_mut() {
            for dropped in log.journaled.extract_if(.., |append| append.copy.strong_count() == 0) {
                dropped.check_segment(host, "gives up its copy")?;
            }
        }
        Ok(())
    }
}

impl Log {
    fn observe(&mut self, host: u64, observation: &LogObservation) -> Checked {
        match observation {
            LogObservation::Wrote { segment, position, bytes, end, flush } => {
                let path = format!("{}/{}", self.dir, numbered_name::format("", segment.0 as u64, ".log"));
                let extent = Extent::new(path, *position, bytes);
                match flush {
                    FlushMode::Sync => self.unflushed.push_back(Append {
                        segment: *segment,
                        end: *end,
                        extent,
                        copy: Weak::new(),
                    }),
                    FlushMode::Async => self.unsynced = Some(extent),
                }
            }
            // A log creates a segment only at its end.
            LogObservation::Changes(
                FileChange::Truncating { end, .. } | FileChange::Created { segment: end },
            ) => {
                self.unflushed.retain(|append| append.end <= *end);
                self.journaled.retain(|append| append.end <= *end);
            }
            LogObservation::Flushed(end) => {
                while let Some(append) = self.unflushed.pop_front_if(|append| append.end <= *end) {
                    if append.copy.upgrade().is_some_and(|frame| frame.is_durable(host)) {
                        self.journaled.push(append)
                    } else {
                        append.check_segment(host, "has no durable copy")?
                    }
                }
            }
            LogObservation::Changes(_) => {}
        }
        Ok(())
    }
}

impl Append {
    fn check_segment(&self, host: u64, journal: &str) -> Checked {
        let Extent { path, position, .. } = &self.extent;
        let end = self.end;
        // Other checks verify whether retention, the cleaner or tiered storage may remove a segment.
        let holds =
            self.extent.is_durable(host) || DiskCtl::current().read_cached(host, path, 0, 1).is_empty();
        ensure(holds, "flushed-durable", || {
            format!(
                "{path} on host {host} is reported as flushed up to offset {end}, but the append at byte \
                 {position} is not durable in the segment, and the journal {journal}"
            )
        })
    }
}

impl Frame {
    fn is_durable(&self, host: u64) -> bool {
        self.durable.get().is_some() || (self.extent.is_durable(host) && self.durable.set(()).is_ok())
    }
}

impl Extent {
    fn new(path: String, position: u64, bytes: &[u8]) -> Self {
        Self { path, position, bytes: Bytes::copy_from_slice(bytes) }
    }

    fn end(&self) -> u64 {
        self.position + self.bytes.len() as u64
    }

    /// Whether a range of the same file, which begins at `position`, has these bytes.
    fn is_within(&self, position: u64, range: &[u8]) -> bool {
        let rest = self.position.checked_sub(position).and_then(|skipped| range.get(skipped as usize..));
        rest.is_some_and(|rest| rest.starts_with(&self.bytes[..]))
    }

    /// Returns whether the bytes are on the disk itself, not only in the page cache. One wrong byte is tolerated for each bit
    /// flip on the host.
    fn is_durable(&self, host: u64) -> bool {
        let disks = DiskCtl::current();
        let found = disks.read_raw(host, &self.path, self.position, self.bytes.len());
        let differing = found.iter().zip(self.bytes.iter()).filter(|(one, other)| one != other);
        found == self.bytes
            || (found.len() == self.bytes.len() && differing.count() as u64 <= disks.stats(host).bits_flipped)
    }
}

fn absolute(root: &Path, path: &str) -> String {
    root.join(path).display().to_string()
}

#[cfg(test)]
mod tests {

    use norn_env::disk::Disk;
    use norn_env::sim::{Options, node, probes, simulate};
    use norn_env::sync::Mutex;
    use norn_log::dir::{DirConfig, JournalConfig, LogDir};
    use norn_log::{LogConfig, LogId, PartitionLog};
    use norn_protocol::batch::{Batch, BatchOptions, Record, build_batch};
    use norn_protocol::types::{LeaderEpoch, TopicId};

    use super::*;

    const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(1));

    async fn append(log: &mut PartitionLog) {
        let records = [Record { value: Some(Bytes::from(vec![7; 500])), ..Record::default() }];
        let batch =
            Batch::split_all(build_batch(&records, BatchOptions::default()).unwrap()).unwrap().remove(0);
        let at = log.end();
        log.append(&[(batch, at)], LeaderEpoch(0), None).await.unwrap();
    }

    /// The findings about four logs with this many flushed appends, if `last` follows one more append to the first log.
    fn findings(appends: usize, last: Vec<Observation>) -> String {
        simulate(1, Options::default(), move || async move {
            let check = Mutex::new(DurableCheck::default());
            let found = Arc::new(Mutex::new(String::new()));
            let shared = found.clone();
            probes::add_observer(move |value| {
                let checked = check.lock().observe(node::current(), value);
                shared.lock().extend(checked.err().map(|finding| finding.detail));
            });

            let journal = JournalConfig { files: 2, file_bytes: 64 << 10 };
            let disk = Disk::open(Path::new("/data")).unwrap();
            let (dir, _task) =
                LogDir::open(disk, DirConfig { node_id: 1, cluster_id: None, journal }).await.unwrap();
            let mut logs = vec![];
            for partition in 0..4 {
                let id = LogId { topic: "t".into(), partition, topic_id: TOPIC };
                let config = LogConfig { flush: FlushMode::Sync, ..LogConfig::default() };
                logs.push(dir.open_log(id, config, false, &mut |_| {}).await.unwrap().0);
            }
            for _ in 0..appends {
                for log in &mut logs {
                    append(log).await;
                }
                let flushes: Vec<_> = logs.iter_mut().map(PartitionLog::sync).collect();
                futures::future::try_join_all(flushes).await.unwrap();
            }
            append(&mut logs[0]).await;
            for observation in &last {
                probes::observe(observation);
            }
            let found = found.lock();
            found.clone()
        })
    }

    #[test]
    fn a_journal_may_reuse_files_whose_segments_are_synced() {
        assert_eq!(findings(150, vec![]), "");
    }

    #[test]
    fn an_early_flush_is_found_unless_its_records_are_truncated() {
        let flushed = || Observation::Log(TOPIC, 0, LogObservation::Flushed(Offset(4)));
        assert!(findings(3, vec![flushed()]).ends_with("has no durable copy"));
        let change = FileChange::Truncating { segment: Offset(0), len: 0, end: Offset(0) };
        let truncating = Observation::Log(TOPIC, 0, LogObservation::Changes(change));
        assert_eq!(findings(3, vec![truncating, flushed()]), "");
    }

    #[test]
    fn a_background_sync_that_misses_an_append_is_found() {
        let synced = |before| Observation::SegmentSynced {
            root: "/data".into(),
            log: "t-0".into(),
            segment: Offset(0),
            before,
        };
        assert_eq!(findings(10, vec![synced(0)]), "");
        assert!(findings(10, vec![synced(u64::MAX)]).ends_with("may discard its copy"));
    }

    #[test]
    fn overwriting_the_only_durable_copy_is_found() {
        let root = "/data".into();
        let path = ".journal/0000".into();
        let write = Observation::WritesJournal { root, path, position: 0, bytes: vec![0] };
        assert!(findings(10, vec![write]).ends_with("gives up its copy"));
    }
}
