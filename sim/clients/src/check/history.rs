//! Records the events of all clients, in order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_env::clock::{self, Instant};
use norn_env::sync::{Mutex, MutexGuard};

use super::event::{Event, Span};
use crate::client::LatestResponses;

/// The events of one run. Clones share them. No simulated node owns them, so they survive crashes.
#[derive(Clone)]
pub struct History {
    began: Instant,
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    events: Vec<Event>,
    /// The counter for the ids of operations and commits.
    next_id: u64,
    responses: LatestResponses,
}

impl History {
    /// Creates an empty history that starts now.
    pub fn new() -> Self {
        Self { began: clock::now(), inner: Arc::default() }
    }

    /// Time since the start of the history.
    pub fn now(&self) -> Duration {
        clock::now().saturating_duration_since(self.began)
    }

    /// The span of a request sent at `sent` whose response arrives now.
    pub fn since(&self, sent: Duration) -> Span {
        Span { sent, done: self.now() }
    }

    /// Appends an event.
    pub fn record(&self, event: Event) {
        self.lock().events.push(event);
    }

    /// Stores the client's latest response for this API, so that the report of an overdue operation can show its error.
    pub(crate) fn note_response(&self, client: u32, key: i16, version: i16, frame: Bytes) {
        self.lock().responses.note(client, key, version, frame, self.now());
    }

    /// Returns a new unique number.
    pub fn next_id(&self) -> u64 {
        let mut inner = self.lock();
        inner.next_id += 1;
        inner.next_id
    }

    /// Starts an operation that must finish. It finishes when the guard is dropped, which includes a crash of its client.
    pub fn begin(&self, client: u32, what: impl Into<String>) -> OpGuard {
        let op = self.next_id();
        self.record(Event::OpBegan { op, client, what: what.into(), at: self.now() });
        OpGuard { history: self.clone(), op }
    }

    /// Records all unfinished operations as overdue. The wait-for report is the same for all, so only the first event carries it.
    pub fn record_overdue(&self, mut waits: Vec<String>) {
        let mut open = BTreeMap::new();
        for event in &self.lock().events {
            match event {
                Event::OpBegan { op, client, .. } => drop(open.insert(*op, *client)),
                Event::OpEnded { op } => drop(open.remove(op)),
                _ => {}
            }
        }
        for (op, client) in open {
            let errors = self.lock().responses.errors(client);
            self.record(Event::OpOverdue { op, at: self.now(), waits: std::mem::take(&mut waits), errors });
        }
    }

    /// Records a change of a topic's configuration, to a value or back to the default, and returns its number.
    pub fn set_setting(&self, topic: &str, name: &str, value: Option<String>) -> u64 {
        let change = self.next_id();
        let topic = topic.into();
        let name = name.to_owned();
        self.record(Event::SettingSent { change, topic, name, value, at: self.now() });
        change
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }

    /// Passes all events to `read`.
    pub fn with<T>(&self, read: impl FnOnce(&[Event]) -> T) -> T {
        read(&self.lock().events)
    }
}

impl Default for History {
    fn default() -> Self {
        Self::new()
    }
}

/// The guard of an operation that must finish. Dropping it records the end of the operation.
#[must_use = "the operation ends with its guard"]
pub struct OpGuard {
    history: History,
    op: u64,
}

impl Drop for OpGuard {
    fn drop(&mut self) {
        self.history.record(Event::OpEnded { op: self.op });
    }
}
