//! `raft-safety`: after a power loss at this moment, the node could start from its metadata log, and would have each vote and
//! entry that it promised. When no write is in progress, that log equals the one in memory, and a new snapshot has replaced the
//! older ones.
//!
//! # Not covered
//!
//! - The replay compares neither the content of snapshot files nor the payloads of entries.

use norn_env::sim::DiskCtl;
use norn_env::sim::disk::{ChangeKind, DiskStep, DiskView};
use norn_log::dir::METADATA_DIR;
use norn_quorum::promise::{DurableLog, Promise};

use super::{Breach, files};
use crate::world::BrokerHost;

const CHECKER: &str = "raft-safety";

/// The check of one host. Faults may change the log while no quorum runs, so each process gets its own replay.
#[derive(Default)]
pub(super) struct RaftCheck(Option<Followed>);

struct Followed {
    incarnation: u64,
    /// The data directory that has the log.
    root: String,
    log: DurableLog,
    /// The sorted names of the snapshots when the node was last idle.
    snapshots: Vec<String>,
}

impl RaftCheck {
    pub fn promise(&mut self, host: &BrokerHost, promise: &Promise) -> Option<Breach> {
        let is_first = self.0.as_ref().is_none_or(|followed| followed.incarnation != host.incarnation());
        if is_first {
            self.0 = host.data_dirs().into_iter().find_map(|root| Followed::begin(host, root));
        }
        let Followed { root, log, snapshots, .. } = self.0.as_mut()?;
        if !matches!(promise, Promise::Idle { .. }) && log.keeps(promise) {
            return None;
        }

        DiskCtl::current().inspect(host.key, root, |disk| {
            advance(log, disk);
            if !log.keeps(promise) {
                let kind = "a node relies on Raft state that is not durable".to_owned();
                let detail =
                    format!("the node promised {promise:?}, but a power loss would leave only {log:?}");
                return Some(Breach { checker: CHECKER, kind, detail });
            }
            if matches!(promise, Promise::Idle { .. })
                && disk.interruptions.failed.is_none()
                && let Some(breach) = check_replaced(snapshots, disk.names(METADATA_DIR))
            {
                return Some(breach);
            }
            if is_first { check_start(log, disk, "Raft startup") } else { None }
        })?
    }

    /// Checks a change on the disk. Only a rename or a removal can destroy data that startup needs.
    pub fn step(&mut self, host: &BrokerHost, step: &DiskStep) -> Option<Breach> {
        let (dir, name) = files::split(&step.path);
        if dir != METADATA_DIR || !matches!(step.kind, ChangeKind::Renaming | ChangeKind::Removal) {
            return None;
        }
        let Followed { incarnation, root, log, .. } = self.0.as_mut()?;
        if *incarnation != host.incarnation() || !host.is_running() {
            return None;
        }

        DiskCtl::current().inspect(host.key, root, |disk| {
            if name.ends_with(".wal") {
                *log = DurableLog::new(&disk.durable_names(METADATA_DIR));
            }
            advance(log, disk);
            check_start(log, disk, &format!("the {:?} of {name}", step.kind).to_lowercase())
        })?
    }
}

impl Followed {
    /// Begins a replay, if this data directory has the metadata log.
    fn begin(host: &BrokerHost, root: String) -> Option<Followed> {
        let log = DiskCtl::current().inspect(host.key, &root, |disk| {
            let has_log = !disk.names(METADATA_DIR).is_empty();
            has_log.then(|| DurableLog::new(&disk.durable_names(METADATA_DIR)))
        });
        Some(Followed { incarnation: host.incarnation(), root, log: log.flatten()?, snapshots: vec![] })
    }
}

fn advance(log: &mut DurableLog, disk: DiskView<'_>) {
    log.advance(&|name, position| disk.read_durable(METADATA_DIR, name, position));
}

/// Checks that none of the `known` snapshots outlasts a newer one among these sorted names, and updates them.
fn check_replaced(known: &mut Vec<String>, mut names: Vec<&str>) -> Option<Breach> {
    names.retain(|name| name.starts_with("snapshot-"));
    if names.last().copied() <= known.last().map(String::as_str) {
        return None;
    }

    let former = std::mem::replace(known, names.into_iter().map(str::to_owned).collect());
    let kept = former.iter().find(|name| known.contains(name))?;
    Some(Breach {
        checker: CHECKER,
        kind: "a metadata snapshot was not deleted after it was replaced".to_owned(),
        detail: format!("{kept} is still among {known:?}"),
    })
}

fn check_start(log: &DurableLog, disk: DiskView<'_>, after: &str) -> Option<Breach> {
    let names = disk.durable_names(METADATA_DIR);
    let error = log.start_error(&names)?;
    Some(Breach {
        checker: CHECKER,
        kind: format!("a node could not start after a power loss: {error}"),
        detail: format!("after {after}, the durable files are {names:?}, from which recovery gets {log:?}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_snapshots_may_stay_only_until_the_next_one() {
        let mut known = vec![];
        assert!(check_replaced(&mut known, vec!["snapshot-1", "snapshot-2"]).is_none());
        assert!(check_replaced(&mut known, vec!["1.wal", "snapshot-1", "snapshot-2"]).is_none());
        assert!(check_replaced(&mut known, vec!["1.wal", "snapshot-3"]).is_none());
        assert!(check_replaced(&mut known, vec!["snapshot-3", "snapshot-4"]).is_some());
    }
}
