//! Detects that another process has deleted, renamed or replaced an open file.
//!
//! Writes and fsyncs of such a file still succeed, but no restart would find their bytes. The link count would miss a renamed
//! directory, a backup made of hard links, and NFS, which renames an open file instead of deleting it. So the check looks up the
//! file's path.

use std::io;

/// Fails if the lookup of a file's path has not `found` the inode that is `opened`. No other file can get that number while the
/// file is open. A lookup that fails for another reason proves nothing.
pub(crate) fn verify(opened: u64, found: io::Result<u64>) -> io::Result<()> {
    let is_gone = match found {
        Ok(inode) => inode != opened,
        Err(error) => matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ESTALE)),
    };
    if is_gone {
        return Err(io::Error::other("the file was deleted or renamed while the broker was running"));
    }
    Ok(())
}

#[cfg(not(madsim))]
pub(super) use real::NameCheck;

#[cfg(not(madsim))]
mod real {
    use std::ffi::CString;
    use std::os::unix::ffi::OsStringExt;
    use std::os::unix::fs::MetadataExt;
    use std::path::PathBuf;
    use std::{fs, io};

    use crate::disk::calls;

    /// The path of an open file, and the file that the path must lead to.
    pub(in crate::disk) struct NameCheck {
        path: CString,
        inode: u64,
    }

    impl NameCheck {
        pub fn new(path: PathBuf, file: &fs::File) -> io::Result<NameCheck> {
            let path = CString::new(path.into_os_string().into_vec())?;
            Ok(NameCheck { path, inode: file.metadata()?.ino() })
        }

        /// Fails if the path no longer leads to the file.
        pub fn run(&self) -> io::Result<()> {
            super::verify(self.inode, calls::inode(&self.path))
        }
    }
}
