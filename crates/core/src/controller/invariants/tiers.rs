//! Invariants of the responses to tiered storage requests.

use norn_protocol::types::PartitionId;

use super::requests::outcomes;
use super::{ITEMS_CHECKED_MAX, Images};
use crate::controller::{Request, Response, TierRequest};
use crate::metadata::{Image, TierStore, Topic};
use crate::tier::{TierChange, TierCommit};

pub fn check_accepted(images: Images<'_>, request: &Request, response: &Response) {
    let Images { before, after } = images;
    match request {
        Request::Tier(TierRequest::Commit(commits)) => {
            for (commit, is_ok) in outcomes(commits, response, |commit| (commit.topic, commit.partition)) {
                check_commit(images, commit, is_ok);
            }
        }
        Request::Tier(request) => {
            let (Some(former), Some(next)) = (before.tier_store(), after.tier_store()) else { return };
            assert!(
                is_current(before, former, request) || before == after,
                "an outdated request changes nothing: {request:?}"
            );
            if former.id == next.id {
                check_ownership(images, former, next);
            }
            if let TierRequest::Purged(topic) = request {
                let is_kept = after.is_deleted_tier(*topic) || after.tier_purged_ms(*topic).is_some();
                assert!(!is_kept, "a purged topic must leave no metadata behind");
            }
        }
        Request::RestoreDeleted { former, .. } if after.topic_count() > before.topic_count() => assert!(
            before.tier_purged_ms(*former).is_none() && !after.is_deleted_tier(*former),
            "a deleted topic is either restored or purged"
        ),
        _ => {}
    }
}

fn check_commit(images: Images<'_>, commit: &TierCommit, is_ok: bool) {
    let id = PartitionId::new(commit.topic, commit.partition);
    let Some((former, next)) = images.partition(id) else { return };
    let [present, stored] = [images.before, images.after]
        .map(|image| image.topic(commit.topic).and_then(|topic| topic.tier(commit.partition)));
    let is_leader = former.leader.is_some() && former.leader_epoch == commit.leader_epoch;
    let committed = if is_leader { present.and_then(|tier| tier.committed(commit)) } else { None };
    assert!(
        !is_ok || committed.is_some(),
        "only the current leader may commit a partition's tiered state: {commit:?}"
    );
    // Completing a reassignment may also change the partition's tiered state.
    if former.reassignment == next.reassignment {
        assert_eq!(
            stored,
            if is_ok { committed } else { present },
            "the tiered state must change exactly if the commit succeeds"
        );
    }

    match (commit.change, stored) {
        (TierChange::Found { is_continued, .. }, Some(tier)) if stored != present => {
            let has_later_epoch =
                tier.manifest.is_some_and(|id| id.epoch.max(tier.end_epoch) >= next.leader_epoch);
            assert!(
                !has_later_epoch,
                "the leader epoch must exceed all epochs in the object store: {next:?} with {tier:?}"
            );
            assert!(
                is_continued || next.last_unclean_epoch > former.leader_epoch,
                "adopting a divergent remote log must start an unclean leader epoch"
            );
        }
        _ => assert_eq!(next, former, "an ordinary commit leaves the partition as it is"),
    }
}

/// Whether the sender of a request about the store may have seen the current metadata.
fn is_current(image: &Image, store: TierStore, request: &TierRequest) -> bool {
    let owner = image.tier_owner().epoch;
    match request {
        TierRequest::RegisterStore { replaces, .. } => *replaces == Some(store.id) && !image.uses_store(),
        TierRequest::RaiseFencingToken { present, takes_over, .. } => {
            *present == store.fencing_token && *takes_over == store.is_superseded
        }
        TierRequest::Acquire { present, takes_over, .. } => {
            *present == owner && *takes_over == store.is_superseded
        }
        TierRequest::Purged(_) | TierRequest::Reach(_) | TierRequest::Commit(_) => true,
        _ if store.is_superseded => false,
        TierRequest::Yield(seen) => *seen > store.fencing_token,
        TierRequest::Resign(epoch) => *epoch == owner,
        TierRequest::Deleted(topic) => image.topic(*topic).is_none(),
        TierRequest::Purge { topic, before_ms } => image.tier_purged_ms(*topic) < Some(*before_ms),
        TierRequest::PurgeWithin { topic, is_tiered, .. } => {
            image.topic(*topic).is_some_and(|topic| topic.is_tiered() == *is_tiered)
        }
    }
}

fn check_ownership(images: Images<'_>, former: TierStore, next: TierStore) {
    let Images { before, after } = images;
    if !before.uses_store() {
        // A store that nothing uses may be registered again.
        return;
    }
    assert!(
        next.fencing_token >= former.fencing_token,
        "the fencing token (claim) must never decrease: {former:?} to {next:?}"
    );
    let takes_over = former.is_superseded && !next.is_superseded;
    assert_eq!(
        next.is_inherited,
        former.is_inherited || takes_over,
        "the is_inherited flag must record a takeover of the object store"
    );

    let acquires = takes_over && before.tier_owner().epoch != after.tier_owner().epoch;
    assert!(
        !acquires || after.deleted_tiers().next().is_none(),
        "a new owner of the object store must drop its pending topic deletions"
    );
    let resigns = next.is_superseded && !former.is_superseded;
    if acquires || resigns {
        for topic in after.topics().take(ITEMS_CHECKED_MAX).filter(|topic| topic.is_tiered()) {
            assert!(
                topic.tiers().all(|(_, tier)| tier.is_outdated),
                "all tiered partitions must be marked outdated, so that leaders look for another \
                 owner's manifests"
            );
        }
    }
}

/// Checks what remains of a deleted topic.
pub fn check_deleted(images: Images<'_>, topic: &Topic) {
    let has_objects = topic.uses_store() || images.before.is_deleted_tier(topic.id);
    assert_eq!(
        images.after.is_deleted_tier(topic.id),
        has_objects,
        "a deleted topic's id must be kept until its remote objects are deleted"
    );
    assert_eq!(
        images.after.tier_purged_ms(topic.id),
        None,
        "a topic deletion must reset the time of an earlier purge"
    );
}
