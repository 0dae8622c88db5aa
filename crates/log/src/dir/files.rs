//! Small files in the root of a data directory: read completely, replaced atomically, removed durably.

use super::error::DirError;
use bytes::Bytes;
use norn_env::disk::Disk;

/// The root of a data directory. Its errors name the directory.
#[derive(Debug, Clone)]
pub(super) struct Files {
    pub disk: Disk,
}

impl Files {
    /// The directory's path, for log lines and errors.
    pub fn dir(&self) -> String {
        self.disk.root().display().to_string()
    }

    pub fn error(
        &self,
        operation: &'static str,
        file: &str,
    ) -> impl FnOnce(std::io::Error) -> DirError + use<> {
        let file = file.to_owned();
        let dir = self.dir();
        move |source| DirError::Disk { operation, file, dir, source }
    }

    /// The file's content; `None` if there is no such file.
    pub async fn read(&self, name: &str) -> Result<Option<Bytes>, DirError> {
        self.disk.read_file(name).await.map_err(self.error("reading", name))
    }

    /// Replaces the file atomically and durably.
    pub async fn replace(&self, name: &str, content: Vec<Bytes>) -> Result<(), DirError> {
        self.disk.replace_file(name, content).await.map_err(self.error("replacing", name))
    }

    /// Removes the file durably.
    pub async fn remove(&self, name: &str) -> Result<(), DirError> {
        self.disk.remove(name).await.map_err(self.error("removing", name))?;
        self.disk.sync_dir("").await.map_err(self.error("syncing the directory of", name))
    }
}
