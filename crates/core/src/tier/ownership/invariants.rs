//! Invariants after each listing of the leases. Only debug builds check them.

use std::time::{Duration, Instant};

use super::{OwnerFacts, OwnerListing, OwnerStep, OwnerWatch};
use crate::tier::{Lease, LeaseState, SILENT_CHECKS};

/// The state of the lease watch before a listing.
pub(super) struct Before {
    listed_at: Option<Instant>,
    silence: Duration,
    has_seen_renewal: bool,
    has_seen_clone: bool,
    lacks_name: bool,
}

impl Before {
    pub fn new(watch: &OwnerWatch, listing: &OwnerListing) -> Before {
        Before {
            listed_at: watch.listed_at,
            silence: watch.silence,
            has_seen_renewal: watch.has_seen_renewal,
            has_seen_clone: watch.has_seen_clone,
            lacks_name: cfg!(debug_assertions) && lacks_name(watch, listing),
        }
    }
}

fn lacks_name(watch: &OwnerWatch, listing: &OwnerListing) -> bool {
    listing.leases.keys().chain(listing.fencing_tokens.keys()).any(|name| !watch.seen.contains(name))
}

pub(super) fn check_watch(
    watch: &OwnerWatch,
    before: &Before,
    listing: &OwnerListing,
    facts: &OwnerFacts,
    now: Instant,
) {
    assert!(
        watch.listed_at == Some(now) && !lacks_name(watch, listing),
        "a listing must be recorded, so that its leases do not count as new again"
    );
    assert_eq!(
        watch.named_at.is_some(),
        facts.is_named,
        "named_at must be set exactly while the object store names this cluster as owner"
    );
    for holder in watch.unknown_peers.keys() {
        let has_lease =
            listing.leases.values().any(|lease| lease.holder == *holder && lease.state == LeaseState::Held);
        assert!(
            has_lease && !facts.holders.contains(holder),
            "an unknown lease holder must hold a lease and must not be a broker of this cluster"
        );
    }

    let is_renewed = before.listed_at.is_some() && before.lacks_name;
    assert_eq!(
        watch.has_seen_renewal,
        before.has_seen_renewal || is_renewed,
        "a renewal must be recorded exactly when a new lease appears"
    );
    if is_renewed {
        assert!(watch.silence.is_zero(), "a lease renewal must reset the time without renewals");
    } else {
        let passed = before.listed_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let possible = before.silence + passed.min(watch.interval)..=before.silence + passed;
        assert!(
            possible.contains(&watch.silence),
            "the time without renewals must grow by the time between listings"
        );
        assert!(
            before.has_seen_clone || !watch.has_seen_clone,
            "a clone of the cluster may be detected only through a lease renewal"
        );
    }
}

pub(super) fn check_step(watch: &OwnerWatch, step: OwnerStep, listing: &OwnerListing, facts: &OwnerFacts) {
    if let OwnerStep::Acquire { number, above } = step {
        let outranks =
            listing.leases.values().all(|lease| lease.epoch <= number && lease.fencing_token <= above);
        assert!(
            outranks && listing.epoch() <= number,
            "a new owner epoch must exceed all epochs and fencing tokens in the object store"
        );
        if facts.store.is_superseded {
            let awaited = watch.task_interval.saturating_mul(SILENT_CHECKS);
            assert!(
                watch.silence >= awaited && !watch.has_seen_clone,
                "the object store may be taken over only after its leases have stopped being renewed"
            );
        } else if !facts.is_private
            && !facts.is_member
            && facts.store.fencing_token.0 > 0
            && !listing.is_released()
        {
            let awaited = listing.interval().unwrap_or_default().saturating_mul(SILENT_CHECKS);
            assert!(
                watch.silence >= awaited,
                "a restarted cluster must wait until unreleased leases have expired"
            );
        }
    }
    if matches!(step, OwnerStep::Create | OwnerStep::Own) {
        let is_latest = listing.leases.values().all(|lease| lease.epoch <= facts.epoch.number);
        assert!(is_latest, "a cluster must not act as owner while a lease of a later epoch exists");
    }
}

/// Checks the names that the holder of the lease `own` is going to delete.
pub(super) fn check_obsolete(names: &[String], own: &Lease, listing: &OwnerListing, facts: &OwnerFacts) {
    for (number, name) in &listing.epochs {
        assert_eq!(
            names.contains(name),
            *number < own.epoch,
            "exactly the objects of earlier owner epochs must be deleted: {name}"
        );
    }
    for lease in
        names.iter().filter_map(|name| listing.leases.get(name)).filter(|lease| lease.epoch >= own.epoch)
    {
        let is_of_peer = lease.holder != own.holder && facts.holders.contains(&lease.holder);
        assert!(lease != own && !is_of_peer, "the lease of a running broker must not be deleted: {lease:?}");
        assert!(
            lease.fencing_token <= own.fencing_token,
            "the lease with the highest fencing token must not be deleted: {lease:?}"
        );
    }
}
