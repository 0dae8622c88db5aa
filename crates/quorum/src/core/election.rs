//! Decides when a voter campaigns.
//!
//! raft-rs draws a timeout from the operating system's entropy whenever its role, term or leader changes. The core
//! replaces it at once by one of its own, so that a history depends on its seed alone. While no leader is known, the core
//! counts the ticks itself.
//!
//! A vote is fsynced before it is sent, so an election takes one fsync on the candidate and then one on a voter. A fixed timeout
//! would be too long for fast disks, or would abort every election on slow ones. So a candidate extends its timeout according to
//! the duration of its own fsync, and all voters back off after each failed election.

use crate::config::QuorumConfig;
use crate::storage::Storage;
use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, Raft, StateRole};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

/// The ticks between the campaigns of two followers after their leader's process has exited. Simultaneous campaigns could split
/// the vote, which costs a whole election timeout.
pub(super) const STAGGER_TICKS: usize = 2;

/// The extra ticks that a candidate waits for votes per tick of its own fsync. A voter may have to finish an earlier fsync first.
const TICKS_PER_SYNC_TICK: usize = 2;
/// A candidate waits for the voters' syncs for at most the write stall timeout divided by this number.
const STALL_TO_SYNC_WAIT: usize = 4;

/// A small random number generator, which is not for secrets.
#[derive(Debug, Clone)]
pub(crate) struct SeededRandom(SplitMix64);

impl SeededRandom {
    pub fn new(seed: u64) -> SeededRandom {
        SeededRandom(SplitMix64::seed_from_u64(seed))
    }

    pub fn next(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// A random number below `n`, which must not be 0.
    pub fn below(&mut self, n: u64) -> u64 {
        assert!(n > 0, "the upper bound must not be 0");
        ((u128::from(self.next()) * u128::from(n)) >> 64) as u64
    }
}

/// The limits of the configuration, in ticks.
#[derive(Debug)]
pub(super) struct Limits {
    fetch: usize,
    pub election: usize,
    pub backoff: usize,
    sync_wait: usize,
}

/// The part of Raft's state whose change causes a new random timeout.
#[derive(Debug, PartialEq)]
struct RaftState {
    term: u64,
    role: StateRole,
    leader: u64,
}

/// The time until the next campaign, and the state that it was drawn for.
#[derive(Debug)]
pub(super) struct Elections {
    random: SeededRandom,
    pub limits: Limits,
    /// The election timeout in ticks while a leader is known.
    pub timeout: usize,
    /// Ticks until the next campaign, while no leader is known.
    pub wait: usize,
    /// The part of `wait` that the candidate's sync has added.
    pub sync_wait: usize,
    /// Ticks that are added to the wait after the next vote.
    pub backoff: usize,
    seen: RaftState,
    /// The last term in which this node has voted or known a leader.
    pub counted_term: u64,
    /// The term whose leader's process has exited. It is cleared when this node campaigns or learns of a leader.
    pub ended_in: Option<u64>,
}

impl Elections {
    /// Creates the timers of a node that starts in `term`.
    pub fn new(seed: u64, config: &QuorumConfig, term: u64) -> Elections {
        let limits = Limits {
            fetch: config.timeout_ticks(config.fetch_timeout),
            election: config.timeout_ticks(config.election_timeout),
            backoff: config.ticks(config.election_backoff_max),
            sync_wait: config.ticks(config.write_stall_timeout) / STALL_TO_SYNC_WAIT,
        };
        Elections {
            random: SeededRandom::new(seed),
            timeout: limits.fetch,
            wait: limits.election,
            limits,
            sync_wait: 0,
            backoff: 0,
            seen: RaftState { term: u64::MAX, role: StateRole::Follower, leader: 0 },
            counted_term: term,
            ended_in: None,
        }
    }

    /// Shortens the election timeout when the leader is known to have exited. Followers campaign in the order of their ids, each
    /// only if no earlier one was elected. Then each tries once more, since a voter that has not noticed the exit yet ignores a
    /// campaign.
    pub fn campaign_soon(&mut self, raft: &mut Raft<Storage>, gone: u64) {
        self.replace_timeout(raft);
        let voters = raft.prs().conf().voters().ids();
        let rank = voters.iter().filter(|voter| *voter != gone && *voter < raft.id).count();
        self.wait = self.wait.min(1 + rank * STAGGER_TICKS);
        self.ended_in = Some(raft.term);
    }

    /// Inspects a peer's message. A rival candidate in the same term explains a failed election, so a longer timeout would not help.
    pub fn received(&mut self, raft: &Raft<Storage>, message: &Message) {
        let is_rival = message.get_msg_type() == MessageType::MsgRequestVote && message.term == raft.term;
        if is_rival && raft.state == StateRole::Candidate {
            self.backoff = 0;
        }
    }

    /// Counts a tick in which this node waits for its own disk.
    pub fn tick_while_syncing(&mut self, raft: &Raft<Storage>) {
        if raft.state == StateRole::Candidate && self.sync_wait < self.limits.sync_wait {
            self.sync_wait += TICKS_PER_SYNC_TICK;
            self.wait += TICKS_PER_SYNC_TICK;
        }
    }

    /// Counts a tick in which this node does not wait for its disk. Returns whether raft-rs gets the tick too.
    /// Without a leader, raft-rs gets only the tick at which it has to campaign.
    pub fn tick(&mut self, raft: &mut Raft<Storage>) -> bool {
        if raft.leader_id != INVALID_ID {
            return true;
        }
        self.wait = self.wait.saturating_sub(1);
        let is_due = self.wait == 0;
        if is_due {
            self.wait = self.draw(self.limits.election);
            raft.election_elapsed = self.timeout;
        }
        is_due
    }

    /// Replaces raft-rs's timeout by this node's own. Returns whether role, term or leader have changed.
    pub fn replace_timeout(&mut self, raft: &mut Raft<Storage>) -> bool {
        let state = RaftState { term: raft.term, role: raft.state, leader: raft.leader_id };
        let changed = state != self.seen;
        if changed {
            self.seen = state;
            self.timeout = self.draw(self.limits.fetch);
            self.wait = self.draw(self.limits.election);
            self.sync_wait = 0;
            if self.ended_in.take() == Some(raft.term) && raft.state == StateRole::PreCandidate {
                let followers = raft.prs().conf().voters().ids().iter().count() - 1;
                self.wait = self.wait.min(followers * STAGGER_TICKS);
            }
        }
        self.back_off(raft);
        raft.set_randomized_election_timeout(self.timeout);
        changed
    }

    /// Increases the backoff after each vote until a leader is elected. Voters back off too, or a voter with a fast disk would
    /// interrupt every election that depends on a slow disk.
    fn back_off(&mut self, raft: &Raft<Storage>) {
        if raft.leader_id != INVALID_ID {
            self.counted_term = raft.term;
            self.backoff = 0;
        } else if raft.vote != INVALID_ID && raft.term > self.counted_term {
            self.counted_term = raft.term;
            self.wait = self.draw(self.limits.election) + self.backoff;
            let raised = (2 * self.backoff).max(self.limits.election);
            self.backoff = raised.min(self.limits.backoff);
        }
    }

    /// Draws a number of ticks: at least `min`, and less than twice that, as in raft-rs.
    fn draw(&mut self, min: usize) -> usize {
        min + self.random.below(min as u64) as usize
    }
}
