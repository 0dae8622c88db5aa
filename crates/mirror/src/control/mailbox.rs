//! The mailbox through which a supervisor publishes its last report and receives an operator's promotion request (an *order*).
//! No command waits for a round.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

use norn_core::mirror::{acceptance::AcceptError, incompatibility::Incompatibilities, status::Report};
use norn_env::{
    budget::Budget,
    clock::{self, Duration, Instant},
    sync::{Mutex, MutexGuard},
};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use uuid::Uuid;

use super::verdict::{COMPARING, Verdict};

/// An order expires unless it is repeated within this time, so that an interrupted command has no lasting effect.
const ORDER_LASTS: Duration = Duration::from_secs(3);
/// The number of call ids that a mailbox remembers to detect duplicates. A command makes far fewer calls while a duplicate can
/// be in the network.
const CALL_IDS_MAX: usize = 1024;

/// A request for a planned promotion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    /// The topics to promote. An empty list means all topics.
    pub topics: Vec<String>,
    pub dry_run: bool,
    /// The incompatibilities to accept, by name or as `KIND:*`.
    pub accept: Vec<String>,
}

/// How completely a supervisor has checked its mirror for incompatibilities.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) enum Coverage {
    /// No broker sends this. It is part of the pinned encoding of version 0.6.
    Unsupported,
    /// The supervisor's first round has not ended.
    #[default]
    Pending,
    /// None of the supervisor's rounds could read the whole source.
    Partial,
    Complete,
}

impl Coverage {
    pub fn warning(self) -> Option<&'static str> {
        match self {
            Coverage::Unsupported | Coverage::Pending | Coverage::Partial => Some(
                "the current supervisor has not read the whole source yet, so there may be unknown \
                     differences",
            ),
            Coverage::Complete => None,
        }
    }

    /// Fails until the supervisor has had its chance to find the incompatibilities.
    pub fn check_reported(self, mirror: &str) -> Result<(), AcceptError> {
        if self == Coverage::Pending {
            return Err(AcceptError::NotCompared { mirror: mirror.to_owned() });
        }
        Ok(())
    }
}

/// The response to a command.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Reply {
    pub report: Report,
    /// The state of the command's order.
    #[serde(flatten)]
    pub verdict: Verdict,
    pub is_new_order: bool,
    #[serde(rename = "differences")]
    pub incompatibilities: Incompatibilities,
    pub coverage: Coverage,
}

/// The results that a supervisor publishes after a round.
pub(super) struct Published {
    pub report: Report,
    pub contact_at: Option<Instant>,
    pub incompatibilities: Arc<Incompatibilities>,
    pub coverage: Coverage,
}

impl Published {
    fn reply(&self, now: Instant) -> Reply {
        let last_contact_ms = self.contact_at.map(|at| now.saturating_duration_since(at).as_millis() as u64);
        Reply {
            report: Report { last_contact_ms, ..self.report.clone() },
            incompatibilities: Incompatibilities::clone(&self.incompatibilities),
            coverage: self.coverage,
            ..Reply::default()
        }
    }
}

struct Pending {
    order: Order,
    until: Instant,
    verdict: Verdict,
    /// Whether a round has started since the order arrived. An earlier round may have had an identical order, but it read an
    /// older state of the source.
    has_round: bool,
}

#[derive(Default)]
struct Mailbox {
    published: Option<Published>,
    pending: Option<Pending>,
    ordered: Arc<Notify>,
    /// The ids of the latest calls with orders, oldest first.
    call_ids: VecDeque<u64>,
}

impl Mailbox {
    /// Returns false if the call has arrived before.
    fn record_call(&mut self, id: u64) -> bool {
        if self.call_ids.contains(&id) {
            return false;
        }
        if self.call_ids.len() == CALL_IDS_MAX {
            self.call_ids.pop_front();
        }
        self.call_ids.push_back(id);
        true
    }
}

/// The mailboxes of the mirrors that this broker supervises, by their ids.
pub struct Mailboxes {
    /// The lock is never held across an await.
    all: Mutex<BTreeMap<Uuid, Mailbox>>,
    /// Permits one probe at a time, which bounds the memory for the responses of sources.
    pub(super) probing: Budget,
}

impl Default for Mailboxes {
    fn default() -> Mailboxes {
        Mailboxes { all: Mutex::default(), probing: Budget::new("the probe of a mirror's source", 1) }
    }
}

impl Mailboxes {
    fn all(&self) -> MutexGuard<'_, BTreeMap<Uuid, Mailbox>> {
        self.all.lock()
    }

    /// Opens a mirror's mailbox. The returned `Notify` is signalled for each new order.
    pub(super) fn open(&self, mirror: Uuid) -> Arc<Notify> {
        self.all().entry(mirror).or_default().ordered.clone()
    }

    pub(super) fn close(&self, mirror: Uuid) {
        self.all().remove(&mirror);
    }

    /// Returns the supervisor's last report, and submits the order if there is one. Returns `None` unless this broker
    /// supervises the mirror.
    pub(super) fn ask(&self, mirror: Uuid, order: Option<Order>, call_id: Option<u64>) -> Option<Reply> {
        let mut all = self.all();
        let now = clock::now();
        let mailbox = all.get_mut(&mirror)?;
        let reply = match &mailbox.published {
            Some(published) => published.reply(now),
            None => Reply::default(),
        };
        let Some(order) = order else { return Some(reply) };
        // A late duplicate must neither resubmit a rejected order, nor consume the verdict that its command is waiting for. If
        // the first response was lost instead, the command asks again with a new call id.
        if call_id.is_some_and(|id| !mailbox.record_call(id)) {
            return Some(Reply { verdict: Verdict::waiting(COMPARING), ..reply });
        }
        mailbox.pending.take_if(|pending| pending.until <= now);

        let is_new_order = mailbox.pending.is_none();
        let pending = mailbox.pending.get_or_insert_with(|| {
            mailbox.ordered.notify_one();
            Pending {
                order: order.clone(),
                until: now,
                verdict: Verdict::waiting(COMPARING),
                has_round: false,
            }
        });
        if pending.order != order {
            let verdict = Verdict::waiting("another promotion of this mirror is under way");
            return Some(Reply { verdict, ..reply });
        }
        pending.until = now + ORDER_LASTS;

        let verdict = pending.verdict.clone();
        if verdict.waits.is_empty() || verdict.refusal.is_some() {
            mailbox.pending = None;
        }
        Some(Reply { verdict, is_new_order, ..reply })
    }

    /// Returns the order of the round that begins now.
    pub(super) fn begin_round(&self, mirror: Uuid) -> Option<Order> {
        self.all().get_mut(&mirror)?.pending.as_mut()?.has_round = true;
        self.order(mirror)
    }

    /// Returns the order to work on. A rejected order is not returned, because it must not be executed while its command fails.
    pub(super) fn order(&self, mirror: Uuid) -> Option<Order> {
        let all = self.all();
        let pending = all.get(&mirror)?.pending.as_ref().filter(|pending| pending.has_round)?;
        (clock::now() < pending.until && pending.verdict.refusal.is_none()).then(|| pending.order.clone())
    }

    /// The incompatibilities that the order accepts, once they are known.
    pub(super) fn accepted(&self, mirror: Uuid, order: &Order) -> Option<BTreeSet<String>> {
        if order.accept.is_empty() {
            return Some(BTreeSet::new());
        }
        let all = self.all();
        let pending = all.get(&mirror)?.pending.as_ref().filter(|pending| pending.order == *order)?;
        pending.verdict.accepted.clone()
    }

    /// Publishes the result of a round. `verdict` is the outcome of the order with which the round started.
    pub(super) fn publish(&self, mirror: Uuid, published: Published, verdict: Option<(Order, Verdict)>) {
        let mut all = self.all();
        let Some(mailbox) = all.get_mut(&mirror) else { return };
        mailbox.published = Some(published);
        match (&mut mailbox.pending, verdict) {
            (Some(pending), Some((order, verdict))) if pending.has_round && pending.order == order => {
                pending.verdict = verdict
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_gets_no_verdict_of_a_round_that_began_before_it() {
        let mailboxes = Mailboxes::default();
        let mirror = Uuid::nil();
        let order = Order { topics: vec![], dry_run: false, accept: vec![] };
        let is_done = || mailboxes.ask(mirror, Some(order.clone()), None).unwrap().verdict.waits.is_empty();
        let end_round = || {
            let published = Published {
                report: Report::default(),
                contact_at: None,
                incompatibilities: Arc::default(),
                coverage: Coverage::Complete,
            };
            mailboxes.publish(mirror, published, Some((order.clone(), Verdict::default())));
        };
        mailboxes.open(mirror);
        assert!(!is_done());
        end_round();
        assert!(!is_done());

        // The order must not lapse if this thread stalls.
        mailboxes.all().get_mut(&mirror).unwrap().pending.as_mut().unwrap().until +=
            Duration::from_secs(3600);
        assert_eq!(mailboxes.begin_round(mirror), Some(order.clone()));
        end_round();
        assert!(is_done());
    }

    #[test]
    fn a_late_copy_of_a_call_neither_takes_a_refusal_nor_places_the_order_again() {
        let mailboxes = Mailboxes::default();
        let mirror = Uuid::nil();
        let order = Order { topics: vec![], dry_run: false, accept: vec![] };
        let ask = |id: u64| mailboxes.ask(mirror, Some(order.clone()), Some(id)).unwrap();
        mailboxes.open(mirror);
        assert!(ask(1).is_new_order);
        {
            let mut all = mailboxes.all();
            let pending = all.get_mut(&mirror).unwrap().pending.as_mut().unwrap();
            // The order must not lapse if this thread stalls.
            pending.until += Duration::from_secs(3600);
            pending.verdict.refusal = Some(AcceptError::NotCompared { mirror: "old".to_owned() });
        }
        assert!(ask(1).verdict.refusal.is_none());
        assert!(ask(2).verdict.refusal.is_some());

        for id in [1, 2] {
            assert_eq!(ask(id).verdict.waits, [COMPARING]);
            assert_eq!(mailboxes.begin_round(mirror), None);
        }
        assert!(ask(3).is_new_order);
    }
}
