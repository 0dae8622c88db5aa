//! The part of a store check that runs before the cluster is the owner: reasons not to take ownership, announcements, and
//! reporting of the wait. [`norn_core::tier::candidacy`] has the design.

use std::collections::BTreeSet;

use norn_core::tier::{
    Lease, LeaseState, OwnerFacts, OwnerListing,
    candidacy::{Rivals, endpoints_name, endpoints_text},
};
use norn_env::clock::{self, Duration, Instant};
use tracing::debug;

use super::{Next, REPORTED_AFTER};
use crate::{TierContext, error::TierError, probe::put_while_mounted};

/// An announcement may delay the next check by an interval, or by this time if that is longer.
const ANNOUNCE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Why a cluster does not become the owner, even if all leases are silent.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    /// No broker of the last owner had this broker's endpoints.
    Moved,
    /// Another cluster is also waiting to own the store.
    Contested,
}

/// The state of a broker while its cluster is not the owner.
pub(super) struct Candidate {
    folder: String,
    rivals: Rivals,
    /// Whether the operator has run `norn tier reclaim` since this broker last acted for the owner.
    pub is_confirmed: bool,
    /// The next announcement.
    announcement: Lease,
    announced_at: Option<Instant>,
    waiting_since: Option<Instant>,
}

impl Candidate {
    pub fn new(folder: String, holder: u64, interval: Duration) -> Candidate {
        Candidate {
            folder,
            rivals: Rivals::default(),
            is_confirmed: false,
            announcement: Lease::new(holder, interval),
            announced_at: None,
            waiting_since: None,
        }
    }

    /// Returns the reason, if any, not to take ownership. It must be called for each listing, because detecting a rival takes
    /// several listings.
    pub fn doubt(
        &mut self,
        context: &TierContext,
        listing: &OwnerListing,
        facts: &OwnerFacts,
        listed_at: Instant,
    ) -> Option<Doubt> {
        self.rivals.observe(listing.announcements().values(), &facts.holders, listed_at);
        if facts.is_private || (facts.is_member && !facts.store.is_superseded) {
            return None;
        }

        let image = context.controller.image();
        let own = image.broker(context.controller.node());
        let own = own.map(|broker| endpoints_name(&self.folder, &broker.endpoints));
        // Version 0.5 has recorded no endpoints.
        let is_known =
            listing.endpoints().is_empty() || own.is_some_and(|own| listing.endpoints().contains(&own));
        if !is_known && !self.is_confirmed {
            Some(Doubt::Moved)
        } else if self.rivals.is_any_running(listed_at) {
            Some(Doubt::Contested)
        } else {
            None
        }
    }

    pub fn has_announced(&self) -> bool {
        self.announced_at.is_some()
    }

    /// Writes an announcement, which shows that this broker is running. A failure is ignored, because the store may be full or
    /// read-only for this cluster.
    pub async fn announce(
        &mut self,
        context: &TierContext,
        listing: &OwnerListing,
        facts: &OwnerFacts,
        state: LeaseState,
    ) {
        let Lease { holder, interval, .. } = self.announcement;
        let now = clock::now();
        if facts.is_private || self.announced_at.is_some_and(|at| now < at + interval / 2) {
            return;
        }
        self.announced_at = Some(now);
        self.announcement.fencing_token = facts.store.fencing_token;
        self.announcement.state = state;
        self.announcement.renewal += 1;

        let name = self.announcement.name(&self.folder);
        let own = listing.announcements().iter().filter(|(_, earlier)| earlier.holder == holder);
        let replaced: Vec<_> = own.map(|(name, _)| name.clone()).collect();
        let replace = async {
            put_while_mounted(context, &name, vec![context.lease_text()]).await?;
            context.store.objects.delete(&replaced, context.store.deadline()).await?;
            Ok::<(), TierError>(())
        };
        if let Ok(Err(error)) = clock::timeout_at(now + interval.max(ANNOUNCE_TIMEOUT_MIN), replace).await {
            debug!("this broker has not announced itself in the remote storage: {error}");
        }
    }

    /// Returns the outcome of a check that has to wait. In a rolling restart, a peer ends the wait before it is reported.
    pub fn wait(&mut self, doubt: Option<Doubt>, location: String) -> Result<Next, TierError> {
        let since = *self.waiting_since.get_or_insert_with(clock::now);
        if clock::now() < since + REPORTED_AFTER {
            return Ok(Next::Soon);
        }
        Err(match doubt {
            Some(Doubt::Moved) => TierError::Moved(location),
            Some(Doubt::Contested) => TierError::Contested(location),
            None => TierError::AwaitsSilence(location),
        })
    }

    pub fn end_wait(&mut self) {
        self.waiting_since = None;
        self.announced_at = None;
    }
}

/// Records this broker's endpoints as those of the owner. With `removes_others`, also removes those that no broker has any more.
pub(super) async fn record_endpoints(
    context: &TierContext,
    folder: &str,
    listing: &OwnerListing,
    removes_others: bool,
) -> Result<(), TierError> {
    let image = context.controller.image();
    let Some(own) = image.broker(context.controller.node()) else { return Ok(()) };
    let name = endpoints_name(folder, &own.endpoints);
    if !listing.endpoints().contains(&name) {
        put_while_mounted(context, &name, vec![endpoints_text(&own.endpoints).into()]).await?;
    }

    let present: BTreeSet<_> =
        image.brokers().map(|broker| endpoints_name(folder, &broker.endpoints)).collect();
    let former: Vec<_> = listing.endpoints().difference(&present).cloned().collect();
    if removes_others && !former.is_empty() {
        context.store.objects.delete(&former, context.store.deadline()).await?;
    }
    Ok(())
}
