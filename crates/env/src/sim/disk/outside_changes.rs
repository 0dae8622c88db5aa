//! The calls with which a process notices that its files or its page cache were taken away. They take no time and get no
//! injected errors, like lookups that the kernel answers from memory.

use std::io;

use bytes::Bytes;

use super::handle::{Disk, File};
use crate::disk::{PageCacheId, name_check};

impl Disk {
    pub(crate) fn page_cache_id(&self) -> PageCacheId {
        self.process.sim.with(self.process.node, |node| PageCacheId {
            boot: (node.stats.power_losses - node.remounts).to_string(),
            mount: format!(" {}", node.remounts),
        })
    }

    pub(crate) fn has_name(&self, path: &str) -> io::Result<bool> {
        self.process.with(|node| node.volume(&self.key).tree.exists(path))
    }
}

impl File {
    pub(crate) async fn write_with_others(&self, pos: u64, bufs: Vec<Bytes>) -> io::Result<()> {
        self.write_at(pos, bufs).await?;
        self.check_name().await
    }

    pub(crate) async fn check_name(&self) -> io::Result<()> {
        let this = &self.0;
        let found = this.process.with(|node| node.volume(&this.root).tree.lookup(self.path()));
        name_check::verify(this.ino, found)
    }
}
