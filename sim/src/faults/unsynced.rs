//! A power loss that occurs between a directory change and its fsync. It needs no probe in the broker, so it also reaches places
//! where nobody expected a crash to matter.
//!
//! # Not covered
//!
//! - No fault aims a kill, as opposed to a power loss, at that moment. Few seeds therefore need the directory
//!   fsyncs of a startup.

use std::time::Duration;

use norn_env::clock;
use norn_env::sim::{DiskCtl, Stream};

use super::Fault;
use super::injector::FaultInjector;
use crate::tape::BrokerNode;

/// A fault waits for each kind of change with odds of one in this number. Otherwise the most frequent kind would always come first.
const KINDS_ONE_IN: u64 = 3;
const WITHIN_MS: u64 = 8_000;
const DOWN_MS_MAX: u64 = 2_000;

/// Generates a fault that occurs within the next few operations of a disk like that of `node`, or much later. By then only a
/// change that is never fsynced remains, and the broker has begun to rely on it.
pub fn draw(rng: &Stream, node: &BrokerNode, for_ms: u64) -> Fault {
    let after_us_max = *rng.pick(&[3 * node.disk.meta_us.end, 2 * node.disk.sync_us.end, 100_000, 3_000_000]);
    let choice = rng.u64();
    let after_us = rng.range(0..after_us_max);
    Fault::AtUnsynced { choice, within_ms: WITHIN_MS, after_us, down_ms: for_ms.min(DOWN_MS_MAX) }
}

/// Whether the random number `choice` selects this kind of directory change. A kind is the operation (creation, renaming or
/// removal) and the last suffix of the file or directory name, without digits, such as `.log` or `-delete`.
fn selects(choice: u64, operation: &str, name: &str) -> bool {
    let suffix = &name[name.rfind(['.', '-']).unwrap_or(0)..];
    let kind = format!("{operation} {}", suffix.replace(|c: char| c.is_ascii_digit(), ""));
    Stream::detached(choice, &kind).below(KINDS_ONE_IN) == 0
}

impl FaultInjector {
    /// Waits for the moment of a [`Fault::AtUnsynced`], and returns its power loss; `None` if that moment does not come in time.
    pub(super) async fn aim_at_unsynced(&self, fault: &Fault) -> Option<Fault> {
        let Fault::AtUnsynced { choice, within_ms, after_us, down_ms } = *fault else { return None };
        let disks = DiskCtl::current();
        let mut changes = disks.watch_names(&self.brokers.iter().map(|host| host.key).collect::<Vec<_>>());
        let unsynced = async {
            while let Some(change) = changes.recv().await {
                if !selects(choice, change.operation(), change.name()) {
                    continue;
                }
                clock::sleep_until(change.at + Duration::from_micros(after_us)).await;
                if let Some(path) = disks.unsynced_path(&change) {
                    return Some((change, path));
                }
            }
            None
        };
        let found = clock::timeout_at(self.after_ms(within_ms), unsynced).await;
        let Ok(Some((change, path))) = found else { return None };
        let broker = self.brokers.iter().position(|host| host.key == change.node)?;
        tracing::info!(target: "norn_sim::fault", "{fault}: the {} of {path} has not been fsynced yet", change.operation());
        self.count(fault);
        Some(Fault::PowerLoss { broker, down_ms })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use madsim::runtime::Handle;
    use norn_env::disk::{Disk, Open};
    use norn_env::sim::{Options, simulate};

    use super::*;
    use crate::tape::Tape;
    use crate::world::{BrokerHost, Clients};

    #[test]
    fn a_choice_selects_whole_kinds_and_each_kind_is_selected() {
        let chosen =
            |operation, name| (0..60).filter(|choice| selects(*choice, operation, name)).collect::<Vec<_>>();
        assert_eq!(chosen("creation", "00000000.log"), chosen("creation", "00000417.log"));
        assert_eq!(chosen("removal", "t-0.afec-delete"), chosen("removal", "own-1.c38b-delete"));
        assert_ne!(chosen("creation", "0.log"), chosen("removal", "0.log"));
        assert!((10..30).contains(&chosen("creation", "0.log").len()));
    }

    /// The fault that results if a process creates a file in a directory of its own, and syncs that directory or not.
    fn aimed(is_synced: bool) -> Option<Fault> {
        simulate(1, Options::default(), move || async move {
            let host = BrokerHost::build(0, Tape::idle(1).world.brokers.remove(0)).unwrap();
            clock::sleep(Duration::from_secs(3)).await;
            DiskCtl::current().sync_all(host.key);
            let _writer = Handle::current().get_node(host.id).unwrap().spawn(async move {
                clock::sleep(Duration::from_secs(1)).await;
                let disk = Disk::open(Path::new("/elsewhere")).unwrap();
                disk.open_file("note", Open::Create).await.unwrap();
                if is_synced {
                    disk.sync_dir("").await.unwrap();
                }
            });
            let end = clock::now() + Duration::from_secs(10);
            let injector =
                FaultInjector::new(Arc::new(vec![host]), Clients { count: 0 }, end, Arc::default());
            let choice = (0..).find(|choice| selects(*choice, "creation", "note")).unwrap();
            injector.aim(Fault::AtUnsynced { choice, within_ms: 5_000, after_us: 500_000, down_ms: 7 }).await
        })
    }

    #[test]
    fn power_fails_only_while_a_change_is_unsynced() {
        assert_eq!([true, false].map(aimed), [None, Some(Fault::PowerLoss { broker: 0, down_ms: 7 })]);
    }
}
