//! The handle with which the rest of the broker reads a partition and sends messages to it.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
};

use norn_core::{
    metadata::is_internal,
    producer::{Ending, Predecessor, ProducerState},
    replica::{Acks, Bounds, Handover, Message as ReplicaMessage},
    txn,
};
use norn_env::{
    clock::{self, Instant},
    stall::Work,
    task,
};
use norn_log::{LogId, LogView, ReadError};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, Offset, PartitionId, PartitionIndex, ProducerId, TopicId},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc::error::TrySendError, oneshot};
use tracing::error;

use super::{
    actor::missed_wakeups::awaits_partition,
    leadership::status::Drain,
    mailbox::{
        control::{Announcement, ControlMailbox},
        inbox::Inbox,
        message::{
            CleanerRequest, CoordinatorIncarnation, LeaderQuestion, LeaderRequest, Message, MirroredAppend,
            Origin, Produce, ReceivedAppend,
        },
    },
    read::{
        errors::{LogLine, ReadErrors},
        ready_set::ReadySet,
        view::{PublishedView, View},
    },
    repair::refetch::Refetches,
    traffic::TrafficCounter,
};

/// A partition whose log is open. If it has stopped, each message gets NOT_LEADER_OR_FOLLOWER.
#[derive(Debug)]
pub struct Partition {
    topic: Arc<str>,
    topic_id: TopicId,
    index: i32,
    dir: usize,
    pub(super) control: Arc<ControlMailbox>,
    queue: Arc<Inbox>,
    published: Arc<PublishedView>,
    read_errors: ReadErrors,
    last_corrupt: AtomicI64,
    refetches: Refetches,
    conversions: Arc<Semaphore>,
}

/// Compares by identity: a partition whose log was reopened is not equal to its earlier instance.
impl PartialEq for Partition {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Partition {
    /// Creates the handle. `dir` is the index of the log's directory among the open data directories.
    pub(super) fn new(
        log: &LogId,
        dir: usize,
        control: Arc<ControlMailbox>,
        queue: Arc<Inbox>,
        published: Arc<PublishedView>,
    ) -> Self {
        let LogId { topic, topic_id, partition: index } = log.clone();
        Partition {
            topic,
            topic_id,
            index,
            dir,
            control,
            queue,
            published,
            read_errors: ReadErrors::default(),
            last_corrupt: AtomicI64::new(Offset::NONE.0),
            refetches: Refetches::new(clock::now()),
            conversions: Arc::new(Semaphore::new(1)),
        }
    }

    pub fn topic(&self) -> &Arc<str> {
        &self.topic
    }

    pub fn id(&self) -> PartitionId {
        PartitionId::new(self.topic_id, PartitionIndex(self.index))
    }

    pub fn topic_id(&self) -> TopicId {
        self.topic_id
    }

    pub fn index(&self) -> i32 {
        self.index
    }

    /// The index of the log's directory among the open data directories.
    pub fn dir(&self) -> usize {
        self.dir
    }

    /// Whether only the broker itself may write to the topic.
    pub fn is_internal(&self) -> bool {
        is_internal(&self.topic)
    }

    /// Waits until no other batch for this partition is being converted on a thread. Otherwise the producers of one partition with
    /// a slow codec could take all threads. The caller sets the deadline.
    pub async fn conversion_turn(&self) -> OwnedSemaphorePermit {
        let name = || format!("the turn to convert a batch for {}-{}", self.topic, self.index);
        task::wait(name, self.conversions.clone().acquire_owned())
            .await
            .expect("the semaphore is never closed")
    }

    pub fn view(&self) -> Arc<View> {
        self.published.view()
    }

    pub fn traffic(&self) -> &TrafficCounter {
        &self.published.traffic
    }

    /// Reports that a read of the local log has not returned, so that a healthy replica can take over.
    pub fn report_hanging_read(&self) {
        norn_env::sometimes!("rare: hanging read reported to its partition");
        self.control.report_hanging_read();
    }

    /// Reports that `follower` cannot be sent its next records.
    pub fn report_unsent_records(&self, follower: NodeId, cause: &ReadError) {
        self.log_read_error(cause);
        if is_disk_failure(cause) {
            self.control.report_blocked_follower(follower);
        }
    }

    /// Logs that a range of the log cannot be read, once for each range. Reports corrupt records to the partition, which
    /// replaces them with a copy from another replica.
    pub fn log_read_error(&self, cause: &ReadError) {
        let topic = &self.topic;
        let index = self.index;
        if let ReadError::Corrupt { first, .. } = cause {
            self.report_corrupt(*first);
        }
        if is_disk_failure(cause) {
            self.control.report_failed_read();
        }
        let note = match self.read_errors.add(cause) {
            LogLine::Write => "",
            LogLine::WriteLast => "; further read errors of this partition are not logged",
            LogLine::Skip => return,
        };
        if matches!(cause, ReadError::Corrupt { .. }) {
            error!(code = "read-corrupt", %topic, partition = index, "{cause}{note}");
        } else {
            error!(code = "read-failed", %topic, partition = index, "{cause}{note}");
        }
    }

    /// The offset up to which a `read_committed` consumer at `offset` may read. Fails at records whose marker is corrupt.
    pub fn committed_end(&self, view: &View, offset: Offset) -> Result<Offset, ErrorCode> {
        let end = view.last_stable;
        match view.in_doubt.iter().find(|unread| offset < unread.at) {
            Some(unread) if unread.from.max(view.log_start) <= offset => {
                self.report_corrupt(unread.at);
                Err(view.corrupt_code(unread.at))
            }
            Some(unread) => Ok(end.min(unread.from)),
            None => Ok(end),
        }
    }

    /// Makes the partition search the other replicas for an intact copy of the corrupt records at `first`.
    pub fn report_corrupt(&self, first: Offset) {
        self.last_corrupt.store(first.0, Relaxed);
        self.control.report_corrupt(first);
    }

    /// The offset that a reader has last found corrupt, or [`Offset::NONE`].
    pub fn last_corrupt(&self) -> Offset {
        Offset(self.last_corrupt.load(Relaxed))
    }

    /// Must be called before records are sent. If a consumer fetches the same ones again, it may have found them corrupt, so they
    /// are verified.
    pub async fn verify_if_refetched(&self, log: &LogView, offset: Offset) -> Result<(), ReadError> {
        if !self.refetches.add(offset, clock::now) {
            return Ok(());
        }
        match log.corrupt_range(offset).await? {
            Some(range) => Err(range.into()),
            None => Ok(()),
        }
    }

    /// Adds `slot` to `set` whenever the view changes for readers, until [`Self::unwatch`].
    pub fn watch(&self, set: &Arc<ReadySet>, slot: u32) {
        self.published.watch(set, slot);
    }

    pub fn unwatch(&self, set: &Arc<ReadySet>, slot: u32) {
        self.published.unwatch(set, slot);
    }

    /// Waits until `decide` returns a value for the current view. The caller sets the deadline.
    pub async fn wait_for_view<T>(&self, decide: impl Fn(&View) -> Option<T>) -> T {
        let changes = Arc::new(ReadySet::default());
        self.watch(&changes, 0);
        loop {
            if let Some(decision) = decide(&self.view()) {
                return decision;
            }
            changes.changed().await;
            changes.take();
        }
    }

    /// Waits while this is a new leader whose high watermark [is stale](Bounds::is_stale_for) for `before`. That usually takes one
    /// round trip to the followers. NOT_LEADER_OR_FOLLOWER after the deadline, so that clients try again.
    pub async fn await_high_watermark(&self, before: Offset, deadline: Instant) -> Result<(), ErrorCode> {
        let is_stale = |view: &View| {
            let bounds =
                Bounds { start: view.log_start, high_watermark: view.high_watermark, end: view.log_end };
            bounds.is_stale_for(before, view.epoch_start)
        };
        if !is_stale(&self.view()) {
            return Ok(());
        }

        let learned = self.wait_for_view(|view| match view.unavailable {
            // The wait also ends with the leadership.
            Some(error) => Some(Err(error)),
            None if is_stale(view) => None,
            None => Some(Ok(())),
        });
        let name = || format!("the high watermark of the new leader of {}-{}", self.topic, self.index);
        let work = Work::new("learn the high watermark", awaits_partition(self.id()));
        let learned = task::wait(name, work.timeout_at(deadline, learned)).await;
        learned.unwrap_or(Err(ErrorCode::NotLeaderOrFollower))
    }

    /// Sends a batch to the partition. Waits while the queue is full; REQUEST_TIMED_OUT after the deadline.
    pub async fn produce(&self, produce: Produce, deadline: Instant) -> Result<(), ErrorCode> {
        self.send(Message::Produce(Box::new(produce)), deadline).await
    }

    /// Appends a coordinator's marker, if this replica leads in `leader_epoch`. See [`Self::end_transaction`].
    pub async fn write_marker(
        &self,
        marker: txn::Marker,
        leader_epoch: LeaderEpoch,
        deadline: Instant,
    ) -> Result<(), ErrorCode> {
        self.end_transaction(Ending::prepared(marker, leader_epoch), deadline).await
    }

    /// Appends a marker unless it is a duplicate, and waits until it is committed.
    pub async fn end_transaction(&self, ending: Ending, deadline: Instant) -> Result<(), ErrorCode> {
        let (reply, receiver) = oneshot::channel();
        let batch = ending.marker.batch(clock::wall_ms());
        let origin = Origin::Marker(ending);
        let produce = Produce {
            batch,
            acks: Acks::All,
            deadline,
            origin,
            predecessor: Predecessor::Unknown,
            digests: None,
            reply,
        };
        self.produce(produce, deadline).await?;
        let name = || format!("a marker in {}-{}", self.topic, self.index);
        let work = Work::new("commit a marker", awaits_partition(self.id()));
        match task::wait(name, work.timeout_at(deadline, receiver)).await {
            Ok(Ok(produced)) => produced.map(drop).map_err(|error| error.code()),
            Ok(Err(_)) => Err(ErrorCode::NotLeaderOrFollower),
            Err(_) => Err(ErrorCode::RequestTimedOut),
        }
    }

    /// Passes records of the leader to this follower. Drops them if the queue is full: the leader sends them again.
    pub fn append(&self, received: ReceivedAppend) {
        let _ = self.queue.try_send(Message::Append(Box::new(received)));
    }

    /// Passes records of a mirror's source to this leader. Their reply channel closes if the queue is full.
    pub fn append_mirrored(&self, request: MirroredAppend) {
        let _ = self.queue.try_send(Message::Mirrored(Box::new(request)));
    }

    /// Like [`Self::delete_records`], but for the copier of a mirrored partition.
    pub async fn follow_source_start(
        &self,
        start: Offset,
        deadline: Instant,
    ) -> Result<oneshot::Receiver<Result<Offset, ErrorCode>>, ErrorCode> {
        let (reply, receiver) = oneshot::channel();
        self.send(Message::SourceStart { start, reply }, deadline).await?;
        Ok(receiver)
    }

    /// Passes a message of another replica that has no records.
    pub fn receive_from(&self, node: NodeId, message: ReplicaMessage) {
        self.control.receive_from(node, message);
    }

    /// Requests that the log start offset advances to `before`. The receiver gets the new log start offset.
    pub async fn delete_records(
        &self,
        before: Offset,
        deadline: Instant,
    ) -> Result<oneshot::Receiver<Result<Offset, ErrorCode>>, ErrorCode> {
        let (reply, receiver) = oneshot::channel();
        self.send(Message::DeleteRecords { before, reply }, deadline).await?;
        Ok(receiver)
    }

    /// Returns the next producer states with ids above `after`, in ascending order; none if there are no more.
    /// REQUEST_TIMED_OUT after the deadline.
    pub async fn producers(
        &self,
        after: Option<ProducerId>,
        deadline: Instant,
    ) -> Result<Vec<ProducerState>, ErrorCode> {
        let (reply, receiver) = oneshot::channel();
        self.send(Message::DescribeProducers { after, reply }, deadline).await?;
        let name = || format!("the producers of {}-{}", self.topic, self.index);
        match task::wait(name, clock::timeout_at(deadline, receiver)).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) => Err(ErrorCode::NotLeaderOrFollower),
            Err(_) => Err(ErrorCode::RequestTimedOut),
        }
    }

    /// Sends a question that this replica must answer as the leader of `epoch`. Fails with NOT_LEADER_OR_FOLLOWER if it cannot.
    pub async fn ask_leader<T>(
        &self,
        epoch: LeaderEpoch,
        question: impl FnOnce(oneshot::Sender<T>) -> LeaderQuestion,
        deadline: Instant,
    ) -> Result<T, ErrorCode> {
        let (reply, receiver) = oneshot::channel();
        let request = LeaderRequest { epoch, question: question(reply) };
        self.send(Message::Leader(Box::new(request)), deadline).await?;
        let name = || format!("the producers of {}-{}", self.topic, self.index);
        match task::wait(name, clock::timeout_at(deadline, receiver)).await {
            Ok(reply) => reply.map_err(|_| ErrorCode::NotLeaderOrFollower),
            Err(_) => Err(ErrorCode::RequestTimedOut),
        }
    }

    /// Sends a request of the cleaner, and waits for the reply. `None` if the log cannot be cleaned now, and after the deadline.
    pub async fn ask_for_cleaner<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> CleanerRequest,
        deadline: Instant,
    ) -> Option<T> {
        let (reply, receiver) = oneshot::channel();
        self.send(Message::Cleaner(Box::new(request(reply))), deadline).await.ok()?;
        let name = || format!("{}-{} to answer its cleaner", self.topic, self.index);
        task::wait(name, clock::timeout_at(deadline, receiver)).await.ok()?.ok()
    }

    /// Requests that the log be cleaned up to `offset` soon, regardless of its dirty ratio.
    pub fn want_cleaned(&self, offset: Offset) {
        self.control.want_cleaned(offset);
    }

    /// Asks the leader of `epoch` to delete its local records before `start`, as far as the object store has them.
    pub fn want_local_start(&self, epoch: LeaderEpoch, start: Offset) {
        self.control.want_local_start(epoch, start);
    }

    /// Returns once the partition stops.
    pub async fn stopped(&self) {
        self.queue.closed().await;
    }

    /// Announces a coordinator, ahead of the appends that earlier ones have queued. The receiver gets the log end offset up
    /// to which the coordinator loads.
    pub fn announce(
        &self,
        epoch: LeaderEpoch,
        incarnation: CoordinatorIncarnation,
    ) -> oneshot::Receiver<Result<Offset, ErrorCode>> {
        let (reply, receiver) = oneshot::channel();
        self.control.announce(Announcement { epoch, incarnation, reply });
        receiver
    }

    /// Begins a handover of the leader in this epoch. The receiver gets a response once the leader is drained.
    pub fn drain(&self, handover: Handover, epoch: LeaderEpoch) -> oneshot::Receiver<()> {
        let (reply, receiver) = oneshot::channel();
        let drain = Drain { handover, epoch, reply };
        self.control.change_status(|messages| messages.add_drain(drain));
        receiver
    }

    /// Tells the partition that this node cannot reach a controller, and which other processes seem to have `ended`. `None`
    /// means that it can reach one again.
    pub fn isolate(&self, ended: Option<Arc<BTreeSet<NodeId>>>) {
        self.control.change_status(|messages| messages.isolation = Some(ended));
    }

    async fn send(&self, message: Message, deadline: Instant) -> Result<(), ErrorCode> {
        // Most queues have space, and then the message needs no timer.
        let message = match self.queue.try_send(message) {
            Ok(()) => return Ok(()),
            Err(TrySendError::Closed(_)) => return Err(ErrorCode::NotLeaderOrFollower),
            Err(TrySendError::Full(message)) => message,
        };
        let name = || format!("the full queue of {}-{}", self.topic, self.index);
        match task::wait(name, clock::timeout_at(deadline, self.queue.send(message))).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(ErrorCode::NotLeaderOrFollower),
            Err(_) => Err(ErrorCode::RequestTimedOut),
        }
    }
}

/// Other errors, such as a lack of file descriptors, say nothing about the disk.
fn is_disk_failure(cause: &ReadError) -> bool {
    const EIO: i32 = 5;
    matches!(cause, ReadError::Io { source, .. } if source.raw_os_error() == Some(EIO))
}
