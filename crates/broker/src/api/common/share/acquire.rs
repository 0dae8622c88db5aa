//! The long poll of a ShareFetch: polls the session's partitions round-robin, until one has records or the deadline passes.

use std::collections::{BTreeMap, BTreeSet};

use futures::future::Either;
use norn_coordinators::share::{LinkError, Offer, Waker, Want};
use norn_core::{
    acl::{Operation, Resource},
    share::count,
};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    task::{self, Shutdown},
};
use norn_node::security::quotas::Account;
use norn_partition::remote::WAITING_MAX;
use norn_protocol::{ErrorCode, fetch::Part};

use super::{
    request::ShareRequest,
    results::PartitionResults,
    session::{Session, Slot},
};
use crate::api::{Yielder, common::partitions::sessions::Lease};

/// The time for all reads of a request, in addition to its `max_wait_ms`.
const READS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for one read while the locks acquired on other partitions are already running.
const READ_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// How much longer a request without records waits for a share-partition's state to be written. Otherwise, a request with a short
/// `max_wait_ms` would time out before every slow write.
const POSTPONED_MAX: Duration = Duration::from_secs(3);
/// The delay of a response that would only repeat an error, because share consumers send their next request immediately.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// How many times a session tries to connect to a share-partition's task, which may be ending at that moment.
const LINK_ATTEMPTS: usize = 3;

/// The outcome of asking a slot for records. The slot is not asked again before the next request, unless it is woken.
#[derive(Clone, Copy, PartialEq)]
enum AcquireOutcome {
    Delivered,
    Failed,
    Postponed,
    Short(u64),
    Uncached,
    Apart,
}

/// Limits the loads of tiered records that one request waits for.
#[derive(Default)]
struct Loads {
    /// The slots whose loads may still be queued or running.
    loading: BTreeSet<u32>,
    /// The slots whose loads wait until all of `loading` have ended.
    deferred: BTreeSet<u32>,
}

impl Loads {
    fn may_load(&self, slot: u32) -> bool {
        self.loading.contains(&slot) || self.loading.len() < WAITING_MAX
    }

    /// Applies the outcome of asking a slot for records.
    fn update(&mut self, slot: u32, requested: Option<AcquireOutcome>) {
        self.deferred.remove(&slot);
        match requested {
            Some(AcquireOutcome::Uncached) if self.may_load(slot) => {
                self.loading.insert(slot);
            }
            Some(AcquireOutcome::Uncached) => {
                self.deferred.insert(slot);
            }
            // This slot's load may still be queued: new records also wake a slot, and a postponed request has not checked the
            // cache.
            Some(AcquireOutcome::Postponed) => {}
            Some(
                AcquireOutcome::Delivered
                | AcquireOutcome::Failed
                | AcquireOutcome::Short(_)
                | AcquireOutcome::Apart,
            )
            | None => {
                self.loading.remove(&slot);
            }
        }
    }
}

pub(in crate::api) struct LongPoll<'a> {
    request: &'a ShareRequest,
    responses: &'a mut PartitionResults,
    /// The remaining capacity of the response.
    want: Want,
    deadline: Instant,
    requested: BTreeMap<u32, AcquireOutcome>,
    loads: Loads,
    /// Whether the response has records, or an error that the client has not seen yet.
    is_due: bool,
    /// Fires when the connection stops reading requests. Records acquired after that would probably be lost, and waste a delivery
    /// attempt.
    closing: Shutdown,
    /// Fires when another request is waiting for the session.
    recalled: Shutdown,
}

impl<'a> LongPoll<'a> {
    pub fn new(
        request: &'a ShareRequest,
        responses: &'a mut PartitionResults,
        session: &Lease<Session>,
        want: Want,
        deadline: Instant,
    ) -> Self {
        let closing = request.client.closing();
        let recalled = session.recalled();
        LongPoll {
            request,
            responses,
            want,
            deadline,
            requested: BTreeMap::new(),
            loads: Loads::default(),
            is_due: false,
            closing,
            recalled,
        }
    }

    pub async fn run(mut self, session: &mut Session, quota: Option<&Account>) {
        if let Some(account) = quota
            && self.has_space()
        {
            let may_acquire = self.wait_for_quota(session, account).await;
            if !may_acquire {
                return;
            }
        }

        let request = self.request;
        let ready = session.ready();
        session.begin_poll(self.want.settings);

        // The permission may have been revoked since the request has arrived.
        let is_permitted = || request.access.permits(Operation::Read, Resource::group(&request.id.group));
        while !session.fetches_nothing() && self.has_space() && is_permitted() {
            session.add_pending(ready.take());
            self.ask_pending(session).await;
            if self.is_due {
                break;
            }

            let short = self.short_slots();
            if !short.is_empty() {
                self.want.bytes_min = 0;
                session.add_pending(short);
                continue;
            }

            // The finished loads gave this member no records, for example because another member acquired them. Start the
            // deferred loads.
            if self.loads.loading.is_empty() && !self.loads.deferred.is_empty() {
                session.add_pending(std::mem::take(&mut self.loads.deferred));
                continue;
            }

            let is_postponed =
                self.requested.values().any(|requested| *requested == AcquireOutcome::Postponed);
            let until = self.deadline + if is_postponed { POSTPONED_MAX } else { Duration::ZERO };
            // New records may never arrive, so that wait is idle. But the write that a postponed delivery waits for must
            // complete.
            let changed = if is_postponed {
                Either::Left(clock::timeout_at(until, ready.changed()))
            } else {
                Either::Right(clock::wait_until(until, ready.changed()))
            };
            let changed = task::idle(|| "records for a share group".into(), changed);
            select! {
                () = self.interrupted() => break,
                changed = changed => if changed.is_err() || clock::now() >= until {
                    // Poll the partitions with less than `min_bytes` one last time.
                    if self.short_slots().is_empty() {
                        break;
                    }
                },
            }
        }
        if !self.want.at_least_one_batch {
            session.turn = None;
        }
        session.end_poll(self.want.settings, self.requested.into_keys());
    }

    /// Waits for the member's quota, and returns whether the member may get records. Throttling after a delivery would keep the
    /// member from acknowledging. The wait covers only the quota debt at the first attempt, so that other clients that share the
    /// quota cannot starve the member.
    async fn wait_for_quota(&mut self, session: &mut Session, account: &Account) -> bool {
        let Some(balance) = account.fetch_balance() else { return true };
        if !balance.delay().is_zero() {
            let paid_at = clock::now() + balance.delay();
            let turn = session.turn.map_or(paid_at, |earlier| earlier.min(paid_at));
            session.turn = Some(turn);
            if turn > clock::now() {
                let waited = clock::wait_until(turn.min(self.deadline), self.interrupted());
                if task::idle(|| "its turn within a quota".into(), waited).await.is_ok()
                    || turn > self.deadline
                {
                    return false;
                }
            }
        }
        self.want.bytes_max = self.want.bytes_max.min(balance.share());
        self.want.bytes_min = self.want.bytes_min.min(balance.share());
        true
    }

    async fn interrupted(&self) {
        let mut stopping = self.request.replicas.stopping.clone();
        let mut closing = self.closing.clone();
        let mut recalled = self.recalled.clone();
        select! {
            () = stopping.signaled() => {}
            () = closing.signaled() => {}
            () = recalled.signaled() => {}
            () = self.request.client.memory_recalled(self.want.received) => {}
        }
    }

    fn has_space(&self) -> bool {
        let is_over = self.closing.is_signaled() || self.recalled.is_signaled();
        self.want.records_max > 0 && (self.want.bytes_max > 0 || self.want.at_least_one_batch) && !is_over
    }

    /// Returns the slots with less than `min_bytes`, if together they have enough or the deadline has passed.
    fn short_slots(&self) -> Vec<u32> {
        let mut slots = vec![];
        let mut bytes = 0;
        for (slot, requested) in &self.requested {
            if let AcquireOutcome::Short(its) = requested {
                slots.push(*slot);
                bytes += its;
            }
        }
        if self.want.bytes_min > 0 && (bytes >= self.want.bytes_min || clock::now() >= self.deadline) {
            slots
        } else {
            vec![]
        }
    }

    async fn ask_pending(&mut self, session: &mut Session) {
        let mut yielder = Yielder::default();
        while self.has_space() {
            let Some((waker, slot)) = session.next_pending() else { break };
            yielder.tick().await;
            self.want.may_load = self.loads.may_load(waker.slot);
            let offer = self.ask(slot, &waker).await;
            let requested = self.take(slot, offer);
            self.loads.update(waker.slot, requested);
            if requested == Some(AcquireOutcome::Apart) {
                // Otherwise a busy partition could come first in each response.
                session.begin_with(waker.slot);
                self.want.records_max = 0;
            }
            match requested {
                Some(requested) => self.requested.insert(waker.slot, requested),
                None => self.requested.remove(&waker.slot),
            };
        }
    }

    async fn ask(&self, slot: &mut Slot, waker: &Waker) -> Result<Offer, ErrorCode> {
        let soon = clock::now() + READ_TIMEOUT_MIN;
        let deadline =
            if self.want.at_least_one_batch { soon.max(self.deadline + READS_TIMEOUT) } else { soon };
        self.request.authorize(slot.id).await?;
        for _ in 0..LINK_ATTEMPTS {
            match self.ask_task(slot, waker, deadline).await {
                Ok(offer) => return Ok(offer),
                Err(LinkError::Failed(error)) => return Err(error),
                Err(LinkError::Closed) => slot.link = None,
            }
        }
        Err(ErrorCode::NotLeaderOrFollower)
    }

    async fn ask_task(&self, slot: &mut Slot, waker: &Waker, deadline: Instant) -> Result<Offer, LinkError> {
        let link = match slot.link.take() {
            Some(link) => link,
            None => {
                let led = self.request.led(slot.id).map_err(LinkError::Failed)?;
                self.request.shares.link(&self.request.id.group, led, waker.clone(), deadline).await?
            }
        };
        slot.link.insert(link).acquire(self.want, deadline).await
    }

    /// Adds a share-partition's response (records or an error) to the response.
    fn take(&mut self, slot: &mut Slot, offer: Result<Offer, ErrorCode>) -> Option<AcquireOutcome> {
        let reported = std::mem::replace(&mut slot.reported, offer.as_ref().err().copied());
        self.responses.clear_error(slot.id);
        match offer {
            Ok(Offer::Nothing) => None,
            Ok(Offer::Postponed) => Some(AcquireOutcome::Postponed),
            Ok(Offer::Short(bytes)) => Some(AcquireOutcome::Short(bytes)),
            Ok(Offer::Uncached) => Some(AcquireOutcome::Uncached),
            Ok(Offer::Apart) => Some(AcquireOutcome::Apart),
            Ok(Offer::Records(delivery)) => {
                let records: usize = delivery.acquired.iter().map(|(offsets, _)| count(offsets)).sum();
                let bytes: u64 = delivery.batches.iter().map(Part::len).sum();
                self.want.records_max =
                    if delivery.is_apart { 0 } else { self.want.records_max.saturating_sub(records) };
                self.want.bytes_max = self.want.bytes_max.saturating_sub(bytes);
                self.want.bytes_min = 0;
                self.want.at_least_one_batch = false;
                self.is_due = true;
                let until = clock::now() + self.want.settings.share_record_lock_duration;
                slot.locked_until = slot.locked_until.max(Some(until));
                self.responses.entry(slot.id).delivery = delivery;
                Some(AcquireOutcome::Delivered)
            }
            Err(error) => {
                self.responses.entry(slot.id).error = Some(error);
                self.is_due |= reported != Some(error);
                self.deadline = self.deadline.min(clock::now() + ERROR_PAUSE);
                Some(AcquireOutcome::Failed)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first slot beyond the limit.
    const DEFERRED: u32 = WAITING_MAX as u32;

    fn full() -> Loads {
        let mut loads = Loads::default();
        for slot in 0..=DEFERRED {
            assert_eq!(loads.may_load(slot), slot < DEFERRED);
            loads.update(slot, Some(AcquireOutcome::Uncached));
        }
        loads
    }

    #[test]
    fn the_load_of_a_postponed_partition_still_counts_towards_the_limit() {
        let mut loads = full();
        loads.update(0, Some(AcquireOutcome::Postponed));
        assert!(!loads.may_load(DEFERRED));
        assert!(loads.may_load(0), "a chunk's load follows that of its manifest");
    }

    #[test]
    fn a_partition_that_no_longer_needs_a_load_lets_another_one_load() {
        for requested in [
            None,
            Some(AcquireOutcome::Delivered),
            Some(AcquireOutcome::Failed),
            Some(AcquireOutcome::Short(0)),
        ] {
            let mut loads = full();
            loads.update(0, requested);
            assert!(loads.may_load(DEFERRED));

            loads.update(DEFERRED, Some(AcquireOutcome::Uncached));
            assert!(loads.deferred.is_empty());
            assert!(!loads.may_load(0));
        }
    }
}
