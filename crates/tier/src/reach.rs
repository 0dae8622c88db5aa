//! Tells the controller which brokers reach the store.
//!
//! A broker reports once per process that it can reach the store. It reports that it cannot only if it has a *witness*: another
//! broker that reads the marker both before and after this broker's failure. An outage that affects all brokers therefore
//! changes neither metadata nor leaders.

use std::sync::Arc;

use futures::future::join_all;
use norn_core::{
    controller::{ReachRequest, Request, TierRequest},
    metadata::{Image, StoreReach},
    nodes::listed,
};
use norn_env::{
    clock::{self, Duration, Instant},
    task::{self, Handle},
};
use norn_node::{
    controller::{Controller, RequestError},
    rpc::ProbeStoreRequest,
};
use norn_partition::{handover::hand_over, partition::PartitionService};
use norn_protocol::types::NodeId;
use tracing::{debug, warn};
use uuid::Uuid;

use super::TierContext;

/// After an outage of this many task intervals, clamped to the two bounds, a broker loses the leadership of its tiered
/// partitions.
const OUTAGE_INTERVALS: u32 = 10;
const OUTAGE_MIN: Duration = Duration::from_secs(3);
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// A search for witnesses costs each broker a read. It is repeated once in a task interval, within these bounds.
const SEARCH_PAUSE_MAX: Duration = Duration::from_secs(10);
const SEARCH_PAUSE_MIN: Duration = Duration::from_secs(1);
/// The timeout of a call to a witness or to the controller.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a check of the store waits for its report.
const REPORT_WAIT: Duration = Duration::from_secs(1);
/// How long an operator's command waits for brokers that have not found the store yet.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);

/// This broker's reports. Their tasks end when it is dropped.
#[derive(Default)]
pub(super) struct Reach {
    /// The task that reports a success, until the controller has answered.
    found: Option<Handle<()>>,
    /// Runs from a failed check until the next successful one.
    outage: Option<Handle<()>>,
}

impl Reach {
    /// Processes the outcome of a store check. Returns within a second.
    pub async fn report(&mut self, context: &TierContext, is_reached: bool) {
        let controller = &context.controller;
        let image = controller.image();
        let Some(store) = store_id(&image) else { return };
        if !is_reached {
            if self.outage.is_none() {
                let outage = follow_outage(context.partitions.clone(), store, context.settings.task_interval);
                self.outage = Some(task::spawn("tier outage", outage));
            }
            return;
        }

        self.outage = None;
        let is_under_way = self.found.as_ref().is_some_and(|task| !task.is_finished());
        if is_under_way || image.store_reach(controller.node()) == StoreReach::Found {
            return;
        }
        let mut found = task::spawn("tier report", report_found(controller.clone(), store));
        let answered = clock::timeout_at(clock::now() + REPORT_WAIT, &mut found);
        if task::wait(|| "the controller to record the store's reach".into(), answered).await.is_err() {
            self.found = Some(found);
        }
    }
}

async fn report_found(controller: Controller, store: Uuid) {
    let brokers = vec![(controller.node(), controller.broker_epoch())];
    let request = Request::Tier(TierRequest::Reach(ReachRequest::Found { store, brokers }));
    if let Err(error) = controller.request_until_answered(request).await {
        debug!("the controller has not recorded that this broker can reach the remote storage: {error}");
    }
}

/// Looks for witnesses as long as the checks fail. It ends when it is dropped.
async fn follow_outage(service: Arc<PartitionService>, store: Uuid, task_interval: Duration) {
    let controller = &service.controller;
    let tolerated = task_interval.saturating_mul(OUTAGE_INTERVALS).clamp(OUTAGE_MIN, OUTAGE_MAX);
    let tolerated_until = clock::now() + tolerated;
    let pause = task_interval.clamp(SEARCH_PAUSE_MIN, SEARCH_PAUSE_MAX);
    loop {
        let is_lasting = clock::now() >= tolerated_until;
        // A process that has never found the store may have a wrong URL, and should not be elected meanwhile.
        let is_new = matches!(
            controller.image().store_reach(controller.node()),
            StoreReach::Unknown | StoreReach::Earlier
        );
        if (is_lasting || is_new)
            && let Err(error) = report_lack(&service, store, is_lasting).await
        {
            debug!("the controller was not told that this broker cannot reach the remote storage: {error}");
        }
        task::idle(|| "the next search for a broker with the store".into(), clock::idle_for(pause)).await;
    }
}

async fn report_lack(service: &PartitionService, store: Uuid, hands_over: bool) -> Result<(), RequestError> {
    let controller = &service.controller;
    let node = controller.node();
    let witnesses = witnesses(controller, store).await;
    if witnesses.is_empty() {
        return Ok(());
    }

    if controller.image().reaches_store(node) {
        let lacking = ReachRequest::Lacking { store, node, broker_epoch: controller.broker_epoch() };
        controller.request(Request::Tier(TierRequest::Reach(lacking)), clock::now() + CALL_TIMEOUT).await?;
        warn!(
            "this broker does not reach the remote storage, unlike broker(s) {}: it gets no new tiered \
             replicas, leadership moves to other replicas where possible, and reassignments that depend on \
             it are cancelled. Check its remote.log.storage.url and its access permissions",
            listed(witnesses.iter().copied())
        );
    }
    if hands_over {
        hand_over(service, &witnesses).await?;
    }
    Ok(())
}

/// Returns the brokers that read the marker both before and after this broker fails to. There are none if a general outage
/// begins or ends in between.
async fn witnesses(controller: &Controller, store: Uuid) -> Vec<NodeId> {
    let own = controller.node();
    let mut others = active_brokers(&controller.image());
    others.retain(|node| *node != own);

    let before = readers(controller, store, &others, clock::now() + CALL_TIMEOUT).await;
    if before.is_empty() || reads_marker(controller, store, own, clock::now() + CALL_TIMEOUT).await {
        return vec![];
    }
    readers(controller, store, &before, clock::now() + CALL_TIMEOUT).await
}

/// Asks the running brokers that have not reached the store yet to try now. A change of tiered replicas then need not fail for
/// a broker that has just started. This takes at most half of the time until the deadline.
pub async fn confirm_reach(controller: &Controller, deadline: Instant) {
    let image = controller.image();
    let Some(store) = store_id(&image) else { return };
    let mut pending = active_brokers(&image);
    pending.retain(|node| image.store_reach(*node) != StoreReach::Found);
    if pending.is_empty() || !image.topics().any(|topic| topic.is_tiered()) {
        return;
    }

    let now = clock::now();
    let allowed = deadline.saturating_duration_since(now) / 2;
    let found = readers(controller, store, &pending, now + CONFIRM_TIMEOUT.min(allowed / 2)).await;
    if let Err(error) = record_found(controller, &image, &found, now + allowed).await {
        debug!("the controller has not recorded which brokers reach the remote storage: {error}");
    }
}

/// Records that all active brokers of this image have passed the probe. They check the store themselves only while it is in use.
pub(super) async fn record_probe(
    controller: &Controller,
    image: &Image,
    deadline: Instant,
) -> Result<(), RequestError> {
    record_found(controller, image, &active_brokers(image), deadline).await
}

/// Records that these brokers have read the marker. `image` predates their reads, so the report cannot apply to a process that
/// started later.
async fn record_found(
    controller: &Controller,
    image: &Image,
    nodes: &[NodeId],
    deadline: Instant,
) -> Result<(), RequestError> {
    let Some(store) = store_id(image) else { return Ok(()) };
    let mut brokers = vec![];
    for broker in image.brokers() {
        if nodes.contains(&broker.node) && image.store_reach(broker.node) != StoreReach::Found {
            brokers.push((broker.node, broker.epoch));
        }
    }
    if !brokers.is_empty() {
        let found = ReachRequest::Found { store, brokers };
        controller.request(Request::Tier(TierRequest::Reach(found)), deadline).await?;
    }
    Ok(())
}

/// The brokers among `nodes` that read the marker now.
async fn readers(controller: &Controller, store: Uuid, nodes: &[NodeId], deadline: Instant) -> Vec<NodeId> {
    let mut calls = vec![];
    for node in nodes {
        calls.push(reads_marker(controller, store, *node, deadline));
    }
    let responses = join_all(calls).await;
    nodes.iter().zip(responses).filter(|(_, has_read)| *has_read).map(|(node, _)| *node).collect()
}

async fn reads_marker(controller: &Controller, store: Uuid, node: NodeId, deadline: Instant) -> bool {
    let request = ProbeStoreRequest { store: store.as_bytes().to_vec(), ..Default::default() };
    controller.calls().ask(node, request, deadline).await.is_some_and(|response| response.code == 0)
}

fn active_brokers(image: &Image) -> Vec<NodeId> {
    image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.node).collect()
}

fn store_id(image: &Image) -> Option<Uuid> {
    image.tier_store().map(|store| store.id)
}
