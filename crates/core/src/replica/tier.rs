//! Gives the object store precedence: a replica leads only with a log that continues the tiered records.

use std::time::Instant;

use super::epochs::EpochStart;
use super::message::Action;
use super::state::{Replica, Role};
use crate::metadata::{Partition, Tier};

impl Replica {
    /// Reconciles the log with the tiered records. The call must directly precede the [`Event::Assigned`](super::Event::Assigned)
    /// in which this replica is elected, while it is not writing. If the log has lost tiered records or has others in their
    /// place, it is reset to the remote log end offset. A log that ends before adopted records is padded instead, and keeps its
    /// own. The epoch then starts after the returned action is executed.
    pub fn yield_to_tier(&mut self, elected: &Partition, tier: &Tier, now: Instant) -> Option<Action> {
        let log = &mut self.shared.log;
        let last = tier.end.plus(-1);
        // Only an unclean election can put different records at one offset. Any other mismatch is a corrupt epoch, which must not
        // cause records to be dropped.
        let epoch = log
            .epochs
            .at(last)
            .filter(|epoch| last >= log.start && elected.last_unclean_epoch > tier.end_epoch.min(*epoch));
        if matches!(self.role, Role::Offline(_)) || tier.is_continued_by(log.end, epoch) {
            return None;
        }

        if tier.ends_adopted() && log.start < log.end && log.end < tier.end {
            let epoch = elected.leader_epoch;
            log.write_started(vec![EpochStart { epoch, start: log.end }], now);
            return Some(Action::Pad { end: tier.end, epoch });
        }
        let lost = (log.high_watermark.0 - tier.end.0).max(0);
        log.restart(tier.end, now);
        Some(Action::Restart { start: tier.end, lost })
    }
}
