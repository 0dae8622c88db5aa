//! Finds the segments of a log that may have been cleaned, and completes what a crash has interrupted: a swap, or a restart.

use std::collections::BTreeMap;

use norn_env::disk::{DirEntry, Open};
use norn_protocol::types::Offset;

use super::open::{LastShutdown, OpenLog};
use super::producer_snapshots::SNAPSHOT_SUFFIX;
use crate::checkpoint_file::{self, CheckpointContent};
use crate::cleaning::checkpoint::{CLEANER_FILE, CleanerCheckpoint};
use crate::error::{LogError, none_if_missing};
use crate::segment::{INDEX_SUFFIX, LOG_SUFFIX, SegmentName, path};

/// The state of compaction that recovery finds in a log's directory.
#[derive(Default)]
pub(super) struct FoundCleaning {
    pub checkpoint: CleanerCheckpoint,
    /// The names of the rewritten segments, by base offset.
    rewritten: BTreeMap<Offset, SegmentName>,
}

impl FoundCleaning {
    /// Reads the checkpoint, and removes the segments that are no longer part of the log, also from `entries`. Returns the base
    /// offsets and lengths of the others, in order.
    pub async fn recover(
        &mut self,
        open: &mut OpenLog,
        entries: &mut Vec<DirEntry>,
    ) -> Result<Vec<(Offset, u64)>, LogError> {
        if entries.iter().any(|entry| entry.name == CLEANER_FILE) {
            self.checkpoint = read_checkpoint(open).await?;
        }
        if let Some(start) = self.checkpoint.restart_at {
            let suffixes = [LOG_SUFFIX, INDEX_SUFFIX, SNAPSHOT_SUFFIX];
            let is_of_records =
                |name: &str| suffixes.iter().any(|suffix| SegmentName::parse_with(name, suffix).is_some());
            remove_files(open, entries, is_of_records).await?;
            open.last_shutdown = LastShutdown::Unclean { flushed: start };
            open.high_watermark = start;
            open.written = Offset::ZERO;
            return Ok(Vec::new());
        }

        let mut names: Vec<_> = entries.iter().filter_map(|entry| SegmentName::parse(&entry.name)).collect();
        names.sort_by_key(|name| (name.base, std::cmp::Reverse(name.generation())));
        names.dedup_by(|later, earlier| later.is_replaced_by(earlier) || later.base == earlier.base);
        let current: BTreeMap<_, _> = names.iter().map(|name| (name.base, *name)).collect();
        let is_replaced = |name: &str| {
            SegmentName::parse(name).is_some_and(|segment| current.get(&segment.base) != Some(&segment))
        };
        if entries.iter().any(|entry| is_replaced(&entry.name)) {
            norn_env::sometimes!("replaced segments removed at a start");
            remove_files(open, entries, is_replaced).await?;
        }
        self.rewritten = current;
        self.rewritten.retain(|_, name| name.rewritten.is_some());

        // The journal may lag behind: it records the high watermark and the flushed offset with a delay.
        let ends = self.rewritten.values().filter_map(|name| name.rewritten).map(|rewritten| rewritten.end);
        self.checkpoint.reach = ends.fold(self.checkpoint.reach, Offset::max);
        open.high_watermark = open.high_watermark.max(self.checkpoint.reach);
        if let LastShutdown::Unclean { flushed } = &mut open.last_shutdown {
            *flushed = self.checkpoint.reach.max(*flushed);
        }
        let file = |entry: &DirEntry| Some((SegmentName::parse(&entry.name)?.base, entry.len));
        Ok(entries.iter().filter_map(file).collect())
    }

    /// The name of the segment with this base offset.
    pub fn name(&self, base: Offset) -> SegmentName {
        self.rewritten.get(&base).copied().unwrap_or(SegmentName::appended(base))
    }

    /// Creates an empty segment after each rewritten one whose successor is missing, so that the lost records count as corrupt.
    /// Lowers the cleaned offset to the first segment that is not rewritten. Fails if a replica has an older copy of a segment.
    pub async fn replace_lost(
        &mut self,
        open: &OpenLog,
        files: &mut Vec<(Offset, u64)>,
    ) -> Result<(), LogError> {
        // An older copy of a segment may have keys that were deleted since, by tombstones that are gone. Only a log without
        // other replicas keeps such a copy.
        let is_old = |(base, len): &(Offset, u64)| {
            *len > 0 && self.checkpoint.has_replaced(*base, self.name(*base).generation())
        };
        if open.is_replicated && files.iter().any(is_old) {
            return Err(open.lost("a compacted segment is older than the file cleaner-checkpoint says"));
        }
        for at in (0..files.len()).rev() {
            let Some(end) = self.name(files[at].0).rewritten.map(|rewritten| rewritten.end) else { continue };
            if files.get(at + 1).is_none_or(|(next, _)| *next > end) {
                let path = path(&open.dir, end, LOG_SUFFIX);
                tracing::error!(
                    code = "segment-missing",
                    log = %open.id,
                    "a segment of the log is missing: {path} takes its place"
                );
                open.disk
                    .open_file(&path, Open::Create)
                    .await
                    .map_err(LogError::io("create", path.as_str()))?;
                open.disk.sync_dir(&open.dir).await.map_err(LogError::io("sync", &*open.dir))?;
                files.insert(at + 1, (end, 0));
            }
        }

        let plain = files.iter().find(|(base, _)| !self.rewritten.contains_key(base));
        if let Some((first, _)) = plain.filter(|(first, _)| *first < self.checkpoint.cleaned) {
            self.checkpoint.cleaned = *first;
            // Once the segment is repaired, the next startup would mistake it for an older copy.
            let _saved_by_the_next_pass =
                checkpoint_file::write(&open.disk, &open.dir, CLEANER_FILE, &self.checkpoint.encode()).await;
        }
        Ok(())
    }
}

/// The stored checkpoint. Without it, the next pass cleans the whole log again.
async fn read_checkpoint(open: &OpenLog) -> Result<CleanerCheckpoint, LogError> {
    let found = checkpoint_file::read(&open.disk, &open.dir, CLEANER_FILE).await;
    let checkpoint = match found.map_err(LogError::io("read the cleaner's checkpoint of", &*open.dir))? {
        CheckpointContent::Body(text) => CleanerCheckpoint::decode(&text),
        CheckpointContent::Missing | CheckpointContent::Corrupt => None,
    };
    if checkpoint.is_none() {
        tracing::warn!(log = %open.id, "the cleaner's checkpoint is corrupt: the log is cleaned again from its start");
    }
    Ok(checkpoint.unwrap_or_default())
}

/// Removes the selected files from the directory and from `entries`.
async fn remove_files(
    open: &OpenLog,
    entries: &mut Vec<DirEntry>,
    selects: impl Fn(&str) -> bool,
) -> Result<(), LogError> {
    let OpenLog { disk, dir, .. } = open;
    // A killed process may not have synced the rename that has made them obsolete.
    disk.sync_dir(dir).await.map_err(LogError::io("sync", &**dir))?;
    for entry in entries.extract_if(.., |entry| selects(&entry.name)).collect::<Vec<_>>() {
        let removed = none_if_missing(disk.remove(&format!("{dir}/{}", entry.name)).await);
        removed.map_err(LogError::io("clean up", &**dir))?;
    }
    disk.sync_dir(dir).await.map_err(LogError::io("sync", &**dir))
}
