//! Draws election timeouts from a seed.
//!
//! raft-rs draws a timeout from the operating system's entropy whenever its role, term or leader changes. The core
//! replaces it at once by one of its own, so that a history depends on its seed alone.

use crate::storage::Storage;
use raft::{Raft, StateRole};

/// The ticks between the campaigns of two followers whose leader has ended. Both at once could split the vote, and then each
/// waits for a whole election timeout.
const STAGGER_TICKS: usize = 2;

/// A small random number generator (SplitMix64), which is not for secrets.
#[derive(Debug, Clone)]
pub(crate) struct SeededRandom(u64);

impl SeededRandom {
    pub fn new(seed: u64) -> SeededRandom {
        SeededRandom(seed)
    }

    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A random number below `n`, which must not be 0.
    pub fn below(&mut self, n: u64) -> u64 {
        assert!(n > 0, "nothing is below 0");
        ((u128::from(self.next()) * u128::from(n)) >> 64) as u64
    }
}

/// The current election timeout, and the state that it was drawn for.
#[derive(Debug)]
pub(super) struct Elections {
    random: SeededRandom,
    /// The shortest timeout in ticks. As in raft-rs, the longest is one less than twice that.
    min: usize,
    timeout: usize,
    seen: (u64, StateRole, u64),
    /// The term whose leader has ended, until this node campaigns or hears of a leader.
    ended_in: Option<u64>,
}

impl Elections {
    pub fn new(seed: u64, min: usize) -> Elections {
        Elections {
            random: SeededRandom::new(seed),
            min,
            timeout: min,
            seen: (u64::MAX, StateRole::Follower, 0),
            ended_in: None,
        }
    }

    /// Shortens the wait for a leader that is known to be gone. The followers campaign in the order of their ids, each only if
    /// those before it were not elected. Then each tries once more: a voter that has not noticed the end yet ignores a campaign.
    pub fn campaign_soon(&mut self, raft: &mut Raft<Storage>, gone: u64) {
        self.replace_timeout(raft);
        let voters = raft.prs().conf().voters().ids();
        let rank = voters.iter().filter(|voter| *voter != gone && *voter < raft.id).count();
        raft.election_elapsed = self.timeout.saturating_sub(1 + rank * STAGGER_TICKS);
        self.ended_in = Some(raft.term);
    }

    /// Replaces raft-rs's timeout by this node's own. Returns whether role, term or leader have changed.
    pub fn replace_timeout(&mut self, raft: &mut Raft<Storage>) -> bool {
        let now = (raft.term, raft.state, raft.leader_id);
        let changed = now != self.seen;
        if changed {
            self.seen = now;
            self.timeout = self.min + self.random.below(self.min as u64) as usize;
            if self.ended_in.take() == Some(raft.term) && raft.state == StateRole::PreCandidate {
                let followers = raft.prs().conf().voters().ids().iter().count() - 1;
                raft.election_elapsed = self.timeout.saturating_sub(followers * STAGGER_TICKS);
            }
        }
        raft.set_randomized_election_timeout(self.timeout);
        changed
    }
}
