//! Lets the simulator inject a fault in the middle of a chosen disk operation.

use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::DiskSim;
use super::submit::Process;

/// How long a trapped operation is held back, so that the fault comes before its effect.
const HELD_FOR: Duration = Duration::from_millis(1);

/// A kind of disk call that a trap can intercept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskCall {
    /// The opening of a file that is created if it is missing.
    Create,
    Write,
    Sync,
    Truncate,
    Rename,
    Remove,
}

type Filter = Box<dyn FnMut(DiskCall, &str) -> bool + Send>;

pub(super) struct Trap {
    selects: Filter,
    sprung: oneshot::Sender<String>,
}

/// Waits until the node begins a call that `selects` accepts, and returns its absolute path. The call has not taken effect yet.
///
/// `selects` must not use the disks. A node has one trap at a time: the result is `None` if another trap has replaced this one.
pub async fn next_call(
    node: u64,
    selects: impl FnMut(DiskCall, &str) -> bool + Send + 'static,
) -> Option<String> {
    let (sprung, path) = oneshot::channel();
    DiskSim::current().with(node, |node| node.trap = Some(Trap { selects: Box::new(selects), sprung }));
    path.await.ok()
}

impl Process {
    /// Offers a call to the node's trap before the call is submitted.
    pub(super) fn announce(&self, call: DiskCall, path: &str) {
        let _dead = self.with(|node| {
            let Some(trap) = node.trap.take_if(|trap| (trap.selects)(call, path)) else { return Ok(()) };
            if trap.sprung.send(path.to_owned()).is_ok() {
                node.faults.stall(path, None, Instant::now() + HELD_FOR);
            }
            Ok(())
        });
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::disk::{Disk, Open};
    use crate::sim::disk::{DiskOp, Failure};
    use crate::sim::{DiskCtl, Options, node, simulate};

    #[test]
    fn a_fault_that_begins_at_a_trapped_call_affects_that_call() {
        for seed in 1..10 {
            simulate(seed, Options::default(), || async {
                let disk = Disk::open(Path::new("/data")).unwrap();
                let inject = async {
                    let path = next_call(node::current(), |call, _| call == DiskCall::Remove).await.unwrap();
                    let rule = Failure { op: DiskOp::Meta, path, count: 1, errno: libc::EIO };
                    DiskCtl::current().fail(node::current(), rule);
                };
                let work = async {
                    disk.open_file("x", Open::Create).await.unwrap();
                    disk.remove("x").await
                };
                let ((), removed) = futures::join!(inject, work);
                assert!(removed.is_err());
                assert_eq!(DiskCtl::current().failed(node::current()), ["/data/x"]);
            });
        }
    }
}
