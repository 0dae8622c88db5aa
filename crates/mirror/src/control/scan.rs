//! Reads the source for a round: first the group offsets, then the topics, and last their end offsets. This order ensures that
//! the end offsets include the output of all work that the group offsets cover.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_coordinators::groups::OFFSETS_TOPIC;
use norn_core::{
    metadata::{Image, MirrorStage},
    mirror::{
        holdback::Ends,
        incompatibility::IncompatibilityKind,
        progress::Reading,
        topics::{Listed, merge, original},
    },
};
use norn_protocol::types::{NodeId, TopicId};

use super::{
    error::RoundError,
    findings::Findings,
    groups::{self, GroupReader, SourceOffsets},
    offsets::TopicOffsets,
    reader::View,
    round::Round,
};

/// The incompatibilities that prevent a topic from being created in this cluster.
const NEVER_CREATED: [IncompatibilityKind; 2] = [IncompatibilityKind::Taken, IncompatibilityKind::Rejected];

#[derive(Default)]
pub(super) struct SourceScan {
    /// The topics that are being copied, as far as the source has described them.
    pub readings: BTreeMap<TopicId, Reading>,
    /// The offsets in those topics.
    pub offsets: BTreeMap<TopicId, Arc<TopicOffsets>>,
    /// The offsets in promoted topics, which show late commits.
    pub promoted: BTreeMap<TopicId, TopicOffsets>,
    /// The end offsets of the topics that are being copied or are about to be.
    pub ends: Ends,
    /// The brokers of the source that returned the group offsets.
    pub coordinators: BTreeSet<NodeId>,
    /// The brokers that confirmed that they know no newer leaders than those that returned the end offsets.
    pub consulted: BTreeSet<NodeId>,
    /// Whether these offsets and the held-back ones equal the released ones, so that no broker had to be consulted.
    pub is_unchanged: bool,
}

pub(super) async fn read(round: &mut Round<'_>, image: &Image) -> Result<SourceScan, RoundError> {
    let (mut offsets, coordinators) = read_groups(round, image).await;
    let mut scan = SourceScan { coordinators, ..SourceScan::default() };
    round.memory.report.groups = groups::count(&offsets);

    // A group may have written to a topic or partition that is newer than the round's view.
    let has_offsets = offsets.values().any(|topic| !topic.commits.is_empty());
    let later = if has_offsets { Some(newest_view(round, image, &offsets, &mut scan).await?) } else { None };
    let view = later.as_ref().unwrap_or(round.view);

    let coming = coming_topics(round, image, view);
    let mut names: Vec<_> = offsets.keys().chain(&coming).cloned().collect();
    // A broker lists only the groups that it coordinates. The list is therefore complete only if each partition of the offsets
    // topic has a leader.
    if !round.mirror.options.groups.is_empty() && round.order.is_some() {
        names.push(OFFSETS_TOPIC.to_owned());
    }
    let mut all_ends = round.reader.ends(view, &names, round.findings).await;
    if all_ends.get(OFFSETS_TOPIC).is_some_and(|ends| ends.contains(&None)) {
        round.findings.obstacle(None, "some groups of the source have no coordinator");
    }

    for name in coming {
        round.findings.obstacle(Some(&name), "it has not been created in this cluster yet");
        let ends = all_ends.remove(&name).unwrap_or_default();
        scan.ends.insert(name, ends);
    }
    for (topic, origin) in image.topics_of_mirror(&round.mirror.name) {
        let name: &str = &topic.name;
        let ends = all_ends.remove(name).unwrap_or_default();
        if origin.is_copying() {
            scan.ends.insert(name.to_owned(), ends.clone());
        }
        let Some(of_topic) = offsets.remove(name) else { continue };
        // Offsets are read by name, so they may be those of another topic now.
        let source = original(&view.topics, topic)
            .ok_or_else(|| RoundError::TopicChanged { topic: name.to_owned() })?;

        let known = round.memory.report.source_ends.entry(topic.id).or_default();
        known.resize(known.len().max(ends.len()), None);
        for (known, end) in known.iter_mut().zip(&ends) {
            *known = end.or(*known);
        }
        if matches!(origin.stage, MirrorStage::Promoted { is_forced: false, .. }) && ends.contains(&None) {
            round.findings.obstacle(
                Some(name),
                "it is promoted, and the source has yet to report whether it has late records",
            );
        }

        if origin.is_copying() {
            let reading =
                Reading { leaders: source.leaders.clone(), ends, commits: of_topic.commits.clone() };
            scan.readings.insert(topic.id, reading);
            scan.offsets.insert(topic.id, Arc::new(of_topic));
        } else {
            scan.promoted.insert(topic.id, of_topic);
        }
    }
    Ok(scan)
}

/// Returns the newest topics and leaders that any broker knows. One broker's stale metadata could name a deposed leader, whose
/// end offset would be too low.
async fn newest_view(
    round: &mut Round<'_>,
    image: &Image,
    offsets: &SourceOffsets,
    scan: &mut SourceScan,
) -> Result<View, RoundError> {
    let first = round.view;
    let names: Vec<_> = offsets.keys().cloned().chain([OFFSETS_TOPIC.to_owned()]).collect();
    let mut view = round.reader.refreshed(first, &names).await?;
    // The offsets in promoted topics are not held back for any output.
    if round.memory.report.groups == 0 {
        return Ok(view);
    }

    // The output for released offsets is already copied, so an end offset that is too low cannot release anything early.
    let is_unchanged = offsets.iter().filter(|(_, read)| !read.is_promoted).all(|(name, read)| {
        image.topic_by_name(name).is_some_and(|topic| round.memory.positions.is_released(topic.id, read))
    });
    if is_unchanged && round.order.is_none() && !round.memory.positions.awaits_new_offsets() {
        scan.is_unchanged = true;
        return Ok(view);
    }

    for broker in &first.brokers {
        match round.reader.list(first, *broker).await {
            Ok(listing) => {
                merge(&mut view.topics, listing);
                scan.consulted.insert(*broker);
            }
            Err(error) if scan.coordinators.contains(broker) => return Err(error),
            Err(error) => round.findings.error(None, error),
        }
    }
    Ok(view)
}

/// Returns an entry for each topic that the source still has and that has not halted, and the brokers that returned offsets.
async fn read_groups(round: &mut Round<'_>, image: &Image) -> (SourceOffsets, BTreeSet<NodeId>) {
    let mut offsets = SourceOffsets::new();
    for (topic, origin) in image.topics_of_mirror(&round.mirror.name) {
        if origin.halt().is_none() && original(&round.view.topics, topic).is_some() {
            let is_promoted = !origin.is_copying();
            offsets.insert(topic.name.to_string(), TopicOffsets { is_promoted, ..TopicOffsets::default() });
        }
    }
    if round.mirror.options.groups.is_empty() || offsets.is_empty() {
        return (offsets, BTreeSet::new());
    }

    // After the last promotion, the source's groups no longer block anything or count as incompatibilities.
    let is_copying = offsets.values().any(|topic| !topic.is_promoted);
    let mut ignored = Findings::default();
    let findings = if is_copying { &mut *round.findings } else { &mut ignored };
    let is_strict = is_copying && round.order.is_some();
    let mut groups = GroupReader::new(round.mirrors, round.reader, &mut offsets, findings, is_strict);
    let coordinators = groups.read_all(&round.view.brokers, round.selection).await;
    (offsets, coordinators)
}

/// The topics of the source that a later round will create here.
fn coming_topics(round: &Round<'_>, image: &Image, view: &View) -> Vec<String> {
    let mut left_behind = BTreeSet::new();
    for incompatibility in round.findings.incompatibilities() {
        if NEVER_CREATED.iter().any(|kind| kind.word() == incompatibility.kind()) {
            left_behind.extend(incompatibility.topics);
        }
    }

    let mut coming = vec![];
    for (name, listed) in &view.topics {
        let is_new =
            image.topic_by_name(name).is_none() && !image.mirror_has_promoted(&round.mirror.name, name);
        let may_be_read = matches!(listed, Listed::Found(_) | Listed::Unavailable);
        if is_new && may_be_read && round.selection.has_topic(name) && !left_behind.contains(name) {
            coming.push(name.clone());
        }
    }
    coming
}
