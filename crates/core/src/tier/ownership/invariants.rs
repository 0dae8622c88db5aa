//! What holds after each listing of the leases. Only debug builds ask.

use std::time::{Duration, Instant};

use super::{OwnerFacts, OwnerListing, OwnerStep, OwnerWatch};
use crate::tier::{Lease, LeaseState, SILENT_CHECKS};

/// A watch before a listing.
pub(super) struct Before {
    listed_at: Option<Instant>,
    silence: Duration,
    has_seen_renewal: bool,
    has_seen_clone: bool,
    lacks_name: bool,
}

impl Before {
    pub fn of(watch: &OwnerWatch, listing: &OwnerListing) -> Before {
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
    listing.leases.keys().chain(listing.claims.keys()).any(|name| !watch.seen.contains(name))
}

pub(super) fn check_watch(
    watch: &OwnerWatch,
    before: &Before,
    listing: &OwnerListing,
    facts: &OwnerFacts,
    now: Instant,
) {
    assert!(watch.listed_at == Some(now) && !lacks_name(watch, listing), "a lease is new only once");
    assert_eq!(watch.named_at.is_some(), facts.is_named, "an epoch ages only while the store names it");
    for holder in watch.strangers.keys() {
        let has_lease =
            listing.leases.values().any(|lease| lease.holder == *holder && lease.state == LeaseState::Held);
        assert!(has_lease && !facts.holders.contains(holder), "a stranger holds a lease, and is no peer");
    }

    let is_renewed = before.listed_at.is_some() && before.lacks_name;
    assert_eq!(
        watch.has_seen_renewal,
        before.has_seen_renewal || is_renewed,
        "exactly a new lease is a renewal"
    );
    if is_renewed {
        assert!(watch.silence.is_zero(), "a renewal ends the silence");
    } else {
        let passed = before.listed_at.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        let possible = before.silence + passed.min(watch.interval)..=before.silence + passed;
        assert!(possible.contains(&watch.silence), "silence grows with the time between listings");
        assert!(before.has_seen_clone || !watch.has_seen_clone, "only a renewal shows a clone");
    }
}

pub(super) fn check_step(watch: &OwnerWatch, step: OwnerStep, listing: &OwnerListing, facts: &OwnerFacts) {
    if let OwnerStep::Acquire { number, above } = step {
        let outranks = listing.leases.values().all(|lease| lease.epoch <= number && lease.claim <= above);
        assert!(outranks && listing.epoch() <= number, "a new epoch outranks all in the store");
        if facts.store.is_superseded {
            let awaited = watch.task_interval.saturating_mul(SILENT_CHECKS);
            assert!(watch.silence >= awaited && !watch.has_seen_clone, "only a silent store is taken over");
        } else if !facts.is_private && !facts.is_member && facts.store.claim.0 > 0 && !listing.is_released() {
            let awaited = listing.interval().unwrap_or_default().saturating_mul(SILENT_CHECKS);
            assert!(
                watch.silence >= awaited,
                "a restarted cluster outwaits the leases that are not released"
            );
        }
    }
    if matches!(step, OwnerStep::Create | OwnerStep::Own) {
        let is_latest = listing.leases.values().all(|lease| lease.epoch <= facts.epoch.number);
        assert!(is_latest, "no cluster acts beside a lease of a later epoch");
    }
}

/// Checks the names that the holder of the lease `own` is going to delete.
pub(super) fn check_obsolete(names: &[String], own: &Lease, listing: &OwnerListing, facts: &OwnerFacts) {
    for (number, name) in &listing.epochs {
        assert_eq!(names.contains(name), *number < own.epoch, "exactly the earlier epochs go: {name}");
    }
    for lease in
        names.iter().filter_map(|name| listing.leases.get(name)).filter(|lease| lease.epoch >= own.epoch)
    {
        let is_of_peer = lease.holder != own.holder && facts.holders.contains(&lease.holder);
        assert!(lease != own && !is_of_peer, "a running broker keeps its lease: {lease:?}");
        assert!(lease.claim <= own.claim, "the highest claim stays: {lease:?}");
    }
}
