//! Creates, lists and deletes the objects in a directory. All functions block.
//!
//! `object_store` lists in no order, and hides the temporary file of a put. Such a file would stay forever once its process is
//! killed.

use std::{
    fs::{self, DirEntry},
    io::{self, ErrorKind, Write},
    path::{Component, Path, PathBuf},
};

use super::{Created, Listed};
use crate::rand;

/// The path of an object or a folder, which never leaves the root.
fn path_of(root: &Path, name: &str) -> io::Result<PathBuf> {
    let is_within = Path::new(name).components().all(|part| matches!(part, Component::Normal(_)));
    is_within.then(|| root.join(name)).ok_or_else(|| ErrorKind::InvalidFilename.into())
}

/// Turns a missing file or folder into `None`, since other nodes delete them at any time.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// The entries of a folder, sorted by their full names. Those of folders end with a slash.
fn entries(root: &Path, folder: &str) -> io::Result<Vec<(String, DirEntry)>> {
    let mut found = vec![];
    for entry in unless_gone(fs::read_dir(path_of(root, folder)?))?.into_iter().flatten() {
        let entry = entry?;
        if let (Ok(name), Some(kind)) = (entry.file_name().into_string(), unless_gone(entry.file_type())?) {
            found.push((format!("{folder}{name}{}", if kind.is_dir() { "/" } else { "" }), entry));
        }
    }
    found.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
    Ok(found)
}

pub(super) fn list(root: &Path, folder: &str, after: &str, limit: usize) -> io::Result<Vec<Listed>> {
    let mut listed = vec![];
    for (name, entry) in entries(root, folder)? {
        if listed.len() >= limit {
            break;
        }
        let follows = name.as_str() > after;
        if name.ends_with('/') && (follows || after.starts_with(&name)) {
            listed.extend(list(root, &name, after, limit - listed.len())?);
        } else if follows {
            listed.extend(unless_gone(entry.metadata())?.map(|file| Listed { name, len: file.len() }));
        }
    }
    Ok(listed)
}

pub(super) fn folders(root: &Path, folder: &str) -> io::Result<Vec<String>> {
    let names = entries(root, folder)?.into_iter();
    Ok(names.filter_map(|(name, _)| Some(name.strip_circumfix(folder, '/')?.to_owned())).collect())
}

/// Creates the missing directories of a path, so that they survive a power loss.
pub(super) fn create_durably(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let missing = path.ancestors().take_while(|directory| !directory.exists()).count();
    fs::create_dir_all(&path)?;
    for parent in path.ancestors().skip(1).take(missing) {
        let parent = fs::File::open(parent)?;
        parent.sync_all()?;
    }
    Ok(())
}

/// Writes a temporary file and links it to the name, which fails if the name exists. That is atomic on NFS too.
pub(super) fn create(root: &Path, name: &str, content: &[u8]) -> io::Result<Created> {
    let path = path_of(root, name)?;
    let folder = path.parent().unwrap_or(root);
    create_durably(folder)?;

    // The suffix is random. With a counter, another writer could reuse the name of a temporary file that a cleanup has removed.
    let temporary = path_of(root, &format!("{name}#{}", rand::u64()))?;
    let linked = write_synced(&temporary, content).and_then(|()| link(&temporary, &path));
    // If the removal fails, the file shows up in listings like the temporary file of any interrupted put.
    let _ = fs::remove_file(&temporary);
    let created = linked?;

    // An existing object may be from an attempt that ended before this sync.
    fs::File::open(folder)?.sync_all()?;
    Ok(created)
}

fn write_synced(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = fs::File::create_new(path)?;
    file.write_all(content)?;
    file.sync_all()
}

fn link(temporary: &Path, path: &Path) -> io::Result<Created> {
    let Err(error) = fs::hard_link(temporary, path) else { return Ok(Created::Yes) };
    match error.raw_os_error() {
        Some(libc::EEXIST) => Ok(Created::Exists),
        // File systems without hard links report that with different error codes.
        Some(libc::EPERM | libc::EOPNOTSUPP | libc::ENOSYS) => Ok(Created::Unsupported),
        _ => Err(error),
    }
}

/// Deletes objects and the folders that become empty, which a bucket would not list either.
pub(super) fn delete(root: &Path, names: &[String]) -> io::Result<()> {
    for name in names {
        let path = path_of(root, name)?;
        unless_gone(fs::remove_file(&path))?;
        let depth = Path::new(name).components().count().saturating_sub(1);
        for folder in path.ancestors().skip(1).take(depth) {
            // A folder that is in use stays, and so do its ancestors.
            if fs::remove_dir(folder).is_err() {
                break;
            }
        }
    }
    Ok(())
}
