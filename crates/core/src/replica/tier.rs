//! The tier wins: a replica leads only with a log that continues the records in the object store.

use std::time::Instant;

use super::message::Action;
use super::state::{Replica, Role};
use crate::metadata::{Partition, Tier};

impl Replica {
    /// Must directly precede the [`Event::Assigned`](super::Event::Assigned) in which this replica is elected, while it is not
    /// writing. If the log has lost tiered records or has others in their place, it is reset to the remote log end offset. The epoch then
    /// starts after the returned order is executed.
    pub fn yield_to_tier(&mut self, elected: &Partition, tier: &Tier, now: Instant) -> Option<Action> {
        let log = &mut self.shared.log;
        let last = tier.end.plus(-1);
        // Only an unclean election gives two records one offset. Any other difference is a corrupt epoch, which must cost no records.
        let epoch = log
            .epochs
            .at(last)
            .filter(|epoch| last >= log.start && elected.last_unclean_epoch > tier.end_epoch.min(*epoch));
        if matches!(self.role, Role::Offline(_)) || tier.is_continued_by(log.end, epoch) {
            return None;
        }
        let lost = (log.high_watermark.0 - tier.end.0).max(0);
        log.restart(tier.end, now);
        Some(Action::Restart { start: tier.end, lost })
    }
}
