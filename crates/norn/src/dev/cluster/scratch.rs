//! The directory for the temporary data of one `norn dev`.
//!
//! Nobody cleans up if all its processes are killed at once. The kernel then releases the directory's lock, by which a later
//! `norn dev` knows that the directory is abandoned.

use std::fs::{self, DirBuilder, DirEntry, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const PREFIX: &str = "norn-dev-";
const LOCK_FILE: &str = "scratch.lock";

/// A new path, which no other process uses before or after this one.
pub fn random_path() -> PathBuf {
    std::env::temp_dir().join(format!("{PREFIX}{:016x}", norn_env::rand::u64()))
}

/// Creates a directory that only this user can read, and returns its lock. Removes this user's abandoned directories beside it.
pub fn create(path: &Path) -> io::Result<File> {
    DirBuilder::new().mode(0o700).create(path)?;

    // The file gets its name only once it is locked, so a directory in use never looks abandoned, even on a file system without locks.
    let pending = path.join("pending.lock");
    let lock = File::create(&pending)?;
    if lock.try_lock().is_ok() {
        fs::rename(&pending, path.join(LOCK_FILE))?;
    }

    if let Some(parent) = path.parent() {
        remove_abandoned(parent, lock.metadata()?.uid());
    }
    Ok(lock)
}

/// Ignores errors, since the remains of another run are no reason to fail.
fn remove_abandoned(parent: &Path, user: u32) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        if is_abandoned(&entry, user) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn is_abandoned(entry: &DirEntry, user: u32) -> bool {
    if !entry.file_name().to_string_lossy().starts_with(PREFIX) {
        return false;
    }
    let is_own_directory = entry.metadata().is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == user);
    if !is_own_directory {
        return false;
    }

    // NFS locks only a file that is open for writing.
    let lock = File::options().append(true).open(entry.path().join(LOCK_FILE));
    lock.is_ok_and(|lock| lock.try_lock().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_directory_removes_only_abandoned_ones() {
        let parent = tempfile::tempdir().unwrap();
        let path = |name: &str| parent.path().join(name);
        let _in_use = create(&path("norn-dev-running")).unwrap();
        create(&path("renamed")).unwrap().unlock().unwrap();
        create(&path("norn-dev-killed")).unwrap().unlock().unwrap();
        fs::create_dir(path("norn-dev-data")).unwrap();
        std::os::unix::fs::symlink(path("renamed"), path("norn-dev-link")).unwrap();

        let _new = create(&path("norn-dev-new")).unwrap();

        assert!(!path("norn-dev-killed").exists());
        for name in ["norn-dev-running", "renamed", "norn-dev-data", "norn-dev-link", "norn-dev-new"] {
            assert!(path(name).exists(), "{name}");
        }
    }
}
