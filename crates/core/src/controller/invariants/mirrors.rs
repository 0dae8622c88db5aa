//! Invariants of the responses to mirror requests.

use norn_protocol::types::{Offset, TopicId};

use super::Images;
use super::requests::outcomes;
use crate::Millis;
use crate::controller::{MirrorRequest, MirrorStep, Promotion, Request, Response};
use crate::metadata::{Image, Mirror, MirrorStage, NoteKind, Topic};
use crate::mirror::plan::TopicUpdate;
use crate::mirror::topics::TopicChange;

pub fn check_accepted(images: Images<'_>, request: &Request, response: &Response) {
    let Images { before, after } = images;
    let Request::ChangeMirrors(request) = request else { return };
    match request {
        MirrorRequest::Create { mirror, .. } => check_defined(images, mirror),
        MirrorRequest::CreateExcluding { mirror, exclusions, .. } => {
            check_defined(images, mirror);
            assert_eq!(
                after.mirror_exclusions(&mirror.name),
                *exclusions,
                "a mirror's exclusions are stored"
            );
        }
        MirrorRequest::Delete { name } => assert!(
            after.mirror(name).is_none()
                && after.topics_of_mirror(name).is_empty()
                && after.acls_of_mirror(name).next().is_none(),
            "a deleted mirror must not keep topics or ACLs"
        ),
        MirrorRequest::Halt { topic, .. } => {
            assert!(!is_copying(after, *topic), "a halted topic is not copied")
        }
        MirrorRequest::Force { topics } => check_promoted(images, topics, true),
        MirrorRequest::Supervised { mirror, epoch, step } => {
            let mirror = before.mirrors().find(|known| known.id == *mirror && known.epoch == *epoch);
            assert!(mirror.is_some(), "a request from an earlier supervisor epoch must be rejected");
            if let Some(mirror) = mirror {
                check_step(images, mirror, step, response);
            }
        }
        MirrorRequest::Inherit { topics, defaults } => {
            for id in topics {
                let (Some(former), Some(next)) = (before.topic(*id), after.topic(*id)) else { continue };
                let inherits = defaults.is_complete(before) && former.mirrored().is_none();
                for (name, value) in &former.configs {
                    let is_dropped = inherits
                        && former.copied_settings().inherited.contains(name)
                        && defaults.all_give(before, name, value);
                    assert_ne!(
                        next.configs.contains_key(name),
                        is_dropped,
                        "a promoted topic must drop exactly the inherited settings that equal this \
                         cluster's defaults: {name}"
                    );
                }
            }
        }
        MirrorRequest::Notes { .. } => {}
    }
}

fn is_copying(image: &Image, id: TopicId) -> bool {
    image.topic(id).and_then(|topic| topic.origin()).is_some_and(|origin| origin.is_copying())
}

fn check_defined(images: Images<'_>, requested: &Mirror) {
    let Images { before, after } = images;
    let name = &requested.name;
    assert_eq!(
        after.mirror(name).map(|mirror| &mirror.options),
        Some(&requested.options),
        "a mirror's options are stored"
    );
    let (Some(former), Some(next)) = (before.mirror(name), after.mirror(name)) else { return };
    let is_changed =
        former.options != next.options || before.mirror_exclusions(name) != after.mirror_exclusions(name);
    assert_eq!(
        next.epoch > former.epoch,
        is_changed,
        "the supervisor epoch must rise exactly if the mirror's definition changes"
    );
}

fn check_step(images: Images<'_>, mirror: &Mirror, step: &MirrorStep, response: &Response) {
    let Images { before, after } = images;
    match step {
        MirrorStep::Claim(node) => assert!(
            before.mirror_supervisor() == Some(*node)
                && after.mirror(&mirror.name).is_some_and(|next| next.epoch > mirror.epoch),
            "only the designated broker may become supervisor, and it must get a new epoch"
        ),
        MirrorStep::Topics(changes) => {
            for (change, is_ok) in outcomes(changes, response, topic_of) {
                check_update(images, &TopicUpdate::from(change.clone()), is_ok);
            }
        }
        MirrorStep::Updates(updates) => {
            for (update, is_ok) in outcomes(updates, response, |update| topic_of(&update.change)) {
                check_update(images, update, is_ok);
            }
        }
        MirrorStep::Acls { .. } if mirror.was_promoted => {
            assert!(before.acls() == after.acls(), "ACLs must not be copied after the mirror's promotion")
        }
        MirrorStep::Acls { added, removed } => {
            let own = Some(mirror.name.as_str());
            for acl in added.iter().filter(|acl| !before.acls().contains(acl)) {
                assert_eq!(after.mirror_of_acl(acl), own, "a copied ACL belongs to its mirror");
            }
            for acl in removed.iter().filter(|acl| before.acls().contains(acl)) {
                let is_foreign = before.mirror_of_acl(acl) != own;
                assert_eq!(after.acls().contains(acl), is_foreign, "a mirror removes only its own ACLs");
            }
        }
        MirrorStep::Promote(topics) => check_promoted(images, topics, false),
        MirrorStep::RaiseEpochs(_) => {}
    }
}

fn topic_of(change: &TopicChange) -> TopicId {
    match change {
        TopicChange::Create { id, .. }
        | TopicChange::Grow { id, .. }
        | TopicChange::Configure { id, .. }
        | TopicChange::Halt { id, .. }
        | TopicChange::CaughtUp { id, .. } => *id,
    }
}

fn check_update(images: Images<'_>, update: &TopicUpdate, is_ok: bool) {
    let id = topic_of(&update.change);
    let may_change = is_copying(images.before, id) || matches!(update.change, TopicChange::Create { .. });
    if !is_ok || !may_change {
        return assert_eq!(
            images.before.topic(id),
            images.after.topic(id),
            "a rejected or empty update must not change the topic"
        );
    }

    let is_made = images.after.topic(id).is_some_and(|topic| {
        let Some(origin) = topic.origin() else { return false };
        match &update.change {
            TopicChange::Create { configs, .. } | TopicChange::Configure { configs, .. } => {
                configs.keys().all(|name| topic.configs.contains_key(name))
                    && update.copied.as_ref().is_none_or(|copied| topic.copied_settings() == copied)
            }
            TopicChange::Grow { total, .. } => topic.partition_count() >= *total,
            TopicChange::Halt { .. } => origin.halt().is_some(),
            TopicChange::CaughtUp { at_ms, may_lack_tombstones, .. } => {
                origin.caught_up_at == Millis(*at_ms) && (origin.may_lack_tombstones || !*may_lack_tombstones)
            }
        }
    });
    assert!(is_made, "an accepted update is stored: {update:?}");
}

fn check_promoted(images: Images<'_>, promotions: &[Promotion], is_forced: bool) {
    let Images { before, after } = images;
    for requested in promotions {
        let (Some(former), Some(next)) = (before.topic(requested.topic), after.topic(requested.topic)) else {
            continue;
        };
        let is_measured = is_copying(before, requested.topic)
            && Promotion::of(former, requested.ends.clone()) == *requested;
        assert!(
            is_forced || is_measured,
            "a planned promotion requires the same leaders as when the end offsets were read: {requested:?}"
        );
        assert!(next.mirrored().is_none(), "a promoted topic must no longer be mirrored");
        let was_halted = former.origin().is_some_and(|origin| origin.halt().is_some());
        if let Some(MirrorStage::Promoted { ends, .. }) = next.origin().map(|origin| &origin.stage) {
            assert!(
                !was_halted || ends.iter().all(|end| *end == Offset::NONE),
                "the promotion of a halted topic must not record end offsets"
            );
        }
    }
    for (former, next) in before.mirrors().zip(after.mirrors()) {
        let [left_before, left_after] = [before, after].map(|image| {
            image.topics_of_mirror(&next.name).iter().filter(|(topic, _)| topic.mirrored().is_some()).count()
        });
        let is_copying = after.topics_of_mirror(&next.name).iter().any(|(_, origin)| origin.is_copying());
        let is_promoted = former.was_promoted || (left_after < left_before && !is_copying);
        assert_eq!(
            next.was_promoted, is_promoted,
            "a mirror must count as promoted once its last copying topic is promoted"
        );
    }
}

/// Checks the notes that a mirror keeps about a deleted topic.
pub fn check_deleted(image: &Image, topic: &Topic) {
    let Some(mirror) = topic.origin().and_then(|origin| image.mirror(&origin.mirror)) else { return };
    let has_note = |kind| image.mirror_has_note(&mirror.name, kind, &topic.name);
    assert!(
        topic.mirrored().is_some() || has_note(NoteKind::Deleted),
        "a promoted topic is not copied again"
    );
    assert!(
        !has_note(NoteKind::Skipped),
        "a newly mirrored topic must not have a note about skipped offsets"
    );
}
