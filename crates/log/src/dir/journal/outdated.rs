//! Compares a journal that has lost frames with the segments.
//!
//! A lost frame may have recorded that a log was truncated, or deleted and recreated under the same name. The remaining frames
//! are then outdated for that log: replaying them would give it records, a flushed offset and a high watermark that it never had.

use std::collections::BTreeSet;
use std::io;

use norn_env::disk::{File, Open};
use norn_protocol::types::Offset;

use super::replay_plan::{FileOperation, ReplayPlan};
use crate::dir::error::DirError;
use crate::dir::files::Files;
use crate::dir::is_boot_noted;
use crate::dir::log_state::{LogState, RecoveryPoint};
use crate::error::none_if_missing;
use crate::segment::{self, parse_name, SegmentName, LOG_SUFFIX};

/// Removes from the plan what the segments contradict.
///
/// Without a power loss, a file keeps its length. In that case a segment that is too short also contradicts the journal.
pub(super) async fn remove(files: &Files, plan: &mut ReplayPlan) -> Result<(), DirError> {
    let had_power = is_boot_noted(files).await?;
    let mut contradicted = BTreeSet::new();
    for ((log, base), operations) in &mut plan.segments {
        let path = segment::path(log, *base, LOG_SUFFIX);
        let compared = async {
            match none_if_missing(files.disk.open_file(&path, Open::Read).await)? {
                Some(file) => remove_writes(&file, operations, had_power).await,
                None => Ok(false),
            }
        };
        if compared.await.map_err(files.error("reading", &path))? {
            contradicted.insert(log.clone());
        }
    }
    for (log, state) in &mut plan.logs {
        let is_contradicted = contradicted.contains(log);
        if is_contradicted {
            norn_env::sometimes!("rare: segment contradicts a corrupt journal");
            state.set_high_watermark(Offset::ZERO);
        }
        if had_power || is_contradicted {
            lower_flushed(files, log, state).await;
        }
    }
    Ok(())
}

/// Keeps only the writes that repeat the file's bytes or fill in missing ones. A write that continues an outdated write is
/// outdated too. Returns whether any write was outdated.
async fn remove_writes(
    file: &File,
    operations: &mut Vec<FileOperation>,
    had_power: bool,
) -> io::Result<bool> {
    let mut outdated_end = None;
    let mut has_outdated = false;
    for operation in std::mem::take(operations) {
        let FileOperation::Write { position, bytes } = &operation else { continue };
        let present = file.read_at(*position, bytes.len()).await?;
        let differs = present.iter().zip(bytes).any(|(present, copied)| present != copied && *present != 0);
        let is_outdated =
            differs || (had_power && present.len() < bytes.len()) || outdated_end == Some(*position);
        outdated_end = is_outdated.then(|| position + bytes.len() as u64);
        has_outdated |= is_outdated;
        if !is_outdated {
            operations.push(operation);
        }
    }
    Ok(has_outdated)
}

/// Lowers a flushed offset that the log does not reach to the base offset of the last segment before it. If the log cannot be
/// listed, its state is kept: an operator may have moved it, and any other error surfaces when the log is opened.
async fn lower_flushed(files: &Files, log: &str, state: &mut LogState) {
    let Ok(listed) = files.disk.list(log).await else { return };
    let RecoveryPoint { segment, position, end } = state.flushed;
    let mut rewritten = listed.iter().filter_map(|file| SegmentName::parse(&file.name)?.rewritten);
    if rewritten.any(|rewritten| rewritten.end >= end) {
        return;
    }

    let segments = listed.iter().filter_map(|file| Some((parse_name(&file.name, LOG_SUFFIX)?, file.len)));
    let last = segments.filter(|(base, _)| *base <= segment).max();
    if let Some((base, _)) = last.filter(|last| *last < (segment, position)) {
        norn_env::sometimes!("rare: log ends before the flushed offset in a corrupt journal");
        tracing::warn!(
            log,
            flushed = end.0,
            "the log ends before the flushed offset in the corrupt journal, so it is assumed to have been truncated or \
             recreated since. If it was neither, it has lost records"
        );
        state.truncate(RecoveryPoint { segment: base, position: 0, end: base });
    }
}
