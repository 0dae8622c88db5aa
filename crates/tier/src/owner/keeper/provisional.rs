//! Lets a restarted cluster free a store that accepts neither its owner epoch nor its lease.
//!
//! The cluster has passed every other test by then: the leases are released or silent, its endpoints are the last owner's, and
//! no rival has announced itself. It becomes the *provisional* owner, which deletes but writes no records and no manifests. The
//! first space that is freed therefore goes to the owner epoch's object, and two clones cannot both extend a log.
//!
//! Reserving space with a placeholder object would preserve fencing, but it is unreliable, because a store can exceed its quota
//! by any amount.

use norn_core::tier::OwnerEpoch;
use norn_env::{
    clock::Instant,
    objects::{Created, StoreErrorKind},
};

use super::{Confirmation, Keeper, Next};
use crate::error::TierError;

impl Keeper {
    /// Creates the object of the committed epoch.
    pub(super) async fn begin_epoch(
        &mut self,
        epoch: OwnerEpoch,
        listed_at: Instant,
    ) -> Result<Next, TierError> {
        if !self.is_provisional(epoch) {
            self.step_down();
        }
        self.found_store();
        let created = match self.create(epoch).await {
            Ok(Created::Unsupported) => self.put_epoch(epoch).await,
            other => other.map(drop),
        };
        let Err(error) = created else { return Ok(Next::AtOnce) };
        if !self.may_be_full(&error) {
            self.step_down();
            return Err(error);
        }

        if !self.is_provisional(epoch) {
            self.load_taken().await?;
        }
        self.confirm_provisionally(epoch, listed_at);
        Err(TierError::Provisional(Box::new(error)))
    }

    /// Returns whether a put may have failed for lack of space. Some stores answer "access denied" above a quota, but so does a
    /// store that a drill accesses with read-only credentials.
    pub(super) fn may_be_full(&self, error: &TierError) -> bool {
        let TierError::Store(cause) = error else { return false };
        match cause.kind() {
            StoreErrorKind::Unavailable => true,
            StoreErrorKind::Denied | StoreErrorKind::Settings => self.candidate.is_confirmed,
            _ => false,
        }
    }

    pub(super) fn is_provisional(&self, epoch: OwnerEpoch) -> bool {
        let confirmation = *self.context.owner_status.confirmation.borrow();
        confirmation.is_some_and(|confirmation| confirmation.is_provisional && confirmation.epoch == epoch)
    }

    pub(super) fn confirm_provisionally(&self, epoch: OwnerEpoch, listed_at: Instant) {
        let context = &self.context;
        let may_delete = self.is_fenced != Some(false) || context.settings.deletes_unfenced;
        let confirmation = Confirmation { epoch, at: listed_at, may_delete, is_provisional: true };
        context.owner_status.confirmation.send_replace(Some(confirmation));
        context.shared_status.tier.end_wait_for_owner();
    }
}
