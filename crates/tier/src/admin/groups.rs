//! Restores the offsets of groups in restored topics. A topic's *offsets marker*, an object that records its restore, is kept until
//! this has succeeded, so a repeated command resumes the work.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::{
    controller::Failure,
    group::CopyRequest,
    metadata::Image,
    tier::{
        api::RestoredGroups,
        groups::{
            Choice, Ends, OffsetSnapshot, SNAPSHOT_BYTES_MAX, SnapshotName, StoredOffset, groups_folder,
        },
        restoring::{OFFSETS_MARKER_LIFETIME_MS, OffsetsMarker, offsets_markers_folder},
    },
};
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_node::rpc::{RestoreOffsetsRequest, RestoredOffset};
use norn_protocol::{
    ErrorCode,
    types::{TopicId, parse_uuid},
};

use super::{
    CLUSTER_TIMEOUT, catalog,
    concurrent::{self, PARTITIONS_AT_ONCE},
    refusal,
};
use crate::{TierContext, error::TierError, groups::TierGroups, probe::while_mounted, sealed};

/// The maximum number of the old cluster's coordinators whose offsets are in memory at a time.
const COORDINATORS_AT_ONCE: usize = 8;
/// The maximum number of calls in flight per old coordinator. The limit leaves space for clients in the coordinators' queues.
const CALLS_AT_ONCE: usize = 8;
/// The maximum number of offsets per append. With offset metadata at the default size limit, they take half a MiB.
const OFFSETS_AT_ONCE: usize = 128;
/// The time from the start of the command during which calls to an unavailable coordinator are retried.
const RETRY_TIME: Duration = Duration::from_secs(60);
/// The maximum number of times that the snapshots are listed if a running coordinator deletes one during the read.
const LISTINGS_MAX: usize = 5;
/// The maximum number of groups that one message names, and the maximum length of each name.
const NAMED_MAX: usize = 100;
const NAME_CHARS_MAX: usize = 255;

/// The topics from one cluster whose group offsets are not restored yet. Both maps are keyed by the topics' former ids.
#[derive(Default)]
struct Batch {
    folder: String,
    ends: Ends,
    new_ids: BTreeMap<TopicId, TopicId>,
}

type Groups = BTreeSet<Arc<str>>;

#[derive(Default)]
struct Outcome {
    set: Groups,
    offsets: usize,
    ahead: Groups,
    /// The groups for which some offsets could not be set, by Kafka error code.
    rejected: BTreeMap<i16, Groups>,
    warnings: BTreeSet<String>,
}

pub(super) async fn restore(context: &TierContext, groups: &TierGroups) -> Result<RestoredGroups, Failure> {
    let image = context.controller.current_image(clock::now() + CLUSTER_TIMEOUT).await?;
    if image.tier_store().is_none() {
        return Ok(RestoredGroups::default());
    }
    let retry_until = clock::now() + RETRY_TIME;
    let (batches, offsets_markers) = read_offsets_markers(context, &image).await?;
    let mut outcome = Outcome::default();
    for batch in &batches {
        let store = &context.store;
        let folders = async { Ok(store.objects.folders(&batch.folder, store.deadline()).await?) };
        let coordinators = while_mounted(context, folders).await?;
        let restore =
            |coordinator: String| restore_coordinator(context, groups, batch, coordinator, retry_until);
        concurrent::run(coordinators, COORDINATORS_AT_ONCE, restore, |part| outcome.add(part)).await?;
    }

    let report = outcome.report();
    if report.errors.is_empty() && !offsets_markers.is_empty() {
        context.confirm_owner().await?;
        context.store.delete(&offsets_markers).await?;
    }
    Ok(report)
}

/// Returns the batches to restore, and the names of the offsets markers that can be deleted afterwards.
async fn read_offsets_markers(
    context: &TierContext,
    image: &Image,
) -> Result<(Vec<Batch>, Vec<String>), TierError> {
    let store = &context.store;
    let folder = offsets_markers_folder(&context.cluster, catalog::own_store(context));
    let topic_of = |name: &str| parse_uuid(name.rsplit_once('/')?.1).map(TopicId);
    let mut names = while_mounted(context, store.list(&folder)).await?;
    names.retain(|name| topic_of(name).is_some());
    let read = |name: String| async move {
        let reading = sealed::read(store, &name, sealed::MARK_BYTES_MAX, OffsetsMarker::decode);
        let offsets_marker = while_mounted(context, reading).await?;
        Ok::<_, TierError>(offsets_marker.map(|offsets_marker| (name, offsets_marker)))
    };
    let mut offsets_markers: BTreeMap<String, OffsetsMarker> = BTreeMap::new();
    concurrent::run(names, PARTITIONS_AT_ONCE, read, |found| offsets_markers.extend(found)).await?;

    let mut batches: Vec<Batch> = vec![];
    let mut done = vec![];
    for (name, offsets_marker) in offsets_markers {
        if clock::wall_ms().saturating_sub(offsets_marker.at_ms) > OFFSETS_MARKER_LIFETIME_MS {
            done.push(name);
            continue;
        }
        // Another command may be about to create the topic.
        let Some(topic) = topic_of(&name).and_then(|id| image.topic(id)) else { continue };
        let former = offsets_marker.source.topic_id;
        let folder = groups_folder(&offsets_marker.source.cluster, offsets_marker.store);
        let fitting =
            batches.iter().position(|batch| batch.folder == folder && !batch.ends.contains_key(&former));
        let index = fitting.unwrap_or(batches.len());
        if fitting.is_none() {
            batches.push(Batch { folder, ..Batch::default() });
        }
        batches[index].ends.insert(former, offsets_marker.ends);
        batches[index].new_ids.insert(former, topic.id);
        done.push(name);
    }
    Ok((batches, done))
}

async fn restore_coordinator(
    context: &TierContext,
    groups: &TierGroups,
    batch: &Batch,
    coordinator: String,
    retry_until: Instant,
) -> Result<Outcome, Failure> {
    let folder = format!("{}/{coordinator}", batch.folder);
    let mut outcome = Outcome::default();
    let choice = choose(context, &folder, &batch.ends, &mut outcome.warnings).await?;
    outcome.ahead = choice.groups_ahead();
    let requests = requests(&context.controller.image(), batch, &choice.into_offsets());

    let set = |request: RestoreOffsetsRequest| async move {
        let response = groups.set_offsets(&request, retry_until).await;
        let mut part = Outcome { offsets: response.set as usize, ..Outcome::default() };
        let group: Arc<str> = request.group.into();
        if response.set > 0 {
            part.set.insert(group.clone());
        }
        if response.code != 0 {
            part.rejected.insert(response.code as i16, Groups::from([group]));
        }
        Ok::<_, Failure>(part)
    };
    concurrent::run(requests, CALLS_AT_ONCE, set, |part| outcome.add(part)).await?;
    Ok(outcome)
}

async fn choose<'a>(
    context: &TierContext,
    folder: &str,
    ends: &'a Ends,
    warnings: &mut BTreeSet<String>,
) -> Result<Choice<'a>, Failure> {
    'listings: for _ in 0..LISTINGS_MAX {
        let listed = while_mounted(context, context.store.list(folder)).await?;
        let mut names: BTreeSet<_> =
            listed.iter().filter_map(|name| SnapshotName::parse(folder, name)).collect();
        let mut choice = Choice::new(ends);
        while !choice.is_decided() {
            let Some(name) = names.pop_last() else { break };
            let name = name.within(folder);
            let snapshot =
                match sealed::read(&context.store, &name, SNAPSHOT_BYTES_MAX, OffsetSnapshot::decode).await {
                    Ok(Some(snapshot)) => snapshot,
                    Ok(None) => continue 'listings,
                    Err(error) if error.is_lost_object() => {
                        warnings.insert(format!(
                            "groups may be restored with older offsets or with none, because {error}"
                        ));
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };
            if snapshot.is_partial {
                warnings.insert(
                    "groups may be restored with older offsets or with none, because a coordinator could \
                     not store all of its offsets"
                        .to_owned(),
                );
            }
            task::compute(true, || choice.add(snapshot));
        }
        return Ok(choice);
    }
    Err(refusal(format!("the offsets in {folder} keep changing: repeat the command")))
}

/// Splits sorted offsets into the requests for their coordinators.
fn requests(image: &Image, batch: &Batch, offsets: &[StoredOffset]) -> Vec<RestoreOffsetsRequest> {
    let runs = offsets.chunk_by(|one, next| {
        one.group == next.group && one.is_share == next.is_share && one.topic == next.topic
    });
    let mut requests = vec![];
    for chunk in runs.flat_map(|run| run.chunks(OFFSETS_AT_ONCE)) {
        let first = &chunk[0];
        let Some(topic) = image.topic(batch.new_ids[&first.topic]) else { continue };
        let restored = |stored: &StoredOffset| {
            // By default, a consumer whose offset is out of range skips to the end.
            let start = topic.tier(stored.partition).unwrap_or_default().start;
            let end = batch.ends[&stored.topic][stored.partition.0 as usize];
            let offset = stored.offset.max(start.min(end));
            RestoredOffset {
                partition: stored.partition.0,
                offset: offset.0,
                metadata: stored.metadata.to_string(),
            }
        };
        requests.push(RestoreOffsetsRequest {
            group: first.group.to_string(),
            is_share: first.is_share,
            topic: topic.id.0.as_bytes().to_vec(),
            offsets: chunk.iter().map(restored).collect(),
        });
    }
    requests
}

impl Outcome {
    fn add(&mut self, part: Outcome) {
        self.set.extend(part.set);
        self.offsets += part.offsets;
        self.ahead.extend(part.ahead);
        self.warnings.extend(part.warnings);
        for (code, groups) in part.rejected {
            self.rejected.entry(code).or_default().extend(groups);
        }
    }

    fn report(self) -> RestoredGroups {
        let mut report = RestoredGroups {
            groups: self.set.len(),
            offsets: self.offsets,
            warnings: self.warnings.into_iter().take(NAMED_MAX).collect(),
            ..RestoredGroups::default()
        };
        let ahead: Groups = self.ahead.intersection(&self.set).cloned().collect();
        if !ahead.is_empty() {
            let text = "these groups had consumed beyond the uploaded records, so output that they wrote to \
                 restored topics may be missing";
            report.warnings.push(format!("{text}: {}", named(&ahead)));
        }

        for (code, groups) in &self.rejected {
            let groups = named(groups);
            let code = ErrorCode::try_from_code(*code).unwrap_or(ErrorCode::UnknownServerError);
            if code == CopyRequest::COMMITTED_HERE {
                report
                    .warnings
                    .push(format!("these groups keep their existing offsets in this cluster: {groups}"));
                continue;
            }
            let advice = match code {
                ErrorCode::NonEmptyGroup => "stop their members",
                ErrorCode::InvalidGroupId | ErrorCode::GroupIdNotFound => {
                    "delete the groups of another type that have the same ids"
                }
                ErrorCode::OffsetMetadataTooLarge => "raise offset.metadata.max.bytes",
                _ => "see `norn cluster health`",
            };
            report.errors.push(format!(
                "could not set the offsets of the groups {groups} ({code:?}): {advice}, and repeat the command"
            ));
        }
        report
    }
}

fn named(groups: &Groups) -> String {
    let short = |group: &Arc<str>| group.chars().take(NAME_CHARS_MAX).collect::<String>();
    let names = groups.iter().take(NAMED_MAX).map(short).collect::<Vec<_>>().join(", ");
    match groups.len().saturating_sub(NAMED_MAX) {
        0 => names,
        more => format!("{names} and {more} more"),
    }
}
