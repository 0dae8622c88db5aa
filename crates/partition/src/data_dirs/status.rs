//! The status of the configured data directories, for requests that list them.

use std::path::{Path, PathBuf};

use norn_env::{
    budget::Budget,
    clock::{self, Instant},
    disk::Space,
    task,
};
use norn_log::dir::{Health, LogDir};
use uuid::Uuid;

/// All configured data directories, in the order of `log.dirs`.
pub struct DataDirs(Vec<DataDir>);

pub struct DataDir {
    path: String,
    /// The directory's index among the open directories, and its handle. `None` if it could not be opened at startup.
    open: Option<(usize, LogDir)>,
    /// Permits one query of the volume at a time, so that queries do not accumulate while the disk hangs.
    query: Budget,
}

impl DataDirs {
    /// Creates the list. `open` has the open directories, in the same order as `configured`.
    pub fn new(configured: &[PathBuf], open: &[LogDir]) -> Self {
        let index_of = |path: &Path| open.iter().position(|dir| dir.disk().root() == path);
        let dirs = configured.iter().map(|path| DataDir {
            path: std::path::absolute(path).as_deref().unwrap_or(path).display().to_string(),
            open: index_of(path).and_then(|index| Some((index, open.get(index)?.clone()))),
            query: Budget::new("the query of a volume's space", 1),
        });
        DataDirs(dirs.collect())
    }

    /// The quorum's id for the directory that contains the metadata, which is the first one.
    pub fn metadata_id(&self) -> Option<Uuid> {
        let (_, dir) = self.0.first()?.open.as_ref()?;
        Some(dir.meta().quorum_id())
    }

    pub fn iter(&self) -> impl Iterator<Item = &DataDir> {
        self.0.iter()
    }
}

impl DataDir {
    /// The absolute path.
    pub fn path(&self) -> &str {
        &self.path
    }

    /// The index that [`crate::partition::Partition::dir`] returns for its partitions; `None` if the directory is offline.
    pub fn online(&self) -> Option<usize> {
        let (index, dir) = self.open.as_ref()?;
        (*dir.health().borrow() == Health::Online).then_some(*index)
    }

    /// Returns the total and free space of the volume, or `None` if the disk reports no size or does not respond by the
    /// deadline.
    pub async fn space(&self, deadline: Instant) -> Option<Space> {
        let (_, dir) = self.open.as_ref()?;
        let space = async {
            let _permit = self.query.acquire(1).await;
            dir.disk().volume().await.ok().flatten()
        };
        let what = || format!("the space of the volume of {}", self.path);
        task::wait(what, clock::timeout_at(deadline, space)).await.ok().flatten()
    }
}
