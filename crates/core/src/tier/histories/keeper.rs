//! One process's checks of the store. Any time may pass between a listing and the step that follows from it.

use std::{collections::BTreeSet, time::Instant};

use super::{
    metadata::Metadata,
    store::{Access, INTERVAL, Object, Store},
};
use crate::{
    controller::TierRequest,
    tier::{
        CONFIRMED_INTERVALS, Lease, LeaseState, OwnerEpoch, OwnerFacts, OwnerListing, OwnerStep, OwnerWatch,
        marker_name, taken_name,
    },
};

pub struct Keeper {
    pub watch: OwnerWatch,
    pub is_verified: bool,
    pub is_taken: bool,
    pub has_changed_store: bool,
    epoch_at_start: OwnerEpoch,
    lease: Lease,
    written: Option<Lease>,
    /// The folder's reopenings, while the process renews a lease.
    tenure: Option<BTreeSet<String>>,
    listed: Option<(OwnerListing, Instant)>,
    confirmed_at: Option<Instant>,
}

impl Keeper {
    pub fn new(holder: u64, epoch_at_start: OwnerEpoch) -> Keeper {
        let mut lease = Lease::new(holder, INTERVAL);
        lease.state = LeaseState::Held;
        Keeper {
            watch: OwnerWatch::new(INTERVAL, INTERVAL),
            is_verified: false,
            is_taken: false,
            has_changed_store: false,
            epoch_at_start,
            lease,
            written: None,
            tenure: None,
            listed: None,
            confirmed_at: None,
        }
    }

    pub fn is_owner(&self, now: Instant) -> bool {
        self.confirmed_at.is_some_and(|at| now < at + CONFIRMED_INTERVALS * INTERVAL)
    }

    /// The lease that an ending process may still put.
    pub fn last_lease(mut self, state: LeaseState) -> Option<Lease> {
        self.lease.state = state;
        self.confirmed_at.and(Some(self.lease))
    }

    /// Runs the next half of a check.
    pub fn step(&mut self, metadata: &mut Metadata, store: &mut Store, access: Access) {
        let listed = self.listed.take();
        if access == Access::Down {
            return;
        }
        if let Some((listing, at)) = listed {
            return self.decide(&listing, at, metadata, store, access);
        }
        if self.tenure.is_some() {
            self.renew(metadata, store, access);
        }
        self.listed = Some((OwnerListing::new(&metadata.folder, store.list(&metadata.folder)), store.now));
    }

    fn renew(&mut self, metadata: &mut Metadata, store: &mut Store, access: Access) {
        if std::mem::take(&mut self.has_changed_store) {
            let present = metadata.store().fencing_token;
            metadata.request(TierRequest::RaiseFencingToken {
                present,
                next: present.next(store.dice.next() as u32),
                takes_over: false,
            });
        }
        self.lease.fencing_token = metadata.store().fencing_token;
        self.lease.epoch = metadata.owner_epoch().number;
        if access == Access::Working {
            store.put_empty(self.lease.name(&metadata.folder));
            self.written = Some(self.lease);
            self.lease.renewal += 1;
        }
    }

    fn decide(
        &mut self,
        listing: &OwnerListing,
        at: Instant,
        metadata: &mut Metadata,
        store: &mut Store,
        access: Access,
    ) {
        let epoch = metadata.owner_epoch();
        let name = epoch.name(&metadata.folder);
        let mut facts = OwnerFacts::new(metadata.store(), epoch);
        if epoch.number > 0 && listing.epoch() == epoch.number {
            let Some(object) = store.objects.get(&name) else { return };
            facts.is_named = *object == Object::Nonce(epoch.nonce);
        }
        facts.is_member = epoch != self.epoch_at_start;
        facts.holders.insert(self.lease.holder);
        facts.written = self.written;

        let step = self.watch.step(listing, &facts, at);
        self.is_verified =
            !matches!(step, OwnerStep::Closed | OwnerStep::Unknown | OwnerStep::Mark | OwnerStep::Resign);
        if step == OwnerStep::Own && self.tenure.as_ref() == Some(listing.reopenings()) {
            if !listing.is_released() {
                self.confirmed_at = Some(at);
                store.delete(&self.watch.obsolete(listing, &facts));
            }
            return;
        }

        self.tenure = None;
        self.confirmed_at = None;
        match step {
            OwnerStep::Own => {
                self.is_taken = store
                    .objects
                    .contains_key(&taken_name(&metadata.prefix.cluster, metadata.prefix.topic_id));
                self.tenure = Some(listing.reopenings().clone());
            }
            OwnerStep::Resign => metadata.request(TierRequest::Resign(epoch)),
            OwnerStep::Acquire { number, above } => {
                let takes_over = facts.store.is_superseded;
                let next = OwnerEpoch::new(number, store.dice.next());
                let fencing_token = above.just_above(store.dice.next() as u16);
                metadata.request(TierRequest::Acquire { present: epoch, next, fencing_token, takes_over });
                if takes_over {
                    store.seen.insert("inheritance");
                }
            }
            OwnerStep::Mark if access == Access::Working => store.put_empty(marker_name(&metadata.folder)),
            OwnerStep::Create if access == Access::Working => {
                store.objects.entry(name).or_insert(Object::Nonce(epoch.nonce));
            }
            _ => {}
        }
    }
}
