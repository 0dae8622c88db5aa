//! The nodes of a history, what is on its way between them, and the schedule.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{NodeId, Offset};

use super::check::Check;
use super::cluster::{Cluster, InitialClusters, REPLICAS_MAX};
use super::dice::Dice;
use super::disk::{Record, Write};
use super::links::Link;
use super::node::{Node, SlotRequest};
use super::requests::Pending;
use crate::metadata::{FlushMode, Partition, Tier};
use crate::replica::{Acks, Event, Replica, Settings, Slot};

/// Steps with faults.
const CHAOS_STEPS: u64 = 600;

/// Where the kinds of steps end of which some come seldom in a history, so that the others overtake them: faults, connections,
/// images, time, requests to the controller, records, writes and flushes.
const STEP_KINDS: [u64; 7] = [30, 80, 160, 280, 330, 430, 680];

/// Steps of which one comes often in a history: none, a crash, a failed disk, a hanging one, a session, a preferred election,
/// a connection that breaks, and deleted records.
const FREQUENT: [Option<u64>; 9] =
    [None, None, Some(0), Some(5), Some(10), Some(14), Some(23), Some(24), Some(330)];

macro_rules! totals {
    ($($name:ident),*) => {
        /// How often what happened.
        #[derive(Debug, Default)]
        pub(in crate::replica) struct Totals { $(pub $name: u64),* }

        impl Totals {
            pub fn add(&mut self, other: &Totals) {
                $(self.$name += other.$name;)*
            }

            pub fn all_met(&self) -> bool {
                [$(self.$name),*].iter().all(|met| *met > 20)
            }
        }
    };
}
totals!(
    acked,
    crashes,
    shutdowns,
    failures,
    leaders,
    truncations,
    restarts,
    isr_changes,
    rejected_changes,
    unknown_changes,
    deleted,
    wiped,
    late_registrations,
    unsynced_losses,
    moves,
    deleted_replicas,
    stalled_leaders,
    full_leaders,
    failed_repairs
);

/// One history; see the module.
pub(super) struct World {
    pub dice: Dice,
    pub cluster: Cluster,
    pub nodes: Vec<Node>,
    pub links: Vec<Link>,
    pub requests: Vec<Pending>,
    pub check: Check,
    pub settings: Settings,
    pub high_watermark_delay: Duration,
    start: Instant,
    pub now_ms: u64,
    last_value: u64,
    pub is_healing: bool,
    pub has_moves: bool,
    /// Messages lost of a hundred.
    pub loss: u64,
    /// By kind of step.
    seldom: [bool; STEP_KINDS.len() + 1],
    frequent: Option<u64>,
    /// One step in `rounds_one_in` is a round in which all nodes get on.
    rounds_one_in: u64,
    /// One start in `wiped_one_in` finds an empty disk.
    pub wiped_one_in: u64,
    /// One step in `conditions_one_in` changes a node's [conditions](super::conditions).
    pub conditions_one_in: u64,
    /// The kinds of event that a replica has taken.
    pub drawn: BTreeSet<&'static str>,
    pub totals: Totals,
    pub digest: u64,
}

impl World {
    pub fn new(seed: u64, initial: &InitialClusters) -> World {
        let mut dice = Dice::new(seed);
        let count = [1, 2, 3, 3, 3, 3, REPLICAS_MAX][dice.index(7)];
        let min_isr = 1 + dice.index(2);
        let flush_mode = if dice.one_in(8) { FlushMode::Async } else { FlushMode::Sync };
        let mut settings = Settings::new(flush_mode, min_isr);
        settings.lag_time_max = Duration::from_millis(300);
        settings.write_time_max = Duration::from_millis(600);

        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let start = Instant::now();
        World {
            cluster: Cluster::new(initial, count, min_isr),
            nodes: (1..=count as i32).map(|id| Node::new(NodeId(id), dice.one_in(5))).collect(),
            links: (0..count * count).map(|_| Link::new(dice.one_in(5))).collect(),
            requests: vec![],
            check: Check::default(),
            settings,
            high_watermark_delay: Duration::from_millis(if seed.is_multiple_of(2) { 0 } else { 20 }),
            start,
            now_ms: 0,
            last_value: 0,
            is_healing: false,
            has_moves: false,
            loss: [0, 0, 2, 10][dice.index(4)],
            seldom: std::array::from_fn(|kind| kind > 0 && dice.one_in(5)),
            frequent: FREQUENT[dice.index(FREQUENT.len())],
            wiped_one_in: [2, 6][dice.index(2)],
            rounds_one_in: [4, 10, 30][dice.index(3)],
            conditions_one_in: [8, 40, 400][dice.index(3)],
            drawn: BTreeSet::new(),
            totals: Totals::default(),
            digest: 0,
            dice,
        }
    }

    /// Runs the history; the error names what was violated.
    pub fn run(&mut self) -> Result<(), String> {
        (0..self.nodes.len()).try_for_each(|at| self.start_node(at))?;
        for _ in 0..CHAOS_STEPS {
            self.maybe_move();
            self.maybe_change_conditions()?;
            self.chaos()?;
            self.cluster.check()?;
            self.check_candidates()?;
        }
        self.heal()?;
        self.overtake_follower()?;
        self.fill_leader()
    }

    /// Whoever the controller may elect has every committed record, whatever happens next.
    fn check_candidates(&self) -> Result<(), String> {
        let is_async = self.settings.flush_mode == FlushMode::Async;
        let partition = self.cluster.partition();
        let mut candidates = partition.isr.iter().chain(&partition.elr).map(|node| (node.0 - 1) as usize);
        candidates.try_for_each(|at| {
            let disk = &self.nodes[at].disk;
            if !disk.has_all(&self.check.committed, is_async) {
                return Err(format!("committed-prefix: node {} may be elected and lacks records", at + 1));
            }
            if disk.start < self.check.deleted {
                Err(format!("log-start: node {} may be elected and has deleted records", at + 1))
            } else {
                Ok(())
            }
        })
    }

    pub fn note(&self, what: impl FnOnce(&World) -> String) {
        norn_test_size::trace(|| format!("{} ms: {}", self.now_ms, what(self)));
    }

    /// How many replicas have to be in sync for records to be committed.
    pub fn min_isr(&self) -> usize {
        self.settings.min_insync_replicas.min(self.nodes.len())
    }

    pub fn now(&self) -> Instant {
        self.start + Duration::from_millis(self.now_ms)
    }

    fn chaos(&mut self) -> Result<(), String> {
        let at = self.dice.index(self.nodes.len());
        let choice = match self.frequent.filter(|_| self.dice.one_in(16)) {
            Some(frequent) => frequent,
            None => self.dice.below(1000),
        };
        self.now_ms += self.dice.below(3);
        if self.dice.one_in(self.rounds_one_in) {
            return self.round();
        }
        self.digest = self.digest.wrapping_mul(31).wrapping_add(choice ^ self.now_ms);

        let is_up = self.nodes[at].replica.is_some();
        let kind = STEP_KINDS.partition_point(|end| *end <= choice);
        if self.seldom[kind] && !self.dice.one_in(8) {
            return Ok(());
        }
        match choice {
            0..4 => self.crash(at, true),
            4..5 => (0..self.nodes.len()).try_for_each(|at| self.crash(at, true)),
            5..60 if !is_up => self.start_node(at),
            // Its shutdown ends, or its operator replaces the disk, or the disk only seemed to fail.
            5..60 if self.nodes[at].needs_restart() => self.crash(at, true),
            5..10 => self.fail_storage(at),
            10..14 => {
                self.nodes[at].hangs_until = self.now_ms + self.dice.below(1500);
                Ok(())
            }
            14..21 => self.change_session(at),
            21..22 => self.begin_shutdown(at),
            22..24 => {
                self.cluster.elect_preferred();
                Ok(())
            }
            24..30 => self.disconnect(at),
            30..80 => self.connect(at),
            80..160 if self.nodes[at].is_late && !self.dice.one_in(8) => Ok(()),
            80..160 => self.follow_image(at),
            160..180 => {
                self.now_ms += self.dice.below(300);
                Ok(())
            }
            180..280 => self.tick(at),
            280..330 => self.request(),
            330..335 => self.delete_records(at),
            335..430 => self.produce(at),
            430..560 => self.end_write(at),
            560..680 => self.end_flush(at),
            _ => self.deliver(),
        }
    }

    /// All nodes get on, but for slow connections, late images and disks that hang: without such rounds a history has hardly
    /// any records.
    fn round(&mut self) -> Result<(), String> {
        for at in 0..self.nodes.len() {
            if !self.nodes[at].is_late {
                self.follow_image(at)?;
            }
            self.connect(at)?;
            self.produce(at)?;
            self.end_write(at)?;
            self.end_flush(at)?;
        }
        self.deliver_all()?;
        self.request()
    }

    /// The image of a node gets on, by one state or to the newest.
    pub fn follow_image(&mut self, at: usize) -> Result<(), String> {
        let newest = self.cluster.images.len() - 1;
        let Node { next_image: next, first_image: first, .. } = self.nodes[at];
        if self.dice.one_in(8) && next > first {
            // One that was overtaken.
            let partition = self.cluster.images[first + self.dice.index(next - first)].clone();
            self.event(at, Event::Assigned(partition))?;
        }
        if next > newest {
            return Ok(());
        }

        let next = if self.dice.one_in(3) { newest } else { next };
        self.nodes[at].next_image = next + 1;
        let partition = self.cluster.images[next].clone();
        if !partition.replicas.contains(&self.nodes[at].id) {
            return self.delete_replica(at);
        }
        self.assign(at, partition)
    }

    /// Now and then an election comes with a tier. It has only committed records of the elected log, so that log stays as it is.
    fn assign(&mut self, at: usize, partition: Arc<Partition>) -> Result<(), String> {
        let Some(replica) = &self.nodes[at].replica else { return Ok(()) };
        let is_new_epoch =
            replica.partition().is_none_or(|known| known.leader_epoch < partition.leader_epoch);
        let is_elected = is_new_epoch && partition.leader == Some(self.nodes[at].id);
        if !is_elected || replica.is_writing() || self.dice.one_in(2) {
            return self.event(at, Event::Assigned(partition));
        }

        let tier = Box::new(Tier { end: replica.bounds().high_watermark, ..Tier::default() });
        self.event(at, Event::ElectedWithTier { partition, tier })?;
        if self.nodes[at].replica.as_ref().is_some_and(Replica::is_writing) {
            return Err(format!("committed-prefix: node {} resets a log that continues its tier", at + 1));
        }
        Ok(())
    }

    pub fn tick(&mut self, at: usize) -> Result<(), String> {
        let due = self.nodes[at].replica.as_ref().and_then(Replica::next_deadline);
        if due.is_none_or(|due| due > self.now()) {
            return self.check_stalled_leader(at);
        }
        self.event(at, Event::Tick)?;
        let next = self.nodes[at].replica.as_ref().and_then(Replica::next_deadline);
        if next.is_some_and(|next| next <= self.now()) {
            Err(format!("liveness: node {} is due again at once", at + 1))
        } else {
            self.check_stalled_leader(at)
        }
    }

    /// A producer writes a few records with `acks=all`.
    pub fn produce(&mut self, at: usize) -> Result<(), String> {
        let Some(replica) = &self.nodes[at].replica else { return Ok(()) };
        let (Some(epoch), Ok(()), false) =
            (replica.leads_in(), replica.admit(Acks::All), self.nodes[at].is_busy())
        else {
            return Ok(());
        };
        let first = self.nodes[at].disk.end();

        // Where all before it were deleted, they were committed: other replicas may have them yet.
        let before = self.nodes[at].disk.get(first - 1).or(self.check.committed.get((first - 1) as usize));
        let mut last = before.copied();
        let mut records = vec![];
        for _ in 0..1 + self.dice.below(3) {
            self.last_value += 1;
            last = Some(Record::after(last.as_ref(), epoch, self.last_value));
            records.extend(last);
        }
        self.nodes[at].producing = Some((first, records.iter().map(|record| record.value).collect()));
        self.nodes[at].disk.writes.push(Write::Append { at: first, records });
        self.event(at, Event::WriteStarted)
    }

    pub fn delete_records(&mut self, at: usize) -> Result<(), String> {
        let Some(replica) = self.nodes[at].replica.as_ref().filter(|replica| replica.leads_in().is_some())
        else {
            return Ok(());
        };
        if self.nodes[at].conditions.operation.is_some() {
            return Ok(());
        }

        let bounds = replica.bounds();
        let start =
            bounds.start.plus(self.dice.below((bounds.high_watermark.0 - bounds.start.0 + 1) as u64) as i64);
        self.nodes[at].disk.delete_before(start.0);
        self.check.deleting = self.check.deleting.max(start.0);
        self.event(at, Event::LogStartMoved { start })?;
        let slot = self.slot(at, SlotRequest::DeleteRecords);
        let deadline = self.now() + Duration::from_secs(5);
        self.event(at, Event::AwaitLogStart { slot, start, deadline })
    }

    fn slot(&mut self, at: usize, request: SlotRequest) -> Slot {
        self.last_value += 1;
        self.nodes[at].slots.insert(self.last_value, request);
        Slot(self.last_value)
    }

    pub fn end_write(&mut self, at: usize) -> Result<(), String> {
        if !self.nodes[at].disk_responds(self.now_ms) {
            return Ok(());
        }
        self.end_dir_hang(at)?;
        if let Some(operation) = self.nodes[at].conditions.operation.take() {
            return self.end_operation(at, operation);
        }

        let node = &mut self.nodes[at];
        let Some(write) = node.disk.take_write(&mut self.dice) else { return Ok(()) };
        if let Write::Append { at, records } = &write {
            self.check.wrote(node.id, &node.disk, *at, records)?;
        }

        let event = node.disk.apply(write);
        let produced = node.producing.take();
        self.event(at, event)?;
        let Some((first, values)) = produced else { return Ok(()) };
        let deadline = self.now() + Duration::from_secs(5);
        for (offset, value) in (first..).zip(values) {
            let slot = self.slot(at, SlotRequest::Record { offset, value });
            let first = Offset(offset);
            let last = Offset(offset);
            self.event(at, Event::Await { slot, acks: Acks::All, first, last, deadline })?;
        }
        Ok(())
    }

    pub fn end_flush(&mut self, at: usize) -> Result<(), String> {
        if !self.nodes[at].disk_responds(self.now_ms) {
            return Ok(());
        }
        self.end_dir_hang(at)?;
        match self.nodes[at].disk.end_flush() {
            Some(event) => self.event(at, event),
            None => Ok(()),
        }
    }
}
