//! Tracks the readers that requested an entry during its load, and whether one of them would read it immediately.

use std::sync::{Arc, Weak};

use norn_env::clock::{Duration, Instant};

use crate::partition::ReadySet;

/// How long a new chunk is protected for the request that was woken by its load.
pub(super) const OFFERED_FOR: Duration = Duration::from_millis(100);
/// A request that is still unanswered after this time is considered to be waiting for records.
const WAITS_AFTER: Duration = Duration::from_millis(50);
/// A reader counts as fast after this many consecutive requests, each within [`OFFERED_FOR`] of the previous one.
const QUICK_REQUESTS: u32 = 4;

/// A token that lives until a request is answered. The request's [`ReadySet`] may belong to a fetch session, and live longer.
#[derive(Default)]
pub struct OpenRequest(Arc<()>);

/// A reader whose slot is added to its set when a load ends.
pub(super) struct Waiter {
    set: Weak<ReadySet>,
    slot: u32,
    /// The reader's open request. If `None`, the reader counts as waiting for as long as its set exists.
    request: Option<Weak<()>>,
}

impl Waiter {
    pub fn new(set: &Arc<ReadySet>, slot: u32) -> Waiter {
        Waiter { set: Arc::downgrade(set), slot, request: None }
    }

    pub fn during(self, request: &OpenRequest) -> Waiter {
        Waiter { request: Some(Arc::downgrade(&request.0)), ..self }
    }

    fn exists(&self) -> bool {
        self.set.strong_count() > 0
    }

    fn is_waiting(&self) -> bool {
        self.exists() && self.request.as_ref().is_none_or(|request| request.strong_count() > 0)
    }
}

#[derive(Default)]
pub(super) struct Waiters {
    all: Vec<Waiter>,
    requested_at: Option<Instant>,
    quick_requests: u32,
}

impl Waiters {
    pub fn add(&mut self, waiter: Waiter, now: Instant) {
        let is_quick = self.requested_at.is_some_and(|at| now < at + OFFERED_FOR);
        self.quick_requests = if is_quick { self.quick_requests.saturating_add(1) } else { 0 };
        self.requested_at = Some(now);
        self.all
            .retain(|other| other.exists() && !(other.set.ptr_eq(&waiter.set) && other.slot == waiter.slot));
        self.all.push(waiter);
    }

    /// Returns when a reader last wanted the entry. The entry's protection is measured from that time, because the reader may
    /// have disconnected. Otherwise that reader's queued loads would fill the cache again and again.
    pub fn wanted_at(&self, now: Instant) -> Option<Instant> {
        if self.all.iter().any(Waiter::exists) { Some(now) } else { self.requested_at }
    }

    /// Returns whether a reader would read the entry during its brief initial protection.
    pub fn has_fast_reader(&self, now: Instant) -> bool {
        let Some(requested_at) = self.requested_at else { return false };
        let waits = requested_at + WAITS_AFTER <= now && self.all.iter().any(Waiter::is_waiting);
        let asks_often = self.quick_requests >= QUICK_REQUESTS && now < requested_at + OFFERED_FOR;
        waits || asks_often
    }

    pub fn wake(&self) {
        for waiter in &self.all {
            if let Some(set) = waiter.set.upgrade() {
                set.add(waiter.slot);
            }
        }
    }
}
