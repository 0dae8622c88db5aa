//! What happens to whole nodes: crashes, shutdowns, starts, failed disks, sessions that end.

use super::conditions::Conditions;
use super::disk::Disk;
use super::node::Node;
use super::world::World;
use crate::controller::{Registration, Request};
use crate::metadata::FlushMode;
use crate::replica::{Cleaned, Event, Handover, Replica};

impl World {
    /// The process of a node ends. A process that is killed leaves what it has written; a loss of power does not.
    pub fn crash(&mut self, at: usize, is_counted: bool) -> Result<(), String> {
        let is_async = self.settings.flush_mode == FlushMode::Async;
        let node = &mut self.nodes[at];
        if node.replica.take().is_none() {
            return Ok(());
        }
        self.totals.crashes += u64::from(is_counted);

        let has_power = is_async || (!node.has_failed && self.dice.one_in(3));
        node.disk.crash(!has_power, &mut self.dice);
        node.producing = None;
        node.has_failed = false;
        node.hangs_until = 0;
        node.is_shutting_down = false;
        node.slots.clear();
        node.conditions = Conditions::default();
        self.note(|_| format!("node {} crashes", at + 1));
        for other in 0..self.nodes.len() {
            self.link(at, other).clear();
            self.close(other, at)?;
        }
        Ok(())
    }

    /// A node starts, now and then with an empty disk, if another one has every committed record.
    pub fn start_node(&mut self, at: usize) -> Result<(), String> {
        let mut complete = self.cluster.partition().isr.iter().chain(&self.cluster.eligible);
        let is_async = self.settings.flush_mode == FlushMode::Async;
        let is_spared = complete.any(|member| *member != self.nodes[at].id);
        let is_first = self.nodes[at].incarnation == 0;
        let can_lose = is_spared && !is_first && !self.is_healing;
        let is_wiped = can_lose && self.dice.one_in(self.wiped_one_in);
        if !is_first && self.dice.one_in(6) {
            self.totals.late_registrations += 1;
            self.register_late(at);
        }

        let node = &mut self.nodes[at];
        if is_wiped {
            self.totals.wiped += 1;
            node.disk_number += 1;
            node.disk = Disk::default();
        }

        // Decided only here, since another replica may have been lost while this one was down.
        let has_lost_power = is_async && can_lose && !is_wiped && self.dice.one_in(3);
        let node = &mut self.nodes[at];
        if has_lost_power {
            self.totals.unsynced_losses += 1;
            node.disk.lose_unsynced(&mut self.dice);
        }
        node.incarnation += 1;
        node.has_resigned = false;
        if is_first {
            // The cluster was bootstrapped with it.
            node.broker_epoch = self.cluster.broker_epoch(node.id);
        } else {
            let registration = self.cluster.registration(node.id, node.incarnation, node.disk_number);
            let lost_unsynced = has_lost_power.then_some(FlushMode::Async);
            node.broker_epoch = self.cluster.register(Registration { lost_unsynced, ..registration });
            // A move may have placed the replica in the other directory, while this one had failed.
            if is_wiped || self.has_moves {
                self.cluster.assign_directory(node.id, node.disk_number);
            }
            self.cluster.unfence(node.id, node.broker_epoch);
        }
        if is_wiped || has_lost_power {
            self.cluster.eligible.remove(&node.id);
        }

        let cleaned = node.disk.cleaned.unwrap_or(Cleaned::NONE);
        let replica = Replica::new(node.id, self.settings, node.disk.open())
            .with_cleaned(cleaned)
            .with_high_watermark_delay(self.high_watermark_delay);
        node.high_watermark = replica.bounds().high_watermark.0;
        node.replica = Some(replica);

        // No state from before its own registration.
        node.next_image = self.cluster.images.len() - 1;
        node.first_image = node.next_image;
        self.note(|world| {
            format!("node {} starts, wiped: {is_wiped}: {:?}", at + 1, world.cluster.partition())
        });
        self.maybe_begin_repair(at)
    }

    /// A node begins a controlled shutdown, and runs on for a while. It keeps only a leadership that nobody can take over.
    pub fn begin_shutdown(&mut self, at: usize) -> Result<(), String> {
        let Node { id, broker_epoch, .. } = self.nodes[at];
        self.totals.shutdowns += 1;
        self.nodes[at].is_shutting_down = true;
        self.note(|_| format!("node {id} shuts down"));
        let waits_until = self.within(1000);
        self.event(at, Event::HandOver(Handover::Shutdown { waits_until }))?;
        self.cluster.ask(Request::BeginShutdown { node: id, broker_epoch, fence: false });
        let partition = self.cluster.partition();
        if partition.leader == Some(id) && partition.isr.len() > 1 {
            Err(format!("liveness: node {id} shuts down and leads, though others are in sync"))
        } else {
            Ok(())
        }
    }

    pub fn fail_storage(&mut self, at: usize) -> Result<(), String> {
        self.totals.failures += 1;
        self.nodes[at].has_failed = true;
        self.nodes[at].producing = None;
        if self.dice.one_in(2) {
            self.cluster.lose_disk(self.nodes[at].id, self.nodes[at].broker_epoch);
        }
        self.event(at, Event::StorageFailed)
    }

    /// The controller loses sight of a node, or sees it again.
    pub fn change_session(&mut self, at: usize) -> Result<(), String> {
        let Node { id, broker_epoch, .. } = self.nodes[at];
        if !self.cluster.is_fenced(id) {
            self.cluster.fence(id);
            self.nodes[at].has_resigned = false;
        } else if self.nodes[at].replica.is_some() {
            self.cluster.unfence(id, broker_epoch);
        }
        Ok(())
    }
}
