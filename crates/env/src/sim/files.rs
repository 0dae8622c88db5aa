//! The simulated back end of `files`. All nodes see the same files, and no crash changes them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::sync::Mutex;

#[derive(Default)]
pub(crate) struct Files(Mutex<BTreeMap<PathBuf, Bytes>>);

impl Files {
    pub(crate) fn read(&self, path: &Path) -> io::Result<Bytes> {
        let content = self.0.lock().get(path).cloned();
        content.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(crate) fn write(&self, path: &Path, content: &[u8]) {
        self.0.lock().insert(path.to_owned(), Bytes::copy_from_slice(content));
    }

    pub(crate) fn remove(&self, path: &Path) {
        self.0.lock().remove(path);
    }
}
