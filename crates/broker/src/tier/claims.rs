//! Below feature level 7, checks that the store belongs to this cluster: it has the marker, and no other copy of the cluster
//! has written a claim (a fencing token) there. The first broker also renews the cluster's claim, and another broker takes over
//! while it does not. [`norn_core::tier::ClaimWatch`] makes the decisions.

use std::sync::Arc;

use bytes::Bytes;
use norn_core::{
    controller::TierRequest,
    metadata::TierStore,
    tier::{closed_name, store_folder, Claim, ClaimStep, ClaimWatch},
};
use norn_env::rand;
use uuid::Uuid;

use super::{
    error::TierError,
    probe::{marker_name, other_store},
    TierContext,
};

pub(super) struct Checker {
    context: Arc<TierContext>,
    id: Uuid,
    folder: String,
    watch: ClaimWatch,
    /// The index of the metadata log after this broker's last new claim.
    claimed_at: u64,
}

impl Checker {
    pub fn new(context: Arc<TierContext>, id: Uuid) -> Checker {
        let folder = store_folder(&context.cluster, id);
        Checker { context, id, folder, watch: ClaimWatch::default(), claimed_at: 0 }
    }

    pub async fn check(&mut self) -> Result<(), TierError> {
        let context = self.context.clone();
        let mut names = context.store.list(&self.folder).await?;
        if names.contains(&closed_name(&self.folder)) {
            context.verified.send_replace(None);
            return Err(TierError::Closed(context.store.objects.location().to_owned()));
        }
        if !names.contains(&marker_name(&context, self.id)) {
            context.verified.send_replace(None);
            return Err(other_store(&context, self.id));
        }
        names.retain(|name| Claim::of_name(name).is_some());
        // An older image could lack the commit of a listed claim.
        let image = context.controller.current_image(context.store.deadline()).await?;
        let Some(store) = image.tier_store().filter(|store| store.id == self.id) else { return Ok(()) };
        // The feature level rose during this check, so peers may already hold leases.
        if context.is_guarded() {
            return Ok(());
        }
        let step = self.watch.step(&store, &names);
        context.owner_status.set_vouched(step == ClaimStep::Renew);
        context.metrics.tier.owner.set(i64::from(step == ClaimStep::Renew));
        if let ClaimStep::Yield(seen) = step {
            context.verified.send_replace(None);
            context.request(TierRequest::Yield(seen)).await?;
        }
        context.verified.send_replace(Some(self.id));

        let location = context.store.objects.location();
        let renews = context.is_first_broker() || self.watch.needs_stand_in();
        match step {
            // Each startup raises the claim, so that it is higher than the claim in any backup.
            ClaimStep::Renew if self.claimed_at > 0 && !renews => return Ok(()),
            // An idle cluster does not commit a new claim, because a backup of it is as recent as the cluster itself.
            ClaimStep::Renew if image.applied() == self.claimed_at => {}
            ClaimStep::Renew => self.commit_claim(store, store.claim).await?,
            ClaimStep::TakeOver(seen) if context.is_first_broker() => {
                self.commit_claim(store, seen).await?;
                context.log_take_over();
            }
            _ => return Err(TierError::Superseded(location.to_owned())),
        }
        self.write_claim(&names).await
    }

    async fn commit_claim(&mut self, store: TierStore, above: Claim) -> Result<(), TierError> {
        let next = above.next(rand::u64() as u32);
        self.context
            .request(TierRequest::Claim { present: store.claim, next, takes_over: store.is_superseded })
            .await?;
        self.claimed_at = self.context.controller.image().applied();
        Ok(())
    }

    /// Writes the committed claim to the store, replacing the `older` ones.
    async fn write_claim(&mut self, older: &[String]) -> Result<(), TierError> {
        let committed = self.context.controller.image().tier_store().filter(|store| !store.is_superseded);
        let (Some(committed), store) = (committed, &self.context.store) else { return Ok(()) };
        let text = format!("broker {}\n", self.context.controller.node());
        let name = committed.claim.name(&self.folder, rand::u64());
        store.put(&name, vec![Bytes::from(text)]).await?;
        self.watch.renewed(name);
        Ok(store.objects.delete(older, store.deadline()).await?)
    }
}
