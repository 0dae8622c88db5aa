//! Creates and deletes mirrors, records what their supervisor finds at the source, and promotes their topics.

use std::collections::BTreeSet;

use norn_protocol::ErrorCode;
use norn_protocol::types::{LeaderEpoch, NodeId, Offset, ProducerId, TopicId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::acls::AclError;
use super::configs::ConfigChange;
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Response};
use super::mirror_notes::{self, NoteChange};
use super::mirror_topics;
use super::mutations::Meter;
use super::{ControllerConfig, bounds};
use crate::acl::{ACLS_MAX, Acl, Permission};
use crate::metadata::{
    Exclusions, Image, Mirror, MirrorRecord, MirrorStage, Mirrored, Partition, Record, Topic,
};
use crate::mirror::defaults::Defaults;
use crate::mirror::definition::{self, MirrorError, PRODUCER_ID_STEP, one_line};
use crate::mirror::epochs::{self, EpochRaise};
use crate::mirror::plan::TopicUpdate;
use crate::mirror::topics::{COPIED_SETTINGS, TopicChange};

/// The maximum number of steps by which the next producer id is advanced. Ids stay below 2^53, so that JavaScript numbers can
/// represent them.
const PRODUCER_ID_STEPS_MAX: u128 = 4096;

/// A change of mirrors.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MirrorRequest {
    Create {
        mirror: Box<Mirror>,
        replace: bool,
    },
    Delete {
        name: String,
    },
    /// A leader has found that the source's log no longer continues the copy. Does nothing unless the topic is being copied.
    Halt {
        topic: TopicId,
        reason: String,
    },
    /// Promotes the mirrored topics in the list, even if they lack records.
    Force {
        topics: Vec<Promotion>,
    },
    /// A request of the mirror's supervisor. Fails unless the mirror is in this supervisor epoch.
    Supervised {
        mirror: Uuid,
        epoch: u64,
        step: MirrorStep,
    },
    /// Also sets the exclusions, which `Create` leaves as they are.
    CreateExcluding {
        mirror: Box<Mirror>,
        exclusions: Exclusions,
        replace: bool,
    },
    Notes {
        mirror: Uuid,
        change: NoteChange,
    },
    /// Lets these promoted topics inherit the defaults that equal their source's.
    Inherit {
        topics: Vec<TopicId>,
        defaults: Defaults,
    },
}

/// A request from a mirror's supervisor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum MirrorStep {
    /// Starts the next supervisor epoch, with this node as the supervisor.
    Claim(NodeId),
    /// The encoding of `Updates` that version 0.6 uses if no update has more than its change.
    Topics(Vec<TopicChange>),
    Acls {
        added: Vec<Acl>,
        removed: Vec<Acl>,
    },
    /// Promotes all of the topics, or none if any has changed since its end offsets were read.
    Promote(Vec<Promotion>),
    /// Raises leader epochs. A partition that no longer needs a higher epoch is left unchanged.
    RaiseEpochs(Vec<EpochRaise>),
    /// Each update succeeds or fails by itself.
    Updates(Vec<TopicUpdate>),
}

/// A topic with its high watermarks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Promotion {
    pub topic: TopicId,
    pub ends: Vec<Offset>,
    leader_epochs: Vec<LeaderEpoch>,
}

impl Promotion {
    /// The promotion of a topic at `ends`. `topic` must come from an image that is older than `ends`.
    pub fn of(topic: &Topic, ends: Vec<Offset>) -> Promotion {
        Promotion { topic: topic.id, ends, leader_epochs: leader_epochs(topic) }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PromotionKind {
    Planned,
    Forced,
}

fn leader_epochs(topic: &Topic) -> Vec<LeaderEpoch> {
    topic.partitions().map(|(_, partition)| partition.leader_epoch).collect()
}

pub(super) fn decide(
    config: &ControllerConfig,
    draft: &mut Draft<'_>,
    meter: &mut Meter<'_>,
    request: MirrorRequest,
) -> Result<Response, ControllerError> {
    match request {
        MirrorRequest::Create { mirror, replace } => {
            let exclusions = draft.image().mirror_exclusions(&mirror.name);
            create(draft, *mirror, exclusions, replace)?;
        }
        MirrorRequest::CreateExcluding { mirror, exclusions, replace } => {
            create(draft, *mirror, exclusions, replace)?
        }
        MirrorRequest::Notes { mirror, change } => {
            if let Err(failure) = mirror_notes::decide(draft, mirror, change) {
                return Ok(Response::Failed(failure));
            }
        }
        MirrorRequest::Delete { name } => delete(draft, name)?,
        MirrorRequest::Inherit { topics, defaults } => mirror_topics::inherit(draft, &topics, &defaults)?,
        MirrorRequest::Halt { topic, reason } => halt(draft, topic, &reason),
        MirrorRequest::Force { topics } => promote(draft, topics, PromotionKind::Forced)?,
        MirrorRequest::Supervised { mirror, epoch, step } => {
            let found =
                draft.image().mirrors().find(|known| known.id == mirror && known.epoch == epoch).cloned();
            let mirror = found.ok_or(MirrorError::Fenced)?;
            match step {
                MirrorStep::Claim(node) if draft.image().mirror_supervisor() == Some(node) => {
                    draft.write(&[defined(Mirror { epoch: epoch + 1, ..Mirror::clone(&mirror) })])?;
                }
                MirrorStep::Claim(_) => return Err(MirrorError::Fenced.into()),
                MirrorStep::Topics(changes) => {
                    let updates = changes.into_iter().map(TopicUpdate::from).collect();
                    return Ok(mirror_topics::update_topics(config, draft, meter, &mirror.name, updates));
                }
                MirrorStep::Updates(updates) => {
                    return Ok(mirror_topics::update_topics(config, draft, meter, &mirror.name, updates));
                }
                // The mirror was promoted while the supervisor was reading the source.
                MirrorStep::Acls { .. } if mirror.was_promoted => {}
                MirrorStep::Acls { added, removed } => replace_acls(draft, &mirror.name, added, removed)?,
                MirrorStep::RaiseEpochs(raises) => raise_epochs(draft, raises),
                MirrorStep::Promote(topics) => promote(draft, topics, PromotionKind::Planned)?,
            }
        }
    }
    Ok(Response::Done)
}

fn defined(mirror: Mirror) -> Record {
    Record::Mirror(MirrorRecord::Mirror { name: mirror.name.clone(), mirror: Some(Box::new(mirror)) })
}

pub(super) fn with_origin(id: TopicId, origin: Mirrored) -> Record {
    Record::Mirror(MirrorRecord::Topic { id, origin: Some(origin) })
}

fn create(
    draft: &mut Draft<'_>,
    mirror: Mirror,
    exclusions: Exclusions,
    replace: bool,
) -> Result<(), ControllerError> {
    let image = draft.image();
    definition::check_excluding(image, &mirror, &exclusions, replace)?;
    bounds::check_cluster_id(&mirror.source_cluster)?;
    bounds::check_image(image, mirror.bytes() + exclusions.bytes())?;
    let name = mirror.name.clone();
    let keeps_exclusions = image.mirror_exclusions(&name) == exclusions;
    let steps = 1 + (mirror.id.as_u128() % PRODUCER_ID_STEPS_MAX) as i64;
    let mut records = vec![match image.mirror(&mirror.name) {
        Some(former) if former.options == mirror.options && keeps_exclusions => return Ok(()),
        Some(former) => {
            // Only adding topics starts a new migration, during which ACLs are copied again.
            let was_promoted =
                former.was_promoted && !definition::adds_topics(image, former, &mirror, &exclusions)?;
            defined(Mirror { id: former.id, epoch: former.epoch + 1, was_promoted, ..mirror })
        }
        None => defined(mirror),
    }];
    if !keeps_exclusions {
        records.push(Record::Mirror(MirrorRecord::Exclusions { mirror: name, exclusions }));
    }

    // A producer that switches clusters without restarting keeps its id from the source. This cluster must not allocate the same
    // id.
    if image.next_producer_id().0 < PRODUCER_ID_STEP {
        let next = ProducerId(steps * PRODUCER_ID_STEP);
        records.push(Record::ProducerIds {
            node: NodeId::NONE,
            broker_epoch: image.last_broker_epoch(),
            next,
        });
    }
    draft.write(&records)
}

/// Deletes a mirror. Its promoted topics and its ACLs remain as local ones.
fn delete(draft: &mut Draft<'_>, name: String) -> Result<(), ControllerError> {
    let image = draft.image();
    definition::find(image, &name)?;
    definition::check_unused(image, &name)?;

    let topics = image.topics_of_mirror(&name);
    let topics = topics.iter().map(|(topic, _)| MirrorRecord::Topic { id: topic.id, origin: None });
    let acls = image.acls_of_mirror(&name).map(|acl| MirrorRecord::Acl { acl: acl.clone(), mirror: None });
    let mut records: Vec<_> = acls.chain(topics).collect();
    records.push(MirrorRecord::Mirror { name, mirror: None });
    for record in records {
        draft.write_splitting(&Record::Mirror(record));
    }
    Ok(())
}

pub(super) fn copying(image: &Image, id: TopicId) -> Option<(&Topic, &Mirrored)> {
    let topic = image.topic(id)?;
    Some((topic, topic.origin().filter(|origin| origin.is_copying())?))
}

pub(super) fn halt(draft: &mut Draft<'_>, id: TopicId, reason: &str) {
    let before = draft.image().clone();
    change_origin(draft, id, |origin| origin.stage = MirrorStage::Halted { reason: one_line(reason) });
    if copying(&before, id).is_some() {
        finish_moves(draft, &before, &[id]);
    }
}

/// Completes the migration of each mirror whose last copying topic is in `ended`, the topics halted or deleted since `before`. A
/// mirror that has promoted no topic is a standby, and keeps running.
pub(super) fn finish_moves(draft: &mut Draft<'_>, before: &Image, ended: &[TopicId]) {
    let origins = ended.iter().filter_map(|id| before.topic(*id)?.mirrored());
    let names: BTreeSet<&str> = origins.map(|origin| origin.mirror.as_str()).collect();
    for name in names {
        let image = draft.image();
        let Some(mirror) = image.mirror(name).cloned() else { continue };
        let is_copied = |origin: &Mirrored| origin.mirror == name && origin.is_copying();
        let is_copying = image.topics().any(|topic| topic.origin().is_some_and(is_copied));
        if !mirror.was_promoted && !is_copying && !before.promoted_by_mirror(name).is_empty() {
            draft.write_splitting(&defined(Mirror { was_promoted: true, ..Mirror::clone(&mirror) }));
        }
    }
}

/// Changes a topic's origin, if the topic is being copied.
pub(super) fn change_origin(draft: &mut Draft<'_>, id: TopicId, change: impl FnOnce(&mut Mirrored)) {
    if let Some(mut origin) = copying(draft.image(), id).map(|(_, origin)| origin.clone()) {
        change(&mut origin);
        draft.write_splitting(&with_origin(id, origin));
    }
}

/// Replaces the ACLs that a mirror has copied. Local ACLs are left unchanged, even if the source has identical ones.
fn replace_acls(
    draft: &mut Draft<'_>,
    mirror: &str,
    added: Vec<Acl>,
    removed: Vec<Acl>,
) -> Result<(), ControllerError> {
    let image = draft.image();
    for acl in &added {
        acl.validate().map_err(AclError::from)?;
    }
    let is_grant = |acl: &Acl| acl.permission == Permission::Allow;
    // Add DENY ACLs first and remove them last, so that no intermediate batch allows an operation that both the old and new ACLs
    // deny.
    let added = added.into_iter().filter(|acl| !image.acls().contains(acl));
    let added: BTreeSet<_> = added.map(|acl| (is_grant(&acl), acl)).collect();
    let removed = removed.into_iter().filter(|acl| image.mirror_of_acl(acl) == Some(mirror));
    let removed: BTreeSet<_> = removed.map(|acl| (!is_grant(&acl), acl)).collect();
    let present = image.acls().len() - removed.len();
    if present + added.len() > ACLS_MAX {
        return Err(AclError::TooMany { present, added: added.len() }.into());
    }
    bounds::check_image(image, added.iter().map(|(_, acl)| 2 * acl.bytes()).sum())?;
    for (_, acl) in added {
        let mark = MirrorRecord::Acl { acl: acl.clone(), mirror: Some(mirror.to_owned()) };
        draft.write_splitting_before(&[Record::Acl { acl, is_removed: false }, Record::Mirror(mark)]);
    }
    for (_, acl) in removed {
        draft.write_splitting(&Record::Acl { acl, is_removed: true });
    }
    Ok(())
}

fn raise_epochs(draft: &mut Draft<'_>, raises: Vec<EpochRaise>) {
    for EpochRaise { topic: id, index, epoch: leader_epoch } in raises {
        let copy = draft.image().topic(id).filter(|topic| topic.mirrored().is_some());
        let Some(partition) = copy.and_then(|topic| topic.partition(index)) else { continue };
        if epochs::must_raise(partition.leader_epoch, leader_epoch) {
            let change = partition.change_to(Partition { leader_epoch, ..Partition::clone(partition) });
            draft.write_splitting(&Record::PartitionChange { topic: id, index, change });
        }
    }
}

/// Promotes topics. A single batch turns them into ordinary topics and raises their leader epochs, which fences the mirror's
/// in-flight fetches.
fn promote(
    draft: &mut Draft<'_>,
    topics: Vec<Promotion>,
    kind: PromotionKind,
) -> Result<(), ControllerError> {
    let is_forced = kind == PromotionKind::Forced;
    let image = draft.image();
    let mut records = vec![];
    let mut seen = BTreeSet::new();
    for Promotion { topic: id, ends, leader_epochs: measured_in } in topics {
        // A leader that was elected after the end offsets were read may have fewer records.
        if !is_forced && copying(image, id).is_none_or(|(topic, _)| leader_epochs(topic) != measured_in) {
            return Err(MirrorError::Changed.into());
        }

        let Some(topic) = image.topic(id) else { continue };
        if !seen.insert(id) {
            continue;
        }
        let Some(origin) = topic.mirrored() else { continue };
        // The offsets of a halted topic say nothing about those of the source.
        let ends = if origin.is_copying() { ends } else { vec![Offset::NONE; ends.len()] };
        let stage = MirrorStage::Promoted { is_forced, ends };
        records.push(with_origin(id, Mirrored { stage, ..origin.clone() }));
        records.extend(topic.partitions().map(|(index, partition)| {
            let leader_epoch = epochs::promoted(partition.leader_epoch);
            let change = partition.change_to(Partition { leader_epoch, ..Partition::clone(partition) });
            Record::PartitionChange { topic: id, index, change }
        }));
    }
    for mirror in image.mirrors() {
        let mut left = image.topics_of_mirror(&mirror.name);
        left.retain(|(topic, _)| topic.mirrored().is_some());
        let promotes_any = left.iter().any(|(topic, _)| seen.contains(&topic.id));
        let keeps_copying =
            left.iter().any(|(topic, origin)| origin.is_copying() && !seen.contains(&topic.id));
        if promotes_any && !keeps_copying {
            records.push(defined(Mirror { was_promoted: true, ..Mirror::clone(mirror) }));
        }
    }
    draft.write(&records)
}

/// Rejects a client's change of `what` if the topic takes that from its source.
pub(super) fn protect(image: &Image, topic: &str, what: &str) -> Result<(), Failure> {
    let Some(origin) = image.topic_by_name(topic).and_then(|topic| topic.mirrored()) else { return Ok(()) };
    let message = format!(
        "Topic {topic} takes {what} from the source of mirror {}: change that there, or promote the topic.",
        origin.mirror
    );
    Err(Failure { code: ErrorCode::PolicyViolation, message })
}

/// Rejects changes of a mirrored topic's copied settings. A local `cleanup.policy` could remove records that the source keeps.
pub(super) fn protect_settings(image: &Image, topic: &str, changes: &[ConfigChange]) -> Result<(), Failure> {
    let copied = changes.iter().find(|change| COPIED_SETTINGS.contains(&change.name.as_str()));
    match copied {
        Some(change) => protect(image, topic, &change.name),
        None => Ok(()),
    }
}
