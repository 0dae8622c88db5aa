//! What the responses about tiered storage promise.

use super::requests::outcomes;
use super::{Images, ITEMS_CHECKED_MAX};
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
                assert!(!is_kept, "nothing is kept about a purged topic");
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
    let Some((former, next)) = images.partition((commit.topic, commit.partition)) else { return };
    let [present, stored] = [images.before, images.after]
        .map(|image| image.topic(commit.topic).and_then(|topic| topic.tier(commit.partition)));
    let is_leader = former.leader.is_some() && former.leader_epoch == commit.leader_epoch;
    let committed = if is_leader { present.and_then(|tier| tier.committed(commit)) } else { None };
    assert!(!is_ok || committed.is_some(), "only the present leader changes a tier: {commit:?}");
    // The end of a move may mark the tier too.
    if former.reassignment == next.reassignment {
        assert_eq!(
            stored,
            if is_ok { committed } else { present },
            "the result says whether a tier has changed"
        );
    }

    match (commit.change, stored) {
        (TierChange::Found { is_continued, .. }, Some(tier)) if stored != present => {
            let has_later_epoch =
                tier.manifest.is_some_and(|id| id.epoch.max(tier.end_epoch) >= next.leader_epoch);
            assert!(!has_later_epoch, "a leader's epoch exceeds those in the store: {next:?} with {tier:?}");
            assert!(
                is_continued || next.last_unclean_epoch > former.leader_epoch,
                "another history begins an unclean epoch"
            );
        }
        _ => assert_eq!(next, former, "an ordinary commit leaves the partition as it is"),
    }
}

/// Whether the sender of a request about the store may have seen the present metadata.
fn is_current(image: &Image, store: TierStore, request: &TierRequest) -> bool {
    let owner = image.tier_owner().epoch;
    match request {
        TierRequest::RegisterStore { replaces, .. } => *replaces == Some(store.id) && !image.uses_store(),
        TierRequest::Claim { present, takes_over, .. } => {
            *present == store.claim && *takes_over == store.is_superseded
        }
        TierRequest::Acquire { present, takes_over, .. } => {
            *present == owner && *takes_over == store.is_superseded
        }
        TierRequest::Purged(_) | TierRequest::Reach(_) | TierRequest::Commit(_) => true,
        _ if store.is_superseded => false,
        TierRequest::Yield(seen) => *seen > store.claim,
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
        // A store that nothing uses may be registered anew.
        return;
    }
    assert!(next.claim >= former.claim, "claims never fall: {former:?} to {next:?}");
    let takes_over = former.is_superseded && !next.is_superseded;
    assert_eq!(next.is_inherited, former.is_inherited || takes_over, "a take-over is remembered");

    let acquires = takes_over && before.tier_owner().epoch != after.tier_owner().epoch;
    assert!(!acquires || after.deleted_tiers().next().is_none(), "a new owner forgets its pending deletions");
    let resigns = next.is_superseded && !former.is_superseded;
    if acquires || resigns {
        for topic in after.topics().take(ITEMS_CHECKED_MAX).filter(|topic| topic.is_tiered()) {
            assert!(
                topic.tiers().all(|(_, tier)| tier.is_outdated),
                "leaders look for another owner's commits"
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
        "a topic's id stays until its objects are gone"
    );
    assert_eq!(images.after.tier_purged_ms(topic.id), None, "an earlier purge does not cover a deletion");
}
