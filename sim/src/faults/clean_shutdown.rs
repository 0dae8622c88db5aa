//! Checks that a clean shutdown leaves a marker in each data directory without disk faults.

use norn_env::sim::DiskCtl;

use super::injector::FaultLog;
use crate::report::Finding;
use crate::world::BrokerHost;

const MARKER: &str = ".norn-clean-shutdown";

/// Disk faults that may affect any data directory.
const ANYWHERE: [&str; 4] = ["disk-stall", "write-stall", "log-stall", "disk-slow"];

/// Reports data directories without a marker after a clean shutdown of a process that had started completely. Only a
/// directory with a failed operation may lack its marker.
pub fn missing(host: &BrokerHost, fault_log: &FaultLog) -> Option<Finding> {
    let last = host.exits().pop()?;
    let closed = last.error.as_ref().is_none_or(|error| error.contains("the shutdown was not clean"));
    // A log that found no space for its next records is offline, although no operation has failed.
    if !host.served() || !closed || host.met_full_disk() || fault_log.any(&ANYWHERE) {
        return None;
    }
    let without = unmarked(host);
    let failed = DiskCtl::current().failed(host.key);
    let is_below = |path: &str, dir: &str| {
        path.strip_prefix(dir).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let unstruck = without.into_iter().find(|dir| !failed.iter().any(|path| is_below(path, dir)))?;
    let detail = format!(
        "the broker stopped ({}) and left {unstruck} without its clean-shutdown marker; operations that failed: {failed:?}",
        last.error.as_deref().unwrap_or("in order"),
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
