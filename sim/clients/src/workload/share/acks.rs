//! The offsets that a session has acquired in one partition, and what it will do with each.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_env::seeded::Stream;

use crate::check::{AckType, Delivery};
use crate::workload::share_plan::SharePlan;

/// The planned acknowledgement of each offset: its type, and the earliest time to send it.
#[derive(Default)]
pub struct Acks(BTreeMap<i64, (AckType, Duration)>);

/// The decision for a record: an acknowledgement after a delay, or none.
type Decision = Option<(AckType, Duration)>;

impl Acks {
    /// Decides about the deliveries of one response. Offsets without a record are gaps, unless a batch was unreadable.
    pub fn decide(
        &mut self,
        rng: &Stream,
        plan: &SharePlan,
        deliveries: &[Delivery],
        is_readable: bool,
        now: Duration,
    ) {
        let is_fussy = rng.below(100) < plan.fussy_percent;
        // The probability of a new decision after each record. With 0, all records of the response share one decision.
        let changes = *rng.pick(&[0.0, 0.1, 0.6]);
        let lock = Duration::from_millis(plan.group.lock_ms);
        let mut decision = if is_fussy { draw(rng, lock) } else { Some((AckType::Accept, Duration::ZERO)) };
        for delivery in deliveries {
            let without_record = if is_readable { AckType::Gap } else { AckType::Release };
            match decision {
                Some((kind, delay)) => {
                    let kind = if delivery.epoch.is_some() { kind } else { without_record };
                    self.0.insert(delivery.offset, (kind, now + delay))
                }
                None => self.0.remove(&delivery.offset),
            };
            if is_fussy && rng.chance(changes) {
                decision = draw(rng, lock);
            }
        }
    }

    /// Removes the acknowledgements that are to be sent by now, and returns them in the order of their offsets. A renewed record is
    /// accepted later, mostly after its first lock would have expired.
    pub fn take_due(&mut self, now: Duration, lock: Duration) -> Vec<(i64, AckType)> {
        let due = self.0.extract_if(.., |_, (_, at)| *at <= now);
        let due: Vec<_> = due.map(|(offset, (kind, _))| (offset, kind)).collect();
        let renewed = due.iter().filter(|(_, kind)| *kind == AckType::Renew);
        self.0.extend(renewed.map(|(offset, _)| (*offset, (AckType::Accept, now + lock * 2 / 3))));
        due
    }
}

fn draw(rng: &Stream, lock: Duration) -> Decision {
    match rng.below(19) {
        0..5 => Some((AckType::Accept, Duration::ZERO)),
        5..10 => Some((AckType::Release, Duration::ZERO)),
        10..12 => Some((AckType::Reject, Duration::ZERO)),
        // This delay often ends close to the lock's expiry.
        12..15 => Some((AckType::Accept, rng.duration(lock / 4..lock * 5 / 4))),
        15..18 => Some((AckType::Renew, rng.duration(lock / 4..lock * 3 / 4))),
        _ => None,
    }
}
