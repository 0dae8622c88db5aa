//! The simulated back end of `files`. All nodes see the same files, and no crash changes them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bytes::Bytes;

#[derive(Default)]
pub(crate) struct Files(Mutex<BTreeMap<PathBuf, Bytes>>);

impl Files {
    pub(crate) fn read(&self, path: &Path) -> io::Result<Bytes> {
        let content = self.0.lock().expect("no holder panics").get(path).cloned();
        content.ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(crate) fn write(&self, path: &Path, content: &[u8]) {
        self.0.lock().expect("no holder panics").insert(path.to_owned(), Bytes::copy_from_slice(content));
    }

    pub(crate) fn remove(&self, path: &Path) {
        self.0.lock().expect("no holder panics").remove(path);
    }
}
