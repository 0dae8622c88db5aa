//! Computes when the network will have delivered the packets that a fault has delayed.

use std::time::Instant;

use super::conn::Conn;
use super::events::Event;
use super::state::State;

impl State {
    /// When all packets that are in transit now will have arrived. `None` while some wait for a link or a host.
    /// The connections of the `ignored` hosts do not count.
    pub(super) fn drained_by(&self, ignored: &[u64]) -> Option<Instant> {
        let counts = |conn: &Conn| conn.ends.iter().all(|end| !ignored.contains(&end.node));
        let mut last_piece = self.now;
        for pipe in self.conns.values().filter(|conn| counts(conn)).flat_map(|conn| &conn.pipes) {
            if pipe.stalled.is_some() {
                return None;
            }
            if let Some((arrival, _)) = pipe.flight.back() {
                last_piece = last_piece.max(*arrival);
            }
        }

        let mut packets = self.events.iter().filter(|(_, event)| match event {
            Event::Deliver { id, .. } | Event::Ack { id, .. } | Event::Reset { id, .. } => {
                self.conns.get(id).is_none_or(counts)
            }
            Event::GiveUp { .. } => false,
        });
        Some(packets.next_back().map_or(last_piece, |((at, _), _)| last_piece.max(*at)))
    }
}
