//! Sends the marker of a prepared transaction to its partitions: one call for each broker, all at once.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{StreamExt, stream::FuturesUnordered};
use norn_core::{
    health::Partitions,
    metadata::Image,
    txn::{Marker, TopicPartition},
};
use norn_env::backoff::Backoff;
use norn_env::{
    clock::{self, Duration},
    select,
    stall::{Awaited, Retries},
    task,
    watched_task::WatchedTask,
};
use norn_node::{
    controller::Controller,
    metrics::{GaugeShare, TxnCoordinatorMetrics},
    rpc::{Question, Target, WriteMarkers},
};
use norn_protocol::{ErrorCode, types::NodeId};
use tokio::sync::watch;
use tracing::{debug, warn};

/// How long one call may take. After a timeout the marker may still be committed, and the retry then succeeds.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The pauses between attempts. A new leader ends a pause.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(5), Duration::from_millis(500));
/// A marker that is still unwritten after this time, which is enough for several elections, is reported to the operator.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);
/// The errors after which a partition may lack its marker. Simulations inject them directly, since other faults rarely hit that
/// moment.
const UNCOMMITTED: [ErrorCode; 6] = [
    ErrorCode::NotEnoughReplicas,
    ErrorCode::NotEnoughReplicasAfterAppend,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::RequestTimedOut,
    ErrorCode::KafkaStorageError,
    ErrorCode::UnknownTopicId,
];

/// The partitions that have a leader, by that leader.
type Routes = BTreeMap<NodeId, Vec<(TopicPartition, Target)>>;

/// Returns when each partition has committed the marker, or is deleted.
pub(crate) async fn write_markers(
    controller: &Controller,
    metrics: &TxnCoordinatorMetrics,
    id: &str,
    marker: Marker,
    partitions: BTreeSet<TopicPartition>,
) {
    let _watched_task = WatchedTask::new("transaction markers");
    let mut delivery =
        Delivery { controller, marker, left: partitions, last_error: ErrorCode::LeaderNotAvailable };
    let overdue_at = clock::now() + OVERDUE_AFTER;
    let mut backoff = BACKOFF;
    let mut overdue: Option<GaugeShare> = None;
    let mut retries = Retries::begin("write markers", Awaited::Anything);
    loop {
        let routes = routes_of(&controller.image(), &delivery.left);
        delivery.send(&routes).await;
        delivery.drop_deleted().await;
        if delivery.left.is_empty() {
            return;
        }
        if overdue.is_none() && clock::now() >= overdue_at {
            overdue = Some(GaugeShare::new(&metrics.overdue, 1));
            delivery.log_overdue(id);
        }

        let pause = backoff.next_pause();
        select! {
            () = rerouted(controller.images(), &routes) => {}
            () = task::wait(|| "the next attempt to write a transaction's markers".into(), retries.pause(pause)) => {}
        }
        norn_env::sometimes!("marker sent again");
        metrics.marker_retries.inc();
    }
}

struct Delivery<'a> {
    controller: &'a Controller,
    marker: Marker,
    /// The partitions that may lack the marker.
    left: BTreeSet<TopicPartition>,
    last_error: ErrorCode,
}

impl Delivery<'_> {
    /// Makes one call to each leader. Gives up on those that have not answered when a leader changes.
    async fn send(&mut self, routes: &Routes) {
        let mut calls = FuturesUnordered::new();
        for (node, targets) in routes {
            calls.push(call(self.controller, self.marker, *node, targets));
        }
        let mut rerouted = std::pin::pin!(rerouted(self.controller.images(), routes));
        loop {
            let answered = select! {
                answered = calls.next() => answered,
                () = &mut rerouted => None,
            };
            let Some(outcomes) = answered else { return };
            for (partition, outcome) in outcomes {
                self.answered(partition, outcome);
            }
        }
    }

    fn answered(&mut self, partition: &TopicPartition, outcome: Result<(), ErrorCode>) {
        match outcome {
            Ok(()) if norn_env::buggify!("the answer to a marker is lost") => {}
            // If the partition has a later producer epoch, the transaction can no longer be open there.
            Ok(()) | Err(ErrorCode::InvalidProducerEpoch) => {
                norn_env::sometimes!("marker committed, before the transaction is complete");
                self.left.remove(partition);
            }
            Err(error) => {
                debug!(topic = %partition.0, partition = %partition.1, "a marker will be sent again: {error}");
                self.last_error = error;
            }
        }
    }

    /// Drops the partitions of deleted topics. Only a linearizable read can distinguish them from topics that this node has not
    /// seen yet.
    async fn drop_deleted(&mut self) {
        let image = self.controller.image();
        if self.left.iter().all(|partition| exists(&image, partition)) {
            return;
        }
        if let Ok(image) = self.controller.current_image(clock::now() + CALL_TIMEOUT).await {
            self.left.retain(|partition| exists(&image, partition));
        }
    }

    fn log_overdue(&self, id: &str) {
        let mut partitions = Partitions::default();
        for (topic, index) in &self.left {
            partitions.add(format_args!("{topic}-{index}"));
        }
        warn!(
            transactional_id = ?id,
            "a transaction cannot end, and holds back read_committed consumers: {partitions} did not take its marker ({}). Check \
             their leaders and in-sync replicas",
            self.last_error
        );
    }
}

async fn call<'a>(
    controller: &Controller,
    marker: Marker,
    node: NodeId,
    targets: &'a [(TopicPartition, Target)],
) -> Vec<(&'a TopicPartition, Result<(), ErrorCode>)> {
    if let Some(delay) = norn_env::fail_point!("marker is late") {
        clock::idle_for(delay).await;
    }
    if norn_env::buggify!("a marker is not committed") {
        let error = UNCOMMITTED[norn_env::rand::below(UNCOMMITTED.len() as u64) as usize];
        return targets.iter().map(|(partition, _)| (partition, Err(error))).collect();
    }
    let markers = WriteMarkers::new(marker, targets.iter().map(|(_, target)| target.clone()).collect());
    let deadline = clock::now() + CALL_TIMEOUT;
    let response = Question::WriteMarkers(markers).ask(controller.calls(), node, deadline).await;
    let outcome =
        |index| response.as_ref().map_err(|error| *error).and_then(|response| response.outcome(index));
    targets.iter().enumerate().map(|(index, (partition, _))| (partition, outcome(index))).collect()
}

fn exists(image: &Image, partition: &TopicPartition) -> bool {
    let (topic, index) = partition;
    image.topic_by_name(topic).is_some_and(|topic| topic.partition(*index).is_some())
}

fn route(image: &Image, partition: &TopicPartition) -> Option<(NodeId, Target)> {
    let (topic, index) = partition;
    let topic = image.topic_by_name(topic)?;
    let partition = topic.partition(*index)?;
    let topic_id = topic.id.0.as_bytes().to_vec();
    Some((partition.leader?, Target { topic_id, partition: index.0, leader_epoch: partition.leader_epoch.0 }))
}

fn routes_of(image: &Image, partitions: &BTreeSet<TopicPartition>) -> Routes {
    let mut routes = Routes::new();
    for partition in partitions {
        if let Some((node, target)) = route(image, partition) {
            routes.entry(node).or_default().push((partition.clone(), target));
        }
    }
    routes
}

/// Returns when one of these partitions has another leader epoch, or is deleted.
async fn rerouted(mut images: watch::Receiver<Arc<Image>>, routes: &Routes) {
    let has_moved = |image: &Arc<Image>| {
        let mut targets = routes.values().flatten();
        targets.any(|(partition, target)| route(image, partition).is_none_or(|(_, now)| now != *target))
    };
    // Without further images the broker is about to end.
    let has_ended = images.wait_for(has_moved).await.is_err();
    if has_ended {
        std::future::pending::<()>().await;
    }
}
