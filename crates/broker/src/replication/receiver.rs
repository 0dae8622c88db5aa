//! Connections from the brokers of leaders.

use std::{
    io,
    sync::{
        atomic::{AtomicU32, Ordering::Relaxed},
        Arc,
    },
};

use bytes::Bytes;
use norn_core::replica::{Body, EpochEnd};
use norn_env::{budget::Budget, clock, select, task};
use norn_protocol::types::{LeaderEpoch, NodeId, Offset, TopicId};
use tokio::sync::mpsc;
use tracing::debug;

use super::{
    delivery::pass_all,
    lane::Lane,
    links::{Records, ToReplica},
    messages::{encode, Received},
    records::read_batches,
    transit::receipt,
    Connections, CONNECT_TIMEOUT, IDLE_INTERVAL, SILENCE_MAX,
};
use crate::rpc::ReadRecordsResponse;
use crate::{
    partition::{wait_until_topics_led, PartitionTable, ReceivedAppend},
    peers::{FrameSink, FrameSource, PeerContext},
};

/// Bytes of records that followers have not written yet, on a small machine. Beyond it, records are dropped, and their leader sends
/// them again. The limit is divided among the data directories, so that one that hangs does not delay the others.
const UNWRITTEN_BYTES_MAX: u64 = 128 << 20;

/// The least share of a data directory.
const UNWRITTEN_BYTES_MIN: u64 = 16 << 20;

/// Serves connections for the followers among this broker's partitions. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Receiver {
    connections: Connections,
    /// One for each data directory.
    unwritten: Arc<[Budget]>,
}

impl Receiver {
    pub fn new(connections: Connections) -> Receiver {
        let total = UNWRITTEN_BYTES_MAX * connections.threads.scale() as u64;
        let share = (total / connections.dirs.max(1) as u64).max(UNWRITTEN_BYTES_MIN);
        let share = norn_env::limit!("unwritten records of leaders", share as usize, 4 << 20..8 << 20) as u64;
        let unwritten = |_| Budget::of_pending_work("records of leaders that are not written", share);
        Receiver { unwritten: (0..connections.dirs).map(unwritten).collect(), connections }
    }

    /// The partitions that are open now.
    pub fn table(&self) -> Arc<PartitionTable> {
        self.connections.partitions.borrow().clone()
    }

    /// Serves one connection until it ends, or the registration of its process does.
    pub async fn serve(
        &self,
        mut source: FrameSource,
        mut sink: FrameSink,
        peers: &PeerContext,
    ) -> io::Result<()> {
        let Connections { identity, links, images, partitions, .. } = &self.connections;
        let (leader, lane) = identity.decode(&source.next_by(clock::now() + SILENCE_MAX).await?)?;
        if let Err(error) = self.connections.check_registered(&leader, clock::now() + CONNECT_TIMEOUT).await {
            // A process that has greeted this one is only ahead of the image, or about to end.
            if leader.incarnation.is_some_and(|incarnation| !peers.knows(leader.node.0 as u64, incarnation)) {
                peers
                    .strangers
                    .refused(leader.node, "it offers records, but is not registered in this cluster");
            }
            return Err(error);
        }
        sink.push(identity.encode(Lane::ONLY));
        sink.flush().await?;
        let node = leader.node;
        norn_env::sometimes!("connected for replication");
        debug!(%node, "replicating from another broker");
        source.accept_any_length();
        if lane.index > 0 {
            norn_env::sometimes!("replication in several lanes");
        }
        let link = links.to(node);
        let queue = link.accepted(lane);
        let messages = AtomicU32::new(0);
        let arrived = |_: Option<&Received>| _ = messages.fetch_add(1, Relaxed);
        let pass = |received, table: &PartitionTable| self.pass(node, received, table);
        let mut images = images.clone();
        let replaced = async { images.wait_for(|image| !leader.is_registered(image)).await.is_ok() };
        let ended = select! {
            true = replaced => Err(io::Error::other(format!("the registration of node {node} has ended"))),
            ended = answer_all(node, queue, sink, &messages) => ended,
            ended = pass_all(source, partitions.clone(), arrived, pass) => ended,
        };
        link.accepted_changed(lane);
        ended
    }

    /// Waits until this broker leads those partitions of the topics that the metadata log gives it up to this index.
    pub async fn wait_until_led(&self, topics: Vec<TopicId>, applied: u64) {
        let mut images = self.connections.images.clone();
        if images.wait_for(|image| image.applied() >= applied).await.is_err() {
            return;
        }
        let Connections { identity, partitions, .. } = &self.connections;
        wait_until_topics_led(images, identity.node, partitions.clone(), topics).await;
    }

    /// Reads the committed batches from `offset` on, for a replica on another broker that has lost them. Empty if the replica
    /// here lacks them too. `None` if it is not open, has not reached that offset, or cannot read them yet. A compacted
    /// log is first `cleaned` as far as the other one.
    pub async fn read_records(
        &self,
        topic: TopicId,
        index: i32,
        offset: Offset,
        cleaned: Offset,
    ) -> Option<ReadRecordsResponse> {
        let partition = self.connections.partitions.borrow().resolve(None, topic, index).ok()?;
        let view = partition.view();
        if view.high_watermark <= offset {
            return None;
        }
        let sparse_end = view.compaction.cleaned.sparse_end.0;
        let is_less_cleaned = view.compaction.cleaned.offset < cleaned;
        let answer =
            |batches| ReadRecordsResponse { batches, is_cleaning: false, sparse_end, is_less_cleaned };
        if view.compaction.rules.is_some() && is_less_cleaned {
            norn_env::sometimes!("repair waits until its source is compacted");
            partition.want_cleaned(cleaned);
            let is_cleaning = !view.compaction.is_paused && !view.is_offline();
            return is_cleaning.then(|| ReadRecordsResponse { is_cleaning, ..answer(Bytes::new()) });
        }
        let records = Records { log: view.log.clone(), limit: view.high_watermark_at, chunks: vec![] };
        let prev = EpochEnd { epoch: LeaderEpoch::NONE, end: offset };
        match read_batches(&records, prev).await {
            Ok(Some((batches, _))) => Some(answer(batches)),
            // The log has them. It was truncated meanwhile, or has just been opened and lacks the high watermark's position.
            Ok(None) if offset >= view.log.start => None,
            Ok(None) => Some(answer(Bytes::new())),
            Err(cause) => {
                partition.log_read_error(&cause);
                Some(answer(Bytes::new()))
            }
        }
    }

    /// Passes a message to its partition. Returns an Open whose partition is not open.
    fn pass(&self, from: NodeId, received: Received, table: &PartitionTable) -> Option<Received> {
        let (topic, index) = received.partition;
        let Ok(partition) = table.resolve(None, topic, index) else {
            return matches!(received.message.body, Body::Open { .. }).then_some(received);
        };
        let Received { message, batches, .. } = received;
        if !matches!(message.body, Body::Append(_)) {
            partition.receive_from(from, message);
            return None;
        }
        let bytes: usize = batches.iter().map(|batch| batch.bytes.len()).sum();
        self.connections.metrics.replicated_in(bytes);
        // The last records may exceed the budget: a batch of its size would never find all of it free on a busy broker.
        let unwritten = &self.unwritten[partition.dir()];
        let permit = if bytes > 0 { unwritten.try_count(bytes) } else { None };
        if bytes == 0 || permit.is_some() {
            partition.append(ReceivedAppend { from, message, batches, permit });
        }
        None
    }
}

/// Sends the followers' answers, and receipts for the `messages` that have arrived.
async fn answer_all(
    node: NodeId,
    mut queue: mpsc::Receiver<ToReplica>,
    mut sink: FrameSink,
    messages: &AtomicU32,
) -> io::Result<()> {
    let mut receipt_at = clock::now();
    loop {
        let idle = clock::timeout_at(receipt_at, queue.recv());
        match task::idle(|| format!("answers for node {node}"), idle).await {
            Ok(Some(first)) => {
                let mut next = Some(first);
                while let Some(ToReplica { partition, message, .. }) = next {
                    sink.push(encode(partition, &message));
                    next = queue.try_recv().ok();
                }
            }
            // Another connection of this broker has replaced this one.
            Ok(None) => return Ok(()),
            Err(_) => {}
        }
        if receipt_at <= clock::now() {
            receipt_at = clock::now() + IDLE_INTERVAL;
            sink.push(receipt(messages.load(Relaxed)));
        }
        sink.flush().await?;
    }
}
