//! The transactions of a run: how each one ended, and which attempts and offset commits belong to it. Pure.

use std::collections::BTreeMap;

use super::moment::{Moment, Window};
use super::recording::ENTRY_BYTES;
use super::traffic::{Attempt, Commit, TopicKey};

/// A partition for which a group commits offsets.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupPartition {
    pub group: String,
    pub topic: TopicKey,
    pub partition: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Decision {
    Committed,
    /// The producer asked for a commit, and the coordinator never responded.
    PossiblyCommitted,
    Aborted,
}

/// An EndTxn request that the coordinator has not rejected, merged with its retries.
pub struct Ending {
    pub transactional_id: String,
    pub producer_id: i64,
    pub epoch: i16,
    /// The period of the first request.
    pub period: Window,
    pub decision: Decision,
    /// Whether the producer has received the decision.
    pub is_confirmed: bool,
}

impl Ending {
    pub fn is_confirmed_commit(&self) -> bool {
        self.decision == Decision::Committed && self.is_confirmed
    }
}

struct Ended {
    /// The first AddPartitionsToTxn, if the producer sends any. An earlier write is a straggler of the last transaction.
    began_at: Option<Moment>,
    ending: Ending,
}

/// The state of one transactional id.
#[derive(Default)]
struct Current {
    began_at: Option<Moment>,
    continued_at: Option<Moment>,
    ended_at: Option<Moment>,
    /// The commits that await the end of the transaction. The keys stay, so that their memory counts once.
    commits: BTreeMap<GroupPartition, Option<Commit>>,
}

#[derive(Default)]
pub struct Transactions {
    current: BTreeMap<String, Current>,
    /// The transactions of each producer id, in the order of their ends.
    ended: BTreeMap<i64, Vec<Ended>>,
    /// The estimated memory of both maps.
    pub bytes: usize,
}

impl Transactions {
    fn current_mut(&mut self, id: &str) -> &mut Current {
        if !self.current.contains_key(id) {
            self.bytes += 4 * ENTRY_BYTES + id.len();
        }
        self.current.entry(id.to_owned()).or_default()
    }

    pub fn continued(&mut self, id: &str, sent_at: Moment) {
        let current = self.current_mut(id);
        current.continued_at = current.continued_at.max(Some(sent_at));
    }

    pub fn partitions_added(&mut self, id: &str, sent_at: Moment) {
        self.continued(id, sent_at);
        self.current_mut(id).began_at.get_or_insert(sent_at);
    }

    /// Keeps an offset commit until its transaction ends.
    pub fn offset_added(&mut self, id: &str, target: GroupPartition, commit: Commit) {
        let bytes = 2 * ENTRY_BYTES + target.group.len();
        if self.current_mut(id).commits.insert(target, Some(commit)).is_none() {
            self.bytes += bytes;
        }
    }

    /// Notes that the coordinator has ended the id's transaction. Returns the offset commits of that transaction.
    pub fn closed(&mut self, id: &str, sent_at: Moment) -> Vec<(GroupPartition, Commit)> {
        let current = self.current_mut(id);
        current.ended_at = current.ended_at.max(Some(sent_at));

        let mut commits = Vec::new();
        for (target, pending) in &mut current.commits {
            if let Some(commit) = pending.take_if(|commit| commit.sent_at < sent_at) {
                commits.push((target.clone(), commit));
            }
        }
        commits
    }

    pub fn end_requested(&mut self, ending: Ending) {
        let continued_at = self.current_mut(&ending.transactional_id).continued_at;
        let last = self.ended.get_mut(&ending.producer_id).and_then(|ended| ended.last_mut());
        if let Some(Ended { ending: last, .. }) = last {
            // The exchange of a request that timed out can end after that of its retry.
            if ending.period.since < last.period.since {
                return;
            }
            let is_retry = last.epoch == ending.epoch && continued_at < Some(last.period.since);
            if is_retry {
                if last.decision == Decision::PossiblyCommitted {
                    last.decision = ending.decision;
                }
                last.is_confirmed |= ending.is_confirmed;
                return;
            }
        }

        self.bytes += ENTRY_BYTES + ending.transactional_id.len();
        let began_at = self.current_mut(&ending.transactional_id).began_at.take();
        self.ended.entry(ending.producer_id).or_default().push(Ended { began_at, ending });
    }

    /// The end of the transaction in which an attempt was sent, if its producer had requested one by `until`.
    pub fn ending_of(&self, attempt: &Attempt, until: Moment) -> Option<&Ending> {
        if !attempt.is_transactional {
            return None;
        }
        let batch = attempt.batch_id?;
        let ended = self.ended.get(&batch.producer_id)?;
        let next = ended.partition_point(|ended| ended.ending.period.since < attempt.sent_at);
        let Ended { began_at, ending } = ended.get(next)?;
        let is_member = ending.epoch == batch.epoch && *began_at < Some(attempt.sent_at);
        (is_member && ending.period.since <= until).then_some(ending)
    }

    pub fn ended_count(&self, window: Window) -> usize {
        self.ended.values().flatten().filter(|ended| window.contains(ended.ending.period.since)).count()
    }

    /// The ids that were last used in the window, after their last confirmed end, each with that use. Any other open
    /// transaction stems from an earlier run or from a delayed request (KIP-890).
    pub fn unfinished(&self, window: Window) -> BTreeMap<String, Moment> {
        let mut ids = BTreeMap::new();
        for (id, current) in &self.current {
            let Some(used_at) = current.continued_at else { continue };
            if window.contains(used_at) && Some(used_at) > current.ended_at {
                ids.insert(id.clone(), used_at);
            }
        }
        ids
    }
}
