//! File descriptors: how many this process may have open (`ulimit -n`), and which uses may take the last of them.
//!
//! Files get half of them: the caches of segments stay within that. A rejected connection tries again, but a log that cannot open
//! a file goes offline. So each kind of connection has a [`Share`] of the descriptors, which leaves some for more important uses.
//!
//! Simulated nodes have no limit.

#[cfg(not(madsim))]
mod real;

#[cfg(not(madsim))]
pub use real::*;

/// The part of the limit that a kind of connection may reach. So clients leave descriptors for metrics and for other nodes.
///
/// Sockets divide what files leave, and files count as half of the limit at least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Clients: half of what files leave.
    Connections,
    /// Metrics and health: three quarters of what files leave.
    Probes,
    /// Other nodes: seven eighths of what files leave.
    Peers,
}

/// A warning for the operator while files take three quarters of the descriptors, as they do if closes hang.
pub fn shortage() -> Option<Shortage> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    real::shortage()
}

/// Files take too many of the descriptors for connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "files take {files} of {limit} file descriptors, which leaves few for connections: raise the limit of open files (ulimit -n), \
     and check that the disks respond"
)]
pub struct Shortage {
    files: u64,
    limit: u64,
}

/// Sockets have nearly used up the share of clients. Connections that have not begun to work should give way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{taken} of {limit} file descriptors are taken; raise the limit of open files (ulimit -n)")]
pub struct Scarcity {
    taken: u64,
    limit: u64,
}

impl Scarcity {
    /// How many connections that have not begun to work a port may keep. The rest of the share suffices for four ports.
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

/// The descriptors for removed files that readers still hold: a sixteenth of the limit.
pub(crate) fn for_removed_files() -> Option<u64> {
    known_limit().map(|limit| limit / 16)
}

fn known_limit() -> Option<u64> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    limit().ok()
}
