//! Keeps the group offsets of this cluster in sync with the source, and reports the groups that would not resume at their
//! position.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_core::{
    group::{CopyRequest, LocalOffset},
    health::Partitions,
    metadata::{Image, Mirror},
    mirror::{
        drift::Uncopied,
        holdback::{Delay, Ends, Holdback},
        incompatibility::{Incompatibility, IncompatibilityKind},
        status::Copies,
    },
};
use norn_env::clock::{self, Duration};
use norn_protocol::{
    ErrorCode,
    types::{NodeId, Offset, TopicId},
};

use super::{
    findings::Findings,
    offsets::{self, GroupOffsets, TopicOffsets},
    round::Round,
    scan::SourceScan,
};

pub(super) type GroupIds = BTreeSet<String>;
type ByTopic = BTreeMap<TopicId, Arc<TopicOffsets>>;

/// A supervisor's knowledge of the groups. It is kept when the source becomes unreachable, because a forced promotion needs it
/// most.
#[derive(Default)]
pub(super) struct Positions {
    holdback: Holdback<Arc<TopicOffsets>>,
    /// The brokers of the source that returned the offsets that are being held back.
    coordinators: BTreeSet<NodeId>,
    delay: Option<Delay>,
    /// The groups that lack an offset here which they have at the source. `None` until a round has compared them.
    lacking: Option<GroupIds>,
    /// The partitions that wait for a first copy, by topic and group.
    uncopied: BTreeMap<(TopicId, String), Uncopied>,
    /// A warning for each group whose offsets are not replaced.
    skipped: BTreeMap<String, String>,
}

impl Positions {
    /// Whether each round writes all offsets of the topic that are due for their renewal.
    pub fn renews(&self, topic: TopicId) -> bool {
        self.holdback.released().get(&topic).is_some_and(|offsets| !offsets.is_partial)
    }

    /// Whether the released offsets of the topic equal these.
    pub fn is_released(&self, topic: TopicId, offsets: &TopicOffsets) -> bool {
        self.holdback.released().get(&topic).is_some_and(|released| released.commits == offsets.commits)
    }

    /// Returns whether any offsets that differ from the released ones are held back until their groups' output is copied.
    pub fn awaits_new_offsets(&self) -> bool {
        self.holdback.waiting().any(|(topic, offsets)| !self.is_released(*topic, offsets))
    }

    fn has_released(&self, offsets: &GroupOffsets) -> bool {
        self.holdback
            .released()
            .get(&offsets.topic_id)
            .is_some_and(|released| released.has_group(&offsets.group))
    }

    fn note_copied(&mut self, offsets: &GroupOffsets) {
        let Some(uncopied) = self.uncopied.get_mut(&(offsets.topic_id, offsets.group.clone())) else {
            return;
        };
        for (partition, ..) in &offsets.partitions {
            uncopied.copied(*partition);
        }
    }

    /// Records an incompatibility if the group's offsets in this cluster would make it repeat or skip records.
    fn note_drift(
        &mut self,
        offsets: &GroupOffsets,
        here: &[LocalOffset],
        ends: &Ends,
        findings: &mut Findings,
    ) {
        let uncopied = self.uncopied.entry((offsets.topic_id, offsets.group.clone())).or_default();
        let ends = ends.get(&offsets.topic).map_or(&[][..], Vec::as_slice);
        for ((partition, source, _), here) in offsets.partitions.iter().zip(here) {
            let end = ends.get(partition.0 as usize).copied().flatten();
            if let Some(drift) = uncopied.compare(*partition, *here, *source, end) {
                findings.difference(difference(offsets, &drift.to_string()));
            }
        }
    }

    /// Adds the warnings about groups to the findings of a round that has ended or failed.
    pub fn report(&self, image: &Image, mirror: &Mirror, tolerance: Duration, findings: &mut Findings) {
        if mirror.options.groups.is_empty() || image.mirror_is_promoted(&mirror.name) {
            return;
        }
        let Some(lacking) = &self.lacking else {
            return findings.warning(
                "it is unknown whether all groups have offsets here, because this supervisor has not read \
                 the source's groups",
            );
        };

        let is_lasting = self.delay.as_ref().is_some_and(|delay| delay.since + tolerance <= clock::now());
        let mut lines = vec![];
        if let Some(delay) = &self.delay
            && (is_lasting || delay.is_stalled || !lacking.is_empty() || findings.has_errors())
        {
            lines.push(format!(
                "the newest offsets of groups are held back until these partitions, which may contain \
                     the groups' output, are copied: {}",
                listed(&delay.lags)
            ));
        }
        if !lacking.is_empty() {
            lines.push(format!(
                "these groups have no offsets here in some partitions, and would start those partitions at \
                 the first record (share groups) or according to their auto.offset.reset: {}",
                listed(lacking)
            ));
        }
        for line in lines {
            if is_lasting {
                findings.health_issue(line);
            } else {
                findings.warning(line);
            }
        }
        for line in self.skipped.values() {
            findings.warning(line);
        }
    }
}

/// The first few items, and the number of the others.
pub(super) fn listed(items: impl IntoIterator<Item = impl std::fmt::Display>) -> Partitions {
    let mut names = Partitions::default();
    for item in items {
        names.add(item);
    }
    names
}

/// Stores the offsets whose groups' output has been copied, and compares the newest offsets with those in this cluster.
/// `copies` must have been read after `scan`.
pub(super) async fn follow(round: &mut Round<'_>, image: &Image, scan: &SourceScan, copies: &Copies) {
    let mut copied = Ends::new();
    for (id, reports) in copies {
        let Some(topic) = image.topic(*id) else { continue };
        let ends = reports.iter().map(|report| report.as_ref().map(|report| report.end));
        copied.insert(topic.name.to_string(), ends.collect());
    }

    let positions = &mut round.memory.positions;
    if !scan.is_unchanged && !positions.coordinators.is_subset(&scan.consulted) {
        positions.holdback.discard_waiting();
    }
    let delay = positions.holdback.observe(scan.offsets.clone(), &scan.ends, &copied, clock::now());
    if delay.as_ref().is_none_or(|delay| !delay.is_stalled) {
        positions.coordinators.clone_from(&scan.coordinators);
    }

    let released = positions.holdback.released().clone();
    let has_newer = scan.offsets.iter().any(|(id, newest)| {
        !newest.commits.is_empty()
            && released.get(id).is_none_or(|released| released.commits != newest.commits)
    });
    // The warnings must be kept if the source fails during a round.
    let is_partial = round.findings.has_errors();
    if has_newer || delay.is_none() {
        positions.delay = delay;
    } else if !is_partial {
        positions.delay = None;
    }
    positions.skipped.clear();

    store(round, &released, copies, false).await;
    let provisional = compare(round, image, scan, is_partial).await;
    store_parts(round, provisional, false).await;
}

/// Stores the newest offsets of topics that are ready for their planned promotion.
pub(super) async fn store_last(round: &mut Round<'_>, last: ByTopic, copies: &Copies) {
    for (id, offsets) in &last {
        round.memory.positions.holdback.release_last(*id, offsets.clone());
    }
    store(round, &last, copies, true).await;
    round.memory.last_offsets.extend(last);
}

async fn store(round: &mut Round<'_>, by_topic: &ByTopic, copies: &Copies, is_last: bool) {
    // A topic may have been promoted by force since the round began.
    let image = round.mirrors.controller.image();
    let mut all = vec![];
    for (id, offsets) in by_topic {
        let topic = image.topic(*id).filter(|topic| topic.mirrored().is_some());
        let Some((topic, copied)) = topic.zip(copies.get(id)) else { continue };
        all.extend(GroupOffsets::for_topic(&topic.name, *id, &offsets.capped(copied)));
    }
    store_parts(round, all, is_last).await;
}

async fn store_parts(round: &mut Round<'_>, all: Vec<GroupOffsets>, is_last: bool) {
    for (offsets, stored) in offsets::store(round.mirrors, round.mark, is_last, all).await {
        let Err(code) = stored else {
            round.memory.positions.note_copied(&offsets);
            continue;
        };
        let GroupOffsets { group, topic, .. } = &offsets;
        let skipped = &mut round.memory.positions.skipped;
        match code {
            CopyRequest::COMMITTED_HERE => {
                let text = format!("group {group} has committed offsets here, which are not replaced");
                skipped.insert(group.clone(), text);
            }
            ErrorCode::NonEmptyGroup => {
                let text = format!("group {group} has members here, so its offsets are not copied");
                round.findings.obstacle(Some(topic), &text);
                skipped.insert(group.clone(), text);
            }
            _ => note_failure(&offsets, code, round.findings),
        }
        // A recovery from a lost majority may have set the epoch back.
        if code == CopyRequest::OUTDATED {
            round.memory.epoch = None;
        }
    }
    round.memory.skipped_groups = round.memory.positions.skipped.len();
}

/// Finds the groups that have no offsets here, and those whose own offsets have drifted. Returns the provisional starts to store.
async fn compare(
    round: &mut Round<'_>,
    image: &Image,
    scan: &SourceScan,
    is_partial: bool,
) -> Vec<GroupOffsets> {
    let mut all = vec![];
    for (id, offsets) in &scan.offsets {
        let Some(topic) = image.topic(*id) else { continue };
        all.extend(GroupOffsets::for_topic(&topic.name, *id, offsets));
    }
    let found = offsets::look_up(round.mirrors, &all).await;

    let positions = &mut round.memory.positions;
    let mut lacking = GroupIds::new();
    if is_partial {
        lacking = positions.lacking.take().unwrap_or_default();
        for offsets in &all {
            lacking.remove(&offsets.group);
        }
    }

    let mut provisional = vec![];
    for (offsets, found) in all.iter().zip(found) {
        let is_held = !positions.has_released(offsets);
        let lacks = match found {
            Ok(here) => {
                positions.note_drift(offsets, &here, &scan.ends, round.findings);
                provisional.extend(provisional_starts(image, offsets, &here));
                let is_provisional =
                    offsets.is_share && is_held && here.contains(&LocalOffset::Copied(Offset::ZERO));
                is_provisional || here.contains(&LocalOffset::Missing)
            }
            Err(code) => {
                note_failure(offsets, code, round.findings);
                is_held
            }
        };
        if lacks {
            lacking.insert(offsets.group.clone());
        }
    }
    positions.lacking = Some(lacking);
    positions.uncopied.retain(|(topic, group), uncopied| {
        let may_exist = match scan.offsets.get(topic) {
            Some(offsets) => offsets.is_partial || offsets.has_group(group),
            None => image.topic(*topic).is_some_and(|topic| topic.mirrored().is_some()),
        };
        may_exist && !uncopied.is_empty()
    });
    provisional
}

/// Returns offset 0 for each partition in which a share group has no start offset in this cluster. Offset 0 is never ahead of
/// the group's output, and a member that joins before the first offset is copied then skips nothing. A consumer group gets no
/// such offset, because an offset below the log start offset makes it reset.
fn provisional_starts(image: &Image, offsets: &GroupOffsets, here: &[LocalOffset]) -> Option<GroupOffsets> {
    if !offsets.is_share {
        return None;
    }

    let topic = image.topic(offsets.topic_id)?;
    let mut partitions = vec![];
    for ((partition, ..), here) in offsets.partitions.iter().zip(here) {
        if *here == LocalOffset::Missing && topic.partition(*partition).is_some() {
            partitions.push((*partition, Offset::ZERO, String::new()));
        }
    }
    if partitions.is_empty() {
        return None;
    }
    Some(GroupOffsets { partitions, ..offsets.clone() })
}

/// Reports why a local coordinator did not store or return these offsets. A cause that a retry cannot fix is an
/// incompatibility.
pub(super) fn note_failure(offsets: &GroupOffsets, code: ErrorCode, findings: &mut Findings) {
    let text = match code {
        ErrorCode::InvalidGroupId => {
            "is not copied, because a group of another type has its id here: delete that group".to_owned()
        }
        ErrorCode::OffsetMetadataTooLarge => {
            "has offsets whose metadata is too long here: raise offset.metadata.max.bytes".to_owned()
        }
        _ => {
            let text = format!("the offsets of group {} could not be stored here: {code:?}", offsets.group);
            return findings.error(Some(&offsets.topic), text);
        }
    };
    findings.difference(difference(offsets, &text));
}

fn difference(offsets: &GroupOffsets, predicate: &str) -> Incompatibility {
    let GroupOffsets { group, topic, .. } = offsets;
    Incompatibility::new(
        IncompatibilityKind::Group,
        group,
        vec![topic.clone()],
        &format!("group {group} {predicate}"),
    )
}
