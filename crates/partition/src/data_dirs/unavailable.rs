//! The data directories that were unavailable when this broker started.

use std::sync::Arc;

use norn_core::metadata::Image;
use tokio::sync::watch;
use uuid::Uuid;

/// Directories that could not be opened, by their paths, and those that are missing, by their ids. Each has a reason.
#[derive(Clone)]
pub struct UnavailableDirs {
    pub at_start: Vec<(String, String)>,
    pub images: watch::Receiver<Arc<Image>>,
}

impl UnavailableDirs {
    /// Lists the directories. Omits missing directories that no replica needs any more, after an unclean election or the
    /// deletion of their topics.
    pub fn iter(&self) -> impl Iterator<Item = &(String, String)> {
        let image = self.images.borrow().clone();
        self.at_start
            .iter()
            .filter(move |(dir, _)| !Uuid::try_parse(dir).is_ok_and(|id| image.replicas_in(id) == 0))
    }
}
