//! Queues the Appends that are too large to be sent at once.
//!
//! A returning follower may lack gigabytes of one partition, while other partitions wait for its acknowledgements on the same
//! connection. A large Append is therefore sent in parts, interleaved with the messages of other partitions, and no faster than
//! the follower writes. A throttled Append is *paused* before each part.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::atomic::{AtomicBool, Ordering},
};

use norn_core::{metadata::Image, throttle::Limits};
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use norn_protocol::types::{LeaderEpoch, Offset, PartitionId};
use tokio::sync::Notify;

use super::links::ToReplica;

/// The maximum number of unacknowledged parts per partition. A part has up to 1 MiB.
const PARTS_MAX: usize = 8;
/// The maximum number of unacknowledged parts across all partitions and connections to one broker. That broker drops records
/// that exceed its memory limit.
const ALL_PARTS_MAX: usize = 32;
/// The minimum share of `ALL_PARTS_MAX` per lane (connection). With less, a single partition could not keep its connection
/// busy.
const LANE_PARTS_MIN: usize = 4;

/// After this time without an acknowledgement, the leader must have ended the exchange, because it would otherwise have
/// reopened it by now.
const ABANDONED_AFTER: Duration = Duration::from_secs(3);

/// Debug builds check up to this number of backlogs for each write.
const CHECKED_BACKLOGS_MAX: usize = 64;

/// The large Appends of one data directory on one lane (connection).
pub(super) struct Backlogs {
    backlogs: BTreeMap<PartitionId, Backlog>,
    /// The partitions that may send a part, in this order.
    round_robin: VecDeque<PartitionId>,
    /// The partitions that could send a part if their rate limits allowed it. Both the limits and their partitions are served
    /// in order.
    paused: VecDeque<(Limits, VecDeque<PartitionId>)>,
    /// Parts that are not acknowledged.
    unacknowledged: usize,
    unacknowledged_max: usize,
    /// The index of the image with which all backlogs were compared.
    compared_with: Option<u64>,
}

struct Backlog {
    /// The unsent remainder of the Append, or `None` while its next part is being sent.
    rest: Option<ToReplica>,
    /// The partition's messages that are queued behind the Append.
    later: VecDeque<ToReplica>,
    /// The end offsets of the unacknowledged parts.
    unacknowledged: VecDeque<Offset>,
    /// When the follower last acknowledged records, or was sent a part while nothing was unacknowledged.
    progress_at: Instant,
}

impl Backlog {
    fn new() -> Backlog {
        Backlog {
            rest: None,
            later: VecDeque::new(),
            unacknowledged: VecDeque::new(),
            progress_at: clock::now(),
        }
    }
}

impl Backlogs {
    /// Creates an empty set of backlogs. `dirs` data directories send to the same broker in `lanes` lanes, and share the limit on
    /// unacknowledged parts.
    pub fn new(dirs: usize, lanes: usize) -> Self {
        let (backlogs, round_robin, paused) = Default::default();
        let of_lane =
            (norn_env::limit!("unacknowledged parts", ALL_PARTS_MAX, 4..12) / lanes).max(LANE_PARTS_MIN);
        let unacknowledged_max = (of_lane / dirs.max(1)).max(1);
        Backlogs { backlogs, round_robin, paused, unacknowledged: 0, unacknowledged_max, compared_with: None }
    }

    /// Returns the message if it can be sent now. A message that follows a large Append is queued instead.
    pub fn add(&mut self, message: ToReplica) -> Option<ToReplica> {
        let backlog = self.backlogs.get_mut(&message.partition);
        let Some(backlog) = backlog else { return Some(message) };
        let is_same_exchange =
            backlog.rest.as_ref().is_some_and(|rest| rest.message.id == message.message.id);
        if is_same_exchange {
            backlog.later.push_back(message);
            return None;
        }
        // The leader has reopened the exchange, so the follower ignores all messages of the previous one.
        self.remove(message.partition);
        Some(message)
    }

    /// Whether the follower has to acknowledge parts before it is sent more.
    pub fn is_full(&self) -> bool {
        self.unacknowledged >= self.unacknowledged_max
    }

    /// Returns whether [`Backlogs::next`] would return an Append.
    pub fn can_send(&self) -> bool {
        !self.round_robin.is_empty() && !self.is_full()
    }

    /// Ends the backlogs of deleted partitions and of past leader epochs, such as that of a cancelled move. Nobody acknowledges their
    /// parts, which would keep other partitions waiting.
    pub fn end_outdated(&mut self, image: &Image) {
        let epoch_of = |(topic, index)| Some(image.topic(topic)?.partition(index)?.leader_epoch);
        self.end_before_epochs(image.applied(), epoch_of);

        let is_current = |append: &ToReplica| {
            epoch_of(append.partition).is_some_and(|epoch| epoch <= append.message.id.leader_epoch)
        };
        let checked = self.backlogs.values().take(CHECKED_BACKLOGS_MAX);
        debug_assert!(
            checked.filter_map(|backlog| backlog.rest.as_ref()).all(is_current),
            "an outdated backlog must not keep other partitions waiting"
        );
    }

    fn end_before_epochs(&mut self, applied: u64, epoch_of: impl Fn(PartitionId) -> Option<LeaderEpoch>) {
        if self.compared_with.replace(applied) == Some(applied) {
            return;
        }
        let appends = self.backlogs.values().filter_map(|backlog| backlog.rest.as_ref());
        let outdated = appends.filter(|append| {
            epoch_of(append.partition).is_none_or(|epoch| epoch > append.message.id.leader_epoch)
        });
        for partition in outdated.map(|append| append.partition).collect::<Vec<_>>() {
            self.remove(partition);
        }
    }

    /// Ends the backlogs that the follower no longer acknowledges. `delay` is the link's current delay.
    pub fn end_abandoned(&mut self, now: Instant, delay: Duration) {
        let is_abandoned = |backlog: &Backlog| {
            !backlog.unacknowledged.is_empty() && backlog.progress_at + ABANDONED_AFTER + delay <= now
        };
        let abandoned = self.backlogs.iter().filter(|(_, backlog)| is_abandoned(backlog));
        for partition in abandoned.map(|(partition, _)| *partition).collect::<Vec<_>>() {
            self.remove(partition);
        }
    }

    pub fn is_empty(&self) -> bool {
        self.backlogs.is_empty()
    }

    /// The Append whose next part is sent now. Partitions are served round-robin.
    pub fn next(&mut self) -> Option<ToReplica> {
        if !self.can_send() {
            return None;
        }
        let partition = self.round_robin.pop_front()?;
        self.backlogs.get_mut(&partition)?.rest.take()
    }

    /// Holds back an Append that is otherwise ready, until its rate limits allow it.
    pub fn pause(&mut self, append: ToReplica, limits: Limits) {
        let partition = append.partition;
        self.backlog_of(partition).rest = Some(append);
        self.enqueue(partition, limits);
    }

    fn backlog_of(&mut self, partition: PartitionId) -> &mut Backlog {
        self.backlogs.entry(partition).or_insert_with(|| {
            // Its Append may have been queued before the latest image.
            self.compared_with = None;
            Backlog::new()
        })
    }

    fn enqueue(&mut self, partition: PartitionId, limits: Limits) {
        match self.paused.iter_mut().find(|(known, _)| *known == limits) {
            Some((_, partitions)) => partitions.push_back(partition),
            None if limits.is_empty() => self.round_robin.push_back(partition),
            None => self.paused.push_back((limits, VecDeque::from([partition]))),
        }
    }

    pub fn has_paused(&self) -> bool {
        !self.paused.is_empty()
    }

    /// The paused Append whose next part is sent now, with its limits. `allows` says whether those permit a part.
    pub fn next_paused(&mut self, mut allows: impl FnMut(Limits) -> bool) -> Option<(ToReplica, Limits)> {
        if self.is_full() {
            return None;
        }
        let at = self.paused.iter().position(|(limits, _)| allows(*limits))?;
        let (limits, mut partitions) = self.paused.remove(at)?;
        let partition = partitions.pop_front()?;
        if !partitions.is_empty() {
            self.paused.push_back((limits, partitions));
        }
        Some((self.backlogs.get_mut(&partition)?.rest.take()?, limits))
    }

    /// Re-evaluates the limits of each paused Append. An Append without limits resumes, and a result of `None` ends its
    /// backlog.
    pub fn review_paused(&mut self, mut limits_of: impl FnMut(&ToReplica) -> Option<Limits>) {
        for partition in std::mem::take(&mut self.paused).into_iter().flat_map(|(_, partitions)| partitions) {
            let append = self.backlogs.get(&partition).and_then(|backlog| backlog.rest.as_ref());
            match append.and_then(&mut limits_of) {
                Some(limits) => self.enqueue(partition, limits),
                None => {
                    self.remove(partition);
                }
            }
        }
    }

    /// Records that a part of an Append was sent, up to `end`. `rest` is the remainder. Once nothing remains, returns the
    /// partition's queued messages.
    pub fn sent(
        &mut self,
        partition: PartitionId,
        end: Offset,
        rest: Option<ToReplica>,
    ) -> VecDeque<ToReplica> {
        if rest.is_none() {
            return self.remove(partition);
        }
        self.unacknowledged += 1;
        let backlog = self.backlog_of(partition);
        backlog.rest = rest;
        if backlog.unacknowledged.is_empty() {
            backlog.progress_at = clock::now();
        }
        backlog.unacknowledged.push_back(end);
        if backlog.unacknowledged.len() < PARTS_MAX {
            self.round_robin.push_back(partition);
        }
        VecDeque::new()
    }

    /// Records that the follower has flushed all records below `flushed`.
    pub fn acknowledged(&mut self, partition: PartitionId, flushed: Offset) {
        let Some(backlog) = self.backlogs.get_mut(&partition) else { return };
        let before = backlog.unacknowledged.len();
        while backlog.unacknowledged.front().is_some_and(|end| *end <= flushed) {
            backlog.unacknowledged.pop_front();
        }
        self.unacknowledged -= before - backlog.unacknowledged.len();
        backlog.progress_at = clock::now();
        if before >= PARTS_MAX && backlog.unacknowledged.len() < PARTS_MAX {
            self.round_robin.push_back(partition);
        }
    }

    /// Ends the partition's backlog. Returns its messages after the Append.
    pub fn remove(&mut self, partition: PartitionId) -> VecDeque<ToReplica> {
        let Some(backlog) = self.backlogs.remove(&partition) else { return VecDeque::new() };
        self.unacknowledged -= backlog.unacknowledged.len();
        self.round_robin.retain(|other| *other != partition);
        self.paused.retain_mut(|(_, partitions)| {
            partitions.retain(|other| *other != partition);
            !partitions.is_empty()
        });
        backlog.later
    }

    /// Asserts the invariants that hold while no part is being sent. Production builds do not check them.
    pub fn assert_at_rest(&self) {
        if !cfg!(debug_assertions) || self.backlogs.len() > CHECKED_BACKLOGS_MAX {
            return;
        }

        let parts: usize = self.backlogs.values().map(|backlog| backlog.unacknowledged.len()).sum();
        assert_eq!(self.unacknowledged, parts, "each unacknowledged part belongs to a backlog");
        for Backlog { rest, later, .. } in self.backlogs.values() {
            let exchange = rest.as_ref().map(|rest| rest.message.id);
            assert!(exchange.is_some(), "each backlog must have an Append");
            let is_own = |waiting: &ToReplica| Some(waiting.message.id) == exchange;
            assert!(later.iter().all(is_own), "a message waits only for records of its own exchange");
        }
        assert!(
            self.paused.iter().all(|(_, partitions)| !partitions.is_empty()),
            "a paused queue must not be empty"
        );

        let paused = self.paused.iter().flat_map(|(_, partitions)| partitions);
        let mut queued: Vec<_> = self.round_robin.iter().chain(paused).collect();
        queued.sort_unstable();
        let ready = self.backlogs.iter().filter(|(_, backlog)| backlog.unacknowledged.len() < PARTS_MAX);
        let ready: Vec<_> = ready.map(|(partition, _)| partition).collect();
        assert_eq!(queued, ready, "exactly the backlogs that may send a part are queued, once each");
    }
}

/// The newest acknowledgements on a connection, while it has backlogs.
#[derive(Default)]
pub(super) struct Acknowledgements {
    is_wanted: AtomicBool,
    // Locked only to add or take entries, never across an await.
    newest: Mutex<BTreeMap<PartitionId, Offset>>,
    added: Notify,
}

impl Acknowledgements {
    pub fn add(&self, partition: PartitionId, flushed: Offset) {
        if self.is_wanted.load(Ordering::Relaxed) {
            self.newest.lock().insert(partition, flushed);
            self.added.notify_one();
        }
    }

    /// Tells the backlogs what was acknowledged since the last call.
    pub fn pass_to(&self, backlogs: &mut Backlogs) {
        self.is_wanted.store(!backlogs.is_empty(), Ordering::Relaxed);
        let newest = std::mem::take(&mut *self.newest.lock());
        for (partition, flushed) in newest {
            backlogs.acknowledged(partition, flushed);
        }
    }

    pub async fn wait(&self) {
        self.added.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use norn_core::{
        metadata::Image,
        replica::{Body, Message, OpenId},
        throttle::{Rates, Throttle, MOVE_RATE},
    };
    use norn_env::testing::run;
    use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex, TopicId};

    use super::*;

    const P: fn(i32) -> PartitionId = |index| (TopicId::NONE, PartitionIndex(index));

    fn message(partition: i32, attempt: u32) -> ToReplica {
        let id = OpenId { leader_epoch: LeaderEpoch(1), attempt };
        ToReplica {
            partition: P(partition),
            message: Message { id, body: Body::NotYet },
            records: None,
            pace: None,
        }
    }

    /// Sends parts until none may be sent. Returns the partitions in their order.
    fn send(backlogs: &mut Backlogs, end: i64) -> Vec<i32> {
        let mut sent = vec![];
        while let Some(append) = backlogs.next() {
            let (_, index) = append.partition;
            sent.push(index.0);
            assert!(backlogs.sent(append.partition, Offset(end), Some(append)).is_empty());
        }
        sent
    }

    #[test]
    fn partitions_alternate_and_wait_for_acknowledgements() {
        run(|| async {
            let mut backlogs = Backlogs::new(1, 1);
            for partition in [1, 2] {
                backlogs.sent(P(partition), Offset(1), Some(message(partition, 1)));
            }
            assert_eq!(send(&mut backlogs, 2), [1, 2].repeat(PARTS_MAX - 1));
            backlogs.acknowledged(P(2), Offset(1));
            assert_eq!(send(&mut backlogs, 3), [2]);
            backlogs.acknowledged(P(2), Offset(3));
            assert_eq!(send(&mut backlogs, 4), [2; PARTS_MAX]);
        });
    }

    #[test]
    fn later_messages_of_the_partition_follow_its_append_and_others_pass() {
        run(|| async {
            let mut backlogs = Backlogs::new(1, 1);
            backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
            assert!(backlogs.add(message(1, 1)).is_none());
            assert!(backlogs.add(message(2, 1)).is_some());
            let append = backlogs.next().unwrap();
            assert_eq!(backlogs.sent(append.partition, Offset(2), None).len(), 1);
            assert!(backlogs.is_empty() && backlogs.unacknowledged == 0);
        });
    }

    #[test]
    #[cfg_attr(not(debug_assertions), ignore = "production does not check this")]
    #[should_panic = "a message waits only for records of its own exchange"]
    fn a_new_exchange_behind_a_former_one_is_noticed() {
        run(|| async {
            let mut backlogs = Backlogs::new(1, 1);
            backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
            backlogs.backlog_of(P(1)).later.push_back(message(1, 2));
            backlogs.assert_at_rest();
        });
    }

    #[test]
    fn paused_appends_wait_for_their_limits_and_go_on_without_any() {
        run(|| async {
            let file = [(MOVE_RATE.to_owned(), "1".to_owned())].into();
            let rates = Rates::between(&Image::default(), &file, NodeId(1), NodeId(2));
            let limits = rates.limits(Throttle { is_move: true, ..Throttle::default() });
            let mut backlogs = Backlogs::new(1, 1);
            for partition in 1..=4 {
                backlogs.pause(message(partition, 1), limits);
            }
            assert!(backlogs.next().is_none() && backlogs.next_paused(|_| false).is_none());
            assert!(backlogs.add(message(2, 1)).is_none(), "later messages wait too");
            assert_eq!(backlogs.next_paused(|_| true).map(|(append, _)| append.partition), Some(P(1)));
            backlogs.review_paused(|append| match append.partition.1 .0 {
                2 => Some(Limits::default()),
                3 => None,
                _ => Some(limits),
            });
            assert_eq!(backlogs.next().map(|append| append.partition), Some(P(2)));
            assert!(backlogs.has_paused() && backlogs.add(message(3, 1)).is_some());
            assert!(backlogs.add(message(4, 2)).is_some() && !backlogs.has_paused());
        });
    }

    #[test]
    fn a_new_exchange_ends_the_backlog_of_the_one_before() {
        run(|| async {
            let mut backlogs = Backlogs::new(1, 1);
            backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
            assert!(backlogs.add(message(1, 1)).is_none());
            assert!(backlogs.add(message(1, 2)).is_some());
            assert!(backlogs.is_empty() && backlogs.next().is_none() && backlogs.unacknowledged == 0);
        });
    }

    #[test]
    fn a_backlog_without_acknowledgements_ends() {
        run(|| async {
            let mut backlogs = Backlogs::new(1, 1);
            backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
            backlogs.end_abandoned(clock::now(), Duration::ZERO);
            backlogs.end_abandoned(clock::now() + ABANDONED_AFTER, ABANDONED_AFTER);
            assert!(!backlogs.is_empty());
            backlogs.end_abandoned(clock::now() + ABANDONED_AFTER, Duration::ZERO);
            assert!(backlogs.is_empty() && backlogs.unacknowledged == 0);
        });
    }

    #[test]
    fn the_parts_of_a_past_epoch_or_a_deleted_partition_hold_up_no_other() {
        run(|| async {
            let mut backlogs = Backlogs::new(ALL_PARTS_MAX, 1);
            let epoch_of =
                |(_, PartitionIndex(index)): PartitionId| (index < 3).then_some(LeaderEpoch(index));
            backlogs.sent(P(1), Offset(1), Some(message(1, 1)));
            for outdated in [2, 3] {
                backlogs.sent(P(outdated), Offset(1), Some(message(outdated, 1)));
                backlogs.acknowledged(P(1), Offset(1));
                assert!(!backlogs.can_send());
                backlogs.end_before_epochs(7, epoch_of);
                assert_eq!(send(&mut backlogs, 1), [1]);
            }
        });
    }

    #[test]
    fn all_partitions_together_have_a_limit() {
        run(|| async {
            let mut backlogs = Backlogs::new(1, 1);
            for partition in 0..100 {
                let _ = backlogs.sent(P(partition), Offset(1), Some(message(partition, 1)));
            }
            assert!(backlogs.next().is_none());
            for partition in 0..100 {
                backlogs.acknowledged(P(partition), Offset(1));
            }
            assert_eq!(send(&mut backlogs, 2).len(), ALL_PARTS_MAX);
        });
    }
}
