//! Describes a mirror to its operator, from the image and from what its supervisor and its leaders report.

use std::collections::BTreeMap;

use norn_protocol::types::{LeaderEpoch, Offset, TopicId};
use serde::{Deserialize, Serialize};

use super::api::{Behind, MirrorStatus, TopicState, TopicStatus};
use super::definition::{NamedServiceTopics, one_line};
use super::progress::Copied;
use crate::health::Partitions;
use crate::metadata::{Image, Mirror, MirrorStage, Mirrored, NoteKind, Topic};

/// The maximum number of lines of each kind in a response.
const LINES_MAX: usize = 20;

/// The reports of leaders, by topic and partition.
pub type Copies = BTreeMap<TopicId, Vec<Option<Copied>>>;

/// The findings of the supervisor's last polling round.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    pub last_contact_ms: Option<u64>,
    /// The last known high watermarks of the source, by the topic here.
    pub source_ends: BTreeMap<TopicId, Vec<Option<Offset>>>,
    /// The topics that are not created yet.
    pub new: Vec<TopicStatus>,
    pub groups: usize,
    pub errors: Vec<String>,
    pub warnings: Vec<String>,
}

/// The first few of the lines, and the number of the others.
pub fn shortened(lines: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut lines = lines.into_iter();
    let mut first: Vec<_> = lines.by_ref().take(LINES_MAX).map(|line| one_line(&line)).collect();
    let more = lines.count();
    if more > 0 {
        first.push(format!("and {more} more"));
    }
    first
}

/// The first few lines for texts about a topic, or about the whole mirror. Topics with the same text share a line.
pub fn lines_by_text<'a>(texts: impl IntoIterator<Item = (Option<&'a str>, &'a str)>) -> Vec<String> {
    let mut by_text: BTreeMap<(bool, &str), Partitions> = BTreeMap::new();
    for (topic, text) in texts {
        let names = by_text.entry((topic.is_some(), text)).or_default();
        if let Some(topic) = topic {
            names.add(topic);
        }
    }
    shortened(by_text.into_iter().map(|((_, text), names)| match names.count {
        0 => text.to_owned(),
        1 => format!("topic {names}: {text}"),
        _ => format!("each of the topics {names}: {text}"),
    }))
}

pub fn describe(image: &Image, mirror: &Mirror, report: &Report, copies: &Copies) -> MirrorStatus {
    let mut topics = vec![];
    let mut errors = vec![];
    let mut warnings = vec![];
    let mut truncated = Partitions::default();
    for (topic, origin) in image.topics_of_mirror(&mirror.name) {
        let name = &topic.name;
        let copied = copies.get(&topic.id).map_or(&[][..], Vec::as_slice);
        let source_ends = report.source_ends.get(&topic.id).map_or(&[][..], Vec::as_slice);
        let status = describe_topic(topic, origin, source_ends, copied);
        // While the source answers, a copy gets its lost records again.
        if status.state == TopicState::Forced || (topic.mirrored().is_some() && !report.errors.is_empty()) {
            add_truncated(topic, &status, &mut truncated);
        }
        topics.push(status);

        if origin.is_copying() {
            let error = copied.iter().flatten().find_map(|partition| partition.error.as_ref());
            if let Some(error) = error.filter(|error| !report.errors.contains(error)) {
                errors.push((Some(&**name), error.as_str()));
            }
            warnings.extend(open_transaction(name, copied));
        }

        // Until the promotion, these losses are reported as incompatibilities instead.
        let is_promoted = topic.mirrored().is_none();
        let skipped = copied.iter().flatten().map(|partition| partition.skipped).fold(0, u64::saturating_add);
        if skipped > 0 {
            warnings.push(format!(
                "topic {name}: the source has deleted {skipped} offsets before they were copied"
            ));
        } else if is_promoted && image.mirror_has_note(&mirror.name, NoteKind::Skipped, name) {
            warnings.push(format!("topic {name}: the source has deleted offsets before they were copied"));
        }
        if is_promoted && origin.may_lack_tombstones {
            warnings.push(format!(
                "topic {name} has lagged for longer than delete.retention.ms, so it may keep keys that the source has deleted"
            ));
        }
    }
    warnings.extend(super::acls::denials(image, &mirror.name));
    topics.extend(report.new.iter().filter(|new| image.topic_by_name(&new.name).is_none()).cloned());
    warnings.extend(service_topics(mirror, &topics));

    let mut about_groups: Vec<_> = forced_alone(image, mirror).into_iter().collect();
    if truncated.count > 0 && !mirror.options.groups.is_empty() {
        about_groups.push(format!(
            "an unclean election here may have removed records of {truncated} that are not copied again, so groups may be ahead \
             of their results: check their offsets before they start here"
        ));
    }
    MirrorStatus {
        name: mirror.name.clone(),
        source_cluster: mirror.source_cluster.clone(),
        options: mirror.options.clone(),
        last_contact_ms: report.last_contact_ms,
        topics,
        groups: report.groups,
        acls: image.acls_of_mirror(&mirror.name).count(),
        errors: [report.errors.clone(), lines_by_text(errors)].concat(),
        warnings: [report.warnings.clone(), about_groups, shortened(warnings)].concat(),
        exclusions: image.mirror_exclusions(&mirror.name),
        incompatibilities: vec![],
        deleted_topics: image
            .mirror_notes(&mirror.name, NoteKind::Deleted)
            .into_iter()
            .map(str::to_owned)
            .collect(),
    }
}

/// Adds the partitions that have had an unclean election, and are not known to have all records of the source.
fn add_truncated(topic: &Topic, status: &TopicStatus, truncated: &mut Partitions) {
    for (index, (_, partition)) in topic.partitions().enumerate() {
        let is_behind = status.behind.binary_search_by_key(&index, |lag| lag.partition).is_ok();
        if partition.last_unclean_epoch != LeaderEpoch::NONE && (is_behind || status.lag.is_none()) {
            truncated.add(format!("{}-{index}", topic.name));
        }
    }
}

/// A warning about the topics that were promoted by force, if the mirror has others. No offset waits for their records.
pub fn forced_alone(image: &Image, mirror: &Mirror) -> Option<String> {
    let mut forced = Partitions::default();
    let mut has_others = false;
    for (topic, origin) in image.topics_of_mirror(&mirror.name) {
        match origin.stage {
            MirrorStage::Promoted { is_forced: true, .. } => forced.add(&topic.name),
            _ => has_others = true,
        }
    }
    if forced.count == 0 || !has_others || mirror.options.groups.is_empty() {
        return None;
    }
    Some(format!(
        "since the forced promotion of {forced}, the offsets in other topics do not wait for records there, so groups that write \
         there at the source may be ahead of their results: check their offsets before they start here"
    ))
}

/// A warning about the first partition that has all records up to an open transaction of the source.
fn open_transaction(topic: &str, copied: &[Option<Copied>]) -> Option<String> {
    for (index, partition) in copied.iter().enumerate() {
        let Some(Copied { end, source_end, source_stable, error: None, .. }) = partition else { continue };
        if *source_stable == Some(*end) && source_end > source_stable {
            return Some(format!(
                "topic {topic}: partition {index} has an open transaction at the source, from offset {end} on. Later records \
                 are copied once it has ended"
            ));
        }
    }
    None
}

/// A warning about topics such as `__amazon_msk_canary`, which the pattern may select by accident.
fn service_topics(mirror: &Mirror, topics: &[TopicStatus]) -> Option<String> {
    let mut names = Partitions::default();
    let named = NamedServiceTopics::new(&mirror.options.topics);
    for topic in topics {
        let is_accidental = topic.name.starts_with("__") && !named.contains(&topic.name);
        if is_accidental && matches!(topic.state, TopicState::New | TopicState::Copying) {
            names.add(&topic.name);
        }
    }
    if names.count == 0 {
        return None;
    }
    Some(format!(
        "the source itself may keep writing to {names}, in which case a promotion of all topics never \
         finishes. To leave a topic out, repeat `norn mirror create` with --replace and --exclude-topics \
         or narrower --topics, and then delete the topic here"
    ))
}

fn describe_topic(
    topic: &Topic,
    origin: &Mirrored,
    source_ends: &[Option<Offset>],
    copied: &[Option<Copied>],
) -> TopicStatus {
    let (state, ends): (_, Vec<Option<Offset>>) = match &origin.stage {
        MirrorStage::Copying => {
            let end = |index: usize| Some(copied.get(index)?.as_ref()?.end);
            (TopicState::Copying, (0..topic.partitions().len()).map(end).collect())
        }
        MirrorStage::Halted { .. } => (TopicState::Halted, vec![None; topic.partitions().len()]),
        MirrorStage::Promoted { is_forced, ends } => {
            let state = if *is_forced { TopicState::Forced } else { TopicState::Promoted };
            let known_ends = ends.iter().map(|end| (*end != Offset::NONE).then_some(*end));
            (state, known_ends.collect())
        }
    };
    let mut lag = Some(0_u64);
    let mut behind = vec![];
    for partition in 0..ends.len().max(source_ends.len()) {
        let fetched = copied.get(partition).and_then(|report| report.as_ref()?.source_end);
        let source_end = source_ends.get(partition).copied().flatten().max(fetched);
        // Nothing is copied yet of a partition that exists only at the source.
        let end = ends.get(partition).copied().unwrap_or(Some(Offset::ZERO));
        let (Some(Offset(copied)), Some(Offset(source_end))) = (end, source_end) else {
            lag = None;
            continue;
        };
        if copied < source_end {
            lag = lag.map(|lag| lag.saturating_add(source_end.abs_diff(copied)));
            behind.push(Behind { partition, copied, source_end });
        }
    }

    let name = topic.name.to_string();
    let halt = origin.halt().map(str::to_owned);
    TopicStatus { name, state, partitions: topic.partitions().len(), lag, behind, halt }
}

/// A line for health on each mirror with halted topics.
pub fn halts(image: &Image) -> Vec<String> {
    let line = |mirror: &str| {
        let mut names = Partitions::default();
        let mut first = None;
        for (topic, origin) in image.topics_of_mirror(mirror) {
            let Some(reason) = origin.halt() else { continue };
            names.add(&topic.name);
            first.get_or_insert((&topic.name, reason));
        }
        let (topic, reason) = first?;
        Some(format!(
            "mirror {mirror} has halted {names}: promote each with --force, or delete it to have it copied again ({topic}: {reason})"
        ))
    };
    image.mirrors().filter_map(|mirror| line(&mirror.name)).collect()
}
