//! Disk faults.

use norn_env::sim::disk::{DiskOp, Failure};
use norn_env::sim::{DiskCtl, world};
use serde::{Deserialize, Serialize};

use super::Fault;
use super::active::Target;
use super::injector::FaultInjector;

/// The disk operations that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskVerb {
    Read,
    Write,
    Sync,
    /// An fsync of a segment. Most fsyncs are for the journal, so segments need a separate fault.
    SegmentSync,
    Meta,
}

impl FaultInjector {
    pub(super) async fn disk_slow(&self, fault: &Fault, broker: usize, factor: u32, for_ms: u64) {
        let host = &self.brokers[broker];
        self.note(fault);
        let set = |_, factor: Option<u32>| {
            DiskCtl::current().set_latency(host.key, host.spec.disk.latency(factor.unwrap_or(1)));
        };
        self.keep_active(&[Target::Disk(host.key)], factor, for_ms, set).await;
    }

    pub(super) fn disk_stall(&self, fault: &Fault, broker: usize, dir: Option<usize>, for_ms: u64) {
        let host = &self.brokers[broker];
        self.note(fault);
        let dirs = host.data_dirs();
        let prefix = dir.and_then(|dir| dirs.get(dir)).map_or("", String::as_str);
        DiskCtl::current().stall(host.key, prefix, self.after_ms(for_ms));
    }

    pub(super) fn log_stall(&self, fault: &Fault, broker: usize, log: &str, for_ms: u64) {
        let host = &self.brokers[broker];
        let until = self.after_ms(for_ms);
        let files = DiskCtl::current().files(host.key);
        let mut found = false;
        for dir in host.data_dirs() {
            let prefix = format!("{dir}/{log}/");
            if files.iter().any(|file| file.path.starts_with(&prefix)) {
                DiskCtl::current().stall(host.key, &prefix, until);
                found = true;
            }
        }
        if found {
            self.note(fault);
        }
    }

    pub(super) async fn disk_error(&self, fault: &Fault) {
        let Fault::DiskError { broker, op, count, for_ms, stays_ms } = *fault else { return };
        let host = &self.brokers[broker];
        self.announce(fault);
        let began = world().elapsed();
        host.disk_fault_began();
        let loses = op != DiskVerb::Read;
        let path = match self.only_dir {
            _ if op == DiskVerb::SegmentSync => ".log".to_owned(),
            Some(dir) => format!("{}/", host.data_dirs()[dir]),
            None => String::new(),
        };
        let op = match op {
            DiskVerb::Read => DiskOp::Read,
            DiskVerb::Write => DiskOp::Write,
            DiskVerb::Sync | DiskVerb::SegmentSync => DiskOp::Sync,
            DiskVerb::Meta => DiskOp::Meta,
        };
        let failure = Failure { op, path, count, errno: libc::EIO };
        let rule = DiskCtl::current().fail(host.key, failure);
        self.wait_ms(for_ms).await;

        let hits = DiskCtl::current().end_failure(host.key, rule);
        host.disk_fault_ended();
        if hits > 0 {
            self.count(fault);
        }
        if hits > 0 && loses {
            // The simulated disk does not report which syncs failed, so bytes may be lost since the start of the
            // fault.
            self.note_loss(broker, began);
        }
        self.wait_ms(stays_ms).await;
        host.replace_after_disk_fault();
    }

    pub(super) async fn write_stall(&self, fault: &Fault, broker: usize, dir: usize, for_ms: u64) {
        let host = &self.brokers[broker];
        self.note(fault);
        let until = self.after_ms(for_ms);
        DiskCtl::current().stall_only(host.key, &host.data_dirs()[dir], DiskOp::Write, until);
        if self.release.is_some() {
            self.wait_ms(for_ms).await;
            DiskCtl::current().end_stalls(host.key, until);
        }
    }

    pub(super) async fn disk_full(&self, fault: &Fault) {
        let Fault::DiskFull { broker, room_bytes, for_ms } = *fault else { return };
        let host = &self.brokers[broker];
        self.announce(fault);
        let no_space = || DiskCtl::current().stats(host.key).no_space;
        let no_space_before = no_space();
        host.disk_is_full();

        let limit = |dir: String| {
            let used = DiskCtl::current().used(host.key, &dir);
            DiskCtl::current().limit(host.key, &dir, used + room_bytes)
        };
        let mut dirs = host.data_dirs();
        if let Some(dir) = self.only_dir {
            dirs = vec![dirs.swap_remove(dir)];
        }
        if dirs.iter().any(|dir| is_metadata_without_reserve(host.key, dir)) {
            let filled = (broker, world().elapsed());
            self.log(|log| log.filled_without_reserve.push(filled));
        }

        let limits: Vec<u64> = dirs.into_iter().map(limit).collect();
        self.wait_ms(for_ms).await;
        for limit in &limits {
            DiskCtl::current().end_limit(host.key, *limit);
        }
        host.disk_has_space();
        if no_space() > no_space_before {
            self.count(fault);
        }
    }
}

/// Whether the data directory `root` has the metadata log, but no reserve file.
fn is_metadata_without_reserve(node: u64, root: &str) -> bool {
    let found = DiskCtl::current().inspect(node, root, |disk| {
        let names = disk.names("");
        names.contains(&"__cluster_metadata") && !names.contains(&".norn-reserve")
    });
    found.unwrap_or(false)
}
