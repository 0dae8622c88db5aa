//! The version of a data directory's layout, which `meta.properties` records.
//!
//! Version 3 adds cleaned segments, empty batches and transactions. A directory is upgraded to it just before the first of these
//! is written, so that Norn 0.2 refuses the directory exactly if it would misread it.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use norn_env::budget::{Budget, Permit};
use norn_env::disk::Disk;

pub(crate) const META_FILE: &str = "meta.properties";
/// The version of a new directory, and the oldest that opens without a migration.
pub const FORMAT_VERSION: u32 = 2;
/// The highest version that this build opens.
pub(crate) const FORMAT_VERSION_MAX: u32 = 3;
const VERSION_KEY: &str = "norn.format.version";

/// The version of one data directory. Its logs share it; clones are cheap.
#[derive(Clone, Debug)]
pub struct DirFormat {
    is_raised: Arc<AtomicBool>,
    /// Serialises the writes of `meta.properties`.
    writes: Budget,
}

impl DirFormat {
    /// The format of a directory whose file has this version.
    pub(crate) fn new(version: u32) -> DirFormat {
        let is_raised = Arc::new(AtomicBool::new(version == FORMAT_VERSION_MAX));
        DirFormat { is_raised, writes: Budget::new("the writes of meta.properties", 1) }
    }

    pub(crate) fn is_raised(&self) -> bool {
        self.is_raised.load(Relaxed)
    }

    /// Acquires the permit to write `meta.properties`. Also returns the version that the file must contain.
    pub(crate) async fn begin_write(&self) -> (Permit, u32) {
        let permit = self.writes.acquire(1).await;
        (permit, if self.is_raised() { FORMAT_VERSION_MAX } else { FORMAT_VERSION })
    }

    /// Durably upgrades the directory to the highest version. All other lines of the file are unchanged.
    pub(crate) async fn raise(&self, disk: &Disk) -> io::Result<()> {
        if self.is_raised() {
            return Ok(());
        }
        let (_permit, version) = self.begin_write().await;
        if version < FORMAT_VERSION_MAX {
            let text = disk.read_file(META_FILE).await?.ok_or(io::ErrorKind::NotFound)?;
            let text = String::from_utf8_lossy(&text);
            let mut lines: Vec<_> =
                text.lines().filter(|line| !line.trim().starts_with(VERSION_KEY)).collect();
            let raised = format!("{VERSION_KEY}={FORMAT_VERSION_MAX}\n");
            lines.push(&raised);
            disk.replace_file(META_FILE, vec![lines.join("\n").into()]).await?;
            self.is_raised.store(true, Relaxed);
        }
        Ok(())
    }
}
