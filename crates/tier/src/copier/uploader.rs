//! Uploads the records between the remote log end offset and the last stable offset.

use std::ops::Range;

use norn_core::tier::{Span, UploadTimer};
use norn_env::clock::{self, Duration};
use norn_protocol::{batch::BatchHeader, types::Offset};
use tracing::error;

use super::{draft::Draft, invariants};
use crate::{
    error::TierError,
    led::{Snapshot, local_batch, spans_from},
    source::Source,
};

/// How much of the backlog a step has uploaded.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Uploaded {
    Nothing,
    Part,
    All,
}

pub(super) struct Uploader {
    source: Source,
    timer: UploadTimer,
    measured: Option<Measured>,
}

struct Measured {
    offsets: Range<Offset>,
    bytes: u64,
}

impl Uploader {
    pub fn new(copy_interval: Duration) -> Uploader {
        Uploader { source: Source::default(), timer: UploadTimer::new(copy_interval), measured: None }
    }

    /// Uploads the next object, if one is due. An object below the target size is uploaded only just before a manifest,
    /// or when the topic is about to be deleted.
    pub async fn step(
        &mut self,
        draft: &mut Draft<'_>,
        is_manifest_due: bool,
    ) -> Result<Uploaded, TierError> {
        let led = draft.led;
        let context = &led.context;
        let Some(due) = self.due(draft, is_manifest_due).await else { return Ok(Uploaded::Nothing) };
        let _memory = context.buffer.acquire(due.bytes as usize).await;
        context.require_space().await?;
        let Some(snapshot) = draft.owned_snapshot().filter(Snapshot::may_copy) else {
            return Ok(Uploaded::Nothing);
        };
        let offsets = waiting_offsets(draft, &snapshot);
        if offsets.is_empty() {
            return Ok(Uploaded::Nothing);
        }

        let object = self.source.read(led, &snapshot, draft.next_id(), offsets, due.bytes).await?;
        if cfg!(debug_assertions) {
            invariants::check_upload(
                &object,
                snapshot.view.last_stable,
                due.bytes,
                context.settings.chunk_bytes,
            );
        }
        drop(snapshot);
        let entry = object.entry;
        let epochs = object.epochs.clone();
        draft.put(object).await?;
        draft.uploads.add(entry, epochs);

        norn_env::sometimes!("tier object put");
        context.metrics.tier.copied_objects.inc();
        context.metrics.tier.copied_bytes.inc_by(entry.bytes);
        if entry.bytes == 0 {
            error!(
                code = "tier-offsets-lost",
                log = %led.name, first = %entry.first, next = %entry.next,
                "no replica has these offsets: they are recorded as lost in the remote storage"
            );
            context.metrics.tier.lost_offsets.inc_by(entry.next.0.abs_diff(entry.first.0));
        }
        if entry.next < due.offsets.end {
            return Ok(Uploaded::Part);
        }
        self.timer.stop();
        Ok(Uploaded::All)
    }

    /// Returns the offsets that await upload and the size of the next object, if an upload is due.
    async fn due(&mut self, draft: &mut Draft<'_>, is_manifest_due: bool) -> Option<Measured> {
        let snapshot = draft.owned_snapshot()?;
        let view = &snapshot.view;
        let offsets = waiting_offsets(draft, &snapshot);
        let first = offsets.start;
        let is_inherited = self.timer.is_inherited(first, view.log_end);
        if !snapshot.may_copy() || offsets.is_empty() || snapshot.has_deleted_tier(draft.led.index) {
            self.timer.stop();
            return None;
        }
        if !self.timer.is_running() {
            if is_inherited {
                let timestamp = timestamp_at(&snapshot, first).await.unwrap_or(-1);
                self.timer.resume(timestamp, clock::wall_ms(), clock::now());
            } else {
                self.timer.start(clock::now());
            }
        }

        // In a recovered tier or with a single replica, the gap may mean lost records. If the records have merely expired,
        // retention closes the gap.
        if first < view.log.start
            && self.timer.waited(clock::now()) < 3 * draft.led.context.manifest_interval()
        {
            return None;
        }
        let is_expired = snapshot.locally_expired(clock::wall_ms(), view.log_end) > Some(first);
        let is_due = is_manifest_due && (is_expired || self.timer.is_due(clock::now()));
        let is_urgent = is_due || draft.led.is_flushing();
        let waiting = self.measure(&snapshot, offsets.clone()).await;
        let full = draft.put_size.bytes();
        // The size cannot be measured if records are corrupt.
        let bytes = if waiting == 0 { full } else { waiting.min(full) };
        (is_urgent || waiting >= full).then_some(Measured { offsets, bytes })
    }

    /// Returns the size of the records at these offsets. It reads nothing while the partition is idle.
    async fn measure(&mut self, snapshot: &Snapshot, offsets: Range<Offset>) -> u64 {
        if let Some(measured) = self.measured.as_ref().filter(|measured| measured.offsets == offsets) {
            return measured.bytes;
        }
        let log = &snapshot.view.log;
        let sum = |spans: Vec<Span>| spans.iter().map(|span| span.bytes).sum::<u64>();
        let later = sum(spans_from(log, offsets.end).await);
        let bytes = sum(spans_from(log, offsets.start).await).saturating_sub(later);
        self.measured = Some(Measured { offsets, bytes });
        bytes
    }
}

fn waiting_offsets(draft: &Draft<'_>, snapshot: &Snapshot) -> Range<Offset> {
    draft.uploads.next_offset(&snapshot.tier, snapshot.view.log.start)..snapshot.view.last_stable
}

/// Returns the timestamp of the batch at `offset`, or `None` if the batch cannot be read. The upload then reports the error.
async fn timestamp_at(snapshot: &Snapshot, offset: Offset) -> Option<i64> {
    let batch = local_batch(&snapshot.view.log, offset).await.ok()??;
    Some(BatchHeader::parse(&batch).ok()?.records_max_timestamp())
}
