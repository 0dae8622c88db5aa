//! Keeps two logs from sharing a directory on a file system that ignores case, such as a folder of macOS or Windows.
//!
//! On such a file system, `Orders-0` resolves to the files of `orders-0`. So a log reserves (*claims*) its name before it
//! creates, changes, renames or removes its directory. The first spelling keeps the name until its directory is removed.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use norn_env::sync::Mutex;

use super::LogDir;
use super::error::DirError;
use super::files::Files;
use crate::error::{LogError, NameTaken};
use crate::format_version::META_FILE;
use crate::log_id::LogId;
use crate::partition::read_topic_id;

/// The claimed names of a data directory. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Names {
    ignores_case: bool,
    /// The spelling of each name, by its lower case. Empty unless the file system ignores case.
    spellings: Arc<Mutex<BTreeMap<String, String>>>,
}

impl Names {
    /// Claims the names of the existing directories. `meta.properties` must exist.
    pub async fn load(files: &Files) -> Result<Names, DirError> {
        let found = files.disk.exists(&META_FILE.to_ascii_uppercase()).await;
        let names =
            Names { ignores_case: found.map_err(files.error("looking up", META_FILE))?, ..Names::default() };
        if names.ignores_case {
            for entry in files.disk.list("").await.map_err(files.error("listing", "."))? {
                names.claim(&entry.name);
            }
        }
        Ok(names)
    }

    /// Returns false if another spelling has the name.
    fn claim(&self, name: &str) -> bool {
        if !self.ignores_case {
            return true;
        }
        let mut spellings = self.spellings.lock();
        spellings.entry(name.to_ascii_lowercase()).or_insert_with(|| name.to_owned()).as_str() == name
    }

    /// Frees a claimed name, whose directory does not exist.
    pub fn release(&self, name: &str) {
        self.spellings.lock().remove(&name.to_ascii_lowercase());
    }
}

impl LogDir {
    /// Claims the name of a log's directory. Returns false if it leads to the directory of another log.
    pub(super) async fn claim_name(&self, id: &LogId) -> Result<bool, LogError> {
        let name = id.dir_name();
        if self.names.claim(&name) {
            return Ok(true);
        }

        // The log's own directory is listed in another case if the file system or a copy has not preserved it.
        let found = read_topic_id(self.disk(), &name).await;
        let is_own = found.map_err(LogError::io("read the metadata of", name.as_str()))? == Some(id.topic_id);
        if is_own {
            self.names.spellings.lock().insert(name.to_ascii_lowercase(), name);
        }
        Ok(is_own)
    }

    /// Claims the name of a log's directory, or fails.
    pub(super) async fn require_name(&self, id: &LogId) -> Result<(), LogError> {
        if self.claim_name(id).await? { Ok(()) } else { Err(self.name_taken(&id.dir_name())) }
    }

    /// Claims the name of a log's directory if that exists, and is not the directory of another name.
    pub(super) async fn has_directory(&self, id: &LogId) -> Result<bool, LogError> {
        if !self.claim_name(id).await? {
            return Ok(false);
        }
        let name = id.dir_name();
        let exists = self.disk().exists(&name).await.map_err(LogError::io("look up", name.as_str()))?;
        if !exists {
            self.names.release(&name);
        }
        Ok(exists)
    }

    /// Fails unless an existing directory is listed under exactly this name. A file system may also conflate names in ways other
    /// than case.
    pub(super) async fn require_listed(&self, name: &str) -> Result<(), LogError> {
        let entries = self.disk().list("").await.map_err(LogError::io("list the parent of", name))?;
        if entries.iter().any(|entry| entry.name == name) { Ok(()) } else { Err(self.name_taken(name)) }
    }

    fn name_taken(&self, name: &str) -> LogError {
        let source = io::Error::new(io::ErrorKind::AlreadyExists, NameTaken);
        LogError::Io { operation: "create", path: format!("{}/{name}", self.files.dir()), source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_spelling_keeps_a_name_until_it_is_released() {
        let names = Names { ignores_case: true, ..Names::default() };
        assert_eq!(["t-0", "T-0", "T-1", "t-0"].map(|name| names.claim(name)), [true, false, true, true]);
        names.release("t-0");
        assert_eq!(["T-0", "t-0"].map(|name| names.claim(name)), [true, false]);
    }

    #[test]
    fn spellings_do_not_compete_where_case_matters() {
        let names = Names::default();
        assert!(names.claim("t-0") && names.claim("T-0"));
    }
}
