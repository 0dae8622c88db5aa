//! The directory of a cluster, with a data directory and a log file for each node.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub enum DataError {
    #[error("could not use {path:?} for the data: {source}. Name another directory with --data")]
    Unusable { path: PathBuf, source: io::Error },
    #[error("could not create {path:?} for temporary data: {source}. Set TMPDIR to a writable directory")]
    Scratch { path: PathBuf, source: io::Error },
    #[error(
        "log.dirs does not allow {0:?}, which has a comma, begins with a blank or is not UTF-8: choose another directory"
    )]
    Name(PathBuf),
    #[error("another norn dev uses {0:?}: end it, or name another directory with --data")]
    InUse(PathBuf),
    #[error(
        "{path:?} has a cluster of another size: use --nodes {found}, or name another directory with --data"
    )]
    OtherSize { path: PathBuf, found: usize },
}

pub enum DataDir {
    /// Dropping removes the directory.
    Temporary(PathBuf),
    Kept {
        path: PathBuf,
        _lock: File,
    },
}

impl DataDir {
    /// Creates a new directory in `scratch`.
    pub fn temporary(scratch: &Path) -> Result<DataDir, DataError> {
        let path = scratch.join("cluster");
        check_name(&path)?;
        fs::create_dir(&path).map_err(|source| DataError::Scratch { path: path.clone(), source })?;
        Ok(DataDir::Temporary(path))
    }

    /// Creates or opens the directory of `--data`.
    pub fn kept(path: &Path, nodes: u16) -> Result<DataDir, DataError> {
        check_name(path)?;
        let unusable = |source| DataError::Unusable { path: path.to_owned(), source };
        fs::create_dir_all(path).map_err(unusable)?;
        let lock = File::open(path).map_err(unusable)?;
        // Where a file system cannot lock a directory, the nodes' own locks still protect the data.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(DataError::InUse(path.to_owned()));
        }

        // The voters are in the metadata log, so another number of nodes would never become healthy.
        let found = (1..i32::MAX).take_while(|id| of_node(path, *id).is_dir()).count();
        if found != 0 && found != usize::from(nodes) {
            return Err(DataError::OtherSize { path: path.to_owned(), found });
        }
        for id in 1..=nodes {
            fs::create_dir_all(of_node(path, id.into())).map_err(unusable)?;
        }
        Ok(DataDir::Kept { path: path.to_owned(), _lock: lock })
    }

    /// Creates the directory for the application's own files. Its path is absolute, since the application may change directory.
    pub fn create_app_directory(&self) -> Result<PathBuf, DataError> {
        let path = self.path().join("app");
        let created = fs::create_dir_all(&path).and_then(|()| std::path::absolute(&path));
        created.map_err(|source| DataError::Unusable { path, source })
    }

    pub fn path(&self) -> &Path {
        match self {
            DataDir::Temporary(path) | DataDir::Kept { path, .. } => path,
        }
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        if let DataDir::Temporary(path) = self {
            // The process tries again at its end, and reports a failure then.
            let _ = fs::remove_dir_all(path);
        }
    }
}

/// The data directory of a node.
pub(super) fn of_node(directory: &Path, id: i32) -> PathBuf {
    directory.join(format!("node-{id}"))
}

fn check_name(path: &Path) -> Result<(), DataError> {
    if path.to_str().is_none_or(|name| name.contains(',') || name.starts_with(char::is_whitespace)) {
        return Err(DataError::Name(path.to_owned()));
    }
    Ok(())
}
