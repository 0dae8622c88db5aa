//! The long poll of a ShareFetch: asks the session's partitions in turn, until one has records or the time is over.

use std::collections::BTreeMap;

use norn_core::{
    acl::{Operation, Resource},
    share::count,
};
use norn_env::{
    clock::{self, Duration, Instant},
    select, task,
};
use norn_protocol::{fetch::Part, ErrorCode};

use super::{
    answers::Answers,
    request::ShareRequest,
    session::{Session, Slot},
};
use crate::{
    api::Yielder,
    share::{LinkError, Offer, Waker, Want},
};

/// The time for all reads of a request, in addition to its `max_wait_ms`.
const READS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for one read while the locks of other partitions run.
const READ_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// How much longer a request without records waits for a share-partition's state. A short `max_wait_ms` would otherwise end before
/// each slow write.
const POSTPONED_MAX: Duration = Duration::from_secs(3);
/// The wait of a request that would only repeat an error. Share consumers send the next one at once.
const ERROR_PAUSE: Duration = Duration::from_millis(100);
/// A task may end just when a session asks it.
const LINK_ATTEMPTS: usize = 3;

/// Why a slot is not asked again in this request unless it is woken, but is in the next.
#[derive(Clone, Copy, PartialEq)]
enum Asked {
    Delivered,
    Failed,
    Postponed,
    Short(u64),
}

pub(in crate::api) struct LongPoll<'a> {
    request: &'a ShareRequest,
    answers: &'a mut Answers,
    /// What the response still has space for.
    want: Want,
    deadline: Instant,
    asked: BTreeMap<u32, Asked>,
    /// The response has records, or an error that is news to the client.
    is_due: bool,
}

impl<'a> LongPoll<'a> {
    pub fn new(request: &'a ShareRequest, answers: &'a mut Answers, want: Want, deadline: Instant) -> Self {
        LongPoll { request, answers, want, deadline, asked: BTreeMap::new(), is_due: false }
    }

    pub async fn run(mut self, session: &mut Session) {
        let (request, ready) = (self.request, session.ready());
        let (sessions, mut stopping) = (&request.client.share_sessions, request.replicas.stopping.clone());
        session.follow(self.want.settings);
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
            let is_postponed = self.asked.values().any(|asked| *asked == Asked::Postponed);
            let until = self.deadline + if is_postponed { POSTPONED_MAX } else { Duration::ZERO };
            let changed =
                task::idle(|| "records for a share group".into(), clock::timeout_at(until, ready.changed()));
            select! {
                () = stopping.signaled() => break,
                () = sessions.until_closing() => break,
                changed = changed => if changed.is_err() || clock::now() >= until {
                    // The partitions with less than `min_bytes` get a last turn.
                    if self.short_slots().is_empty() {
                        break;
                    }
                },
            }
        }
        session.add_pending(self.asked.into_keys());
    }

    fn has_space(&self) -> bool {
        let is_closing = self.request.client.share_sessions.is_closing();
        self.want.records_max > 0 && (self.want.bytes_max > 0 || self.want.at_least_one_batch) && !is_closing
    }

    /// The slots with less than `min_bytes`, if they have enough together or the time is over.
    fn short_slots(&self) -> Vec<u32> {
        let (mut slots, mut bytes) = (vec![], 0);
        for (slot, asked) in &self.asked {
            if let Asked::Short(its) = asked {
                slots.push(*slot);
                bytes += its;
            }
        }
        match self.want.bytes_min > 0 && (bytes >= self.want.bytes_min || clock::now() >= self.deadline) {
            true => slots,
            false => vec![],
        }
    }

    async fn ask_pending(&mut self, session: &mut Session) {
        let mut yielder = Yielder::default();
        while self.has_space() {
            let Some((waker, slot)) = session.next_pending() else { break };
            yielder.tick().await;
            let offer = self.ask(slot, &waker).await;
            match self.take(slot, offer) {
                Some(asked) => self.asked.insert(waker.slot, asked),
                None => self.asked.remove(&waker.slot),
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

    /// Puts an offer into the response.
    fn take(&mut self, slot: &mut Slot, offer: Result<Offer, ErrorCode>) -> Option<Asked> {
        let reported = std::mem::replace(&mut slot.reported, offer.as_ref().err().copied());
        self.answers.clear_error(slot.id);
        match offer {
            Ok(Offer::Nothing) => None,
            Ok(Offer::Postponed) => Some(Asked::Postponed),
            Ok(Offer::Short(bytes)) => Some(Asked::Short(bytes)),
            Ok(Offer::Records(delivery)) => {
                let records: usize = delivery.acquired.iter().map(|(offsets, _)| count(offsets)).sum();
                let bytes: u64 = delivery.batches.iter().map(Part::len).sum();
                self.want.records_max = self.want.records_max.saturating_sub(records);
                self.want.bytes_max = self.want.bytes_max.saturating_sub(bytes);
                (self.want.bytes_min, self.want.at_least_one_batch, self.is_due) = (0, false, true);
                let until = clock::now() + self.want.settings.share_record_lock_duration;
                slot.locked_until = slot.locked_until.max(Some(until));
                self.answers.of(slot.id).delivery = delivery;
                Some(Asked::Delivered)
            }
            Err(error) => {
                self.answers.of(slot.id).error = Some(error);
                self.is_due |= reported != Some(error);
                self.deadline = self.deadline.min(clock::now() + ERROR_PAUSE);
                Some(Asked::Failed)
            }
        }
    }
}
