//! Decides whether a broker acts for the owner of the store. `lease` describes the objects.
//!
//! A clone or a restored backup of a cluster uses the same folder in the store. If both changed it, each
//! would delete the other's objects as garbage. Invariant: while the store accepts puts, at most one cluster
//! changes a folder at a time.
//!
//! No id or token on disk can identify the owner, because a clone has a copy of it. So a broker is a *member*
//! of an owner epoch only by what its process knows: it has seen the epoch committed, or a running member has
//! vouched for it. After a restart of all brokers no member is left, and the cluster needs a new epoch, just
//! as a clone does. These rules handle the races:
//!
//! - Two clusters can want the next epoch at once. Epoch numbers have no gaps, so both try to create the same
//!   object, and the conditional put lets only one succeed.
//! - A cluster can crash after that put. It commits the number and a nonce first, so it recognizes its own
//!   object afterwards.
//! - The owner can still be running. Unless all leases are released, a cluster first waits for
//!   `SILENT_CHECKS` intervals without a renewal. A gap between two listings counts for at most two
//!   intervals, since an outage of the store also stops renewals.
//! - The owner can be paused, and resume later. One listing permits changes for only `CONFIRMED_INTERVALS`,
//!   and a new owner waits that long before it acts.
//! - A rival can be silent only because it is restarting. A process that has seen a clone running therefore
//!   does not take over on silence.
//!
//! A cluster that sees a foreign epoch or a higher fencing token resigns, and only reads while
//! the other cluster may be running. If the store is too full for a new epoch, a provisional owner may delete
//! but not upload (`tier/owner/keeper/provisional.rs` in the broker).
//!
//! A store of feature level 6 has claims, but neither epochs nor leases. After the upgrade, the cluster waits
//! until those fencing tokens are silent, as it would for leases, and then creates the first epoch.
//!
//! Ownership has two known limits. While the store accepts no puts, no lease shows that the original runs, so
//! a clone with the same addresses may delete objects. A new owner also forgets that tiering was disabled, if
//! the store has not recorded that. The topic's deleted records can then return when it is tiered again, and
//! the operator must trim them.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use super::{
    FencingToken, Lease, LeaseState, OwnerEpoch,
    candidacy::{is_announcement, is_endpoints_name},
    closed_name, marker_name,
};
use crate::metadata::TierStore;

/// The number of intervals for which another cluster's leases must stay unchanged, before the store is taken over.
pub const SILENT_CHECKS: u32 = 10;
/// The number of lease intervals for which one listing of the leases allows a broker to change the store.
pub const CONFIRMED_INTERVALS: u32 = 2;
/// The number of listings with a renewal that proves that a lease holder is alive. The first may only show the last puts of a
/// stopped process.
const RENEWALS_OF_LIVING: u32 = 2;
/// The number of listings with a new fencing token that proves that a cluster below feature level 7 is alive. Such a cluster retries a
/// put under another name.
const LEASES_OF_LIVING: u32 = 3;
/// The number of intervals without a renewal after which the owner seems gone. A takeover waits for five.
const QUIET_INTERVALS: u32 = 3;

/// The result of one listing of a [`store_folder`](super::store_folder).
#[derive(Debug, Default)]
pub struct OwnerListing {
    has_marker: bool,
    is_closed: bool,
    reopenings: BTreeSet<String>,
    epochs: BTreeMap<u64, String>,
    leases: BTreeMap<String, Lease>,
    announcements: BTreeMap<String, Lease>,
    endpoints: BTreeSet<String>,
    /// The fencing tokens of clusters below feature level 7.
    fencing_tokens: BTreeMap<String, FencingToken>,
    /// The test objects of probes, and unfinished puts.
    temporary: BTreeSet<String>,
}

impl OwnerListing {
    pub fn new(folder: &str, names: Vec<String>) -> OwnerListing {
        let mut listing = OwnerListing::default();
        for name in names {
            if name == marker_name(folder) {
                listing.has_marker = true;
            } else if name == closed_name(folder) {
                listing.is_closed = true;
            } else if name.contains('#') || FencingToken::of_name(&name) == Some(FencingToken::TRIAL) {
                listing.temporary.insert(name);
            } else if name.contains("/reopened-") {
                listing.reopenings.insert(name);
            } else if let Some(number) = OwnerEpoch::number_of(&name) {
                listing.epochs.insert(number, name);
            } else if is_endpoints_name(&name) {
                listing.endpoints.insert(name);
            } else if let Some(announcement) = Lease::of_name(&name).filter(is_announcement) {
                listing.announcements.insert(name, announcement);
            } else if let Some(lease) = Lease::of_name(&name) {
                listing.leases.insert(name, lease);
            } else if let Some(fencing_token) = FencingToken::of_name(&name) {
                listing.fencing_tokens.insert(name, fencing_token);
            }
        }
        listing
    }

    /// The number of the highest owner epoch; 0 if there is none.
    pub fn epoch(&self) -> u64 {
        self.epochs.keys().next_back().copied().unwrap_or_default()
    }

    /// Returns the markers of takeovers after which the folder was reopened. When they change, further topics may have been taken
    /// over.
    pub fn reopenings(&self) -> &BTreeSet<String> {
        &self.reopenings
    }

    /// The announcements of brokers that wait for the store, by their names.
    pub fn announcements(&self) -> &BTreeMap<String, Lease> {
        &self.announcements
    }

    /// The names of the objects with the endpoints of the last owner's brokers.
    pub fn endpoints(&self) -> &BTreeSet<String> {
        &self.endpoints
    }

    /// The number after that of each epoch in the store. Leases may outlast the object of their epoch.
    fn next_epoch(&self) -> u64 {
        self.leases.values().map(|lease| lease.epoch).fold(self.epoch(), u64::max).saturating_add(1)
    }

    /// The highest fencing token, without those of the owners before `epoch`.
    fn fencing_token_since(&self, epoch: u64) -> FencingToken {
        let leased =
            self.leases.values().filter(|lease| lease.epoch >= epoch).map(|lease| lease.fencing_token);
        leased.chain(self.fencing_tokens.values().copied()).max().unwrap_or_default()
    }

    /// The longest time between the renewals of a lease.
    fn interval(&self) -> Option<Duration> {
        self.leases.values().map(|lease| lease.interval).max()
    }

    fn has_lease_of(&self, epoch: u64) -> bool {
        self.leases.values().any(|lease| lease.epoch == epoch)
    }

    /// Whether the last lease of each holder is released. A rival would then not wait, so nobody may change the store.
    pub fn is_released(&self) -> bool {
        let mut leases: Vec<_> = self.leases.values().collect();
        leases.sort_by_key(|lease| (lease.renewal, lease.state != LeaseState::Released));
        let last: BTreeMap<_, _> = leases.into_iter().map(|lease| (lease.holder, lease.state)).collect();
        last.values().all(|state| *state == LeaseState::Released)
    }
}

/// The facts that a broker uses besides a listing. It must read the metadata after the listing, or its own cluster's objects
/// could seem foreign.
#[derive(Debug)]
pub struct OwnerFacts {
    pub store: TierStore,
    /// The committed owner epoch.
    pub epoch: OwnerEpoch,
    /// Whether the highest epoch in the store has that number and that nonce.
    pub is_named: bool,
    pub is_member: bool,
    /// Whether the store is within a data directory, so that a clone has a store of its own.
    pub is_private: bool,
    /// The holders of leases that are unfenced brokers of this cluster.
    pub holders: BTreeSet<u64>,
    /// The last lease whose put the store has confirmed to this process.
    pub written: Option<Lease>,
}

impl OwnerFacts {
    /// The facts of a broker that knows only its metadata.
    pub fn new(store: TierStore, epoch: OwnerEpoch) -> OwnerFacts {
        OwnerFacts {
            store,
            epoch,
            is_named: false,
            is_member: false,
            is_private: false,
            holders: BTreeSet::new(),
            written: None,
        }
    }
}

/// A broker's next action after a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnerStep {
    /// Another cluster has taken this one's place.
    Closed,
    /// Nothing shows that this is the cluster's store.
    Unknown,
    /// Write the store's marker again.
    Mark,
    /// Commit that a clone has used the store.
    Resign,
    /// Only read, since another cluster may run.
    Wait,
    /// Commit the epoch with this number, and a fencing token above this one.
    Acquire { number: u64, above: FencingToken },
    /// Create the object of the committed epoch.
    Create,
    /// Renew the lease. The broker may change the store if it attempted a renewal just before the listing, and some lease is not
    /// released.
    Own,
}

/// An unknown peer: a lease holder that is not a broker of this cluster.
#[derive(Debug)]
struct UnknownPeer {
    renewal: u64,
    /// The number of listings that have shown a newer renewal.
    rises: u32,
}

/// One process's observations of the leases in the store.
#[derive(Debug)]
pub struct OwnerWatch {
    /// The time between this broker's listings.
    interval: Duration,
    task_interval: Duration,
    epoch: OwnerEpoch,
    /// When the store was first seen to name that epoch.
    named_at: Option<Instant>,
    listed_at: Option<Instant>,
    /// The leases and claims of the last listing.
    seen: BTreeSet<String>,
    /// The temporary objects of the last listing in which this broker looked for obsolete ones.
    temporary: BTreeSet<String>,
    silence: Duration,
    has_seen_renewal: bool,
    unknown_peers: BTreeMap<u64, UnknownPeer>,
    new_fencing_tokens: u32,
    /// Whether a clone has run concurrently with this process. A lack of renewals then proves nothing, since the clone may only
    /// be restarting.
    has_seen_clone: bool,
}

impl OwnerWatch {
    pub fn new(interval: Duration, task_interval: Duration) -> OwnerWatch {
        OwnerWatch {
            interval,
            task_interval,
            epoch: OwnerEpoch::default(),
            named_at: None,
            listed_at: None,
            seen: BTreeSet::new(),
            temporary: BTreeSet::new(),
            silence: Duration::ZERO,
            has_seen_renewal: false,
            unknown_peers: BTreeMap::new(),
            new_fencing_tokens: 0,
            has_seen_clone: false,
        }
    }

    /// Forgets a clone that is permanently gone, so that a lack of renewals permits a takeover again.
    pub fn forget_clone(&mut self) {
        self.has_seen_clone = false;
        self.unknown_peers.clear();
        self.new_fencing_tokens = 0;
    }

    /// Whether any lease has appeared since this process's first listing.
    pub fn has_seen_renewal(&self) -> bool {
        self.has_seen_renewal
    }

    /// Whether no lease shows that a cluster uses the folder.
    pub fn is_quiet(&self, listing: &OwnerListing) -> bool {
        let interval = listing.interval().unwrap_or(self.interval);
        listing.is_released() || self.silence >= interval.saturating_mul(QUIET_INTERVALS)
    }

    /// Decides the next step. `now` is when the listing began.
    pub fn step(&mut self, listing: &OwnerListing, facts: &OwnerFacts, now: Instant) -> OwnerStep {
        assert!(
            !facts.is_named || listing.epoch() == facts.epoch.number,
            "only the highest owner epoch in the object store may name the owner"
        );
        if listing.is_closed {
            return OwnerStep::Closed;
        }
        if !listing.has_marker {
            let has_own_lease = listing.leases.values().any(|lease| Some(*lease) == facts.written);
            let is_own = (facts.is_named || has_own_lease) && !facts.store.is_superseded;
            return if is_own { OwnerStep::Mark } else { OwnerStep::Unknown };
        }

        let before = invariants::Before::new(self, listing);
        if std::mem::replace(&mut self.epoch, facts.epoch) != facts.epoch {
            self.forget_clone();
            self.named_at = None;
        }
        self.named_at = if facts.is_named { self.named_at.or(Some(now)) } else { None };
        self.look_for_clone(listing, facts);
        self.measure_silence(listing, now);
        let step = self.decide(listing, facts, now);
        if cfg!(debug_assertions) {
            invariants::check_watch(self, &before, listing, facts, now);
            invariants::check_step(self, step, listing, facts);
        }
        if step == OwnerStep::Own {
            assert!(
                facts.is_member && facts.is_named && !facts.store.is_superseded,
                "a cluster may act as owner only if the object store names it"
            );
            self.forget_clone();
        }
        step
    }

    fn decide(&self, listing: &OwnerListing, facts: &OwnerFacts, now: Instant) -> OwnerStep {
        let own = facts.epoch.number;
        let acquire = OwnerStep::Acquire {
            // Numbers have no gaps, so that rivals contend for the same name.
            number: own.max(listing.next_epoch()),
            above: facts.store.fencing_token.max(listing.fencing_token_since(0)),
        };
        if facts.store.is_superseded {
            let is_gone = self.is_silent(listing, self.task_interval) && !self.has_seen_clone;
            return if is_gone { acquire } else { OwnerStep::Wait };
        }

        // An epoch takes effect with its first lease. Until then, the former owner may have gone on for any time.
        let fencing_token = listing.fencing_token_since(if listing.has_lease_of(own) { own } else { 0 });
        let has_foreign_epoch = listing.epoch() >= own.max(1) && !facts.is_named;
        let has_later_lease = listing.leases.values().any(|lease| lease.epoch > own);
        if has_foreign_epoch || has_later_lease || fencing_token > facts.store.fencing_token {
            return OwnerStep::Resign;
        }

        let is_in_effect = facts.is_member && listing.has_lease_of(own);
        if !is_in_effect && self.has_seen_clone {
            return OwnerStep::Resign;
        }
        if !is_in_effect && !self.is_vacant(listing, facts) {
            return OwnerStep::Wait;
        }

        if listing.epoch() < own {
            OwnerStep::Create
        } else if !facts.is_member || own == 0 {
            acquire
        } else if is_in_effect || facts.is_private || self.has_former_owner_noticed(listing, now) {
            OwnerStep::Own
        } else {
            OwnerStep::Wait
        }
    }

    /// Returns whether all listings from before the new epoch have expired. The owner of a full store cannot renew its lease, but
    /// may still change the store.
    fn has_former_owner_noticed(&self, listing: &OwnerListing, now: Instant) -> bool {
        let valid_for = listing.interval().unwrap_or_default() * CONFIRMED_INTERVALS;
        listing.is_released() || self.named_at.is_some_and(|named_at| named_at + valid_for <= now)
    }

    /// Whether no former process of this cluster uses the store any more.
    fn is_vacant(&self, listing: &OwnerListing, facts: &OwnerFacts) -> bool {
        let was_never_owned = facts.store.fencing_token == FencingToken::default();
        if facts.is_private || was_never_owned || (facts.is_member && listing.leases.is_empty()) {
            return true;
        }
        let has_stopped = facts.is_member || listing.has_lease_of(facts.epoch.number);
        let is_released = has_stopped && listing.is_released() && !self.has_seen_renewal;
        is_released || self.is_silent(listing, Duration::ZERO)
    }

    fn is_silent(&self, listing: &OwnerListing, interval_min: Duration) -> bool {
        let stated = listing.interval();
        let assumed = if listing.fencing_tokens.is_empty() { self.interval } else { self.task_interval };
        self.silence >= stated.unwrap_or(assumed).max(interval_min).saturating_mul(SILENT_CHECKS)
    }

    fn measure_silence(&mut self, listing: &OwnerListing, now: Instant) {
        let names: BTreeSet<_> =
            listing.leases.keys().chain(listing.fencing_tokens.keys()).cloned().collect();
        if let Some(before) = self.listed_at.replace(now) {
            if names.is_subset(&self.seen) {
                // A longer gap may be an outage of the store, in which nobody could renew a lease.
                self.silence += now.saturating_duration_since(before).min(2 * self.interval);
            } else {
                self.silence = Duration::ZERO;
                self.has_seen_renewal = true;
            }
        }
        self.seen = names;
    }

    fn look_for_clone(&mut self, listing: &OwnerListing, facts: &OwnerFacts) {
        let mut latest = BTreeMap::new();
        for lease in listing.leases.values() {
            if lease.state == LeaseState::Held && !facts.holders.contains(&lease.holder) {
                let renewal = latest.entry(lease.holder).or_insert(lease.renewal);
                *renewal = lease.renewal.max(*renewal);
            }
        }
        self.unknown_peers.retain(|holder, _| latest.contains_key(holder));
        for (holder, renewal) in latest {
            let unknown_peer = self.unknown_peers.entry(holder).or_insert(UnknownPeer { renewal, rises: 0 });
            if renewal > unknown_peer.renewal {
                unknown_peer.renewal = renewal;
                unknown_peer.rises = unknown_peer.rises.saturating_add(1);
            }
            self.has_seen_clone |= unknown_peer.rises >= RENEWALS_OF_LIVING;
        }

        if self.listed_at.is_some() && listing.fencing_tokens.keys().any(|name| !self.seen.contains(name)) {
            self.new_fencing_tokens = self.new_fencing_tokens.saturating_add(1);
            self.has_seen_clone |= self.new_fencing_tokens >= LEASES_OF_LIVING;
        }
    }

    /// The names that a broker deletes after [`OwnerStep::Own`]. The highest fencing token is always kept, since it tells a cluster from
    /// a backup that its metadata is old.
    pub fn obsolete(&mut self, listing: &OwnerListing, facts: &OwnerFacts) -> Vec<String> {
        let Some(own) = facts.written.filter(|lease| lease.epoch == facts.epoch.number) else {
            return vec![];
        };
        let mut names: Vec<_> = listing.temporary.intersection(&self.temporary).cloned().collect();
        self.temporary = listing.temporary.clone();
        names.extend(listing.epochs.range(..own.epoch).map(|(_, name)| name.clone()));
        names.extend(listing.fencing_tokens.keys().cloned());
        names.extend(listing.announcements.keys().cloned());
        for (name, lease) in &listing.leases {
            let has_ended = if lease.holder == own.holder {
                lease.renewal < own.renewal
            } else {
                // An isolated broker does not know which others run.
                own.state == LeaseState::Held && !facts.holders.contains(&lease.holder)
            };
            if lease.epoch < own.epoch || (has_ended && lease.fencing_token <= own.fencing_token) {
                names.push(name.clone());
            }
        }
        if cfg!(debug_assertions) {
            invariants::check_obsolete(&names, &own, listing, facts);
        }
        names
    }
}

#[cfg(test)]
mod tests;
