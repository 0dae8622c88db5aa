//! One check of the store: renew the lease, list the cluster's folder, and execute the core's decision.
//!
//! The owner writes before it lists, and so does a cluster that creates the next epoch. At least one of them therefore sees the other.

mod candidate;
mod invariants;
mod listing;
mod nonce;
mod provisional;

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering::SeqCst},
};

use norn_core::{
    controller::{Request, TierRequest},
    metadata::{Image, TierStore},
    tier::{
        Lease, LeaseState, OwnerEpoch, OwnerFacts, OwnerListing, OwnerStep, OwnerWatch,
        generations::{Generations, next_generation},
        marker_name, store_folder, taken_folder,
    },
};
use norn_env::{
    clock::{self, Duration, Instant},
    objects::Created,
    rand,
};
use norn_protocol::types::{TopicId, parse_uuid};
use tracing::info;
use uuid::Uuid;

use self::{
    candidate::{Candidate, Doubt, record_endpoints},
    nonce::NonceCheck,
};
use super::owner_status::Confirmation;
use crate::{
    TierContext,
    error::TierError,
    probe::{other_store, put_marker_back, put_while_mounted, while_mounted},
    reach::Reach,
};

/// The lease must be renewed even while there is no controller, so a check waits at most this long for one.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(1);
/// The longer controller timeout for a broker without a lease, which needs the controller to get one.
const JOINING_TIMEOUT: Duration = Duration::from_secs(5);
/// A wait for ownership is reported once it has lasted this long.
pub(super) const REPORTED_AFTER: Duration = Duration::from_secs(2);
/// The number of checks after which a wait for other leases to go silent needs an operator. It is three times the usual number.
const WAITING_CHECKS_MAX: u32 = 36;
/// The limit on consecutive checks without a pause, for a store that loses confirmed writes. Becoming the owner takes fewer.
const CHECKS_AT_ONCE_MAX: u32 = 6;

/// When the next check is due.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Next {
    AtOnce,
    /// The next check is due after [`REPORTED_AFTER`] at the latest.
    Soon,
    Later,
}

/// The state of a broker while it renews a lease.
struct Tenure {
    epoch: OwnerEpoch,
    /// The folder's [`OwnerListing::reopenings`] before the taken topics were read.
    reopenings: BTreeSet<String>,
    /// When the marker and the epoch are written again, so that no lifecycle rule expires them.
    rewrite_at: Instant,
}

pub(super) struct Keeper {
    context: Arc<TierContext>,
    id: Uuid,
    folder: String,
    watch: OwnerWatch,
    candidate: Candidate,
    generations: Generations,
    reach: Reach,
    tenure: Option<Tenure>,
    /// The next lease.
    lease: Lease,
    written: Option<Lease>,
    nonce_check: NonceCheck,
    /// Whether the store has conditional puts, once that is known.
    is_fenced: Option<bool>,
    /// The number of consecutive checks in which the cluster has waited for other leases to go silent, without resigning.
    waiting_checks: u32,
    checks_at_once: u32,
}

impl Keeper {
    pub fn new(context: Arc<TierContext>, id: Uuid) -> Keeper {
        let interval = context.manifest_interval();
        let folder = store_folder(&context.cluster, id);
        let own_holder = holder(context.controller.incarnation());
        Keeper {
            id,
            candidate: Candidate::new(folder.clone(), own_holder, interval),
            folder,
            watch: OwnerWatch::new(interval, context.settings.task_interval),
            generations: Generations::default(),
            reach: Reach::default(),
            tenure: None,
            lease: Lease::new(own_holder, interval),
            written: None,
            nonce_check: NonceCheck::default(),
            is_fenced: None,
            waiting_checks: 0,
            checks_at_once: 0,
            context,
        }
    }

    /// Releases the lease while nothing uses the store.
    pub async fn pause(&mut self) {
        self.context.shared_status.tier.end_wait();
        self.context.shared_status.tier.end_wait_for_owner();
        self.context.release_lease().await;
        self.reach = Reach::default();
        self.candidate.end_wait();
        if self.tenure.take().is_some() {
            // The next lease must have a higher renewal number than the released one.
            self.lease.renewal += 2;
        }
    }

    pub async fn check(&mut self) -> Result<Next, TierError> {
        if cfg!(debug_assertions) {
            invariants::check_keeper(self);
        }
        // A full store accepts no lease, but its owner must still be able to delete objects.
        let renewed = self.renew().await;
        let is_full = renewed.as_ref().is_err_and(|error| self.may_be_full(error));
        // If this check fails before it reaches the controller, the broker may be fenced without knowing.
        self.lease.state = LeaseState::Isolated;
        let listed_at = clock::now();
        let listed = listing::list(self).await;
        let is_reached = listed.as_ref().is_ok_and(|names| names.contains(&marker_name(&self.folder)));
        let outcome = match listed {
            Ok(names) => self.decide(&OwnerListing::new(&self.folder, names), listed_at, is_full).await,
            Err(error) => Err(error),
        };
        if matches!(outcome, Ok(Next::AtOnce)) && self.checks_at_once < CHECKS_AT_ONCE_MAX {
            self.checks_at_once += 1;
            return outcome;
        }

        self.checks_at_once = 0;
        self.reach.report(&self.context, is_reached).await;
        let next = if outcome? == Next::Soon { Next::Soon } else { Next::Later };
        renewed.map(|()| next)
    }

    async fn renew(&mut self) -> Result<(), TierError> {
        let Some(epoch) = self.tenure.as_ref().map(|tenure| tenure.epoch) else { return Ok(()) };
        let image = self.context.controller.image();
        let store =
            image.tier_store().filter(|store| !store.is_superseded && image.tier_owner().epoch == epoch);
        let Some(store) = store else {
            self.step_down();
            return Ok(());
        };

        self.raise_fencing_token().await;
        let context = &*self.context;
        self.lease.fencing_token = context.controller.image().tier_store().unwrap_or(store).fencing_token;
        self.lease.epoch = epoch.number;
        self.generations.renewing(self.lease.fencing_token);
        *context.owner_status.lease.lock() = Some((self.folder.clone(), self.lease));
        put_while_mounted(context, &self.lease.name(&self.folder), vec![context.lease_text()]).await?;
        self.written = Some(self.lease);
        self.lease.renewal += 1;
        Ok(())
    }

    /// Commits a higher fencing token if this broker has modified the store, or if the next generation is due.
    async fn raise_fencing_token(&self) {
        let owner_status = &self.context.owner_status;
        let controller = &self.context.controller;
        let has_changed = owner_status.has_changed_store.swap(false, SeqCst);
        owner_status.is_idle.store(!has_changed, SeqCst);
        let Some(TierStore { fencing_token: present, .. }) = controller.image().tier_store() else { return };
        let next = if self.lease.state == LeaseState::Held && self.generations.is_next_due(present) {
            next_generation(present, rand::u64() as u32)
        } else if has_changed {
            present.next(rand::u64() as u32)
        } else {
            return;
        };

        let request = TierRequest::RaiseFencingToken { present, next, takes_over: false };
        let raised = controller.request(Request::Tier(request), clock::now() + CONTROLLER_TIMEOUT).await;
        if has_changed && raised.is_err() {
            owner_status.has_changed_store.store(true, SeqCst);
        }
    }

    /// Decides on the next step and executes it. `is_full` tells whether the store may have had no space for the last lease.
    async fn decide(
        &mut self,
        listing: &OwnerListing,
        listed_at: Instant,
        is_full: bool,
    ) -> Result<Next, TierError> {
        let context = self.context.clone();
        let timeout = if self.tenure.is_some() { CONTROLLER_TIMEOUT } else { JOINING_TIMEOUT };
        let current = context.controller.current_image(clock::now() + timeout).await;
        let Some(facts) = self.facts(&context.controller.image(), listing).await? else {
            return Ok(Next::Later);
        };
        let is_active = current.is_ok() && facts.holders.contains(&self.lease.holder);
        self.lease.state = if is_active { LeaseState::Held } else { LeaseState::Isolated };
        if context.owner_status.is_reclaimed.swap(false, SeqCst) {
            self.watch.forget_clone();
            self.candidate.is_confirmed = true;
        }

        // A stale image can make the cluster's own epochs, claims and brokers seem foreign. It only lets an owner continue.
        if self.tenure.is_none() && current.is_err() {
            if self.candidate.has_announced() {
                self.candidate.announce(&context, listing, &facts, LeaseState::Isolated).await;
            }
            // The wait for the controller already adds a pause between these checks.
            self.checks_at_once = 0;
            return Ok(Next::AtOnce);
        }
        let doubt = self.candidate.doubt(&context, listing, &facts, listed_at);
        let step = match self.watch.step(listing, &facts, listed_at) {
            OwnerStep::Acquire { .. } | OwnerStep::Create if doubt.is_some() => OwnerStep::Wait,
            step => step,
        };
        if step == OwnerStep::Resign && current.is_err() {
            // Further renewals would keep the next owner waiting for as long as this broker has no controller.
            self.step_down();
            return Ok(Next::AtOnce);
        }

        let is_waiting = step == OwnerStep::Wait && !facts.store.is_superseded;
        let is_provisional = self.tenure.is_none() && self.is_provisional(facts.epoch);
        self.waiting_checks = if is_waiting { self.waiting_checks.saturating_add(1) } else { 0 };
        if self.waiting_checks == 1 && !facts.is_member {
            info!(
                "trims of tiered topics and uploads to the remote storage wait until the leases from before this start have fallen silent"
            );
        }
        if step != OwnerStep::Wait {
            self.candidate.end_wait();
        }
        match step {
            OwnerStep::Own => self.own(listing, &facts, listed_at, is_full).await,
            OwnerStep::Create => self.begin_epoch(facts.epoch, listed_at).await,
            // Deletions continue while the former owner is given time to notice the new epoch.
            OwnerStep::Wait if is_waiting && facts.is_named && is_provisional => {
                self.confirm_provisionally(facts.epoch, listed_at);
                Ok(Next::Later)
            }
            OwnerStep::Wait => self.wait(listing, &facts, doubt).await,
            other => self.execute(other, &facts).await,
        }
    }

    async fn wait(
        &mut self,
        listing: &OwnerListing,
        facts: &OwnerFacts,
        doubt: Option<Doubt>,
    ) -> Result<Next, TierError> {
        self.step_down();
        self.found_store();
        let has_seen_renewal = self.watch.has_seen_renewal();
        let only_reads = facts.store.is_superseded || doubt == Some(Doubt::Moved);
        // A recovery drill must not modify the store while its original cluster is running.
        if self.watch.is_quiet(listing) || !(only_reads || has_seen_renewal) {
            let state = if only_reads { LeaseState::Isolated } else { self.lease.state };
            self.candidate.announce(&self.context, listing, facts, state).await;
        }

        let location = self.context.store.objects.location().to_owned();
        if facts.store.is_superseded {
            Err(TierError::Superseded(location))
        } else if doubt.is_none() && has_seen_renewal && self.waiting_checks > WAITING_CHECKS_MAX {
            Err(TierError::Leased(location))
        } else {
            self.candidate.wait(doubt, location)
        }
    }

    async fn facts(
        &mut self,
        image: &Image,
        listing: &OwnerListing,
    ) -> Result<Option<OwnerFacts>, TierError> {
        let Some(store) = image.tier_store().filter(|store| store.id == self.id) else { return Ok(None) };
        let epoch = image.tier_owner().epoch;

        let mut facts = OwnerFacts::new(store, epoch);
        facts.is_named = self.nonce_check.is_named(&self.context.store, &self.folder, listing, epoch).await?;
        facts.is_member = self.context.owner_status.is_member(image);
        facts.is_private = self.context.settings.is_default;
        facts.holders = image
            .brokers()
            .filter(|broker| !broker.fenced)
            .map(|broker| holder(broker.incarnation))
            .collect();
        facts.written = self.written;
        Ok(Some(facts))
    }

    /// Executes a step on a broker that is not currently acting for the owner.
    async fn execute(&mut self, step: OwnerStep, facts: &OwnerFacts) -> Result<Next, TierError> {
        self.step_down();
        let context = &*self.context;
        let location = context.store.objects.location().to_owned();
        if matches!(step, OwnerStep::Acquire { .. }) {
            self.found_store();
        } else {
            context.verified.send_replace(None);
        }

        match step {
            OwnerStep::Closed => return Err(TierError::Closed(location)),
            OwnerStep::Unknown => return Err(other_store(context, self.id)),
            OwnerStep::Mark => {
                self.check_mounted().await?;
                put_marker_back(context, self.id, self.check_mounted()).await?;
                info!("recreated the missing marker in the remote storage {location}");
            }
            OwnerStep::Resign => context.request(TierRequest::Resign(facts.epoch)).await?,
            OwnerStep::Acquire { number, above } => {
                let takes_over = facts.store.is_superseded;
                let next = OwnerEpoch::new(number, rand::u64());
                let fencing_token = above.just_above(rand::u64() as u16);
                context
                    .request(TierRequest::Acquire { present: facts.epoch, next, fencing_token, takes_over })
                    .await?;
                if takes_over {
                    context.log_take_over();
                }
            }
            _ => return Ok(Next::Later),
        }
        Ok(Next::AtOnce)
    }

    async fn own(
        &mut self,
        listing: &OwnerListing,
        facts: &OwnerFacts,
        listed_at: Instant,
        is_full: bool,
    ) -> Result<Next, TierError> {
        self.found_store();
        let context = self.context.clone();
        context.shared_status.tier.end_wait_for_owner();
        let epoch = facts.epoch;
        let reopenings = listing.reopenings();
        let is_current = |tenure: &Tenure| tenure.epoch == epoch && tenure.reopenings == *reopenings;
        let Some(mut tenure) = self.tenure.take().filter(is_current) else {
            self.step_down();
            self.load_taken().await?;
            self.tenure = Some(Tenure { epoch, reopenings: reopenings.clone(), rewrite_at: clock::now() });
            return Ok(Next::AtOnce);
        };

        let maintained = self.maintain(&mut tenure).await;
        let may_delete = self.is_fenced == Some(true) || context.settings.deletes_unfenced;
        self.tenure = Some(tenure);
        if listing.is_released() {
            // The renewal has failed, which the caller reports.
            if is_full {
                self.confirm_provisionally(epoch, listed_at);
            }
            return Ok(Next::Later);
        }
        let former = context.owner_status.confirmation.send_replace(Some(Confirmation {
            epoch,
            at: listed_at,
            may_delete,
            is_provisional: false,
        }));
        self.candidate.is_confirmed = false;
        let location = context.store.objects.location();
        if former.is_none_or(|former| former.is_provisional) {
            context.metrics.tier.owner.set(1);
            info!(epoch = epoch.number, "this cluster owns its folder in the remote storage {location}");
        }

        let obsolete = self.watch.obsolete(listing, facts);
        context.store.objects.delete(&obsolete, context.store.deadline()).await?;
        if !facts.is_private && !is_full {
            record_endpoints(&context, &self.folder, listing, self.lease.state == LeaseState::Held).await?;
        }
        maintained?;
        if may_delete { Ok(Next::Later) } else { Err(TierError::Unfenced(location.to_owned())) }
    }

    /// Finds out whether the store has conditional puts, and rewrites the objects that never change.
    async fn maintain(&mut self, tenure: &mut Tenure) -> Result<(), TierError> {
        let context = &*self.context;
        // A directory has no lifecycle rules. A marker that is put during its unmount would make the mount point pass for the store.
        let may_expire = !context.store.objects.is_directory();
        if self.is_fenced.is_none() {
            let mut created = self.create(tenure.epoch).await?;
            if created == Created::Yes {
                // The object may have expired since the listing.
                created = self.create(tenure.epoch).await?;
            }
            self.is_fenced = Some(created == Created::Exists);
        } else if may_expire && tenure.rewrite_at <= clock::now() && context.is_first_broker() {
            context.store.put(&marker_name(&self.folder), vec![self.id.to_string().into()]).await?;
            self.put_epoch(tenure.epoch).await?;
            tenure.rewrite_at = clock::now() + context.settings.sweep_interval;
        }
        Ok(())
    }

    /// Fails unless a directory without a marker has a lease that was put while it had one. Any other object may have been put
    /// into the empty mount point during an unmount, and a listing during an unmount lacks some names.
    async fn check_mounted(&self) -> Result<(), TierError> {
        let store = &self.context.store;
        if !store.objects.is_directory() {
            return Ok(());
        }
        let names = store.list(&self.folder).await?;
        if self.written.is_some_and(|lease| names.contains(&lease.name(&self.folder))) {
            Ok(())
        } else {
            Err(other_store(&self.context, self.id))
        }
    }

    async fn create(&self, epoch: OwnerEpoch) -> Result<Created, TierError> {
        let store = &self.context.store;
        let name = epoch.name(&self.folder);
        let create = async { Ok(store.objects.create(&name, epoch.text().into(), store.deadline()).await?) };
        while_mounted(&self.context, create).await
    }

    async fn put_epoch(&self, epoch: OwnerEpoch) -> Result<(), TierError> {
        put_while_mounted(&self.context, &epoch.name(&self.folder), vec![epoch.text().into()]).await
    }

    /// Reads which topics were taken over. A further take-over by another cluster closes the folder, and so ends the tenure.
    async fn load_taken(&self) -> Result<(), TierError> {
        let context = &*self.context;
        let names = while_mounted(context, context.store.list(&taken_folder(&context.cluster))).await?;
        let ids = names.iter().filter_map(|name| parse_uuid(name.rsplit_once('/')?.1));
        *context.owner_status.taken.lock() = ids.map(TopicId).collect();
        Ok(())
    }

    /// Records that this is the cluster's store, and that the metadata now shows whether it is older than the store.
    fn found_store(&self) {
        self.context.verified.send_replace(Some(self.id));
        self.context.shared_status.tier.end_wait();
    }

    fn step_down(&mut self) {
        self.tenure = None;
        self.context.owner_status.confirmation.send_replace(None);
        self.context.metrics.tier.owner.set(0);
    }
}

/// Returns the number that identifies a process in its leases.
pub(crate) fn holder(incarnation: Uuid) -> u64 {
    incarnation.as_u64_pair().1
}
