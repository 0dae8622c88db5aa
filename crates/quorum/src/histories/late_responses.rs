//! A read on a deposed leader, for which heartbeat responses from before its deposition are still in transit.

use super::world::{Envelope, World};
use crate::core::Event;
use raft::eraftpb::MessageType::{self, MsgHeartbeat, MsgHeartbeatResponse, MsgReadIndex};

impl World {
    /// Takes the messages of this type out of the network that a node has sent.
    fn intercept(&mut self, from: usize, kind: MessageType) -> Vec<Envelope> {
        let from = self.nodes[from].id;
        let is_wanted =
            |envelope: &Envelope| (envelope.message.from, envelope.message.get_msg_type()) == (from, kind);
        let (wanted, others) = std::mem::take(&mut self.in_transit).into_iter().partition(is_wanted);
        self.in_transit = others;
        wanted
    }

    fn release(&mut self, envelopes: Vec<Envelope>) -> Result<(), String> {
        assert!(!envelopes.is_empty(), "the history needs these messages");
        envelopes.into_iter().try_for_each(|envelope| self.arrive(envelope))
    }

    /// A follower repeats a read that the leader has confirmed meanwhile. The repetition, and the other follower's response for the
    /// first transmission, reach the leader after its successor has committed commands, and after a read of its own.
    fn read_before_late_messages(&mut self) -> Result<(), String> {
        let leader = self.first_leader()?;
        (0..5).try_for_each(|_| self.round())?;
        let reader = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        self.read(reader, 100)?;
        let request = self.intercept(reader, MsgReadIndex);
        self.release(request)?;
        let heartbeats = self.intercept(leader, MsgHeartbeat);
        self.release(heartbeats)?;
        let [prompt, late] = [reader, other].map(|from| self.intercept(from, MsgHeartbeatResponse));
        self.release(prompt)?;
        (0..2).try_for_each(|_| self.event(reader, Event::Tick))?;
        let repetition = self.intercept(reader, MsgReadIndex);

        let suspended = self.nodes[leader].core.take();
        let answered = self.totals.answered;
        for _ in 0..100 {
            [reader, other].into_iter().try_for_each(|at| self.propose(at, None))?;
            self.round()?;
        }
        assert!(self.totals.answered > answered, "the successor commits");
        self.nodes[leader].core = suspended;
        self.read(leader, 100)?;
        self.release(repetition)?;
        self.release(late)
    }
}

#[test]
fn a_late_response_for_a_repeated_read_confirms_no_other_read() {
    for mut world in (1..20).map(World::new).filter(|world| world.size() == 3) {
        assert_eq!(world.read_before_late_messages(), Ok(()));
    }
}
