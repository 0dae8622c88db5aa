//! One connection to the broker of followers.

use std::{collections::VecDeque, io};

use bytes::Bytes;
use futures::future::join_all;
use norn_core::{
    replica::{Append, Body, EpochEnd, Message},
    throttle::Limits,
};
use norn_env::{
    clock::{self, Instant},
    select,
    stall::{Awaited, Kind, Work},
    task,
};
use norn_log::ReadError;
use norn_node::{
    metrics::RecordSource,
    peers::{FrameSink, FrameSource, Piece},
};
use norn_protocol::types::{NodeId, Offset};
use tokio::sync::mpsc;

use super::{
    Connections, IDLE_INTERVAL,
    backlogs::{Acknowledgements, Backlogs},
    connection_id::ConnectionId,
    delivery::pass_all,
    links::{ConnectionQueues, DirQueue, Queued, Records, ToReplica},
    messages::{Received, encode},
    read_timer::ReadTimer,
    records::{first_batch, from_tail, read_up_to},
    throttle::{REVIEW_INTERVAL, Throttler},
    transit::{Transit, as_transport_ack},
};
use crate::partition::PartitionTable;

/// A write takes no further message from the queue once its frames have this size.
const BYTES_PER_WRITE: usize = 1 << 20;

/// Sends the messages of a connection's queues, and passes the responses to their partitions, until the connection ends.
pub(super) async fn run(
    node: NodeId,
    connection_id: ConnectionId,
    source: FrameSource,
    sink: FrameSink,
    connection_queues: ConnectionQueues,
    context: Connections,
) -> io::Result<()> {
    let ConnectionQueues { queues, transit } = connection_queues;
    let arrived = |received: Option<&Received>| {
        if let Some(messages) = received.and_then(as_transport_ack) {
            transit.arrived(messages, clock::now());
        }
    };
    let acknowledgements: Vec<_> = queues.iter().map(|_| Acknowledgements::default()).collect();
    let pass_response = |received, table: &PartitionTable| pass(node, received, table, &acknowledgements);
    let (writer, frames) = mpsc::channel(1);
    let senders = queues.into_iter().zip(&acknowledgements).map(|(queue, acknowledgements)| {
        send_all(node, connection_id, queue, writer.clone(), acknowledgements, &transit, &context)
    });
    select! {
        // The link has closed its queues.
        _ = join_all(senders) => Ok(()),
        ended = write_all(node, frames, sink, &transit) => ended,
        ended = pass_all(source, context.partitions.clone(), arrived, pass_response) => ended,
    }
}

/// Passes a follower's response to its partition. Returns the response to an Open if the partition is not open for requests yet.
fn pass(
    node: NodeId,
    received: Received,
    table: &PartitionTable,
    acknowledgements: &[Acknowledgements],
) -> Option<Received> {
    match table.find(received.partition) {
        Some(partition) => {
            if let Body::Ack { flushed, .. } = &received.message.body
                && let Some(of_dir) = acknowledgements.get(partition.dir())
            {
                of_dir.add(received.partition, *flushed);
            }
            partition.receive_from(node, received.message);
            None
        }
        None => matches!(received.message.body, Body::Ready { .. }).then_some(received),
    }
}

/// Frames that are written together.
struct Frames {
    /// The encoded fields of each frame, with the records that follow them.
    frames: Vec<(Bytes, Vec<Piece>)>,
    bytes: usize,
    /// When the oldest of their messages was queued.
    queued_at: Instant,
}

impl Frames {
    fn push(&mut self, fields: Bytes, records: Vec<Piece>) {
        self.bytes += fields.len() + records.iter().map(Piece::size).sum::<usize>();
        self.frames.push((fields, records));
    }
}

/// Writes the frames of all data directories.
async fn write_all(
    node: NodeId,
    mut frames: mpsc::Receiver<Frames>,
    mut sink: FrameSink,
    transit: &Transit,
) -> io::Result<()> {
    loop {
        let next = clock::wait_until(clock::now() + IDLE_INTERVAL, frames.recv());
        match task::idle(|| format!("records for node {node}"), next).await {
            Ok(Some(next)) => {
                transit.sent(next.frames.len(), next.queued_at);
                for (fields, records) in next.frames {
                    sink.push_pieces(fields, records).await?;
                }
            }
            Ok(None) => return Ok(()),
            Err(_) => sink.push(Bytes::new()),
        }
        sink.flush().await?;
    }
}

/// Sends what the partitions of one data directory have for their followers. Each directory has its own queue and its own reads,
/// since a disk that does not respond must not delay the partitions of another one.
async fn send_all(
    node: NodeId,
    connection_id: ConnectionId,
    dir_queue: DirQueue,
    writer: mpsc::Sender<Frames>,
    acknowledgements: &Acknowledgements,
    transit: &Transit,
    context: &Connections,
) {
    let DirQueue { messages: mut queue, read_timer } = dir_queue;
    let mut backlogs = Backlogs::new(context.dirs, connection_id.count);
    let mut throttler = Throttler::new(node, connection_id.count, context);
    let mut checked_at = clock::now();
    let mut has_released = false;
    let pending_work = norn_env::pending::PendingWork::of(format_args!("replication to node {node}"));
    loop {
        backlogs.assert_at_rest();
        pending_work.show(|| [("long Appends", usize::from(!backlogs.is_empty()))]);
        let mut is_timer = false;
        let mut next = if backlogs.can_send() || has_released {
            queue.try_recv().ok()
        } else {
            match next_message(node, &mut queue, acknowledgements, &backlogs).await {
                Some(Next::Message(first)) => {
                    task::gather().await;
                    Some(first)
                }
                Some(Next::Acknowledged) => None,
                Some(Next::Idle) => {
                    is_timer = true;
                    None
                }
                None => return,
            }
        };

        let queued_at = next.as_ref().map_or_else(clock::now, |(_, at)| *at);
        let mut frames = Frames { frames: vec![], bytes: 0, queued_at };
        while let Some((outgoing, _)) = next.take() {
            if let Some(outgoing) = backlogs.add(outgoing) {
                push(outgoing, None, &mut frames, &mut backlogs, &mut throttler, &read_timer).await;
            }
            if frames.bytes < BYTES_PER_WRITE {
                next = queue.try_recv().ok();
            }
        }

        acknowledgements.pass_to(&mut backlogs);
        if is_timer && backlogs.can_send() {
            Work::new("continue a long Append", Awaited::Peer(node.0))
                .report(Kind::LostWakeup, clock::Duration::ZERO);
        }
        if backlogs.is_full() {
            let image = context.images.borrow().clone();
            backlogs.end_outdated(&image);
            backlogs.admit_after_stall(clock::now());
        }
        if checked_at + IDLE_INTERVAL <= clock::now() {
            checked_at = clock::now();
            backlogs.end_abandoned(checked_at, transit.delay(checked_at));
        }
        if let Some(append) = backlogs.next() {
            push(append, None, &mut frames, &mut backlogs, &mut throttler, &read_timer).await;
        }

        let released = throttler.release(&mut backlogs);
        has_released = released.is_some();
        if let Some((append, limits)) = released {
            norn_env::sometimes!("throttled records sent");
            push(append, Some(limits), &mut frames, &mut backlogs, &mut throttler, &read_timer).await;
        }

        let send = async {
            if frames.frames.is_empty() {
                return true;
            }
            writer.send(frames).await.is_ok()
        };
        let is_open =
            task::wait(|| format!("the connection to node {node}"), send).on_nodes(|| vec![node.0]).await;
        if !is_open {
            return;
        }
    }
}

/// The event that ends the wait of a data directory with nothing to send.
#[allow(
    clippy::large_enum_variant,
    reason = "the value is returned and never stored, and boxing it would cost an allocation per message"
)]
enum Next {
    Message(Queued),
    /// Parts were acknowledged, so a large Append may continue.
    Acknowledged,
    /// A timer has fired. Appends may have been abandoned, or their limits may now allow them.
    Idle,
}

/// Waits until there may be something to send. Returns `None` if the link has closed the queue.
async fn next_message(
    node: NodeId,
    queue: &mut mpsc::Receiver<Queued>,
    acknowledgements: &Acknowledgements,
    backlogs: &Backlogs,
) -> Option<Next> {
    let has_backlogs = !backlogs.is_empty();
    let pause = if backlogs.has_paused() || backlogs.is_full() { REVIEW_INTERVAL } else { IDLE_INTERVAL };
    let next = async {
        select! {
            message = queue.recv() => message.map(Next::Message),
            _ = acknowledgements.wait(), if has_backlogs => Some(Next::Acknowledged),
            _ = clock::idle_for(pause), if has_backlogs => Some(Next::Idle),
        }
    };
    task::idle(|| format!("records for node {node}"), next).await
}

/// Adds a message with its first records. If no records remain, also adds the partition's messages that are queued behind it.
///
/// Throttled records are paused. If the throttler has just released the message, `released` holds the limits that it is sent under.
async fn push(
    outgoing: ToReplica,
    mut released: Option<Limits>,
    frames: &mut Frames,
    backlogs: &mut Backlogs,
    throttler: &mut Throttler<'_>,
    read_timer: &ReadTimer,
) {
    let context = throttler.context;
    let partition = outgoing.partition;
    let mut first = Some(outgoing);
    let mut waiting: VecDeque<ToReplica> = VecDeque::new();
    while let Some(outgoing) = first.take().or_else(|| waiting.pop_front()) {
        let Some(applicable) = throttler.limits(&outgoing) else {
            backlogs.remove(partition);
            return;
        };
        let limits = match released.take() {
            Some(limits) => limits,
            None if applicable.is_empty() => Limits::default(),
            None => {
                backlogs.pause(outgoing, applicable);
                for later in waiting {
                    let _ = backlogs.add(later);
                }
                return;
            }
        };

        let before = frames.bytes;
        let is_move = outgoing.pace.as_ref().is_some_and(|pace| pace.is_move());
        let bytes_max = throttler.message_bytes(limits);
        let is_full = backlogs.is_full();
        let follower = throttler.follower;
        let pushed = push_part(outgoing, follower, frames, is_full, bytes_max, read_timer, context).await;
        let bytes = frames.bytes - before;
        throttler.sent(limits, bytes);
        context.metrics.copied_out(bytes, is_move, !limits.is_empty());

        let Some((end, rest)) = pushed else {
            // The follower will notice that the next message does not continue its log, and report that.
            waiting.extend(backlogs.remove(partition));
            continue;
        };
        let is_complete = rest.is_none();
        waiting.extend(backlogs.sent(partition, end, rest));
        if !is_complete {
            for later in waiting.drain(..) {
                let _ = backlogs.add(later);
            }
        }
    }
}

/// Adds the frame of one message, with the first records of an Append. Returns the end offset of these records, and the
/// remainder of the Append if there is one. Each part is a complete Append. Returns `None` if the message has no records, or if
/// they cannot be read. After a read error, the Append is sent without records.
///
/// `is_full` means that the follower has reached its limit of unacknowledged parts. A large Append then sends only its first
/// batch.
async fn push_part(
    outgoing: ToReplica,
    follower: NodeId,
    frames: &mut Frames,
    is_full: bool,
    bytes_max: u64,
    read_timer: &ReadTimer,
    context: &Connections,
) -> Option<(Offset, Option<ToReplica>)> {
    let ToReplica { partition: id, message, records, pace } = outgoing;
    let (Body::Append(append), Some(records)) = (&message.body, records) else {
        frames.push(encode(id, &message), vec![]);
        return None;
    };
    let (pieces, last) = match next_records(&records, append, is_full, bytes_max, read_timer, context).await {
        Ok(Some(next)) => next,
        Ok(None) => return None,
        Err(cause) => {
            // The follower gets no record beyond the unreadable one.
            if let Ok(leader) = context.partitions.borrow().get(id) {
                leader.report_unsent_records(follower, &cause);
            }

            // A follower acknowledges nothing before the first Append of a replication session. Without its flushed offset, a
            // new leader could not tell that the follower has all acknowledged records, and would never hand over to it.
            norn_env::sometimes!("rare: Append is sent without its unreadable records");
            frames.push(encode(id, &message), vec![]);
            return None;
        }
    };

    // The receiver derives end and epochs from the batches.
    frames.push(encode(id, &message), pieces);
    let has_more = last.end < append.end;
    let rest = has_more.then(|| {
        let body = Body::Append(Append { prev: last, ..append.clone() });
        ToReplica { partition: id, message: Message { id: message.id, body }, records: Some(records), pace }
    });
    Some((last.end, rest))
}

/// The first records of an Append, and the position after them: from the leader's tail, or else from its log.
async fn next_records(
    records: &Records,
    append: &Append,
    is_full: bool,
    bytes_max: u64,
    read_timer: &ReadTimer,
    context: &Connections,
) -> Result<Option<(Vec<Piece>, EpochEnd)>, ReadError> {
    if let Some((mut pieces, mut last)) = from_tail(records, append.prev, bytes_max) {
        if is_full && last.end < append.end {
            (pieces, last) = from_tail(records, append.prev, 1).unwrap_or((pieces, last));
        }
        for piece in &pieces {
            let source = match piece {
                Piece::Bytes(_) => RecordSource::Memory,
                Piece::Cached(_) => {
                    norn_env::sometimes!("records sent to a follower from the page cache");
                    RecordSource::SendFile
                }
            };
            context.metrics.replicated_out(source, piece.size());
        }
        return Ok(Some((pieces, last)));
    }

    let read = read_up_to(records, append.prev, bytes_max);
    let Some((mut bytes, mut last)) = read_timer.time(read).await? else {
        return Ok(None);
    };
    if is_full && last.end < append.end {
        (bytes, last) = first_batch(&bytes).unwrap_or((bytes, last));
    }
    context.metrics.replicated_out(RecordSource::Log, bytes.len());
    Ok(Some((vec![Piece::Bytes(bytes)], last)))
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use norn_core::replica::{LeaderCleaned, OpenId};
    use norn_env::disk::Disk;
    use norn_log::{
        LogConfig, LogId,
        dir::{DirConfig, LogDir},
    };
    use norn_protocol::{
        batch::{Batch, BatchOptions, Record, build_batch},
        types::{LeaderEpoch, PartitionId, TopicId},
    };

    use super::*;
    use crate::replication::tests::context;

    const EPOCH: LeaderEpoch = LeaderEpoch(1);
    /// Two such records do not fit into one part.
    const RECORD_BYTES: usize = 600_000;

    fn queued(body: Body, records: Option<Records>) -> Queued {
        let message = Message { id: OpenId { leader_epoch: EPOCH, attempt: 1 }, body };
        (ToReplica { partition: PartitionId::default(), message, records, pace: None }, clock::now())
    }

    #[test]
    fn a_sender_at_its_limit_of_parts_ends_the_backlog_of_a_deleted_partition() {
        norn_env::testing::run(|| async {
            let root = tempfile::tempdir().unwrap();
            let (dir, _task) =
                LogDir::open(Disk::open(root.path()).unwrap(), DirConfig::default()).await.unwrap();
            let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId::NONE };
            let (mut log, _) = dir.open_log(id, LogConfig::default(), false, &mut |_| {}).await.unwrap();
            for offset in 0..2 {
                let record = Record { value: Some(Bytes::from(vec![7; RECORD_BYTES])), ..Record::default() };
                let bytes = build_batch(&[record], BatchOptions::default()).unwrap();
                let batch = Batch::split_all(bytes).unwrap().remove(0);
                log.append(&[(batch, Offset(offset))], EPOCH, None).await.unwrap();
            }

            let records =
                Records { log: log.view(), limit: log.position_of(log.end()), chunks: Default::default() };
            let append = Append {
                prev: EpochEnd { epoch: EPOCH, end: Offset::ZERO },
                end: log.end(),
                epochs: vec![],
                high_watermark: Offset::ZERO,
                log_start: Offset::ZERO,
                cleaned: LeaderCleaned { sparse_end: Offset::ZERO, everywhere: Offset::ZERO },
                others_disk_time: None,
            };
            let (leader, messages) = mpsc::channel::<Queued>(1);
            let queue = DirQueue { messages, read_timer: Arc::default() };
            let (writer, mut written) = mpsc::channel::<Frames>(1);
            let context = context().await;
            let acks = Acknowledgements::default();
            let transit = Transit::default();
            let sender = send_all(NodeId(2), ConnectionId::ONLY, queue, writer, &acks, &transit, &context);
            let exchange = async move {
                leader.try_send(queued(Body::Append(append), Some(records))).unwrap();
                assert_eq!(written.recv().await.unwrap().bytes / RECORD_BYTES, 1);
                // A backlog would keep this message behind the second part.
                leader.try_send(queued(Body::NotYet, None)).unwrap();
                assert!(written.recv().await.unwrap().bytes < RECORD_BYTES);
            };
            let both = futures::future::join(sender, exchange);
            clock::timeout_at(clock::now() + Duration::from_secs(60), both).await.unwrap();
        });
    }
}
