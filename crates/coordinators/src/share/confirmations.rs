//! The acknowledgements that are applied in memory, and whose replies wait for the state to be written.

use std::collections::VecDeque;

use norn_core::share::{AckError, Acks, WriteNumber, Writes};
use norn_env::clock::Instant;
use norn_node::observation::ShareStep;
use tokio::sync::oneshot;

use super::context::Led;

type Reply = oneshot::Sender<Result<(), AckError>>;

/// The replies that wait for a write, in the order of their writes. Each belongs to a request that still waits, which bounds
/// their number.
#[derive(Default)]
pub(super) struct Confirmations(VecDeque<(WriteNumber, Acks, Reply)>);

impl Confirmations {
    pub fn add(&mut self, write: WriteNumber, acks: Acks, reply: Reply) {
        self.0.retain(|(.., reply)| !reply.is_closed());
        self.0.push_back((write, acks, reply));
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn confirm(&mut self, led: &Led, writes: &Writes, now: Instant) {
        let stored = self.0.partition_point(|(write, ..)| writes.permits_confirmation(*write, now));
        for (_, acks, reply) in self.0.drain(..stored) {
            norn_env::observe!(ShareStep::Confirms { task: led.task(), key: led.key.clone(), acks });
            let _ = reply.send(Ok(()));
        }
    }

    /// Drops all replies. Their outcome is unknown: a write may have succeeded before its retry was rejected.
    pub fn abandon(&mut self) {
        self.0.clear();
    }
}
