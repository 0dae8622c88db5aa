//! Opens files of the real disk with the mode that their content requires.

use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use super::Open;

const OWNER_ONLY: u32 = 0o600;

/// The read permissions of the files that a handle writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    /// The users whom the umask allows.
    Usual,
    Owner,
}

impl Readers {
    pub(super) fn open(self, path: &Path, how: Open) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true);
        match how {
            Open::Read => &mut options,
            Open::Write => options.write(true),
            Open::Create => options.write(true).create(true),
            Open::CreateNew => options.write(true).create_new(true),
        };
        if self == Readers::Usual || how == Open::Read {
            return options.open(path);
        }

        let file = options.mode(OWNER_ONLY).open(path)?;
        // Norn 0.2 or older may have created the file. Some file systems have no modes, and must work too.
        let _ = file.set_permissions(Permissions::from_mode(OWNER_ONLY));
        Ok(file)
    }
}
