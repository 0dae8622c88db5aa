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
use super::window::{SentPart, Window};

/// The maximum number of unacknowledged parts per partition. A part has up to 1 MiB.
const PARTS_MAX: usize = 8;
/// The maximum number of unacknowledged parts across all partitions and connections to one broker. That broker drops records
/// that exceed its memory limit.
const ALL_PARTS_MAX: usize = 32;
/// The minimum share of `ALL_PARTS_MAX` per connection. With less, a single partition could not keep its connection
/// busy.
const CONNECTION_PARTS_MIN: usize = 4;

/// After this time without an acknowledgement, the leader must have ended the exchange, because it would otherwise have
/// reopened it by now.
const ABANDONED_AFTER: Duration = Duration::from_secs(3);

/// Debug builds check up to this number of backlogs for each write.
const CHECKED_BACKLOGS_MAX: usize = 64;

/// The large Appends of one data directory on one connection.
pub(super) struct Backlogs {
    backlogs: BTreeMap<PartitionId, Backlog>,
    /// The partitions that may send a part, in this order.
    round_robin: VecDeque<PartitionId>,
    /// The partitions that could send a part if their rate limits allowed it. Both the limits and their partitions are served
    /// in order.
    paused: VecDeque<(Limits, VecDeque<PartitionId>)>,
    /// Parts that are not acknowledged.
    unacknowledged: usize,
    /// Unacknowledged parts that were sent while the window was full. Each is the single batch that opens an exchange. If they counted
    /// against the window, many waiting partitions would keep it full by reopening their exchanges.
    single_batches: usize,
    window: Window,
    /// The index of the image with which all backlogs were compared.
    compared_with: Option<u64>,
}

struct Backlog {
    /// The unsent remainder of the Append, or `None` while its next part is being sent.
    rest: Option<ToReplica>,
    /// The partition's messages that are queued behind the Append.
    later: VecDeque<ToReplica>,
    /// The unacknowledged parts, with their end offsets. A single batch outside the window has no `SentPart`.
    unacknowledged: VecDeque<(Offset, Option<SentPart>)>,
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
    /// Creates an empty set of backlogs. `dirs` data directories send to the same broker over this number of `connections`, and share the limit on
    /// unacknowledged parts.
    pub fn new(dirs: usize, connections: usize) -> Self {
        let (backlogs, round_robin, paused) = Default::default();
        let of_connection = (norn_env::limit!("unacknowledged parts", ALL_PARTS_MAX, 4..12) / connections)
            .max(CONNECTION_PARTS_MIN);
        let window = Window::new((of_connection / dirs.max(1)).max(1));
        Backlogs {
            backlogs,
            round_robin,
            paused,
            unacknowledged: 0,
            single_batches: 0,
            window,
            compared_with: None,
        }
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
        self.parts_in_window() >= self.window.parts() || self.unacknowledged >= self.window.parts_max()
    }

    fn parts_in_window(&self) -> usize {
        self.unacknowledged - self.single_batches
    }

    /// Lets other partitions continue if the parts in flight are not acknowledged.
    pub fn admit_after_stall(&mut self, now: Instant) {
        self.window.admit_after_stall(self.parts_in_window(), now);
    }

    /// Returns whether [`Backlogs::next`] would return an Append.
    pub fn can_send(&self) -> bool {
        !self.round_robin.is_empty() && !self.is_full()
    }

    /// Ends the backlogs of deleted partitions and of past leader epochs, such as that of a cancelled move. Nobody acknowledges their
    /// parts, which would keep other partitions waiting.
    pub fn end_outdated(&mut self, image: &Image) {
        let epoch_of = |id| Some(image.partition(id)?.leader_epoch);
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
        let is_single_batch = self.is_full();
        self.unacknowledged += 1;
        self.single_batches += usize::from(is_single_batch);
        let part = (!is_single_batch).then(|| self.window.sent(self.parts_in_window(), clock::now()));
        let backlog = self.backlog_of(partition);
        backlog.rest = rest;
        if backlog.unacknowledged.is_empty() {
            backlog.progress_at = clock::now();
        }
        backlog.unacknowledged.push_back((end, part));
        if backlog.unacknowledged.len() < PARTS_MAX {
            self.round_robin.push_back(partition);
        }
        VecDeque::new()
    }

    /// Records that the follower has flushed all records below `flushed`.
    pub fn acknowledged(&mut self, partition: PartitionId, flushed: Offset, now: Instant) {
        let Some(backlog) = self.backlogs.get_mut(&partition) else { return };
        let before = backlog.unacknowledged.len();
        while let Some((_, part)) = backlog.unacknowledged.pop_front_if(|(end, _)| *end <= flushed) {
            match part {
                Some(part) => self.window.acknowledged(part, now),
                None => self.single_batches -= 1,
            }
        }
        self.unacknowledged -= before - backlog.unacknowledged.len();
        backlog.progress_at = now;
        if before >= PARTS_MAX && backlog.unacknowledged.len() < PARTS_MAX {
            self.round_robin.push_back(partition);
        }
    }

    /// Ends the partition's backlog. Returns its messages after the Append.
    pub fn remove(&mut self, partition: PartitionId) -> VecDeque<ToReplica> {
        let Some(backlog) = self.backlogs.remove(&partition) else { return VecDeque::new() };
        self.unacknowledged -= backlog.unacknowledged.len();
        self.single_batches -= backlog.unacknowledged.iter().filter(|(_, part)| part.is_none()).count();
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
            backlogs.acknowledged(partition, flushed, clock::now());
        }
    }

    pub async fn wait(&self) {
        self.added.notified().await;
    }
}

#[cfg(test)]
mod tests;
