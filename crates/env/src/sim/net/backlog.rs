//! Tells when the network has delivered what a fault has held back.

use std::time::Instant;

use super::events::Event;
use super::state::State;

impl State {
    /// When all packets that are in transit now will have arrived. `None` while some wait for a link or a host.
    pub(super) fn drained_by(&self) -> Option<Instant> {
        let mut pipes = self.conns.values().flat_map(|conn| &conn.pipes);
        let last_piece = pipes.try_fold(self.now, |latest, pipe| {
            let arrival = pipe.flight.back().map_or(latest, |(at, _)| *at);
            pipe.stalled.is_none().then_some(latest.max(arrival))
        })?;
        let mut packets = self.events.iter().filter(|(_, event)| !matches!(event, Event::GiveUp { .. }));
        Some(packets.next_back().map_or(last_piece, |((at, _), _)| last_piece.max(*at)))
    }
}
