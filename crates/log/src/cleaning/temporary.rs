//! The temporary file into which a segment is rewritten. Startup removes leftover files, and so does the next cleaner pass or repair.

use bytes::Bytes;
use norn_env::disk::{Disk, File, Open, TEMPORARY_SUFFIX};

use super::error::RewriteError;
use crate::error::none_if_missing;
use crate::segment::{SEGMENT_BYTES_MAX, Segment};

/// The file is fsynced after this many bytes. One long fsync at the end would delay the fsyncs that producers wait for.
const SYNC_BYTES: u64 = 16 << 20;

/// A file that is written from its start to its end.
pub(super) struct TemporaryFile {
    disk: Disk,
    file: File,
    len: u64,
    synced_len: u64,
    /// The free space that a write must leave on the disk, in bytes.
    min_free: u64,
}

impl TemporaryFile {
    /// Creates a file in a segment's directory. Its name is unique, so that an abandoned rewrite is never mistaken for another one.
    pub async fn create(
        beside: &Segment,
        prefix: &str,
        min_free: u64,
    ) -> Result<TemporaryFile, RewriteError> {
        let disk = beside.disk().clone();
        let dir = beside.dir();
        let path = format!("{dir}/{prefix}{:020}{TEMPORARY_SUFFIX}", norn_env::rand::u64());
        let file = disk.open_file(&path, Open::CreateNew).await.map_err(RewriteError::io(&path))?;
        Ok(TemporaryFile { disk, file, len: 0, synced_len: 0, min_free })
    }

    /// Removes the files of one kind beside a segment.
    pub async fn remove_all(beside: &Segment, prefix: &str) -> Result<(), RewriteError> {
        let disk = beside.disk();
        let dir = beside.dir();
        for entry in disk.list(dir).await.map_err(RewriteError::io(dir))? {
            if entry.name.starts_with(prefix) && entry.name.ends_with(TEMPORARY_SUFFIX) {
                let removed = none_if_missing(disk.remove(&format!("{dir}/{}", entry.name)).await);
                removed.map_err(RewriteError::io(dir))?;
            }
        }
        Ok(())
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    pub fn size(&self) -> u64 {
        self.len
    }

    /// Writes bytes at the end. An error removes the file.
    pub async fn append(&mut self, bytes: Bytes) -> Result<(), RewriteError> {
        let written = self.write(bytes).await;
        self.remove_after(written).await
    }

    async fn write(&mut self, bytes: Bytes) -> Result<(), RewriteError> {
        let path = self.file.path();
        let len = bytes.len() as u64;
        if self.len + len > SEGMENT_BYTES_MAX {
            return Err(RewriteError::io(path)(std::io::ErrorKind::FileTooLarge.into()));
        }
        if self.disk.free_space().await.map_err(RewriteError::io(path))? < self.min_free.saturating_add(len) {
            return Err(RewriteError::Full);
        }
        self.file.write_at(self.len, vec![bytes]).await.map_err(RewriteError::io(path))?;
        self.len += len;
        if self.len - self.synced_len >= SYNC_BYTES {
            self.file.sync_data().await.map_err(RewriteError::io(path))?;
            self.synced_len = self.len;
        }
        Ok(())
    }

    /// Makes the content durable. An error removes the file.
    pub async fn sync(&self) -> Result<(), RewriteError> {
        let synced = self.file.sync_data().await.map_err(RewriteError::io(self.file.path()));
        self.remove_after(synced).await
    }

    /// Removes the file if an operation has failed.
    pub async fn remove_after<T>(&self, outcome: Result<T, RewriteError>) -> Result<T, RewriteError> {
        if outcome.is_err() {
            self.remove().await;
        }
        outcome
    }

    pub async fn remove(&self) {
        let _left_to_the_next_rewrite = self.disk.remove(self.file.path()).await;
    }
}
