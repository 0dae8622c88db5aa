//! The states that a mirrored topic must reach after the faults. Each function returns what is still missing, and fails at once
//! for an error that waiting cannot fix.
//!
//! - `mirror-progress`: a copy has the ends, starts, partitions, settings, ACLs and offsets of its source, unless it has halted. It halts
//!   if its source has diverged.
//! - `mirror-promote`: clients can write after a promotion. After a planned promotion, the topic has all records, and a group
//!   resumes at its offsets. Each leader epoch of the source ends where the clients' records begin, and the topic keeps the
//!   settings of its source topic. A planned promotion may miss only the records and commits after a pause of the source's producers.
//! - `mirror-offsets`: no mirrored offset has replaced a local commit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::ops::Range;
use std::sync::atomic::Ordering;

use norn_clients::workload::mirrored::Commit;
use norn_core::metadata::{MirrorStage, Topic};
use norn_core::share_state::SHARE_STATE_TOPIC;
use norn_protocol::types::{PartitionId, PartitionIndex};

use super::reader::{COMMITTED_HERE, Contents, Reader};
use super::writer::{AckedBatch, CHANGING};
use super::{
    Cluster, MOVED_CLIENT, MOVED_GROUP, OFFSETS, OFFSETS_TOPIC, PROMOTE, Pair, SHARE_GROUP, STAYING_GROUP,
    incompatibilities,
};

const NO_COORDINATOR: &str = "the offsets of a group cannot be read";
const STILL_WRITING: &str = "the source's clients have not finished";
/// Epochs that a consumer may bring from the source: those that the copy has had too, and one that the mirror has never seen.
const SOURCE_EPOCHS: [i32; 3] = [0, 2, 1_000];

fn agree<T: PartialEq + Debug>(what: &str, ours: T, theirs: T) -> Result<(), String> {
    if ours != theirs {
        return Err(format!("the mirrored topic has {what} {ours:?}, but the source has {theirs:?}"));
    }
    Ok(())
}

/// From the log start to the high watermark, for each partition of the source.
pub(super) fn source_offsets(pair: &Pair) -> Vec<Range<i64>> {
    let Some(original) = pair.original() else { return vec![] };
    let history = pair.shared.history.lock();
    let offsets_of = |index| {
        history
            .originals
            .get(&PartitionId::new(original.id, PartitionIndex(index)))
            .map_or(0..0, |original| original.start()..original.high_watermark)
    };
    (0..original.partition_count()).map(offsets_of).collect()
}

fn was_recreated(pair: &Pair) -> bool {
    pair.shared.source.has_recreated(pair.name())
}

pub(super) async fn caught_up(pair: &Pair, reader: &mut Reader) -> Result<(), String> {
    if !pair.written.lock().has_ended || !pair.shared.is_source_healed.load(Ordering::Relaxed) {
        return Err(STILL_WRITING.to_owned());
    }
    let (original, copy) =
        pair.original().zip(pair.copy()).ok_or("the topic does not exist in both clusters")?;
    let Some(origin) = copy.mirrored().filter(|origin| origin.is_copying()) else {
        return reader.read_all(&copy).await.map(drop);
    };
    agree("the source topic id", origin.source_id, original.id)?;
    compare_metadata(pair, &copy, &original)?;

    let contents = reader.read_all(&copy).await?;
    for (index, (ours, theirs)) in contents.iter().zip(source_offsets(pair)).enumerate() {
        // A former leader of the source may have deleted more.
        let offsets = ours.offsets.start.min(theirs.start)..ours.offsets.end;
        agree(&format!("in partition {index} the offsets"), offsets, theirs)?;
    }
    if let Some((index, offset)) = divergence(pair, &copy, &contents) {
        // The end offsets may be equal by chance while the mirror is about to halt.
        return Err(format!(
            "mirroring has not halted, although the source replaced offset {offset} of partition {index}"
        ));
    }
    let commits = reader.committed(STAYING_GROUP).await.ok_or(NO_COORDINATOR)?;
    let ends: Vec<_> = contents.iter().map(|content| content.offsets.end).collect();
    // Offsets wait for the other topics too. Each of those catches up, halts or is promoted without waiting for this one.
    compare_commits(pair, &commits, &ends)?;
    compare_starts(pair, reader, &ends).await
}

fn compare_metadata(pair: &Pair, copy: &Topic, original: &Topic) -> Result<(), String> {
    agree("a partition count of", copy.partition_count(), original.partition_count())?;
    let planned =
        pair.spec.plan.configs.keys().map(String::as_str).filter(|name| !name.starts_with("internal."));
    for name in planned.chain(CHANGING.map(|(name, _)| name)) {
        let by_default = || pair.shared.source.hosts[0].setting(&format!("log.{name}"));
        let Some(theirs) = original.configs.get(name).cloned().or_else(by_default) else { continue };
        // A number may be written in another way.
        let plain = |value: &String| value.trim_end_matches(".0").to_owned();
        agree(name, copy.configs.get(name).map(plain), Some(plain(&theirs)))?;
    }

    // ACLs no longer follow once all topics were promoted, and this one may have come later.
    if pair.shared.mirror.image().mirrors().any(|mirror| mirror.was_promoted) {
        return Ok(());
    }

    let acls = |cluster: &Cluster| {
        cluster.image().acls().iter().filter(|acl| acl.name == pair.name()).cloned().collect::<BTreeSet<_>>()
    };
    agree("the ACLs", acls(&pair.shared.mirror), acls(&pair.shared.source))
}

/// A record that the source has replaced. A mirror may miss that if its last batch was cleaned away, or is only in the remote store.
fn divergence(pair: &Pair, copy: &Topic, contents: &[Contents]) -> Option<(i32, i64)> {
    if pair.spec.plan.is_compacted() || copy.is_tiered() {
        return None;
    }
    let history = pair.shared.history.lock();
    (0..).zip(contents).find_map(|(index, ours)| {
        let original = history.original_of(PartitionId::new(copy.id, PartitionIndex(index)))?;
        let replaced = ours.records.values().find(|record| !original.continues(record))?;
        Some((index, replaced.offset))
    })
}

/// Checks that the group that stays at the source has its source offsets mirrored, capped at the partitions' ends.
fn compare_commits(pair: &Pair, commits: &BTreeMap<i32, Commit>, ends: &[i64]) -> Result<(), String> {
    if was_recreated(pair) || pair.shared.source.may_have_lost(OFFSETS_TOPIC) {
        return Ok(());
    }
    let written = pair.written.lock();
    for (index, end) in (0_i32..).zip(ends) {
        let ours = commits.get(&index).map(|commit| commit.offset);
        let is_uncertain = written
            .uncertain
            .iter()
            .any(|(partition, offset)| *partition == index && ours == Some(*offset.min(end)));
        if is_uncertain {
            continue;
        }
        let theirs = written.acked.get(&index).map(|offset| *offset.min(end));
        agree(&format!("in partition {index} the committed offset"), ours, theirs)?;
    }
    Ok(())
}

fn may_have_lost_starts(cluster: &Cluster) -> bool {
    cluster.may_have_lost(OFFSETS_TOPIC) || cluster.may_have_lost(SHARE_STATE_TOPIC)
}

/// Checks that the share group has the source's start offsets, capped at the partitions' ends.
async fn compare_starts(pair: &Pair, reader: &mut Reader, ends: &[i64]) -> Result<(), String> {
    let starts = pair.written.lock().starts.clone();
    if starts.values().all(Option::is_none)
        || was_recreated(pair)
        || may_have_lost_starts(&pair.shared.source)
    {
        return Ok(());
    }
    let copied = reader.client.share_starts(SHARE_GROUP).await.ok_or(NO_COORDINATOR)?;
    for (index, end) in (0_i32..).zip(ends) {
        let Some(start) = starts.get(&index).copied().flatten() else { continue };
        let what = format!("in partition {index} the share group's start offset");
        agree(&what, copied.get(&index).copied(), Some(start.min(*end)))?;
    }
    Ok(())
}

/// The end of a source's leader epoch, as a consumer of a promoted partition learns it.
struct EpochEnd {
    partition: i32,
    epoch: i32,
    end: i64,
}

async fn epoch_ends(reader: &mut Reader, copy: &Topic) -> Result<Vec<EpochEnd>, String> {
    let mut ends = vec![];
    for partition in 0..copy.partition_count() {
        for epoch in SOURCE_EPOCHS {
            let end = reader.client.end_of_epoch(partition, epoch).await;
            let end = end.ok_or(format!("partition {partition} returns no end offset for epoch {epoch}"))?;
            ends.push(EpochEnd { partition, epoch, end });
        }
    }
    Ok(ends)
}

/// The epoch ends between the copied records and those of the clients, or at a later log start. `contents` were read after the response.
fn compare_epoch_end(
    pair: &Pair,
    copy: &Topic,
    response: &EpochEnd,
    contents: &[Contents],
) -> Result<(), String> {
    let EpochEnd { partition, epoch, end } = *response;
    let Contents { offsets, records } = &contents[partition as usize];
    let history = pair.shared.history.lock();
    // The first write of a client may have been truncated, if the next leader had copied more.
    let id = PartitionId::new(copy.id, PartitionIndex(partition));
    let first_write = history.copies.get(&id).and_then(|copied| copied.local_from);
    let last_copied = records.values().rfind(|record| record.content.client != MOVED_CLIENT);
    let first_local = records.values().find(|record| record.content.client == MOVED_CLIENT);

    let lowest = last_copied.map_or(0, |record| record.offset + 1).max(first_write.unwrap_or_default());
    let highest = first_local.map_or(offsets.end, |record| record.offset).max(offsets.start);
    if !(lowest..=highest).contains(&end) {
        return Err(format!(
            "source epoch {epoch} is reported to end at offset {end} of partition {partition}, but the \
             promotion happened within the offsets {lowest}..={highest}"
        ));
    }
    Ok(())
}

/// Checks a topic after its promotion. `requested_at` has the source's high watermarks when the promotion began.
pub(super) async fn moved(pair: &Pair, reader: &mut Reader, requested_at: &[i64]) -> Result<(), String> {
    let copy = pair.copy().ok_or("the topic no longer exists")?;
    let mirror = &pair.shared.mirror;
    for index in 0..copy.partition_count() {
        reader.produce(index).await.ok_or(format!("partition {index} does not accept writes"))?;
    }
    let responses = epoch_ends(reader, &copy).await?;
    let contents = reader.read_all(&copy).await?;
    let staying = reader.committed(STAYING_GROUP).await.ok_or(NO_COORDINATOR)?;
    let moved = reader.committed(MOVED_GROUP).await.ok_or(NO_COORDINATOR)?;
    let has_records = !mirror.may_have_lost(pair.name());
    let has_offsets = !mirror.may_have_lost(OFFSETS_TOPIC);

    if let Some(name) = pair
        .spec
        .plan
        .configs
        .keys()
        .find(|name| !copy.configs.contains_key(*name) && !name.starts_with("internal."))
    {
        pair.fail(PROMOTE, format!("the topic lost the setting {name}, which the source topic has"));
    }
    if has_records {
        for response in &responses {
            compare_epoch_end(pair, &copy, response, &contents)?;
        }
        for (index, offset, content) in &reader.acked {
            let Contents { offsets, records } = &contents[*index as usize];
            let may_be_gone =
                *offset < offsets.start || (*offset < offsets.end && pair.spec.plan.is_compacted());
            if !records.get(offset).map_or(may_be_gone, |record| record.content == *content) {
                return Err(format!(
                    "partition {index} lacks {content}, which was acknowledged at offset {offset}"
                ));
            }
        }
    }
    if has_offsets {
        for index in &reader.moved {
            let found = moved.get(index);
            if found.is_none_or(|commit| commit.metadata != COMMITTED_HERE) {
                pair.fail(OFFSETS, format!("a local commit in partition {index} was replaced by {found:?}"));
            }
        }
    }

    let Some(MirrorStage::Promoted { is_forced: false, ends }) = copy.origin().map(|origin| &origin.stage)
    else {
        return Ok(());
    };
    if !pair.written.lock().has_ended {
        return Err(STILL_WRITING.to_owned());
    }
    for name in incompatibilities::lasting(&pair.shared, pair.name()) {
        pair.shared.note(incompatibilities::require_named(&pair.shared, &name));
    }

    let ends: Vec<_> = ends.iter().map(|end| end.0).collect();
    let is_left_behind = incompatibilities::is_named(&pair.shared, &format!("group:{SHARE_GROUP}"));
    if !is_left_behind && !may_have_lost_starts(mirror) {
        compare_starts(pair, reader, &ends).await?;
    }
    if has_offsets && let Err(detail) = compare_commits(pair, &staying, &ends) {
        pair.fail(PROMOTE, format!("after a planned promotion {detail}"));
    }
    if has_records && !was_recreated(pair) && !pair.shared.source.may_have_lost(pair.name()) {
        check_copied(pair, &copy, requested_at);
        check_copied(pair, &copy, &ends);
        check_waited(pair, &ends);
    }
    Ok(())
}

/// Checks that a planned promotion has kept all records below `ends`.
fn check_copied(pair: &Pair, copy: &Topic, ends: &[i64]) {
    let history = pair.shared.history.lock();
    for (index, end) in (0..).zip(ends) {
        let copied = history
            .copies
            .get(&PartitionId::new(copy.id, PartitionIndex(index)))
            .and_then(|copy| copy.local_from)
            .unwrap_or_default();
        if copied < *end {
            pair.fail(
                PROMOTE,
                format!("a planned promotion lost the offsets {copied}..{end} of partition {index}"),
            );
        }
    }
}

/// Checks that a planned promotion at these `ends` has waited until the source's producers stopped or paused.
fn check_waited(pair: &Pair, ends: &[i64]) {
    let written = pair.written.lock();
    let is_late =
        |batch: &&AckedBatch| ends.get(batch.partition as usize).is_none_or(|end| batch.offset >= *end);
    let Some(first) = written.batches.iter().find(is_late) else { return };
    if !first.follows_pause {
        let AckedBatch { partition, offset, .. } = first;
        let detail = format!("a planned promotion did not wait for offset {offset} of partition {partition}");
        pair.fail(PROMOTE, detail);
    }
}
