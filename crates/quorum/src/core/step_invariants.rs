//! The invariants of the core after each event and after its Readies: counters are consistent, every waiter has a reason to wait,
//! and no work is overdue. Production does not check them.

use raft::{INVALID_ID, ProgressState, StateRole};

use super::election::STAGGER_TICKS;
use super::reads::REPEAT_TICKS;
use super::snapshots::{Install, Local};
use super::{Action, Core, Event};
use crate::StateMachine;

/// The most Readies in flight that are compared with their count of bytes.
const READIES_CHECKED_MAX: usize = 64;

/// The kind of an event, with what its check needs of the former state.
#[derive(Clone, Copy)]
pub(super) enum EventBefore {
    Tick { ticks: u64, ticks_waiting: u64 },
    LeaderEnded,
    OtherPeerEnded { leader: u64 },
    Persisted,
    SnapshotSent { peer: u64 },
    SnapshotRecorded,
    Resign,
    MayWrite,
    Other { backlog: (u64, u64) },
}

/// The state that determines whether a snapshot is due, captured before the core handles its Readies.
#[derive(Clone, Copy)]
pub(super) struct DriveBefore {
    actions: usize,
    snapshot_index: u64,
    wal_bytes: u64,
    is_snapshot_wanted: bool,
}

impl<S: StateMachine> Core<S> {
    /// The numbers of proposals and of reads that the core still has to answer.
    pub fn unanswered(&self) -> [usize; 2] {
        let requested: usize = self.reads.requests.values().map(|request| request.readers.len()).sum();
        [self.pending.len() + usize::from(self.change.is_some()), requested + self.reads.gathering.len()]
    }

    pub(super) fn before_event(&self, event: &Event) -> EventBefore {
        let raft = &self.node.raft;
        match event {
            Event::Tick => {
                EventBefore::Tick { ticks: self.ticks, ticks_waiting: self.in_flight.ticks_waiting }
            }
            Event::PeerEnded(peer) if raft.state == StateRole::Follower && raft.leader_id == *peer => {
                EventBefore::LeaderEnded
            }
            Event::PeerEnded(_) => EventBefore::OtherPeerEnded { leader: raft.leader_id },
            Event::Persisted { .. } => EventBefore::Persisted,
            Event::SnapshotReport { peer, send, .. } if self.snapshots.sends.get(peer) == Some(send) => {
                EventBefore::SnapshotSent { peer: *peer }
            }
            Event::SnapshotRecorded(_) => EventBefore::SnapshotRecorded,
            Event::Resign if raft.state == StateRole::Leader => EventBefore::Resign,
            Event::Message(_) | Event::SnapshotStored(_) => EventBefore::MayWrite,
            _ => EventBefore::Other { backlog: self.backlog() },
        }
    }

    /// The index of the last snapshot that has a file, and the bytes of the WAL since then.
    fn backlog(&self) -> (u64, u64) {
        let snapshots = &self.snapshots;
        match snapshots.local {
            Local::Storing { index, former_index, former_bytes } if index == snapshots.last_index => {
                (former_index, former_bytes + snapshots.wal_bytes)
            }
            _ => (snapshots.last_index, snapshots.wal_bytes),
        }
    }

    pub(super) fn assert_event(&self, before: EventBefore) {
        let raft = &self.node.raft;
        let is_leader = raft.state == StateRole::Leader;
        match before {
            EventBefore::Tick { ticks, ticks_waiting } => {
                assert!(self.ticks > ticks, "each tick advances the tick counter");
                if !self.in_flight.is_empty() {
                    assert!(
                        self.in_flight.ticks_waiting > ticks_waiting,
                        "each tick during a pending write is counted"
                    );
                    let is_stalled = self.in_flight.ticks_waiting >= self.config.write_stall_ticks();
                    assert!(!is_stalled || !is_leader, "a leader whose disk hangs steps down");
                }
                let requested = self.reads.requests.values().flat_map(|request| &request.readers);
                let mut readers = requested.chain(&self.reads.gathering);
                assert!(
                    readers.all(|(_, deadline)| *deadline >= self.ticks),
                    "no read outlasts its deadline"
                );
            }
            EventBefore::LeaderEnded => {
                let voters = raft.prs().conf().voters().ids().iter().count();
                let is_soon =
                    self.elections.wait <= 1 + voters * STAGGER_TICKS && self.elections.ended_in.is_some();
                assert!(
                    raft.leader_id == INVALID_ID && is_soon,
                    "followers campaign soon after the leader's process ends"
                );
            }
            EventBefore::OtherPeerEnded { leader } => {
                assert_eq!(raft.leader_id, leader, "the exit of another peer does not change the leader")
            }
            EventBefore::Persisted => {
                assert_eq!(self.in_flight.ticks_waiting, 0, "a completed write resets the stall timer")
            }
            EventBefore::SnapshotSent { peer } => {
                let waits = is_leader
                    && raft.prs().get(peer).is_some_and(|peer| peer.state == ProgressState::Snapshot);
                assert!(
                    !waits && !self.snapshots.sends.contains_key(&peer),
                    "a finished snapshot transfer is no longer pending"
                );
            }
            EventBefore::SnapshotRecorded => {
                let first = raft::Storage::first_index(self.node.store()).unwrap_or(u64::MAX);
                let tail = (self.snapshots.last_index + 1).saturating_sub(first);
                assert!(
                    tail <= self.config.tail_entries,
                    "a snapshot frees its entries, except for the tail: {tail} remain"
                );
                assert!(
                    self.snapshots.is_idle() || self.snapshots.installing(),
                    "the next snapshot may begin"
                );
            }
            EventBefore::Resign => {
                let has_others =
                    raft.prs().conf().to_conf_state().voters.iter().any(|voter| *voter != raft.id);
                assert!(
                    !has_others || self.is_resigning(),
                    "a leader that shuts down hands over to another voter"
                );
            }
            EventBefore::MayWrite => {}
            EventBefore::Other { backlog } => {
                assert_eq!(self.backlog(), backlog, "the log's growth counts until a snapshot is stored")
            }
        }
        self.check_elections();
    }

    fn check_elections(&self) {
        let raft = &self.node.raft;
        let elections = &self.elections;
        let limits = &elections.limits;
        assert_eq!(
            raft.randomized_election_timeout(),
            elections.timeout,
            "the core draws the election timeout"
        );
        assert!(
            elections.wait < 2 * limits.election + limits.backoff + elections.sync_wait,
            "the time until a campaign follows from the settings: {elections:?}"
        );
        assert!(
            elections.sync_wait == 0 || raft.state == StateRole::Candidate,
            "only a candidate waits for syncs"
        );
        if raft.leader_id != INVALID_ID {
            assert!(
                elections.backoff == 0 && elections.ended_in.is_none(),
                "a known leader resets the election backoff: {elections:?}"
            );
        }
        if raft.leader_id != INVALID_ID || raft.vote != INVALID_ID {
            assert_eq!(elections.counted_term, raft.term, "each election adds to the backoff once");
        }
    }

    pub(super) fn before_drive(&self, actions: &[Action]) -> DriveBefore {
        DriveBefore {
            actions: actions.len(),
            snapshot_index: self.snapshots.last_index,
            wal_bytes: self.snapshots.wal_bytes,
            is_snapshot_wanted: self.node.store().snapshot_requested.get()
                || self.node.raft.state == StateRole::Leader,
        }
    }

    pub(super) fn assert_drive(&self, before: DriveBefore, actions: &[Action]) {
        self.check_waiters();
        self.check_writes();
        if !self.snapshots.installing() {
            self.check_snapshots(before, actions.get(before.actions..).unwrap_or_default());
        }
    }

    fn check_waiters(&self) {
        let is_leader = self.node.raft.state == StateRole::Leader;
        if let Some(index) = self.pending.waiting.keys().next() {
            assert!(
                is_leader && *index > self.applied.0,
                "a proposal is pending only on a leader, until it is applied"
            );
        }
        if let Some(change) = &self.change {
            assert!(
                is_leader && self.ticks < change.deadline,
                "a membership change is pending only on a leader, until its deadline"
            );
        }
        for request in self.reads.requests.values() {
            let has_reason = match request.index {
                Some(index) => index > self.applied.0,
                None => {
                    request.transmissions > 0
                        && request.sent_at.is_some_and(|at| self.ticks < at + REPEAT_TICKS)
                }
            };
            assert!(
                has_reason && !request.readers.is_empty(),
                "reads wait for a recent request, or for entries: {request:?} at tick {}",
                self.ticks
            );
        }
    }

    fn check_writes(&self) {
        let stored = self.node.store().hard_state();
        assert_eq!(
            (self.written.term, self.written.vote),
            (stored.term, stored.vote),
            "each term and vote is written"
        );

        let readies = &self.in_flight.readies;
        match readies.front() {
            Some(oldest) => assert!(oldest.bytes.is_some(), "messages wait only for a write"),
            None => {
                assert_eq!(self.in_flight.ticks_waiting, 0, "the stall timer is 0 while no write is pending");
                assert!(
                    !matches!(self.snapshots.install, Install::Persisting(_)),
                    "a durable snapshot is restored"
                );
            }
        }
        if readies.len() <= READIES_CHECKED_MAX {
            let bytes: usize = readies.iter().filter_map(|ready| ready.bytes).sum();
            assert_eq!(self.in_flight.bytes, bytes, "the bytes in flight equal the sum over all Readies");
            for (one, next) in readies.iter().zip(readies.iter().skip(1)) {
                let is_needed = one.bytes.is_some() || next.bytes.is_some() || !next.messages.is_empty();
                assert!(is_needed, "empty Readies do not fill the queue");
            }
        }
    }

    fn check_snapshots(&self, before: DriveBefore, actions: &[Action]) {
        let snapshots = &self.snapshots;
        let store = self.node.store();
        let mut wal_bytes = before.wal_bytes;
        let mut has_begun = false;
        for action in actions {
            match action {
                Action::Persist { records, .. } => {
                    assert!(!records.is_empty(), "no fsync is requested without records");
                    wal_bytes += records.iter().map(|record| record.payload.len() as u64).sum::<u64>();
                }
                Action::StoreSnapshot { .. } => has_begun = true,
                _ => {}
            }
        }

        let entries = self.applied.0.saturating_sub(before.snapshot_index);
        let has_grown = entries >= self.config.snapshot_entries || wal_bytes >= self.config.snapshot_bytes;
        let is_due = (entries > 0 && has_grown) || store.is_snapshot_withdrawn();
        let is_paused = self.ticks < snapshots.not_before;
        if has_begun {
            let may_be_wanted = before.is_snapshot_wanted || self.node.raft.state == StateRole::Leader;
            assert!(
                !is_paused && (is_due || (entries > 0 && may_be_wanted)),
                "a snapshot has a reason: {snapshots:?}"
            );
            assert!(!snapshots.is_idle(), "one snapshot is written at a time");
        } else if snapshots.is_idle() {
            assert!(is_paused || !is_due, "a snapshot begins once it is due: {snapshots:?}");
            assert_eq!(store.snapshot.index, snapshots.last_index, "peers are offered the latest snapshot");
        }
        let expected = if has_begun { (self.applied.0, 0) } else { (before.snapshot_index, wal_bytes) };
        assert_eq!(
            (snapshots.last_index, snapshots.wal_bytes),
            expected,
            "the log's growth counts from the last snapshot"
        );
    }
}
