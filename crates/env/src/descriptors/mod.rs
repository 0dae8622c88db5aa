//! File descriptors: how many this process may have open (`ulimit -n`), and which uses may take the last of them.
//!
//! A rejected connection tries again, but a log that cannot open its next file goes offline. So each kind of use has
//! a [`Share`] of the descriptors, which leaves some for more important ones.
//!
//! Simulated nodes have no limit.

#[cfg(not(madsim))]
mod real;

#[cfg(not(madsim))]
pub use real::*;

/// The part of the limit that a kind of use may reach. So every created partition can be opened at a start, a broker that has run
/// starts again and accepts connections, and clients leave descriptors for metrics and for other nodes.
///
/// Sockets divide what files leave, and files count as half of the limit at least. The rest is for the next segments of logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Half of the limit.
    NewLogs,
    /// Three quarters, for files alone. Beyond it, segments grow instead of rolling.
    Segments,
    /// Fifteen sixteenths.
    Start,
    /// Clients: half of what files leave.
    Connections,
    /// Metrics and health: three quarters of what files leave.
    Probes,
    /// Other nodes: seven eighths of what files leave.
    Peers,
}

/// What to tell the operator while files take all of [`Share::Segments`]; `None` while more may be opened.
pub fn shortage() -> Option<Shortage> {
    #[cfg(madsim)]
    return None;
    #[cfg(not(madsim))]
    real::shortage()
}

/// Files take too many of the descriptors for further segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "files take {files} of {limit} file descriptors, so segments grow beyond segment.bytes and segment.ms instead of rolling: \
     raise the limit of open files (ulimit -n), or lower the retention"
)]
pub struct Shortage {
    files: u64,
    limit: u64,
}

/// The free descriptors of a share. `None` if their number is unknown: then nothing is rejected for lack of them.
pub fn left(share: Share) -> Option<u64> {
    #[cfg(madsim)]
    {
        let _ = share;
        None
    }
    #[cfg(not(madsim))]
    real::left(share)
}
