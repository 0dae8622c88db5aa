//! The part of a partition's task: passes events to a node's replica, and executes its actions.

use std::collections::VecDeque;

use norn_protocol::types::Offset;

use super::disk::{Record, Write};
use super::node::SlotRequest;
use super::world::World;
use crate::metadata::FlushMode;
use crate::replica::{Action, Event, LogStatus, Replica, Slot};

impl World {
    pub fn event(&mut self, at: usize, event: Event) -> Result<(), String> {
        self.step(at, event, vec![])
    }

    /// Hands an event to a node, unless it is down, and does what the replica says. `arrived`: the records of an Append.
    pub fn step(&mut self, at: usize, event: Event, mut arrived: Vec<Record>) -> Result<(), String> {
        let mut events = VecDeque::from([event]);
        while let Some(event) = events.pop_front() {
            let now = self.now();
            let node = &mut self.nodes[at];
            let Some(replica) = &mut node.replica else { return Ok(()) };
            let mut actions = vec![];
            norn_test_size::trace(|| format!("{} ms: node {}: {event:?}", self.now_ms, at + 1));
            self.drawn.insert((&event).into());
            replica.step(event, now, &mut actions);
            node.disk.cleaned = Some(replica.cleaned());
            for action in actions {
                self.note(|_| format!("    {action:?}"));
                self.perform(at, action, &mut arrived, &mut events)?;
            }

            let node = &mut self.nodes[at];
            let is_synced = node.replica.as_ref().is_some_and(Replica::needs_syncs) && !node.has_failed;
            if is_synced && node.disk.start_flush() {
                events.push_back(Event::FlushStarted);
            }
        }
        if self.dice.one_in(16) { self.check_complete(at) } else { Ok(()) }
    }

    /// A replica has done all that follows from what it knows: nobody waits for the next event.
    fn check_complete(&mut self, at: usize) -> Result<(), String> {
        let now = self.now();
        let unchanged = Event::Configured(self.settings);
        let Some(replica) = &mut self.nodes[at].replica else { return Ok(()) };
        let mut actions = vec![];
        self.drawn.insert((&unchanged).into());
        replica.step(unchanged, now, &mut actions);
        let epochs = replica.epochs();
        if let Some(action) = actions.first() {
            return Err(format!("liveness: node {} has left undone: {action:?}", at + 1));
        }

        // What a failed log has of the last operation is not known before its next start.
        let is_known = !replica.is_writing() && !self.nodes[at].has_failed;
        if !is_known || epochs == self.nodes[at].disk.epochs() {
            Ok(())
        } else {
            Err(format!("log-matching: node {} does not have the epochs {epochs:?}", at + 1))
        }
    }

    fn perform(
        &mut self,
        at: usize,
        action: Action,
        arrived: &mut Vec<Record>,
        events: &mut VecDeque<Event>,
    ) -> Result<(), String> {
        let is_async = self.settings.flush_mode == FlushMode::Async;
        let node = &mut self.nodes[at];
        match action {
            Action::StartEpoch { epoch, .. } => {
                self.totals.leaders += 1;
                self.check.leads((node.id, node.broker_epoch), epoch, &node.disk)?;
            }
            Action::AdvanceHighWatermark(Offset(to)) => {
                self.check.committed(node.id, &node.disk, node.high_watermark, to)?;
                node.high_watermark = to;
                if self.dice.one_in(2) {
                    node.disk.high_watermark = to;
                }
            }
            Action::Respond { slot, result } => self.answered(at, slot, result.ok())?,
            Action::Resign { epoch, log } => {
                node.conditions.resigned_in = Some(epoch);
                self.resign(at, epoch, log, None);
            }
            Action::ResignTo { epoch, successors, .. } => {
                self.resign(at, epoch, LogStatus::Online, Some(successors))
            }
            Action::ReportSlowDisk { .. } | Action::ReportNoSuccessor | Action::GiveUpEligibility => {}
            Action::AppendReceived => {
                let records = std::mem::take(arrived);
                node.disk.writes.push(Write::Append { at: node.disk.end(), records });
            }
            Action::Truncate { lost, .. } | Action::Restart { lost, .. } if lost > 0 && !is_async => {
                return Err(format!("committed-prefix: node {} truncates {lost} committed records", node.id));
            }
            Action::Truncate { end, high_watermark, .. } => {
                self.totals.truncations += 1;
                node.high_watermark = high_watermark.0;
                node.disk.writes.push(Write::Truncate { end: end.0 });
            }
            Action::Restart { start, .. } => {
                self.totals.restarts += 1;
                node.high_watermark = start.0;
                node.disk.writes.push(Write::Restart { start: start.0 });
            }
            Action::Pad { .. } => unreachable!("no history adopts tiered records"),
            Action::DeleteRecords { start } => {
                node.disk.delete_before(start.0);
                events.push_back(Event::LogStartMoved { start });
            }
            Action::TakeOffline(reason) => {
                return Err(format!("committed-prefix: node {}: {reason}", node.id));
            }
            Action::Send { to, message } => self.post(at, (to.0 - 1) as usize, message)?,
            Action::AlterPartition { request: number, leader_epoch, partition_epoch, isr } => {
                self.check_joiners(leader_epoch, &isr)?;
                self.alter_partition(at, number, leader_epoch, partition_epoch, isr);
            }
        }
        Ok(())
    }

    fn answered(&mut self, at: usize, slot: Slot, result: Option<Offset>) -> Result<(), String> {
        let requested = self.nodes[at].slots.remove(&slot.0).ok_or("liveness: a slot was answered twice")?;
        match (requested, result) {
            (SlotRequest::Record { offset, value }, Some(_)) => {
                self.totals.acked += 1;
                self.check.acked(offset, value)
            }
            (SlotRequest::DeleteRecords, Some(Offset(start))) => {
                self.totals.deleted += 1;
                self.check.deleted = self.check.deleted.max(start);
                Ok(())
            }
            (_, None) => Ok(()),
        }
    }
}
