//! Invariants of a share-partition's task before it waits, and of each offer. Only debug builds check them.

use norn_core::{
    share::count,
    share_state::{DeliveryState, Progress},
};
use norn_env::clock::Instant;
use norn_protocol::{fetch::Part, types::Offset};

use super::{Acquire, Actor, LocatedBatches, Offer, State, View};

/// With more offsets in flight, the state is not compared with the former one.
const IN_FLIGHT_MAX: usize = 64;

/// A summary of a stored state that does not depend on how its offsets are split into batches.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Digest {
    start: Option<Offset>,
    finished: i64,
    deliveries: i64,
}

impl Digest {
    fn new(progress: &Progress) -> Digest {
        let mut digest = Digest { start: progress.start_offset, finished: 0, deliveries: 0 };
        for batch in &progress.batches {
            let offsets = batch.last.0 - batch.first.0 + 1;
            if batch.state == DeliveryState::Available {
                digest.deliveries += offsets * i64::from(batch.delivery_count);
            } else {
                digest.finished += offsets;
            }
        }
        digest
    }
}

impl Actor {
    fn check(&self, holds: bool, rule: &str) {
        assert!(holds, "{rule}: share-partition {}", self.led.name());
    }

    pub(super) fn check_invariants(&self, view: &View, now: Instant) {
        self.members.check_invariants();
        let is_calling = self.store.is_calling();
        let State::Loaded { records, is_written_back, .. } = &self.state else {
            self.check(
                is_calling == matches!(self.state, State::Loading),
                "a coordinator call must be in flight without loaded state if and only if the state is \
                 loading",
            );
            self.check(
                self.confirmations.is_empty(),
                "no acknowledgements may be pending without loaded state",
            );
            self.check(self.supply.is_none(), "records may be offered only with loaded state");
            return;
        };

        records.assert_holders(|holder| self.members.contains(holder));
        self.check(
            records.start() >= view.log_start,
            "the start offset must not be below the log start offset",
        );
        self.check(
            *is_written_back || is_calling,
            "loaded state must be written back, or have a write in flight",
        );
        self.check(
            !self.members.has_postponed() || is_calling,
            "a member may be postponed only while a write is in flight",
        );
        let is_waiting = is_calling || self.writes.waits_until(now).is_some();
        self.check(
            is_waiting != self.writes.is_idle(now),
            "a write must be in flight or scheduled if and only if one is required",
        );
        self.check(
            is_waiting || self.confirmations.is_empty(),
            "acknowledgements must be confirmed once they are stored",
        );
    }

    pub(super) fn check_timer(&self, timer: Option<Instant>, now: Instant) {
        let State::Loaded { records, .. } = &self.state else { return };
        for due in [records.next_expiry(), self.writes.waits_until(now)].into_iter().flatten() {
            self.check(
                timer.is_some_and(|at| now < at && at <= due),
                "the timer must fire no later than the next lock expiry or scheduled write",
            );
        }
    }

    /// Checks that each change since the `last` call leads to a write.
    pub(super) fn check_stored(&self, last: &mut Option<Digest>, now: Instant) {
        let former = last.take();
        let State::Loaded { records, .. } = &self.state else { return };
        if records.in_flight() <= IN_FLIGHT_MAX {
            *last = Some(Digest::new(&records.progress()));
            let has_changed = former.is_some() && former != *last;
            self.check(!has_changed || !self.writes.is_idle(now), "each state change must lead to a write");
        }
    }

    /// Checks the offer for a read, before it is sent.
    pub(super) fn check_offer(&self, request: &Acquire, found: &LocatedBatches, offer: &Offer) {
        let want = &request.want;
        let batches = found.spans.iter().filter(|span| span.has_records).count();
        let may_exceed = want.at_least_one_batch && batches == 1;
        self.check(found.bytes <= want.bytes_max || may_exceed, "only the first batch may exceed max_bytes");
        self.check(batches <= found.records.min(want.records_max), "a read ends once it has enough records");
        self.check(
            found.is_full || found.records < want.records_max,
            "a read that reaches max_records must count as full",
        );

        let is_enough = found.is_full || found.bytes >= want.bytes_min;
        match offer {
            Offer::Records(delivery) => {
                let bytes: u64 = delivery.batches.iter().map(Part::len).sum();
                let records: usize = delivery.acquired.iter().map(|(offsets, _)| count(offsets)).sum();
                self.check(
                    records > 0 && (1..=found.bytes).contains(&bytes),
                    "a delivery must be a non-empty subset of the records that were read",
                );
                self.check(is_enough, "a delivery waits for min_bytes");
            }
            Offer::Apart => self.check(
                !want.at_least_one_batch,
                "records may be deferred to their own response only if this response is not empty",
            ),
            Offer::Nothing | Offer::Postponed | Offer::Short(_) | Offer::Uncached => {
                self.check(
                    !is_enough || !matches!(offer, Offer::Short(1..)),
                    "an offer must not be short once min_bytes is reached",
                );
                // A session that has stopped waiting for the offer may have taken its wake-up already.
                let asks_again =
                    self.members.is_waiting_or_woken(request.holder) || request.reply.is_closed();
                self.check(asks_again, "a member that got no records must be woken when more arrive");
            }
        }
    }
}
