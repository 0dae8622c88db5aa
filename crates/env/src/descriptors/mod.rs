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

/// The part of the limit that a kind of use may reach, in eighths. Each is lower than the next. So every created
/// partition can be opened at a start, a broker that has started accepts connections, and metrics can be read while
/// it rejects others. The rest is for the next segments of logs, and for one more file per log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    NewLogs = 4,
    Start = 5,
    Connections = 6,
    Probes = 7,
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
