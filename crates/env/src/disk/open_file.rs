//! An open file of the operating system, which closes on a thread of its disk.
//!
//! The last close(2) of a removed file frees its pages and extents. That takes a second per GiB, and the last handle is usually
//! dropped on the executor.

use std::fs;
use std::ops::Deref;

use super::pool::{Closer, Pool};
use crate::descriptors::CountedFile;

pub(super) struct OpenFile {
    /// The file; `None` only while this is dropped.
    open: Option<(fs::File, CountedFile)>,
    closer: Closer,
}

impl OpenFile {
    pub(super) fn new(file: fs::File, pool: &Pool) -> OpenFile {
        OpenFile { open: Some((file, CountedFile::new())), closer: pool.closer() }
    }

    /// Closes the file on the caller's thread.
    pub(super) fn close(mut self) {
        self.open = None;
    }
}

impl Deref for OpenFile {
    type Target = fs::File;

    fn deref(&self) -> &fs::File {
        &self.open.as_ref().expect("the file is only taken out when it is closed or dropped").0
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if let Some(open) = self.open.take() {
            self.closer.close(open);
        }
    }
}
