//! File descriptors: how many this process may have open (`ulimit -n`), and which uses may take the last of them.
//!
//! Half of the descriptors are reserved for files, and the segment file caches stay within that half. A rejected client
//! reconnects, but a log that cannot open a file stalls. So each kind of connection is limited to a [`Share`] of the
//! descriptors, which leaves some for more important uses.
//!
//! Simulated nodes have no limit.

#[cfg(not(madsim))]
mod real;

#[cfg(not(madsim))]
pub use real::*;

/// The share of the descriptor limit that a kind of connection may use. It keeps clients from using up the descriptors that
/// metrics and other nodes need.
///
/// Sockets share the descriptors that files do not use. At least half of the limit is always counted for files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Clients: half of the descriptors not counted for files.
    Connections,
    /// Metrics and health checks: three quarters of the descriptors not counted for files.
    Probes,
    /// Other nodes: seven eighths of the descriptors not counted for files.
    Peers,
}

/// Returns a warning while files use three quarters of the descriptors, which happens if `close` calls hang.
pub fn shortage() -> Option<Shortage> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    real::shortage()
}

/// Open files use most descriptors, so few are left for connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "open files use {files} of {limit} file descriptors, which leaves few for connections: raise the limit of open files \
     (ulimit -n), and check that the disks respond"
)]
pub struct Shortage {
    files: u64,
    limit: u64,
}

/// Sockets have nearly used up the clients' share of descriptors. Connections that are still pending, such as those before a
/// login, should be closed first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{taken} of {limit} file descriptors are taken; raise the limit of open files (ulimit -n)")]
pub struct Scarcity {
    taken: u64,
    limit: u64,
}

impl Scarcity {
    /// Returns how many pending connections a port may keep open. The rest of the share is enough for four ports.
    pub fn spare(&self) -> usize {
        (self.limit / 64).max(1) as usize
    }
}

/// Waits until any port of this process accepts a connection during a [`Scarcity`].
pub async fn next_scarcity() {
    #[cfg(madsim)]
    std::future::pending::<()>().await;
    #[cfg(not(madsim))]
    real::SCARCE.notified().await;
}

/// The descriptors for the caches of all disks: three eighths of the limit. `None` without a limit.
pub(crate) fn for_cached_files() -> Option<u64> {
    known_limit().map(|limit| limit / 8 * 3)
}

/// Returns the number of descriptors for deleted files that readers still have open: a sixteenth of the limit.
pub(crate) fn for_removed_files() -> Option<u64> {
    known_limit().map(|limit| limit / 16)
}

fn known_limit() -> Option<u64> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    limit().ok()
}
