//! Production back end: the operating system's limits.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::sync::Notify;

use super::{Scarcity, Share, Shortage};
use crate::os;

/// The lowest limit has these for the runtime, the listeners and the metadata log.
const NODE_DESCRIPTORS: u64 = 48;
/// It has these for each data directory, whose lock and journal stay open.
const DIR_DESCRIPTORS: u64 = 16;

/// The open files of all disks.
static FILES: AtomicU64 = AtomicU64::new(0);
/// Whether the present shortage has been logged.
static IS_SHORTAGE_LOGGED: AtomicBool = AtomicBool::new(false);
/// Descriptors belong to the process, so a scarcity at one port concerns all of them.
pub(super) static SCARCE: Notify = Notify::const_new();

/// Counts one open file until it is dropped.
pub(crate) struct CountedFile(());

impl CountedFile {
    pub(crate) fn new() -> Self {
        FILES.fetch_add(1, Relaxed);
        CountedFile(())
    }
}

impl Drop for CountedFile {
    fn drop(&mut self) {
        FILES.fetch_sub(1, Relaxed);
    }
}

pub(super) fn shortage() -> Option<Shortage> {
    let files = FILES.load(Relaxed);
    let limit = limit().ok()?;
    let shortage = (files >= limit / 8 * 6).then_some(Shortage { files, limit });
    match shortage {
        Some(shortage) if !IS_SHORTAGE_LOGGED.swap(true, Relaxed) => tracing::warn!("{shortage}"),
        // Hysteresis: a count that stays close to the threshold is still the same shortage.
        None if files < limit / 8 * 5 => IS_SHORTAGE_LOGGED.store(false, Relaxed),
        _ => {}
    }
    shortage
}

/// The limit before and after [`raise_limit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Raised {
    pub from: u64,
    pub to: u64,
}

/// Raises the limit as far as this process is allowed to, as the JVM does. Meant for start-up.
pub fn raise_limit() -> io::Result<Raised> {
    let (from, hard_limit) = getrlimit(Resource::RLIMIT_NOFILE)?;
    let to = os::open_files_max(hard_limit);
    setrlimit(Resource::RLIMIT_NOFILE, to, hard_limit)?;
    Ok(Raised { from, to })
}

/// The number of descriptors that this process may have open.
pub fn limit() -> io::Result<u64> {
    let (soft_limit, _) = getrlimit(Resource::RLIMIT_NOFILE)?;
    Ok(soft_limit)
}

/// Fails if the limit is too low for a node with this many data directories. Its startup would wait for a descriptor forever.
pub fn check_limit(dirs: usize) -> io::Result<()> {
    let needed = NODE_DESCRIPTORS + DIR_DESCRIPTORS * dirs as u64;
    let limit = limit()?;
    if limit < needed {
        return Err(io::Error::other(format!(
            "the limit of open files (ulimit -n) is {limit}, and this node needs at least {needed}: raise it"
        )));
    }
    Ok(())
}

/// Returns whether an operation has failed for lack of descriptors.
pub(crate) fn ran_out(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Adds advice for the operator if the error is a lack of descriptors.
pub(crate) fn explain(error: io::Error) -> io::Error {
    match limit() {
        Ok(limit) if error.raw_os_error() == Some(libc::EMFILE) => {
            io::Error::other(format!("{error}: the limit of open files (ulimit -n) is {limit}, raise it"))
        }
        _ => error,
    }
}

/// Rejects a new connection if its share of descriptors is used up.
pub(crate) fn check_socket(socket: &impl AsRawFd, share: Share) -> io::Result<()> {
    if scarcity(socket).is_some() {
        SCARCE.notify_waiters();
    }
    check(socket.as_raw_fd(), limit()?, FILES.load(Relaxed), share)
}

/// Returns a `Scarcity` if the new socket got one of the last descriptors of the clients' share, or one beyond that share.
pub(crate) fn scarcity(socket: &impl AsRawFd) -> Option<Scarcity> {
    let taken = u64::try_from(socket.as_raw_fd()).unwrap_or(0) + 1;
    let limit = limit().ok()?;
    let plenty = Share::Connections.applied_to(limit, FILES.load(Relaxed)) - limit / 16;
    (taken > plenty).then_some(Scarcity { taken, limit })
}

impl Share {
    fn applied_to(self, limit: u64, files: u64) -> u64 {
        let files = files.clamp(limit / 2, limit);
        let beside_files = |eighths| files + (limit - files) / 8 * eighths;
        match self {
            Share::Connections => beside_files(4),
            Share::Probes => beside_files(6),
            Share::Peers => beside_files(7),
        }
    }
}

/// Fails if the share is used up. The kernel assigns the lowest free number, so `new` tells how many descriptors are in use.
fn check(new: RawFd, limit: u64, files: u64, share: Share) -> io::Result<()> {
    let taken = u64::try_from(new).unwrap_or(0) + 1;
    if taken > share.applied_to(limit, files) {
        Err(io::Error::other(format!(
            "{taken} of {limit} file descriptors are taken, and the rest are reserved for files and other nodes; raise the \
             limit of open files (ulimit -n)"
        )))
    } else {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_a_quarter_of_the_descriptors_and_probes_an_eighth() {
        assert!(check(767, 1024, 10, Share::Connections).is_ok());
        let error = check(768, 1024, 10, Share::Connections).unwrap_err().to_string();
        assert!(error.starts_with("769 of 1024 file descriptors are taken"), "{error}");
        assert!(check(895, 1024, 10, Share::Probes).is_ok());
        assert!(check(896, 1024, 10, Share::Probes).is_err());
        assert!(check(i32::MAX, libc::RLIM_INFINITY, 10, Share::Connections).is_ok());
    }

    #[test]
    fn the_limit_is_raised_to_what_this_process_may_have() {
        let raised = raise_limit().unwrap();
        assert!(raised.from <= raised.to);
        assert_eq!(limit().unwrap(), raised.to);
        assert_eq!(getrlimit(Resource::RLIMIT_NOFILE).unwrap(), (raised.to, raised.to));
    }

    #[test]
    fn each_kind_of_connection_leaves_descriptors_for_the_next() {
        for limit in [256, 300, 1024, 1 << 20] {
            for files in [0, limit / 2, limit / 8 * 6] {
                let sockets = [Share::Connections, Share::Probes, Share::Peers]
                    .map(|share| share.applied_to(limit, files));
                assert!(files + 32 <= sockets[0] && sockets[2] + 8 <= limit, "{files} {sockets:?}");
                assert!(sockets.is_sorted_by(|less, more| less + 8 <= *more));
            }
        }
    }

    #[test]
    fn the_error_for_exhausted_descriptors_names_the_limit() {
        // Otherwise another test could raise the limit between the two reads of it.
        raise_limit().unwrap();
        let error = explain(io::Error::from_raw_os_error(libc::EMFILE)).to_string();
        assert!(error.contains(&format!("(ulimit -n) is {}", limit().unwrap())), "{error}");
        let other = explain(io::Error::from_raw_os_error(libc::EIO));
        assert_eq!(other.raw_os_error(), Some(libc::EIO));
    }
}
