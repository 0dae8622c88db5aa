//! The end of a history: without faults all comes together within a bound.

use super::node::Node;
use super::world::World;
use crate::replica::{Headroom, Replica};

/// Rounds of 20 ms.
const HEAL_ROUNDS: u64 = 500;
/// Rounds in which a follower's disk hangs: it leaves the ISR, and its leader does not open the exchange again yet.
const HUNG_ROUNDS: u64 = 25;

impl World {
    /// Without faults a leader is found, a new record is committed, and all replicas are in sync and equal.
    pub fn heal(&mut self) -> Result<(), String> {
        self.loss = 0;
        self.is_healing = true;
        let absent = self.draw_absent();
        self.note(|_| format!("the faults end; {absent:?} does not return"));
        if let Some(at) = absent {
            self.crash(at, false)?;
            self.cluster.fence(self.nodes[at].id);
        }
        for at in (0..self.nodes.len()).filter(|at| Some(*at) != absent) {
            self.nodes[at].hangs_until = 0;
            if self.nodes[at].needs_restart() {
                self.crash(at, false)?;
            }
            if self.nodes[at].replica.is_none() {
                self.start_node(at)?;
            }
            self.set_headroom(at, Headroom::Enough)?;
            self.end_repair(at)?;
        }

        let acked = self.check.acked;
        for round in 0..HEAL_ROUNDS {
            self.now_ms += 20;
            self.quiet_round(absent)?;
            let has_acked = self.check.acked > acked;
            if !has_acked && round % 8 == 0 {
                (0..self.nodes.len()).try_for_each(|at| self.produce(at))?;
            }
            if has_acked && self.difference(absent).is_none() {
                return Ok(());
            }
        }

        let difference = self.difference(absent);
        let partition = self.cluster.partition();
        let has_acked = self.check.acked > acked;
        Err(format!("liveness: acknowledged a new record: {has_acked}; {difference:?}; {partition:?}"))
    }

    /// In some histories, DeleteRecords then overtakes a follower whose disk hangs, and the partition heals again. Random
    /// steps hardly ever keep an exchange open for that long.
    pub fn overtake_follower(&mut self) -> Result<(), String> {
        let are_all_up = self.nodes.iter().all(|node| node.replica.is_some());
        let leader = self.cluster.partition().leader.map(|leader| (leader.0 - 1) as usize);
        let Some(leader) = leader.filter(|_| are_all_up && self.dice.one_in(16)) else { return Ok(()) };
        let follower = (leader + 1) % self.nodes.len();
        self.nodes[follower].hangs_until = u64::MAX;
        for _ in 0..HUNG_ROUNDS {
            self.now_ms += 20;
            self.produce(leader)?;
            self.quiet_round(None)?;
        }
        self.delete_records(leader)?;
        self.heal()
    }

    /// In some histories, the leader's disk then fills up. Another replica takes over, and the partition heals again.
    pub fn fill_leader(&mut self) -> Result<(), String> {
        let are_all_up = self.nodes.iter().all(|node| node.replica.is_some());
        let partition = self.cluster.partition();
        let Some(leader) = partition.leader else { return Ok(()) };
        if !are_all_up || partition.isr.len() < 2 || !self.dice.one_in(8) {
            return Ok(());
        }

        self.totals.full_leaders += 1;
        let headroom = [Headroom::Low, Headroom::Exhausted][self.dice.index(2)];
        self.set_headroom((leader.0 - 1) as usize, headroom)?;
        for _ in 0..HEAL_ROUNDS {
            self.now_ms += 20;
            self.quiet_round(None)?;
            if self.cluster.partition().leader != Some(leader) {
                return self.heal();
            }
        }
        Err(format!("disk-health: node {leader} leads with a full disk: {:?}", self.cluster.partition()))
    }

    /// One that never returns, where others are enough and one of them has every committed record (KIP-966).
    fn draw_absent(&mut self) -> Option<usize> {
        let others = self.nodes.len() - 1;
        if self.has_moves || others == 0 || others < self.min_isr() || !self.dice.one_in(3) {
            return None;
        }
        let absent = self.dice.index(self.nodes.len());
        // The controller waits for the last member of the ISR after its shutdown, since only that member has all `acks=1` records.
        let id = self.nodes[absent].id;
        if self.cluster.is_shutting_down(id) && self.cluster.partition().isr.contains(&id) {
            return None;
        }

        let mut complete = self.cluster.partition().isr.iter().chain(&self.cluster.eligible);
        complete.any(|node| *node != id).then_some(absent)
    }

    /// Everything that is under way ends.
    fn quiet_round(&mut self, absent: Option<usize>) -> Result<(), String> {
        let count = self.nodes.len();
        for at in (0..count).filter(|at| Some(*at) != absent) {
            let Node { id, broker_epoch, .. } = self.nodes[at];
            if self.cluster.is_fenced(id) {
                self.cluster.unfence(id, broker_epoch);
            }
            (0..count).try_for_each(|other| self.open(at, other))?;
            self.follow_image(at)?;
            self.tick(at)?;
            self.end_write(at)?;
            self.end_flush(at)?;
        }
        self.carry_out_all()?;
        if let Some(at) = absent {
            // A late registration of its last process has begun a session, which ends too.
            self.cluster.fence(self.nodes[at].id);
        }
        for (leader, follower) in (0..count * count).map(|link| (link / count, link % count)) {
            while self.deliver_to_follower(leader, follower, false)? {}
            while self.deliver_to_leader(leader, follower, false)? {}
        }
        Ok(())
    }

    /// In what the replicas differ, or whose is not in sync.
    fn difference(&self, absent: Option<usize>) -> Option<String> {
        let partition = self.cluster.partition();
        if partition.reassignment.is_some() {
            return Some("the move has not ended".to_owned());
        }
        if partition.isr.len() + usize::from(absent.is_some()) < partition.replicas.len() {
            return Some("not all are in sync".to_owned());
        }

        let Some(leader) = partition.leader.map(|leader| (leader.0 - 1) as usize) else {
            return Some("nobody leads".to_owned());
        };
        let differs =
            |at: &usize| partition.replicas.contains(&self.nodes[*at].id) && !self.is_equal(*at, leader);
        let other = (0..self.nodes.len()).filter(|at| Some(*at) != absent).find(differs)?;
        let bounds = |at: usize| self.nodes[at].replica.as_ref().map(Replica::bounds);
        Some(format!(
            "leader {} has {:?}, node {} {:?}",
            leader + 1,
            bounds(leader),
            other + 1,
            bounds(other)
        ))
    }

    /// Whether a replica has what its leader has. It may start later: what an earlier leader deleted without an acknowledgement
    /// of all in sync is deleted on some of them only, as in Kafka.
    fn is_equal(&self, at: usize, leader: usize) -> bool {
        let (Some(own), Some(led)) = (&self.nodes[at].replica, &self.nodes[leader].replica) else {
            return false;
        };
        let own = own.bounds();
        let led = led.bounds();
        let is_start_explained =
            own.start == led.start || (own.start > led.start && own.start.0 <= self.check.deleting);
        let records = |at: usize| self.nodes[at].disk.read(own.start.0, own.end.0);
        is_start_explained
            && led.start.0 >= self.check.deleted
            && (own.high_watermark, own.end) == (led.high_watermark, led.end)
            && records(at) == records(leader)
    }
}
