//! Tells when the network has delivered what a fault has held back.

use std::time::Instant;

use super::events::Event;
use super::state::State;

impl State {
    /// When all packets that are in transit now will have arrived. `None` while some wait for a link or a host.
    pub(super) fn drained_by(&self) -> Option<Instant> {
        let mut last_piece = self.now;
        for pipe in self.conns.values().flat_map(|conn| &conn.pipes) {
            if pipe.stalled.is_some() {
                return None;
            }
            if let Some((arrival, _)) = pipe.flight.back() {
                last_piece = last_piece.max(*arrival);
            }
        }

        let mut packets = self.events.iter().filter(|(_, event)| !matches!(event, Event::GiveUp { .. }));
        Some(packets.next_back().map_or(last_piece, |((at, _), _)| last_piece.max(*at)))
    }
}
