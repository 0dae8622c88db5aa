//! Makes a client misbehave: it resends earlier requests late and unchanged, and drops the responses to requests that took
//! effect.
//!
//! A duplicate is sent just before another request, on the same connection. It therefore also reaches new leaders and
//! coordinators, and its response arrives before that request's response. The checkers are not told about duplicates or dropped
//! responses, so they tolerate nothing because of them.
//!
//! A broker that has accepted a later epoch on the connection must reject the duplicate, and a repeated batch
//! must never get another offset. The check `well-formed` reports both. `fence` says when each request is
//! repeated. The clients that test access, the clients of a mirror's source, and `norn-drive` never misbehave
//! in this way.
//!
//! # Not covered
//!
//! - No request is repeated that Kafka does not fence, and none after its member has rejoined or its session
//!   was reopened.
//! - No duplicate races on a second connection.
//! - No producer sends a new batch to a new leader while an earlier batch is in flight to the old leader, as
//!   Java's producer does. No seed therefore needs a new leader's rejection of an unknown producer, and
//!   nothing checks that those rejections end after 10 minutes.
//! - Idempotent producers get a new id only after a rejected sequence number, so few faults hit a producer's first batches.
//! - Between nodes, `buggify!` delivers repeatable calls again up to 3 s later. `Forward`, `ChangeMembers`
//!   and a node's calls to itself are not repeated, and calls to the controller are hardly ever reordered.
//! - Some late calls between nodes have no fence. They can renew a handover, or bring back offsets that were
//!   just deleted. The fence of a deleted share state does not survive a reload of its coordinator. A call
//!   that first reaches a mirror's supervisor after its timeout can repeat a rejected promotion.

mod epochs;
mod fence;
mod outcome;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::ApiKey;
use norn_env::seeded::Stream;

pub(super) use self::epochs::Link;
use self::epochs::{Epochs, Expectation};
use self::fence::{Fence, Holder, Keeper, Protection, Rule};
use self::outcome::Outcome;
use crate::check::Route;

/// The shortest time between two duplicates, and between two dropped responses of one API. Busy clients would otherwise make a
/// seed expensive.
const REPEATS_APART: Duration = Duration::from_millis(300);
const LOSSES_APART: Duration = Duration::from_secs(2);
/// The frequent read APIs. Their responses are dropped less often, by the factor [`READS_LOSE_FEWER`].
const READS: [ApiKey; 5] =
    [ApiKey::Fetch, ApiKey::Metadata, ApiKey::FindCoordinator, ApiKey::ListOffsets, ApiKey::OffsetFetch];
const READS_LOSE_FEWER: u64 = 10;
/// The maximum number of stored requests per API: in total, and per holder and epoch.
const KEPT_MAX: usize = 9;
const KEPT_OF_EPOCH_MAX: usize = 3;

/// How often and how long a client misbehaves. Fencing is guaranteed only as long as the brokers must retain the state that it
/// relies on.
#[derive(Clone, Debug, Default)]
pub(crate) struct Habits {
    pub repeat_percent: u64,
    pub loss_percent: u64,
    /// The history time at which the client stops misbehaving.
    pub until: Duration,
    /// Until when the brokers must keep the client's sequences, and the epochs of its group and of its transactions.
    pub sequences_kept_until: Duration,
    pub groups_kept_until: Duration,
    pub transactions_kept_until: Duration,
    /// Whether transactional ids expire. Any InitProducerId then creates its id again.
    pub ids_expire: bool,
}

/// A request as it was sent.
#[derive(Clone)]
pub(super) struct Sent {
    pub key: i16,
    pub version: i16,
    pub correlation: i32,
    pub bytes: Bytes,
    pub allowed: Option<Duration>,
    pub route: Arc<Route>,
    pub link: Link,
    pub at: Duration,
}

/// A request that awaits its response.
pub(super) struct Original {
    sent: Sent,
    protection: Protection,
}

/// An answered request that may be sent again.
#[derive(Clone)]
struct Kept {
    sent: Sent,
    fence: Option<Fence>,
    outcome: Outcome,
}

/// A request that is sent again.
pub(super) struct Duplicate {
    of: Kept,
    expectation: Expectation,
}

/// The state of one process of a client. All its connections share it.
pub(crate) struct Misbehaviour {
    habits: Habits,
    rng: Stream,
    epochs: Epochs,
    kept: Vec<Kept>,
    /// The producer and epoch whose transactions the checkers already treat as exposed to late requests.
    exposed: Option<(Holder, i32)>,
    next_repeat: Duration,
    /// When each API may next drop a response. After a drop, this is `Duration::MAX` until a request has succeeded, since a
    /// member that misses two epochs is fenced.
    next_losses: BTreeMap<i16, Duration>,
}

impl Original {
    pub fn new(sent: Sent, request: &dyn Any) -> Self {
        let protection = fence::protection(sent.key, sent.version, request, sent.link.broker);
        Self { sent, protection }
    }
}

impl Kept {
    fn epoch(&self) -> Option<(&Holder, i32)> {
        self.fence.as_ref().map(|fence| (&fence.holder, fence.epoch))
    }
}

impl Duplicate {
    pub fn sent(&self) -> &Sent {
        &self.of.sent
    }

    /// Describes the violation in the response to the duplicate, if there is one.
    pub fn breach(&self, frame: &Bytes) -> Option<String> {
        let Kept { sent, outcome, .. } = &self.of;
        let wrong = match Outcome::from_response(sent.key, sent.version, frame) {
            Some(again) => again.breach(self.expectation, outcome)?,
            None => "got a response that cannot be decoded".to_owned(),
        };
        let named = self
            .of
            .epoch()
            .map(|(holder, epoch)| format!(" with epoch {epoch} of {holder:?}"))
            .unwrap_or_default();
        let broker = crate::broker_name(sent.link.broker);
        Some(format!("{wrong} (first sent to {broker} at {:.3} s{named})", sent.at.as_secs_f64()))
    }
}

impl Misbehaviour {
    pub fn new(habits: Habits, rng: Stream) -> Self {
        Self {
            habits,
            rng,
            epochs: Epochs::default(),
            kept: vec![],
            exposed: None,
            next_repeat: Duration::ZERO,
            next_losses: BTreeMap::new(),
        }
    }

    /// Permits duplicates that begin or end transactions in this epoch, which transaction version 1 cannot fence.
    pub fn expose(&mut self, producer_id: i64, epoch: i16) {
        self.exposed = Some((Holder::Transactional(producer_id), epoch.into()));
    }

    /// Randomly chooses a duplicate to send before this request, or none.
    pub(super) fn before(&mut self, next: &Original) -> Option<Duplicate> {
        if let Protection::Resets(holder) = &next.protection {
            self.epochs.forget(holder);
            self.kept.retain(|kept| kept.epoch().is_none_or(|(its, _)| its != holder));
        }
        let is_due = (self.next_repeat..self.habits.until).contains(&next.sent.at);
        if !is_due || self.rng.below(100) >= self.habits.repeat_percent {
            return None;
        }

        let with_expectation = |(index, kept): (usize, &Kept)| Some((index, self.expectation(kept, next)?));
        let candidates: Vec<_> = self.kept.iter().enumerate().filter_map(with_expectation).collect();
        if candidates.is_empty() {
            return None;
        }
        let (index, expectation) = *self.rng.pick(&candidates);
        self.next_repeat = next.sent.at + REPEATS_APART;
        // A request that an epoch can fence stays stored, so that it can be tried again in a later epoch or on another broker.
        let of = if self.kept[index].fence.is_some() {
            self.kept[index].clone()
        } else {
            self.kept.swap_remove(index)
        };
        Some(Duplicate { of, expectation })
    }

    /// Returns how the broker of `next` must treat a duplicate of `kept`. Returns `None` if the duplicate must not be sent there
    /// now.
    fn expectation(&self, kept: &Kept, next: &Original) -> Option<Expectation> {
        let is_same_broker = kept.sent.link.broker == next.sent.link.broker;
        let Some(fence) = &kept.fence else { return is_same_broker.then_some(Expectation::ChangeNothing) };
        let is_same_keeper =
            matches!(&next.protection, Protection::Fenced(its) if its.keeper == fence.keeper);
        let is_addressed = is_same_broker || is_same_keeper;
        if !is_addressed || next.sent.at >= self.kept_until(&fence.holder, kept.sent.key) {
            return None;
        }

        let is_exposed = fence.keeper == Keeper::TransactionCoordinator
            && self
                .exposed
                .as_ref()
                .is_some_and(|(holder, epoch)| *holder == fence.holder && *epoch == fence.epoch);
        self.epochs.expectation(fence, next.sent.link).or(is_exposed.then_some(Expectation::ChangeNothing))
    }

    fn kept_until(&self, holder: &Holder, key: i16) -> Duration {
        match holder {
            Holder::Idempotent(_) => self.habits.sequences_kept_until,
            Holder::Transactional(_) if self.habits.ids_expire && key == ApiKey::InitProducerId as i16 => {
                Duration::ZERO
            }
            Holder::Transactional(_) => self.habits.transactions_kept_until,
            Holder::ClassicMember(_) | Holder::Member(_) => self.habits.groups_kept_until,
            Holder::FetchSession(_) | Holder::ShareSession { .. } => Duration::MAX,
        }
    }

    /// Handles the response to a request, and returns whether the client drops it.
    pub(super) fn loses(&mut self, original: Original, frame: &Bytes, now: Duration) -> bool {
        let Sent { key, version, .. } = original.sent;
        if now >= self.habits.until {
            return false;
        }
        let Some(outcome) = Outcome::from_response(key, version, frame) else { return false };
        let is_accepted = outcome.is_accepted;
        self.note(original, outcome);
        is_accepted && self.draws_loss(key, now)
    }

    fn draws_loss(&mut self, key: i16, now: Duration) -> bool {
        let next = self.next_losses.entry(key).or_default();
        if *next == Duration::MAX {
            *next = now + LOSSES_APART;
        }
        let fewer = if READS.iter().any(|api| *api as i16 == key) { READS_LOSE_FEWER } else { 1 };
        let is_lost = now >= *next && self.rng.below(100 * fewer) < self.habits.loss_percent;
        if is_lost {
            *next = Duration::MAX;
        }
        is_lost
    }

    fn note(&mut self, original: Original, outcome: Outcome) {
        let Original { sent, protection } = original;
        match protection {
            Protection::Harmless if outcome.is_accepted => self.keep(Kept { sent, fence: None, outcome }),
            Protection::Fenced(fence) => {
                // Only a SyncGroup fences commits: a member of a consumer group may commit in earlier epochs (KIP-1251).
                if outcome.is_accepted && sent.key != ApiKey::OffsetCommit as i16 {
                    self.epochs.accept(&fence, sent.link, outcome.assigned.clone());
                }
                // The checkers assume that a rejected request has no effect, so it is not resent. A transactional batch is the
                // exception, since it shares the outcome of its transaction.
                let is_in_transaction = matches!(fence.holder, Holder::Transactional(_));
                if outcome.is_accepted || (is_in_transaction && sent.key == ApiKey::Produce as i16) {
                    self.keep(Kept { sent, fence: Some(fence), outcome });
                }
            }
            // The response to a join has the first assignment.
            Protection::Resets(holder) if outcome.assigned.is_some() => {
                let join =
                    Fence { holder, epoch: 0, keeper: Keeper::GroupCoordinator, rule: Rule::ValidInEpoch };
                self.epochs.accept(&join, sent.link, outcome.assigned);
            }
            _ => {}
        }
    }

    /// Stores a request, and evicts a random one of the same API if a limit is reached. Some requests thus grow old, and the
    /// current epoch does not displace all others.
    fn keep(&mut self, new: Kept) {
        let of_api: Vec<_> =
            (0..self.kept.len()).filter(|index| self.kept[*index].sent.key == new.sent.key).collect();
        let of_epoch: Vec<_> =
            of_api.iter().copied().filter(|index| self.kept[*index].epoch() == new.epoch()).collect();
        let of_epoch_max = if new.fence.is_some() { KEPT_OF_EPOCH_MAX } else { 1 };
        if of_epoch.len() >= of_epoch_max {
            self.kept.swap_remove(*self.rng.pick(&of_epoch));
        } else if of_api.len() >= KEPT_MAX {
            self.kept.swap_remove(*self.rng.pick(&of_api));
        }
        self.kept.push(new);
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{EndTxnRequest, ProducerId};

    use super::*;

    const END_TXN: i16 = ApiKey::EndTxn as i16;

    /// A client that misbehaves whenever it may. Its transactions are kept until second 10.
    fn client() -> Misbehaviour {
        let habits = Habits {
            repeat_percent: 100,
            loss_percent: 100,
            until: Duration::MAX,
            transactions_kept_until: Duration::from_secs(10),
            ..Habits::default()
        };
        Misbehaviour::new(habits, Stream::detached(1, "test"))
    }

    /// An EndTxn of transaction version 1.
    fn end(epoch: i16, at_s: u64) -> Original {
        let sent = Sent {
            key: END_TXN,
            version: 3,
            correlation: 1,
            bytes: Bytes::new(),
            allowed: None,
            route: Arc::default(),
            link: Link { broker: 0, opened: Duration::ZERO },
            at: Duration::from_secs(at_s),
        };
        Original::new(
            sent,
            &EndTxnRequest::default().with_producer_id(ProducerId(7)).with_producer_epoch(epoch),
        )
    }

    #[test]
    fn a_request_is_repeated_while_it_is_fenced_or_the_checkers_know() {
        let accepted = Outcome { is_accepted: true, ..Outcome::default() };
        let expectation = |client: &mut Misbehaviour, at_s| {
            client.before(&end(2, at_s)).map(|duplicate| duplicate.expectation)
        };
        let mut client = client();
        client.note(end(1, 1), accepted.clone());
        assert_eq!(expectation(&mut client, 2), None);

        client.expose(7, 1);
        assert_eq!(expectation(&mut client, 3), Some(Expectation::ChangeNothing));

        client.note(end(2, 4), accepted);
        assert_eq!(expectation(&mut client, 5), Some(Expectation::Refuse { accepted: 2 }));
        assert_eq!(expectation(&mut client, 10), None);
    }

    #[test]
    fn no_api_loses_two_responses_in_a_row() {
        let mut client = client();
        let losses = [1, 5, 6, 7].map(|at_s| client.draws_loss(END_TXN, Duration::from_secs(at_s)));
        assert_eq!(losses, [true, false, false, true]);
    }
}
