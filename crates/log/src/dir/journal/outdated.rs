//! Compares a journal that has lost frames with the segments.
//!
//! A lost frame may have recorded that a log was truncated, or deleted and recreated under the same name. The remaining frames
//! are then outdated for that log: replaying them would give it records, a flushed offset and a high watermark that it never had.
//!
//! Outdated records are harmless at the end of a log, where the comparison with the leader's epochs removes them. Before newer
//! records they are not: two logs that agree on a batch are assumed to agree on all earlier ones. The offset of a lost
//! truncation is unknown, so no write is replayed before a sign of that truncation. The resulting gaps count as lost records.
//!
//! A power loss can destroy every such sign. Logs that get bytes back after one are therefore [`crate::unverified`].
//! A kill with unwritten tails counts as a power loss here.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use norn_env::disk::{File, Open};
use norn_protocol::types::Offset;

use super::concurrent;
use super::replay_plan::{FileOperation, ReplayPlan};
use super::ring::SegmentKey;
use crate::dir::error::DirError;
use crate::dir::files::Files;
use crate::dir::is_boot_noted;
use crate::dir::log_state::{LogState, LogStates, RecoveryPoint};
use crate::error::none_if_missing;
use crate::segment::{self, LOG_SUFFIX, SegmentName, parse_name};

/// Removes from the plan what the segments contradict.
///
/// Without a power loss, a file keeps its length. In that case a segment that is too short also contradicts the journal.
pub(super) async fn remove(files: &Files, plan: &mut ReplayPlan) -> Result<(), DirError> {
    let had_power = is_boot_noted(files).await?;
    let segments = std::mem::take(&mut plan.segments).into_iter();
    let comparisons = segments.map(|(key, operations)| compare(files, key, operations, had_power));

    // For each contradicted log, the lowest base offset of a segment whose writes may be replayed.
    let mut contradicted = BTreeMap::new();
    let mut restored = BTreeSet::new();
    for ((log, base), comparison) in concurrent::run(comparisons).await? {
        if comparison.has_outdated {
            let lowest = contradicted.entry(log.clone()).or_insert(base);
            *lowest = base.max(*lowest);
        }
        if comparison.restores_bytes && !had_power {
            restored.insert((log.clone(), base));
        }
        plan.segments.insert((log, base), comparison.kept);
    }

    let last_segments = last_flushed_segments(files, &plan.logs).await;
    for (log, state) in &mut plan.logs {
        let last = last_segments.get(log).copied();
        if last.is_some_and(|last| last.base != state.flushed.segment) {
            norn_env::sometimes!("rare: corrupt journal has its flushed offset in another segment");
            // A power loss neither removes a segment nor creates one below the flushed offset, so all frames are outdated.
            contradicted.insert(log.clone(), Offset(i64::MAX));
        }

        let is_contradicted = contradicted.contains_key(log);
        if is_contradicted {
            norn_env::sometimes!("rare: segment contradicts a corrupt journal");
            state.set_high_watermark(Offset::ZERO);
        }
        let Some(last) = last else { continue };
        if had_power || is_contradicted {
            lower_flushed(log, state, last);
        }
    }

    plan.segments.retain(|(log, base), _| contradicted.get(log).is_none_or(|lowest| base >= lowest));
    restored.retain(|segment| plan.segments.contains_key(segment));
    plan.unverified = restored.into_iter().map(|(log, _)| log).collect();
    Ok(())
}

/// How a segment's file compares with the journal's writes.
#[derive(Default)]
struct Comparison {
    /// The operations that may be replayed.
    kept: Vec<FileOperation>,
    has_outdated: bool,
    /// A write that is kept contains bytes that the file lacks.
    restores_bytes: bool,
}

async fn compare(
    files: &Files,
    key: SegmentKey,
    operations: Vec<FileOperation>,
    had_power: bool,
) -> Result<(SegmentKey, Comparison), DirError> {
    let path = segment::path(&key.0, key.1, LOG_SUFFIX);
    let compared = async {
        match none_if_missing(files.disk.open_file(&path, Open::Read).await)? {
            Some(file) => remove_writes(&file, operations, had_power).await,
            None => Ok(Comparison::default()),
        }
    };
    let comparison = compared.await.map_err(files.error("reading", &path))?;
    Ok((key, comparison))
}

/// Keeps only the writes that repeat the file's bytes or fill in missing ones. A write that continues an outdated write is
/// outdated too, and so may be all earlier writes.
async fn remove_writes(
    file: &File,
    operations: Vec<FileOperation>,
    had_power: bool,
) -> io::Result<Comparison> {
    let mut outdated_end = None;
    let mut comparison = Comparison::default();
    for operation in operations {
        let FileOperation::Write { position, bytes } = &operation else { continue };
        let present = file.read_at(*position, bytes.len()).await?;
        let differs = present.iter().zip(bytes).any(|(present, copied)| present != copied && *present != 0);
        let is_outdated =
            differs || (had_power && present.len() < bytes.len()) || outdated_end == Some(*position);
        outdated_end = is_outdated.then(|| position + bytes.len() as u64);
        if is_outdated {
            comparison = Comparison { has_outdated: true, ..Comparison::default() };
        } else {
            comparison.restores_bytes |= present != *bytes;
            comparison.kept.push(operation);
        }
    }
    Ok(comparison)
}

/// A segment's file, as its directory lists it.
#[derive(Clone, Copy)]
struct ListedSegment {
    base: Offset,
    len: u64,
}

/// Finds the [`last_flushed_segment`] of each log that has one.
async fn last_flushed_segments(files: &Files, logs: &LogStates) -> BTreeMap<Arc<str>, ListedSegment> {
    let points: Vec<_> = logs.iter().map(|(log, state)| (log.clone(), state.flushed)).collect();
    let listings = points.into_iter().map(|(log, flushed)| async move {
        let last = last_flushed_segment(files, &log, flushed).await;
        Ok::<_, Infallible>(last.map(|last| (log, last)))
    });
    let Ok(found) = concurrent::run(listings).await;
    found.into_iter().flatten().collect()
}

/// Finds the segment in which the flushed records would end. Returns `None` if retention or the cleaner has removed it, or if
/// the log cannot be listed: an operator may have moved the log, and any other error surfaces when the log is opened.
async fn last_flushed_segment(files: &Files, log: &str, flushed: RecoveryPoint) -> Option<ListedSegment> {
    let listed = files.disk.list(log).await.ok()?;
    let mut rewritten = listed.iter().filter_map(|file| SegmentName::parse(&file.name)?.rewritten);
    if rewritten.any(|rewritten| rewritten.end >= flushed.end) {
        return None;
    }

    listed
        .iter()
        .filter_map(|file| Some(ListedSegment { base: parse_name(&file.name, LOG_SUFFIX)?, len: file.len }))
        .filter(|segment| segment.base <= flushed.segment || segment.base < flushed.end)
        .max_by_key(|segment| segment.base)
}

/// Lowers the flushed offset to the base offset of `last`, unless that segment contains the recovery point.
fn lower_flushed(log: &str, state: &mut LogState, last: ListedSegment) {
    let RecoveryPoint { segment, position, end } = state.flushed;
    if last.base == segment && last.len >= position {
        return;
    }

    norn_env::sometimes!("rare: log ends before the flushed offset in a corrupt journal");
    tracing::warn!(
        log,
        flushed = end.0,
        "the log ends before the flushed offset in the corrupt journal, so it is assumed to have been truncated or \
         recreated since. If it was neither, it has lost records"
    );
    state.truncate(RecoveryPoint { segment: last.base, position: 0, end: last.base });
}
