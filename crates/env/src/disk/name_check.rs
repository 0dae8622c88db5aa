//! Detects that another process has deleted, renamed or replaced an open file.
//!
//! Writes and fsyncs of such a file still succeed, but no restart would find their bytes. The link count would miss a renamed
//! directory, a backup made of hard links, and NFS, which renames an open file instead of deleting it. So the check looks up the
//! file's path.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use super::calls;

/// The path of an open file, and the file that the path must lead to.
pub(super) struct NameCheck {
    path: CString,
    /// No other file can get this number while the file is open.
    inode: u64,
}

impl NameCheck {
    pub fn new(path: PathBuf, file: &fs::File) -> io::Result<NameCheck> {
        let path = CString::new(path.into_os_string().into_vec())?;
        Ok(NameCheck { path, inode: file.metadata()?.ino() })
    }

    /// Fails if the path no longer leads to the file. A lookup that fails for another reason proves nothing.
    pub fn run(&self) -> io::Result<()> {
        let is_gone = match calls::inode(&self.path) {
            Ok(inode) => inode != self.inode,
            Err(error) => matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ESTALE)),
        };
        if is_gone {
            return Err(io::Error::other("the file was deleted or renamed while the broker was running"));
        }
        Ok(())
    }
}
