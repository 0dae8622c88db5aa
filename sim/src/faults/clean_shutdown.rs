//! Checks that a clean shutdown ends in time, and leaves a marker in each data directory without disk faults.

use std::time::Duration;

use norn_env::sim::DiskCtl;

use super::FaultKind::{LogCorruption, SegmentLoss};
use crate::report::Finding;
use crate::run::waits;
use crate::world::{BrokerHost, Exit, FaultLog};

/// The time limit for a clean shutdown, whatever the clients do.
pub const STOP_MAX: Duration = Duration::from_secs(60);
const MARKER: &str = ".norn-clean-shutdown";

/// Reports a process that has not ended within [`STOP_MAX`].
pub async fn overdue(host: &BrokerHost) -> Finding {
    let waits = waits::culprits(host.key).await;
    Finding::new("liveness", format!("the broker did not stop within {STOP_MAX:?}\n{waits}"))
}

/// Reports data directories without a marker after a clean shutdown of a process that had started completely. Only a
/// directory with a failed operation may lack its marker.
pub fn missing(host: &BrokerHost, fault_log: &FaultLog) -> Option<Finding> {
    let last = host.exits().pop()?;
    let closed = last.error.is_none() || last.code == Exit::UNCLEAN;
    // These faults may affect any data directory.
    let was_slow = fault_log.applied().any(|fault| fault.kind().delays_disk());
    // A log that ran out of space for its next records is offline, although no disk operation failed.
    if !host.served() || !closed || host.met_full_disk() || was_slow {
        return None;
    }

    // A log that lost records opens only after a controller knows of the loss. Until then, a marker would hide the loss.
    if fault_log.unrecovered(&[SegmentLoss, LogCorruption]).any(|fault| fault.broker() == Some(host.index)) {
        return None;
    }

    let without = unmarked(host);
    let failed = DiskCtl::current().failed(host.key);
    let is_below = |path: &str, dir: &str| {
        path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let healthy_dir = without.into_iter().find(|dir| !failed.iter().any(|path| is_below(path, dir)))?;
    let detail = format!(
        "the broker shut down ({}) but wrote no clean-shutdown marker in {healthy_dir}; failed disk \
         operations: {failed:?}",
        last.error.as_deref().unwrap_or("without an error"),
    );
    Some(Finding::new("clean-shutdown", detail))
}

/// The data directories without a marker.
pub fn unmarked(host: &BrokerHost) -> Vec<String> {
    let files = DiskCtl::current().files(host.key);
    let mut dirs = host.data_dirs();
    dirs.retain(|dir| {
        !files.iter().any(|file| file.path == format!("{dir}/{MARKER}") && file.durable_len > 0)
    });
    dirs
}
