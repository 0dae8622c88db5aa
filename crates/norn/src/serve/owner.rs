//! Sets the owner and the mode of new files. A process that runs as root creates them as the data directory's owner, so that the
//! node can still open all files after a command run with `sudo`.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{self, PathBuf};

use nix::sys::stat::{Mode, umask};
use nix::unistd::{Gid, Uid, geteuid, setegid, seteuid};

/// The file that every data directory has after its first startup.
const IDENTITY_FILE: &str = "meta.properties";

/// The error when root may not switch to the owner's user id, as in a container without capabilities.
#[derive(Debug, thiserror::Error)]
#[error(
    "{} belongs to user {user}, and root could not switch to that user: {source}. Run this command as that \
     user, who would be unable to open files written by root",
    path.display()
)]
pub(super) struct OwnerError {
    path: PathBuf,
    user: u32,
    source: io::Error,
}

/// Denies other users access to new files and directories, which would let them read records without a login. The group keeps
/// what the umask allows, for backups and for a directory that several brokers share.
pub(super) fn hide_new_files() {
    let inherited = umask(Mode::S_IRWXO);
    umask(inherited | Mode::S_IRWXO);
}

/// If the process runs as root on another user's data, switches to that user so that new files belong to it, and returns a line
/// for the log. Call this before any thread starts, because only later threads inherit root's capabilities.
pub(super) fn write_as_owner(dirs: &[PathBuf]) -> Result<Option<String>, OwnerError> {
    if !geteuid().is_root() {
        return Ok(None);
    }
    let Some((path, owned)) = owner(dirs) else { return Ok(None) };
    keep_permissions();
    let user = owned.uid();
    let switched = setegid(Gid::from_raw(owned.gid())).and_then(|()| seteuid(Uid::from_raw(user)));
    if let Err(errno) = switched {
        return Err(OwnerError { path, user, source: errno.into() });
    }
    Ok(Some(format!("started as root: new files belong to user {user}, like {}", path.display())))
}

/// Returns the file that shows who owns the data; `None` if root does. Before the first startup the file is a data directory, or
/// the nearest directory above it that exists.
fn owner(dirs: &[PathBuf]) -> Option<(PathBuf, Metadata)> {
    let existing = |path: PathBuf| path.metadata().ok().map(|found| (path, found));
    let nearest = |dir: &PathBuf| path::absolute(dir).ok()?.ancestors().map(PathBuf::from).find_map(existing);
    let used: Vec<_> = dirs.iter().filter_map(|dir| existing(dir.join(IDENTITY_FILE))).collect();
    let candidates = if used.is_empty() { dirs.iter().filter_map(nearest).collect() } else { used };
    candidates.into_iter().find(|(_, found)| found.uid() != 0)
}

/// Keeps root's capabilities across the user switch, for access to keys, reports and ports. If this fails, the process has only
/// the owner's permissions, as the node normally does.
fn keep_permissions() {
    // SAFETY: a call without pointers.
    #[cfg(target_os = "linux")]
    unsafe {
        libc::prctl(libc::PR_SET_SECUREBITS, libc::SECBIT_NO_SETUID_FIXUP as libc::c_ulong);
    }
}
