//! Explains why a data directory cannot be created.

use std::fs;
use std::io;
use std::path::Path;

/// Explains why a directory cannot be created where "File exists" is unclear: the path is a file or a dangling symbolic link.
pub(super) fn obstacle(root: &Path) -> Option<io::Error> {
    let missing_or_no_dir = |path: &&Path| fs::metadata(path).map_or(true, |found| !found.is_dir());
    let at = root.ancestors().filter(missing_or_no_dir).find(|path| fs::symlink_metadata(path).is_ok())?;
    let (kind, what) = match (fs::read_link(at), fs::metadata(at)) {
        (Ok(target), Err(error)) if error.kind() == io::ErrorKind::NotFound => {
            (error.kind(), format!("is a symbolic link to {}, which does not exist", target.display()))
        }
        (Ok(target), Err(error)) => (
            error.kind(),
            format!("is a symbolic link to {}, which cannot be followed: {error}", target.display()),
        ),
        _ => (io::ErrorKind::NotADirectory, "is not a directory".to_owned()),
    };
    Some(io::Error::new(kind, format!("{} {what}", at.display())))
}
