//! Replication of partitions between brokers.
//!
//! A broker opens several connections (`connection_id`) to each other broker, and sends its leaders' messages to their followers over
//! them. Acknowledgements come back on the same connection. The tasks here only carry messages: `norn_core::replica`, in the
//! partitions' tasks, decides what to send, truncate and acknowledge.
//!
//! - `links` has the queue of each connection, and tells partitions when one of their replicas can be reached.
//! - `dialer` keeps the connections to the brokers of followers open. `sender` owns one of them, and `receiver` one from a leader's
//!   broker. `delivery` passes what arrives on either to the partitions.
//! - `tail` has the records that a leader has just written. `records` reads all others, and verifies them. `backlogs` queues Appends
//!   that are too large for one message, and `window` limits how many of their parts are in flight.
//! - `throttle` holds back the records for followers outside the ISR, where a rate is set. `pace` has the state that it shares
//!   with partitions.
//! - `transit` measures the delay of a slow link, which leaders add to their retry timeouts.
//! - `read_timer` tells leaders when their followers wait for a read of the leader's disk.

mod backlogs;
mod connection_id;
mod delivery;
mod dialer;
mod links;
mod messages;
mod pace;
mod read_timer;
mod receiver;
mod records;
mod sender;
mod tail;
#[cfg(test)]
mod tests;
mod throttle;
mod transit;
mod window;

pub use dialer::run_senders;
pub use links::Links;
pub(crate) use links::{Records, Routes, ToReplica};
pub(crate) use pace::Pace;
pub use receiver::Receiver;
pub(crate) use records::read_batches;
pub(crate) use tail::Tail;
pub use tail::{Encryption, TailMemory};

use std::{io, sync::Arc};

use norn_config::Threads;
use norn_core::metadata::Image;
use norn_env::{
    clock::{Duration, Instant},
    stall::{Awaited, Work},
    task,
};
use norn_node::{
    effective_config::EffectiveConfig, metrics::Metrics, security::tls::PeerTransport, status::Reachability,
};
use norn_protocol::{
    batch::BatchHeader,
    types::{BrokerEpoch, NodeId, Offset},
};
use tokio::sync::watch;
use uuid::Uuid;

use crate::partition::PartitionTable;

/// After this idle time, the leader's side of a connection sends an empty frame, and the follower's side sends a transport ack.
const IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// A connection ends if no byte has arrived for this long.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// How long a broker may take to accept a connection and to identify itself.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Verifying or copying more bytes than this would block other tasks for too long.
const LONG_BYTES: usize = 8 << 20;

/// Returns whether a batch continues an Append that starts at `first` and has records up to `end`. The first batch may begin
/// before `first`, because a log can start within a batch (DeleteRecords, KIP-107), and a batch is always sent whole.
fn continues(batch: &BatchHeader, first: Offset, end: Offset) -> bool {
    let starts_within = end == first && batch.base_offset < end && end < batch.next_offset();
    batch.base_offset == end || starts_within
}

/// The identity of this broker, in the first frame of a connection.
#[derive(Clone, Debug)]
pub struct Identity {
    pub node: NodeId,
    pub broker_epoch: BrokerEpoch,
    /// The id of the process.
    pub incarnation: Uuid,
    pub cluster_id: String,
}

/// The state that all connections of this broker share.
#[derive(Clone)]
pub struct Connections {
    pub identity: Identity,
    pub links: Links,
    /// How many data directories this broker has open.
    pub dirs: usize,
    pub threads: Threads,
    pub images: watch::Receiver<Arc<Image>>,
    pub partitions: watch::Receiver<Arc<PartitionTable>>,
    pub effective_config: Arc<EffectiveConfig>,
    pub metrics: Arc<Metrics>,
    pub reachability: Reachability,
    pub transport: PeerTransport,
}

impl Identity {
    /// Whether the image has the registration of the process with this identity. A copy of the cluster gives the same epochs to
    /// other processes.
    fn is_registered(&self, image: &Image) -> bool {
        image
            .broker(self.node)
            .is_some_and(|broker| broker.epoch == self.broker_epoch && self.incarnation == broker.incarnation)
    }
}

impl Connections {
    /// Fails unless `peer` is the registered process of its node. It waits in case the image is merely lagging. An image
    /// without that registration cannot show the process as a leader or an ISR member either.
    async fn check_registered(&self, peer: &Identity, deadline: Instant) -> io::Result<()> {
        let node = peer.node;
        let epoch = peer.broker_epoch;
        let mut images = self.images.clone();
        let is_decided = |image: &Arc<Image>| image.broker(node).is_some_and(|broker| broker.epoch >= epoch);
        let checking =
            async { images.wait_for(is_decided).await.is_ok_and(|image| peer.is_registered(&image)) };
        let awaited = Awaited::Admission(peer.incarnation.into_bytes());
        let checking = Work::new("find a peer's registration", awaited).timeout_at(deadline, checking);
        let registered = task::wait(|| format!("the registration of node {node}"), checking).await;
        if registered.is_err() {
            norn_env::sometimes!("rare: the registration of a replication peer does not arrive");
        }
        if !matches!(registered, Ok(true)) {
            return Err(io::Error::other(format!(
                "the process is not the one that is registered as node {node}"
            )));
        }
        Ok(())
    }
}
