//! Gives the object store precedence: a replica leads only with a log that continues the tiered records.

use std::time::Instant;

use super::epochs::EpochStart;
use super::message::Action;
use super::state::{Replica, Role};
use crate::metadata::{Partition, Tier};

impl Replica {
    /// Reconciles the log of an elected replica with the tiered records. If the log has lost tiered records or has others in their
    /// place, it is reset to the remote log end offset. A log that ends before adopted records is padded instead, and keeps its
    /// own. The epoch then starts after that action is executed.
    pub(super) fn yield_to_tier(
        &mut self,
        elected: &Partition,
        tier: &Tier,
        now: Instant,
        actions: &mut Vec<Action>,
    ) {
        let log = &mut self.shared.log;
        let last = tier.end.plus(-1);
        // Only an unclean election can put different records at one offset. Any other mismatch is a corrupt epoch, which must not
        // cause records to be dropped.
        let epoch = log
            .epochs
            .at(last)
            .filter(|epoch| last >= log.start && elected.last_unclean_epoch > tier.end_epoch.min(*epoch));
        if matches!(self.role, Role::Offline(_)) || tier.is_continued_by(log.end, epoch) {
            return;
        }

        if tier.ends_adopted() && log.start < log.end && log.end < tier.end {
            let epoch = elected.leader_epoch;
            log.write_started(vec![EpochStart { epoch, start: log.end }], now);
            actions.push(Action::Pad { end: tier.end, epoch });
            return;
        }
        let lost = (log.high_watermark.0 - tier.end.0).max(0);
        log.restart(tier.end, now);
        actions.push(Action::Restart { start: tier.end, lost });
    }
}
