//! Faults of whole volumes: a remount that loses the page cache, and a move to another volume that skips hidden files.
//!
//! # Not covered
//!
//! - A remount affects all data directories of a host. How a real disk notices it is tested on a real file system.
//! - The operator never accepts the loss of a journal that had records. A node that refuses to start gets its journal back.

use bytes::Bytes;
use norn_env::sim::{DiskCtl, world};

use super::Fault;
use super::injector::FaultInjector;
use crate::world::{BrokerHost, Exit};

const JOURNAL_DIR: &str = ".journal";
/// The marker that a broker keeps until it no longer needs a lost journal.
const JOURNAL_LOST: &str = ".norn-journal-lost";
const IDENTITY: &str = "meta.properties";

impl FaultInjector {
    pub(super) async fn remount(&self, fault: &Fault, broker: usize, down_ms: u64) {
        self.note(fault);
        self.unmount(broker);
        self.wait_ms(down_ms).await;
        self.brokers[broker].allow_start();
    }

    pub(super) async fn partial_copy(&self, fault: &Fault) {
        let Fault::PartialCopy { broker, dir, down_ms } = *fault else { return };
        let host = &self.brokers[broker];
        let Some(root) = host.data_dirs().into_iter().nth(dir) else { return };
        // Without its flushed offsets, a log would be truncated at a corrupt batch.
        if !host.serves() || host.met_failing_disk() || self.log(|log| !log.corrupted.is_empty()) {
            return;
        }
        self.note(fault);
        self.unmount(broker);
        let original = Original::replace_by_copy(host, &root);
        self.wait_ms(down_ms).await;

        let exits = host.exits().len();
        host.allow_start();
        let has_refused = || host.exits()[exits..].iter().any(|exit| exit.code == Exit::JOURNAL_LOST);
        self.comes_true(self.end, || has_refused() || !original.is_needed(host)).await;
        if original.is_needed(host) {
            host.take_down();
            original.restore_journal(host);
            host.allow_start();
        }
    }

    /// Kills the broker, and drops the writes that are not durable. Unlike in a power loss, the host resets its connections.
    fn unmount(&self, broker: usize) {
        let host = &self.brokers[broker];
        DiskCtl::current().unmount_on_next_reset(host.key);
        host.take_down();
        self.note_loss(broker, world().elapsed());
    }
}

/// The original of a data directory, which the operator keeps after copying it.
struct Original {
    root: String,
    identity: Bytes,
    /// The path and the content of each file of the journal.
    journal: Vec<(String, Bytes)>,
}

impl Original {
    /// Removes what `cp -r ROOT/* NEW` would skip.
    fn replace_by_copy(host: &BrokerHost, root: &str) -> Original {
        let disks = DiskCtl::current();
        let journal_dir = format!("{root}/{JOURNAL_DIR}");
        let mut journal = vec![];
        for file in disks.files(host.key) {
            if file.path.starts_with(&format!("{journal_dir}/")) {
                journal
                    .push((file.path.clone(), disks.read_cached(host.key, &file.path, 0, file.len as usize)));
            }
            if file.path.starts_with(&format!("{root}/.")) {
                disks.remove(host.key, &file.path);
            }
        }
        disks.sync_all(host.key);
        Original { root: root.to_owned(), identity: identity(host, root), journal }
    }

    /// Returns whether the copy is still in place, and no startup has got past the loss of its journal.
    fn is_needed(&self, host: &BrokerHost) -> bool {
        let files = DiskCtl::current().files(host.key);
        let exists = |path: &str| files.iter().any(|file| file.path == path);
        let has_new_journal = self.journal.iter().all(|(path, _)| exists(path));
        let is_pending = !has_new_journal || exists(&format!("{}/{JOURNAL_LOST}", self.root));
        is_pending && identity(host, &self.root) == self.identity
    }

    fn restore_journal(self, host: &BrokerHost) {
        tracing::info!(target: "norn_sim::fault", "restored {}/{JOURNAL_DIR}", self.root);
        let disks = DiskCtl::current();
        for (path, content) in self.journal {
            disks.put(host.key, &path, content);
        }
        disks.sync_all(host.key);
    }
}

/// The line of `meta.properties` with the directory's id.
fn identity(host: &BrokerHost, root: &str) -> Bytes {
    let text =
        DiskCtl::current().read_cached(host.key, &format!("{root}/{IDENTITY}"), 0, usize::from(u16::MAX));
    let line = text.split(|byte| *byte == b'\n').find(|line| line.starts_with(b"directory.id="));
    Bytes::copy_from_slice(line.unwrap_or_default())
}
