//! Lists and deletes the objects in a directory. All functions block.
//!
//! `object_store` lists in no order, and hides the temporary file of a put. Such a file would stay for ever once its process is killed.

use std::{
    fs::{self, DirEntry},
    io::{self, ErrorKind},
    path::{Component, Path, PathBuf},
};

use super::Listed;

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
    Ok(names.filter_map(|(name, _)| Some(name.strip_prefix(folder)?.strip_suffix('/')?.to_owned())).collect())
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
