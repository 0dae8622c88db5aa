//! Measures how long messages take to reach a follower's broker, so that leaders do not mistake a slow link
//! for a lost message.
//!
//! A leader that gets no response for 1 s opens a new exchange, and the follower then ignores the messages of
//! the old one. On a slow link, those messages are not lost but queued, in buffers that the sender cannot
//! see. With a fixed timeout, each retry would invalidate the records in transit and add more to the queue.
//!
//! The receiving broker therefore sends transport acks with the number of messages
//! that have arrived on the connection. The sender remembers when it queued each write. The delay is the age
//! of the oldest unconfirmed write, or the transit time that the last transport ack showed, whichever is longer.
//! Leaders extend their timeouts by the part of that delay which exceeds the normal interval between
//! transport acks.
//!
//! Transport acks affect only the timing of retries. They do not say that a record was written, and never advance
//! the high watermark.
//!
//! A transport ack is encoded as a `NotYet` for a partition that cannot exist.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_core::replica::{Body, Message, OpenId};
use norn_env::clock::{Duration, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use norn_protocol::types::{LeaderEpoch, PartitionId, PartitionIndex, TopicId};

use super::{
    IDLE_INTERVAL,
    messages::{Received, encode},
};

/// A write that follows the previous one within this time counts as a part of it.
const RESOLUTION: Duration = Duration::from_millis(50);
/// The maximum number of tracked writes without a transport ack. Later writes are merged into the last one.
const WRITES_MAX: usize = 4096;

/// A transport ack is encoded as a response for a partition that cannot exist.
const NO_PARTITION: PartitionId = PartitionId::new(TopicId::NONE, PartitionIndex(-1));

/// The frame which says how many messages have arrived on this connection. The number wraps.
pub(super) fn transport_ack(messages: u32) -> Bytes {
    let id = OpenId { leader_epoch: LeaderEpoch::NONE, attempt: messages };
    encode(NO_PARTITION, &Message { id, body: Body::NotYet })
}

/// The number in a transport ack; `None` for any other message.
pub(super) fn as_transport_ack(received: &Received) -> Option<u32> {
    (received.partition == NO_PARTITION).then_some(received.message.id.attempt)
}

/// The messages of one connection that have no transport ack yet. The connection's task changes it, and partitions read it.
#[derive(Debug, Default)]
pub(super) struct Transit(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    sent: u32,
    /// For each write, the time at which its oldest message was queued, and the sequence number of its last message.
    writes: VecDeque<(Instant, u32)>,
    /// The longest transit time among the messages of the last transport ack, whose responses may still be pending. It is `None` before
    /// the first transport ack.
    last_transit: Option<Duration>,
}

impl Transit {
    // Locked only for these three calls, never across an await.
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Records a write of messages, of which the oldest was queued at `queued_at`.
    pub fn sent(&self, messages: usize, queued_at: Instant) {
        let state = &mut *self.state();
        state.sent = state.sent.wrapping_add(messages as u32);
        let is_full = state.writes.len() >= WRITES_MAX;
        match state.writes.back_mut() {
            Some((at, last)) if is_full || queued_at < *at + RESOLUTION => *last = state.sent,
            _ => state.writes.push_back((queued_at, state.sent)),
        }
    }

    /// Records a transport ack. `messages` is the number of messages that have arrived on this connection.
    pub fn arrived(&self, messages: u32, now: Instant) {
        let mut state = self.state();
        let oldest = state.writes.front().map(|(at, _)| *at);
        let before = state.writes.len();
        while let Some(&(_, last)) = state.writes.front() {
            // The numbers wrap, so the sign of their difference orders them.
            let has_arrived = messages.wrapping_sub(last) as i32 >= 0;
            if !has_arrived {
                break;
            }
            state.writes.pop_front();
        }
        let confirms_write = state.writes.len() < before;
        let arrived_from = if confirms_write { oldest.unwrap_or(now) } else { now };
        state.last_transit = Some(now.saturating_duration_since(arrived_from));
    }

    /// Returns how much longer a message currently takes than on an uncongested link, where its transport ack arrives within
    /// [`IDLE_INTERVAL`].
    pub fn delay(&self, now: Instant) -> Duration {
        let state = self.state();
        let Some(last_transit) = state.last_transit else { return Duration::ZERO };
        let oldest = state.writes.front().map_or(now, |(at, _)| *at);
        now.saturating_duration_since(oldest).max(last_transit).saturating_sub(IDLE_INTERVAL + RESOLUTION)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::messages::decode, *};

    const SECOND: Duration = Duration::from_secs(1);
    const FREE: Duration = Duration::from_millis(550);

    #[test]
    fn the_delay_is_that_of_the_oldest_message_until_the_transport_ack_after_its_own() {
        let transit = Transit::default();
        let start = norn_env::clock::now();
        // The count wraps between the two writes.
        transit.state().sent = u32::MAX - 2;
        transit.sent(2, start);
        transit.sent(3, start + 4 * SECOND);
        transit.arrived(u32::MAX - 1, start + 5 * SECOND);
        assert_eq!(transit.delay(start + 5 * SECOND), 5 * SECOND - FREE);
        transit.arrived(u32::MAX, start + 6 * SECOND);
        assert_eq!(transit.delay(start + 7 * SECOND), 6 * SECOND - FREE);
        transit.arrived(1, start + 7 * SECOND);
        assert_eq!(transit.delay(start + 7 * SECOND), 3 * SECOND - FREE);
        transit.arrived(2, start + 8 * SECOND);
        transit.arrived(2, start + 9 * SECOND);
        assert_eq!(transit.delay(start + 99 * SECOND), Duration::ZERO);
    }

    #[test]
    fn a_broker_that_sends_no_transport_acks_delays_nothing_and_costs_little() {
        let transit = Transit::default();
        let start = norn_env::clock::now();
        for second in 0..10_000 {
            transit.sent(1, start + second * SECOND);
        }
        assert_eq!(transit.delay(start + 10_000 * SECOND), Duration::ZERO);
        assert_eq!(transit.state().writes.len(), WRITES_MAX);
    }

    #[test]
    fn a_transport_ack_is_a_message_of_a_known_kind() {
        assert_eq!(as_transport_ack(&decode(transport_ack(u32::MAX)).unwrap()), Some(u32::MAX));
    }
}
