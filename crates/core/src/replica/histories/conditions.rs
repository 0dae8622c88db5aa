//! The conditions under which a running replica works: disks that hang, fill up or fail reads, operations that occupy the log,
//! repairs, compaction, handovers and delayed connections.

use std::time::{Duration, Instant};

use norn_protocol::types::{LeaderEpoch, Offset};

use super::world::World;
use crate::replica::{Event, Handover, Headroom, Replica};

/// What a node has told its replica. A new replica starts with the default.
#[derive(Debug, Default)]
pub(super) struct Conditions {
    pub operation: Option<Operation>,
    pub headroom: Headroom,
    dir_hung_since: Option<Instant>,
    /// The offset of the committed record that is being repaired.
    repairing: Option<Offset>,
    /// The last epoch in which the replica resigned without naming a successor.
    pub resigned_in: Option<LeaderEpoch>,
}

/// An operation other than a write. It ends when the disk responds, and writes wait for it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    began: Instant,
    /// The new log start, if the operation discards records that the object store has.
    discards_before: Option<Offset>,
}

impl World {
    /// Now and then changes one condition of one node.
    pub fn maybe_change_conditions(&mut self) -> Result<(), String> {
        // Few histories have a repair, and a crash soon ends it. So it continues however seldom the other conditions change.
        if let Some(at) = self.nodes.iter().position(|node| node.conditions.repairing.is_some())
            && self.dice.one_in(20)
        {
            return self.continue_repair(at);
        }
        if !self.dice.one_in(self.conditions_one_in) {
            return Ok(());
        }

        let at = self.dice.index(self.nodes.len());
        let other = self.nodes[self.dice.index(self.nodes.len())].id;
        if self.nodes[at].replica.is_none() {
            return Ok(());
        }
        match self.dice.below(12) {
            0..3 => self.begin_operation(at),
            3 => self.hang_dir(at),
            4 if self.dice.one_in(2) => self.event(at, Event::ReadHangs),
            4 => self.event(at, Event::ReadFailed),
            5 => self.event(at, Event::ReplicationStalled { follower: other }),
            6 | 7 => {
                let levels = [Headroom::Enough, Headroom::Enough, Headroom::Low, Headroom::Exhausted];
                let headroom = levels[self.dice.index(levels.len())];
                self.set_headroom(at, headroom)
            }
            8 => self.hand_over(at),
            9 => {
                let delay = Duration::from_millis(self.dice.below(2000));
                self.event(at, Event::LinkDelayed { node: other, delay })
            }
            _ => self.clean(at),
        }
    }

    /// A time within the next `ms` milliseconds.
    pub fn within(&mut self, ms: u64) -> Instant {
        self.now() + Duration::from_millis(self.dice.below(ms))
    }

    fn begin_operation(&mut self, at: usize) -> Result<(), String> {
        let began = self.now();
        let node = &mut self.nodes[at];
        let Some(replica) = &node.replica else { return Ok(()) };
        if node.is_busy() || node.has_failed {
            return Ok(());
        }

        let discards = replica.leads_in().is_some() && self.dice.one_in(3);
        let discards_before = discards.then_some(replica.bounds().high_watermark);
        node.conditions.operation = Some(Operation { began, discards_before });
        if self.dice.one_in(2) {
            node.hangs_until = self.now_ms + self.dice.below(1500);
        }
        if let Some(start) = discards_before {
            self.check.deleting = self.check.deleting.max(start.0);
            self.event(at, Event::DiscardStarted { start })?;
        }
        self.event(at, Event::OperationStarted)
    }

    pub fn end_operation(&mut self, at: usize, operation: Operation) -> Result<(), String> {
        self.event(at, Event::OperationEnded)?;
        let Some(start) = operation.discards_before else { return Ok(()) };

        // If a reset to an earlier offset waits for this operation, it removes the records anyway.
        let node = &mut self.nodes[at];
        if node.replica.as_ref().is_some_and(|replica| start <= replica.bounds().end) {
            node.disk.delete_before(start.0);
        }
        self.event(at, Event::LogStartMoved { start })
    }

    fn hang_dir(&mut self, at: usize) -> Result<(), String> {
        let now = self.now();
        let node = &mut self.nodes[at];
        if !node.is_busy() || node.disk_responds(self.now_ms) {
            return Ok(());
        }
        node.conditions.dir_hung_since.get_or_insert(now);
        self.event(at, Event::DirectoryHung(true))
    }

    pub fn end_dir_hang(&mut self, at: usize) -> Result<(), String> {
        if self.nodes[at].conditions.dir_hung_since.take().is_none() {
            return Ok(());
        }
        self.event(at, Event::DirectoryHung(false))
    }

    /// Checks a node that has no tick due. If it leads with a stalled disk, and another replica is in sync, it has resigned.
    pub fn check_stalled_leader(&mut self, at: usize) -> Result<(), String> {
        let node = &self.nodes[at];
        let Some(replica) = &node.replica else { return Ok(()) };
        let Some(epoch) = replica.leads_in() else { return Ok(()) };
        let is_overdue = |operation: Operation| operation.began + self.settings.write_time_max <= self.now();
        let has_hung_long = |since: Instant| since + Duration::from_secs(1) <= self.now();
        let is_write_overdue =
            replica.is_writing() && node.conditions.dir_hung_since.is_some_and(has_hung_long);
        let is_stalled = is_write_overdue || node.conditions.operation.is_some_and(is_overdue);
        let has_successor = replica.partition().is_some_and(|partition| partition.isr.len() > 1);
        if !is_stalled || !has_successor {
            return Ok(());
        }

        if node.conditions.resigned_in != Some(epoch) {
            return Err(format!(
                "disk-health: node {} leads with a stalled disk, and has not resigned",
                node.id
            ));
        }
        self.totals.stalled_leaders += 1;
        Ok(())
    }

    pub fn set_headroom(&mut self, at: usize, headroom: Headroom) -> Result<(), String> {
        self.nodes[at].conditions.headroom = headroom;
        self.event(at, Event::HeadroomMeasured(headroom))
    }

    fn hand_over(&mut self, at: usize) -> Result<(), String> {
        let until = self.within(1000);
        let handover = match self.dice.below(3) {
            _ if self.nodes[at].is_shutting_down => Handover::ShutdownTimedOut,
            0 => Handover::Preferred { until },
            1 => Handover::AnyInSync { until },
            _ => Handover::WithoutController { until },
        };
        self.event(at, Event::HandOver(handover))
    }

    /// The cleaner passes over all committed records.
    fn clean(&mut self, at: usize) -> Result<(), String> {
        let node = &self.nodes[at];
        let Some(replica) = &node.replica else { return Ok(()) };
        let offset = replica.bounds().high_watermark;
        if node.is_busy() || node.has_failed || offset <= replica.cleaned().offset {
            return Ok(());
        }
        self.event(at, Event::Cleaned { offset, sparse_end: offset })
    }

    /// A replica that has just started, and that cannot be elected, may find that it has lost a committed record.
    pub fn maybe_begin_repair(&mut self, at: usize) -> Result<(), String> {
        let node = &mut self.nodes[at];
        let is_electable = self.cluster.partition().is_electable(node.id);
        let committed = node.disk.end().min(self.check.committed.len() as i64) - node.disk.start;
        if self.is_healing || is_electable || self.cluster.eligible.contains(&node.id) || committed <= 0 {
            return Ok(());
        }
        if !self.dice.one_in(3) {
            return Ok(());
        }

        let lost = node.disk.start + self.dice.below(committed as u64) as i64;
        node.conditions.repairing = Some(Offset(lost));
        self.event(at, Event::Repairing(true))
    }

    /// The repair ends, or fails in place. The replica then copies its records again.
    fn continue_repair(&mut self, at: usize) -> Result<(), String> {
        let node = &self.nodes[at];
        let Some(from) = node.conditions.repairing else { return Ok(()) };
        let is_deleted = node.replica.as_ref().map(Replica::bounds).is_some_and(|bounds| from < bounds.start);
        if is_deleted || self.dice.one_in(3) {
            return self.end_repair(at);
        }
        if node.is_busy() {
            return Ok(());
        }
        self.totals.failed_repairs += 1;
        self.event(at, Event::RepairFailed { from })
    }

    pub fn end_repair(&mut self, at: usize) -> Result<(), String> {
        match self.nodes[at].conditions.repairing.take() {
            Some(_) => self.event(at, Event::Repairing(false)),
            None => Ok(()),
        }
    }
}
