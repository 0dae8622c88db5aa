//! Where a supervisor leaves its last report, and finds the promotion that an operator asks for. No command waits for a round.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::mirror::status::Report;
use norn_env::{
    budget::Budget,
    clock::{self, Duration, Instant},
    sync::{Mutex, MutexGuard},
};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use uuid::Uuid;

/// An order lapses unless it is repeated within this time, so that an interrupted command leaves nothing behind.
const ORDER_LASTS: Duration = Duration::from_secs(3);

/// A request for a planned promotion.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Order {
    /// Empty for all.
    pub topics: Vec<String>,
    pub dry_run: bool,
}

/// The answer to a command.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Reply {
    pub report: Report,
    /// What the command's order waits for.
    pub waits: Vec<String>,
    pub is_new_order: bool,
}

struct Pending {
    order: Order,
    until: Instant,
    waits: Vec<String>,
}

#[derive(Default)]
struct Mailbox {
    report: Report,
    contact_at: Option<Instant>,
    pending: Option<Pending>,
    ordered: Arc<Notify>,
}

/// The mailboxes of the mirrors that this broker supervises, by their ids.
pub(crate) struct Mailboxes {
    /// Never locked across an await.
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

    /// The result is notified of each new order.
    pub(super) fn open(&self, mirror: Uuid) -> Arc<Notify> {
        self.all().entry(mirror).or_default().ordered.clone()
    }

    pub(super) fn close(&self, mirror: Uuid) {
        self.all().remove(&mirror);
    }

    /// `None` unless this broker supervises the mirror.
    pub(super) fn ask(&self, mirror: Uuid, order: Option<Order>) -> Option<Reply> {
        let mut all = self.all();
        let now = clock::now();
        let mailbox = all.get_mut(&mirror)?;
        let last_contact_ms =
            mailbox.contact_at.map(|at| now.saturating_duration_since(at).as_millis() as u64);
        let report = Report { last_contact_ms, ..mailbox.report.clone() };
        let Some(order) = order else { return Some(Reply { report, ..Reply::default() }) };
        mailbox.pending.take_if(|pending| pending.until <= now);

        let is_new_order = mailbox.pending.is_none();
        let pending = mailbox.pending.get_or_insert_with(|| {
            mailbox.ordered.notify_one();
            Pending {
                order: order.clone(),
                until: now,
                waits: vec!["the topics are compared with the source".to_owned()],
            }
        });
        if pending.order != order {
            let waits = vec!["another promotion of this mirror is under way".to_owned()];
            return Some(Reply { report, waits, is_new_order });
        }
        pending.until = now + ORDER_LASTS;

        let waits = pending.waits.clone();
        mailbox.pending.take_if(|pending| pending.waits.is_empty());
        Some(Reply { report, waits, is_new_order })
    }

    pub(super) fn order(&self, mirror: Uuid) -> Option<Order> {
        let all = self.all();
        let pending = all.get(&mirror)?.pending.as_ref()?;
        (clock::now() < pending.until).then(|| pending.order.clone())
    }

    /// `waits` is the outcome of the order with which the round has begun.
    pub(super) fn publish(
        &self,
        mirror: Uuid,
        report: Report,
        contact_at: Option<Instant>,
        waits: Option<(Order, Vec<String>)>,
    ) {
        let mut all = self.all();
        let Some(mailbox) = all.get_mut(&mirror) else { return };
        mailbox.report = report;
        mailbox.contact_at = contact_at;
        match (&mut mailbox.pending, waits) {
            (Some(pending), Some((order, waits))) if pending.order == order => pending.waits = waits,
            _ => {}
        }
    }
}
