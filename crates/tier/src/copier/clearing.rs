//! Empties the folder of a partition that is no longer tiered: writes a tombstone, waits for the deletion delay, purges the
//! folder, and lists it once more for late puts.

use norn_core::{
    metadata::Tier,
    tier::{Delay, Retirement, TierChange},
};
use norn_env::{
    clock::{self, Instant},
    rand,
};
use tracing::{info, warn};

use super::draft::Draft;
use crate::{error::TierError, retired::RetiredFolder};

/// The progress of the cleanup in one generation of the tier.
#[derive(Default)]
pub(super) struct Clearing {
    generation: u32,
    is_listed: bool,
    /// The time in the tombstone.
    deleted_ms: Option<i64>,
    /// When the emptied folder is listed again.
    again_at: Option<Instant>,
}

impl Clearing {
    pub async fn step(&mut self, draft: &mut Draft<'_>, tier: &Tier) -> Result<(), TierError> {
        let led = draft.led;
        let context = &led.context;
        self.follow(tier);
        let retirement = self.retirement(led.delay(tier), tier);
        let is_stuck = retirement == Retirement::Purge && !context.may_delete();
        if self.is_listed && (retirement == Retirement::Wait || is_stuck) {
            return Ok(());
        }

        let _permit = context.permits.acquire(1).await;
        let folder = RetiredFolder::read(context, led.prefix.clone()).await?;
        // This check ensures that all listed objects predate the switch-off, and that none is from a leader that tiered the
        // topic again.
        if !led.still_leads(tier).await? || led.snapshot().is_none_or(|snapshot| snapshot.topic.is_tiered()) {
            return Ok(());
        }
        self.is_listed = true;
        self.deleted_ms = folder.deleted_ms().or(self.deleted_ms);
        draft.waiting.set(folder.bytes());
        draft.waiting.clear_garbage();

        match self.retirement(led.delay(tier), tier) {
            Retirement::Forget => {
                if !folder.is_empty() {
                    warn!(
                        log = %led.name,
                        "tiering was switched off before this cluster took the remote storage over, so the \
                         objects are not deleted: `norn tier list` shows them"
                    );
                }
                led.commit(tier, TierChange::Cleared).await;
            }
            Retirement::PutTombstone if !folder.is_empty() => {
                let id = draft.uploads.id_above(folder.last_id(), rand::u64());
                self.deleted_ms = Some(folder.put_tombstone(context, id).await?);
            }
            Retirement::PutTombstone => self.again_at = Some(clock::now() + context.settings.deletion_grace),
            Retirement::Purge if context.may_delete() => self.purge(draft, tier, folder).await?,
            _ => {}
        }
        Ok(())
    }

    /// Discards the progress of an earlier generation.
    fn follow(&mut self, tier: &Tier) {
        if self.generation != tier.generation {
            *self = Clearing { generation: tier.generation, ..Clearing::default() };
        }
    }

    fn retirement(&self, delay: Delay, tier: &Tier) -> Retirement {
        match self.again_at {
            Some(at) if clock::now() < at => Retirement::Wait,
            Some(_) => Retirement::Purge,
            None => delay.retirement(self.deleted_ms, tier.is_outdated),
        }
    }

    async fn purge(
        &mut self,
        draft: &mut Draft<'_>,
        tier: &Tier,
        folder: RetiredFolder,
    ) -> Result<(), TierError> {
        let led = draft.led;
        let context = &led.context;
        if folder.is_empty() && self.again_at.is_some() {
            led.commit(tier, TierChange::Cleared).await;
            return Ok(());
        }
        let id = draft.uploads.id_above(folder.last_id(), rand::u64());
        folder.purge(context, id).await?;
        draft.waiting.set(0);
        if self.again_at.is_none() {
            norn_env::sometimes!("tier emptied after it was switched off");
            info!(log = %led.name, "removed a partition that is no longer tiered from the remote storage");
        }
        self.again_at = Some(clock::now() + context.settings.deletion_grace);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use norn_env::clock::Duration;

    use super::*;

    #[test]
    fn the_tombstone_of_an_earlier_switch_off_does_not_end_the_deletion_delay() {
        let delay = Delay::new(Duration::from_secs(1), None, 5_000);
        let mut clearing = Clearing { generation: 1, deleted_ms: Some(0), ..Clearing::default() };
        for (generation, expected) in [(1, Retirement::Purge), (2, Retirement::PutTombstone)] {
            let tier = Tier { generation, ..Tier::default() };
            clearing.follow(&tier);
            assert_eq!(clearing.retirement(delay, &tier), expected, "generation {generation}");
        }
    }
}
