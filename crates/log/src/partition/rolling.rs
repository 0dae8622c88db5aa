//! Closes a log's active segment, and begins the next one.

use std::io;
use std::sync::Arc;

use norn_protocol::types::Offset;

use super::{PartitionLog, log_start};
use crate::config::FlushMode;
use crate::durability::FileChange;
use crate::error::{LogError, is_full};
use crate::segment::Segment;
use crate::segment::writer::Writer;

impl PartitionLog {
    /// Closes the active segment and creates the next, unless the active one is empty.
    pub async fn roll(&mut self) -> Result<(), LogError> {
        self.begin_operation()?;
        if self.writer.segment().size() > 0 {
            self.roll_segment().await?;
        }
        self.in_operation = false;
        Ok(())
    }

    pub(super) async fn roll_segment(&mut self) -> Result<(), LogError> {
        self.seal_segment().await?;
        self.begin_segment(self.end, self.segments.to_vec()).await
    }

    /// Like [`PartitionLog::roll_segment`], but returns false if the disk is too full for a new file. The log then stays online,
    /// and continues its sealed segment, as it does after a clean shutdown.
    pub(super) async fn roll_unless_full(&mut self) -> Result<bool, LogError> {
        self.seal_segment().await?;
        let created = self.create_segment(self.end).await;
        if created.as_ref().is_err_and(is_full) {
            return Ok(false);
        }
        self.activate_segment(created, self.segments.to_vec()).await?;
        Ok(true)
    }

    async fn seal_segment(&mut self) -> Result<(), LogError> {
        norn_env::sometimes!("segment-rolled");
        if self.files.has_unsaved_start || (self.segments.len() == 1 && self.start == Offset::ZERO) {
            // On a full disk, retention can only record a later start offset by overwriting this file.
            log_start::try_save(&mut self.files, self.start).await?;
        }
        // Tools expect a closed segment to be complete. The directory repeats a write that fails.
        let _may_fail = self.writer.segment().file().write_tail().await;
        self.writer.seal().await;
        if self.config.flush == FlushMode::Async {
            self.sync_in_background();
        }
        norn_env::sometimes!("segment sealed, before the next is created");
        Ok(())
    }

    /// Creates the segment at `base`, after those in `before`. Its directory entry is durable before any of its
    /// records are.
    pub(super) async fn begin_segment(
        &mut self,
        base: Offset,
        before: Vec<Arc<Segment>>,
    ) -> Result<(), LogError> {
        let created = self.create_segment(base).await;
        self.activate_segment(created, before).await
    }

    async fn create_segment(&mut self, base: Offset) -> io::Result<Writer> {
        Writer::create(&self.files.disk, &self.files.dir, base, self.config.index_interval_bytes).await
    }

    /// Continues the log in a new segment, or takes the log offline if the creation has failed.
    async fn activate_segment(
        &mut self,
        created: io::Result<Writer>,
        mut before: Vec<Arc<Segment>>,
    ) -> Result<(), LogError> {
        self.writer = created.map_err(|e| self.files.failed("create a segment in", &self.files.dir, e))?;
        let base = self.writer.segment().base();
        self.files.sync_dir().await?;
        self.files.record_file_change(FileChange::Created { segment: base }).await?;
        tracing::debug!(log = %self.id(), base = base.0, "segment created");
        before.push(self.writer.segment().clone());
        self.segments = before.into();
        Ok(())
    }
}
