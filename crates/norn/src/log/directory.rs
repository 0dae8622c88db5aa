//! Opens the path that an operator names: a data directory, or one partition in it.
#![expect(
    clippy::disallowed_methods,
    reason = "Disk would create a missing directory, and a missing lock file"
)]

use std::fs::{File, TryLockError};
use std::path::Path;

use norn_env::disk::Disk;
use norn_log::dir::LOCK;
use norn_log::dir::stored::StoredDir;
use norn_log::{CorruptRange, LogId};

use crate::failed::Failed;
use crate::output::warn;

pub struct Directory {
    pub disk: Disk,
    pub stored: StoredDir,
    /// The name of the log, if the path is a partition's directory.
    pub only: Option<String>,
}

impl Directory {
    /// Opens the directory. Fails if a running node uses it, unless `force` is set.
    pub async fn open(path: &Path, force: bool) -> Result<Directory, Failed> {
        let failed =
            |error: std::io::Error| Failed::because(format!("could not open {}: {error}", path.display()));
        let unknown = || {
            Failed::because(format!(
                "{} is neither one of a node's log.dirs nor a partition's directory in one",
                path.display()
            ))
        };
        let real = std::fs::canonicalize(path).map_err(failed)?;
        if !real.is_dir() {
            return Err(unknown());
        }

        let name = real
            .file_name()
            .and_then(|name| name.to_str())
            .filter(|name| LogId::parse_dir_name(name).is_some());
        let of_log = real.parent().zip(name).map(|(parent, name)| (parent, Some(name.to_owned())));
        for (root, only) in [(real.as_path(), None)].into_iter().chain(of_log) {
            match (is_in_use(root), force) {
                (true, true) => {
                    warn("the node is running: its latest writes may look corrupt, and files may vanish")
                }
                (true, false) => {
                    let advice = "stop it, use `norn topic consume`, or add --force to read the files while they \
                         may be changing";
                    return Err(Failed::because(format!("a running node uses {}: {advice}", root.display())));
                }
                (false, _) => {}
            }
            let disk = Disk::open(root).map_err(failed)?;
            if let Some(stored) = StoredDir::read(disk.clone()).await.map_err(Failed::because)? {
                return Ok(Directory { disk, stored, only });
            }
        }
        Err(unknown())
    }
}

/// Returns whether a running node holds the directory's lock. The lock is released immediately, so that a command left open in a
/// pager cannot block a node's startup.
fn is_in_use(root: &Path) -> bool {
    File::open(root.join(LOCK))
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Describes which offsets are missing or corrupt, and their position in the file.
pub fn describe_loss(range: &CorruptRange) -> String {
    let CorruptRange { file, position, end, first, next } = range;
    let offsets = format!("offsets {first} to {}", next.0 - 1);
    if position == end {
        format!("{file}: {offsets} are missing")
    } else {
        format!("{file}: {offsets} are corrupt, in bytes {position} to {}", end - 1)
    }
}

/// Describes unflushed bytes after the end of a log.
pub fn describe_unfinished(file: &str, position: u64, bytes: u64) -> String {
    format!(
        "{file}: {bytes} bytes from position {position} on were never flushed, and the next startup truncates them"
    )
}
