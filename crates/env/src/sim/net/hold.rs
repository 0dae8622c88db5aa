//! Holds the packets of a single connection, as a firewall or a congested path does.
//!
//! A held request outlives its sender's timeout, and even its sender's process. It can therefore arrive after any change of the cluster.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;

use super::conn::Side;
use super::ctl::{ConnectionInfo, Segment};
use super::state::State;

/// Released packets keep their distances up to this time. The receiver can then act on a request before it sees the sender close.
const SPREAD_MAX: Duration = Duration::from_millis(300);

/// A call of [`super::NetCtl::hold_next`].
pub(super) struct AwaitedWrite {
    pub(super) is_wanted: Box<dyn FnMut(Segment<'_>) -> bool + Send>,
    pub(super) held: oneshot::Sender<ConnectionInfo>,
}

impl State {
    pub(super) fn hold(&mut self, id: u64, side: Side) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.pipes[side].is_blocked = true;
        }
    }

    /// Holds a write of `bufs` that a caller waits for.
    pub(super) fn hold_if_awaited(&mut self, id: u64, side: Side, bufs: &VecDeque<Bytes>) {
        self.awaited_writes.retain(|awaited| !awaited.held.is_closed());
        if self.awaited_writes.is_empty() || self.conns[&id].pipes[side].is_blocked {
            return;
        }

        let connection = self.conns[&id].info(id);
        let bytes = bufs.iter().map(Bytes::as_ref).collect::<Vec<&[u8]>>().concat();
        let segment = || Segment { connection, side, bytes: &bytes };
        let wanted = self.awaited_writes.iter_mut().position(|awaited| (awaited.is_wanted)(segment()));
        if let Some(index) = wanted {
            let sent = self.awaited_writes.remove(index).held.send(connection);
            sent.expect("closed receivers were removed above");
            self.hold(id, side);
        }
    }

    pub(super) fn release_held(&mut self, id: u64) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        for pipe in conn.pipes.iter_mut().filter(|pipe| pipe.is_blocked) {
            pipe.is_blocked = false;
            let Some((first, _)) = pipe.flight.front() else { continue };
            let first = *first;
            for (arrival, _) in &mut pipe.flight {
                let distance = (*arrival - first).min(SPREAD_MAX);
                *arrival = (self.now + distance).max(*arrival);
                pipe.last_arrival = pipe.last_arrival.max(*arrival);
            }
            pipe.stalled = None;
        }

        let (client, server) = conn.route(0);
        self.schedule_delivery(id, 0);
        self.schedule_delivery(id, 1);
        // Acknowledgements and resets may be stuck too.
        self.resume(Some(client), Some(server));
    }
}
