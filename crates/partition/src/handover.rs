//! Planned leader changes, which lose no record that was acknowledged with `acks=1`. They happen at shutdown, in preferred
//! elections, during `norn node drain`, and when a leader cannot reach the object store.
//!
//! Each leader is *drained* before the controller is asked to elect a new one. Its possible successors receive every record that
//! it has acknowledged, and from then on it only acknowledges records that they have (`norn_core::replica`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use norn_core::{
    controller::{ControllerError, Election, Failure, ReachRequest, Request, Response, TierRequest},
    health::Partitions,
    metadata::{FeatureLevel, Image},
    replica::Handover,
};
use norn_env::{
    clock::{self, Duration, Instant},
    log_limit::LogLimit,
    select, task,
    watched_task::WatchedTask,
};
use norn_node::{
    controller::{Controller, RequestError},
    rpc::{CallResult, Calls, DrainRequest, DrainResponse, Handler, PartitionValue},
    status::SharedStatus,
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, NodeId, PartitionId},
};
use tokio::sync::oneshot::error::TryRecvError;
use tonic::Status;
use tracing::{info, warn};

use crate::partition::{Partition, PartitionService, PartitionTable};

/// How long a leader waits for its followers before a preferred election. Its producers with `acks=1` wait meanwhile.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a leader on another node may take to answer, in addition to `DRAIN_TIMEOUT`.
const CALL_MARGIN: Duration = Duration::from_secs(1);
/// How long a shutdown waits for followers that make no progress. After half of this time, ISR members that lag behind others are
/// removed from the ISR.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a shutdown waits for followers that are making progress. Together with the other shutdown steps, this fits within the
/// grace period set in `deploy/`.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(33);
/// How long a shutdown then waits for the controller to remove the followers that still lack records from their ISRs.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the controller may take to elect. This is far less than `ELECTED_WITHIN`.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a drained leader stays drained while it waits for the election. This is the longest time that the quorum may take to
/// commit the election.
const ELECTED_WITHIN: Duration = Duration::from_secs(60);
/// The time between two checks of a drained broker for partitions that others can lead.
const DRAINED_CHECK_PAUSE: Duration = Duration::from_secs(1);
/// The least time between two warnings that those checks fail.
const DRAINED_WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The most leaders that are moved at once.
const MOVES_MAX: usize = 1_000;

/// A partition, and the epoch of the leader that hands it over.
type Led = (PartitionId, LeaderEpoch);

/// The replica that is to lead after a drain.
#[derive(Clone, Copy)]
enum Successor {
    Preferred,
    AnyInSync,
}

/// Drains all leaders on this broker. Followers that do not catch up in time leave the ISR, so that they are not elected.
pub async fn drain_for_shutdown(shared_status: &SharedStatus, table: &PartitionTable) {
    let began = clock::now();
    let handover = Handover::Shutdown { waits_until: began + SHUTDOWN_TIMEOUT / 2 };
    let handover = *shared_status.shutdown.get_or_init(|| handover);
    let leaders = table.iter().filter(|partition| partition.view().epoch != LeaderEpoch::NONE);
    let mut drains: Vec<_> = leaders
        .map(|leader| (leader, leader.drain(handover, LeaderEpoch::NONE), leader.view().high_watermark))
        .collect();
    let mut deadline = began + SHUTDOWN_TIMEOUT;
    while let Some((_, drained, _)) = drains.last_mut() {
        let draining = clock::timeout_at(deadline, drained);
        // The channel closes if the partition has stopped.
        if task::wait(|| "followers to get all acknowledged records".into(), draining).await.is_ok() {
            drains.pop();
            continue;
        }
        drains.retain_mut(|(_, drained, _)| drained.try_recv() == Err(TryRecvError::Empty));

        // One stalled follower must not end the wait for partitions whose followers still advance.
        let mut has_advanced = false;
        for (leader, _, committed) in &mut drains {
            let now = leader.view().high_watermark;
            has_advanced |= std::mem::replace(committed, now) != now;
        }
        if !has_advanced || deadline >= began + SHUTDOWN_TIME_MAX {
            break;
        }
        deadline = (deadline + SHUTDOWN_TIMEOUT).min(began + SHUTDOWN_TIME_MAX);
    }

    exclude_lagging(drains.into_iter().map(|(leader, ..)| &**leader), deadline - began).await;
}

/// Removes the followers that still lack acknowledged records after `waited` from the ISRs of these leaders.
async fn exclude_lagging(leaders: impl Iterator<Item = &Partition>, waited: Duration) {
    let deadline = clock::now() + SHRINK_TIMEOUT;
    let shrinks: Vec<_> =
        leaders.map(|leader| (leader, leader.drain(Handover::ShutdownTimedOut, LeaderEpoch::NONE))).collect();
    let mut shrunk = Partitions::default();
    let mut at_risk = Partitions::default();
    for (leader, shrink) in shrinks {
        let what = || "followers that lack records to leave the ISR".into();
        let is_shrunk = task::wait(what, clock::timeout_at(deadline, shrink)).await.is_ok();
        let partitions = if is_shrunk { &mut shrunk } else { &mut at_risk };
        partitions.add(format_args!("{}-{}", leader.topic(), leader.index()));
    }

    if shrunk.count > 0 {
        warn!(
            "the followers of {shrunk} still lack acknowledged records after {waited:?}, and are out of the ISR. A partition \
             without another in-sync replica has no leader until this broker starts again"
        );
    }
    if at_risk.count > 0 {
        warn!(
            "the followers of {at_risk} still lack records after {waited:?}, and no controller has removed them from the ISR. \
             The shutdown counts as a crash, so the next leaders may lose records that were acknowledged with acks=1"
        );
    }
}

impl Handler<DrainRequest> for PartitionService {
    async fn handle(&self, request: DrainRequest, deadline: Instant) -> CallResult<DrainRequest> {
        let leaders =
            request.leaders.iter().map(|leader| Some((leader.id()?, LeaderEpoch(leader.value as i32))));
        let leaders: Option<Vec<Led>> = leaders.collect();
        let leaders = leaders.ok_or_else(|| Status::invalid_argument("no topic id"))?;
        Ok(DrainResponse {
            drained: drain_here(&self.table(), &leaders, Successor::Preferred, deadline).await,
        })
    }
}

/// Drains these leaders on a broker, which may be this one. Returns whether each leader is drained, or an empty list if the call
/// fails.
async fn drain_on(calls: &Calls, node: NodeId, leaders: &[Led], deadline: Instant) -> Vec<bool> {
    let requested = leaders.iter().map(|(id, epoch)| PartitionValue::new(*id, epoch.0.into()));
    match calls.call(node, DrainRequest { leaders: requested.collect() }, deadline).await {
        Ok(response) => response.drained,
        Err(_) => vec![],
    }
}

/// Drains leaders on this broker. Returns whether each leader was drained by the deadline.
async fn drain_here(
    table: &PartitionTable,
    leaders: &[Led],
    successor: Successor,
    deadline: Instant,
) -> Vec<bool> {
    let deadline = deadline.min(clock::now() + DRAIN_TIMEOUT);
    let mut drained = vec![true; leaders.len()];
    // Drain in two rounds. Only a leader that succeeds in the first round keeps waiting for its followers until the election.
    for until in [deadline, deadline + ELECTED_WITHIN] {
        let begin = |((id, epoch), is_drained): (&Led, &bool)| {
            if !*is_drained {
                return None;
            }
            let leader = table.get(*id).ok()?;
            Some(match successor {
                Successor::Preferred => leader.drain(Handover::Preferred { until }, *epoch),
                Successor::AnyInSync => leader.drain(Handover::AnyInSync { until }, *epoch),
            })
        };
        let drains: Vec<_> = leaders.iter().zip(&drained).map(begin).collect();
        let confirmed_by = until.min(deadline + CALL_MARGIN / 2);
        for (drain, is_drained) in drains.into_iter().zip(&mut drained) {
            let what = || "followers to get all acknowledged records".into();
            *is_drained = match drain {
                Some(drain) => {
                    matches!(task::wait(what, clock::timeout_at(confirmed_by, drain)).await, Ok(Ok(())))
                }
                None => false,
            };
        }
    }
    drained
}

/// Elects the preferred replicas of those partitions whose leaders can be drained. Returns the result for each.
pub async fn elect_preferred(
    controller: &Controller,
    partitions: &[PartitionId],
    deadline: Instant,
) -> Vec<Result<(), Failure>> {
    let mut results = Vec::with_capacity(partitions.len());
    for partitions in partitions.chunks(MOVES_MAX) {
        let (image, rejected) = reject_undrained(controller, partitions, deadline).await;
        let ready: Vec<PartitionId> =
            partitions.iter().copied().filter(|id| !rejected.contains_key(id)).collect();
        let mut elected =
            elect(controller, &image, ready, deadline.min(clock::now() + ELECTION_TIMEOUT)).await.into_iter();
        let unanswered = || Err(RequestError::DeadlineExceeded.into());
        results.extend(partitions.iter().map(|id| match rejected.get(id) {
            Some(failure) => Err(failure.clone()),
            None => elected.next().unwrap_or_else(unanswered),
        }));
    }
    results
}

/// Requests the election. `image` has the leaders that were drained.
async fn elect(
    controller: &Controller,
    image: &Image,
    partitions: Vec<PartitionId>,
    deadline: Instant,
) -> Vec<Result<(), Failure>> {
    let count = partitions.len();
    if count == 0 {
        return vec![];
    }
    let leader_epoch =
        |id: &PartitionId| image.partition(*id).map_or(LeaderEpoch::NONE, |partition| partition.leader_epoch);
    let can_name = image.has_level(FeatureLevel::SAFE_DEFAULTS);
    let drained = can_name.then(|| partitions.iter().map(leader_epoch).collect());
    let request = Request::ElectLeaders { election: Election::Preferred, partitions, drained };
    match controller.request(request, deadline).await {
        Ok(Response::Items(results)) => results,
        Ok(other) => vec![Err(RequestError::unexpected(&other).into()); count],
        Err(error) => vec![Err(error.into()); count],
    }
}

/// Drains the leaders, and returns their image and the partitions to leave out of the election request. The controller might
/// have a newer ISR than this node, and so replace a leader that was not drained.
async fn reject_undrained(
    controller: &Controller,
    partitions: &[PartitionId],
    deadline: Instant,
) -> (Arc<Image>, BTreeMap<PartitionId, Failure>) {
    let deadline = deadline.min(clock::now() + DRAIN_TIMEOUT + CALL_MARGIN);
    let mut images = controller.images();
    loop {
        let image = images.borrow_and_update().clone();
        // A reassignment may replace a leader meanwhile, or make it the preferred replica. That leader would never confirm the
        // drain, so start again.
        let is_void = |newer: &Image, id: PartitionId| {
            leader_to_drain(&image, id)
                .is_ok_and(|requested| leader_to_drain(newer, id).ok() != Some(requested))
        };
        let is_outdated =
            async { images.wait_for(|newer| partitions.iter().any(|id| is_void(newer, *id))).await.is_ok() };
        select! {
            rejected = drain_leaders(controller, &image, partitions, deadline) => return (image.clone(), rejected),
            true = is_outdated => {}
        }
    }
}

/// Drains the leaders of this image. Returns why the other partitions are not ready.
async fn drain_leaders(
    controller: &Controller,
    image: &Image,
    partitions: &[PartitionId],
    deadline: Instant,
) -> BTreeMap<PartitionId, Failure> {
    let mut rejected = BTreeMap::new();
    let mut by_leader: BTreeMap<NodeId, Vec<Led>> = BTreeMap::new();
    for id in partitions.iter().copied().collect::<BTreeSet<_>>() {
        match leader_to_drain(image, id) {
            Ok(Some((leader, epoch))) => by_leader.entry(leader).or_default().push((id, epoch)),
            Ok(None) => {}
            Err(error) => {
                rejected.insert(id, error.into());
            }
        }
    }

    let calls =
        by_leader.iter().map(|(node, leaders)| drain_on(controller.calls(), *node, leaders, deadline));
    for ((node, leaders), drained) in by_leader.iter().zip(join_all(calls).await) {
        let message = format!(
            "The preferred leader was not elected: broker {node} did not confirm in time that its followers have all acknowledged records."
        );
        let failure = Failure { code: ErrorCode::PreferredLeaderNotAvailable, message };
        let undrained = leaders.iter().enumerate().filter(|(at, _)| drained.get(*at) != Some(&true));
        rejected.extend(undrained.map(|(_, (id, _))| (*id, failure.clone())));
    }
    rejected
}

/// Returns the leader that a preferred election would replace; `None` if there is none.
fn leader_to_drain(image: &Image, id: PartitionId) -> Result<Option<(NodeId, LeaderEpoch)>, ControllerError> {
    let Some(partition) = image.partition(id) else { return Ok(None) };
    let (Some(leader), Some(first)) = (partition.leader, partition.replicas.first()) else { return Ok(None) };
    if leader == *first {
        Err(ControllerError::ElectionNotNeeded)
    } else if !partition.isr.contains(first)
        || !image.is_eligible(partition, *first)
        || image.is_worse_leader(id.topic, *first, leader)
    {
        Err(ControllerError::PreferredLeaderNotAvailable)
    } else {
        Ok(Some((leader, partition.leader_epoch)))
    }
}

/// Hands partitions over for as long as an operator keeps this broker drained. A partition may fall to the broker at any time, and
/// its other replicas may return later.
pub async fn hand_over_while_drained(service: Arc<PartitionService>) {
    let controller = &service.controller;
    let node = controller.node();
    let mut images = controller.images();
    let mut warnings = LogLimit::new(DRAINED_WARNING_INTERVAL);
    loop {
        let is_due = |image: &Arc<Image>| image.is_drained(node) && image.is_alive(node);
        let drained = async { images.wait_for(is_due).await.is_ok() };
        if !task::idle(|| "a drain of this broker".into(), drained).await {
            return;
        }

        let brokers: Vec<NodeId> = controller.image().brokers().map(|broker| broker.node).collect();
        if let Err(error) = hand_over(&service, &brokers).await
            && warnings.admit(clock::now())
        {
            warn!("this drained broker cannot hand over its partitions right now: {error}");
        }
        task::idle(|| "the next check of a drained broker".into(), clock::idle_for(DRAINED_CHECK_PAUSE))
            .await;
    }
}

/// Moves the leadership of this broker's partitions to those in-sync `successors` that are better leaders, because this broker is
/// drained or cannot reach the object store.
pub async fn hand_over(service: &PartitionService, successors: &[NodeId]) -> Result<(), RequestError> {
    let controller = &service.controller;
    let image = controller.image();
    let mut leaders: Vec<Led> = vec![];
    let mut states = vec![];
    let is_in_maintenance = image.is_drained(controller.node());
    for topic in image.topics().filter(|topic| is_in_maintenance || topic.is_tiered()) {
        for (index, partition) in topic.partitions() {
            let is_led = partition.leader == Some(controller.node());
            if is_led && image.better_leaders(topic.id, partition).any(|node| successors.contains(&node)) {
                let id = PartitionId::new(topic.id, index);
                leaders.push((id, partition.leader_epoch));
                states.push((id, partition.partition_epoch));
            }
        }
    }
    drop(image);

    for (leaders, states) in leaders.chunks(MOVES_MAX).zip(states.chunks(MOVES_MAX)) {
        let deadline = clock::now() + DRAIN_TIMEOUT;
        let drained = drain_here(&service.table(), leaders, Successor::AnyInSync, deadline).await;
        let mut partitions = vec![];
        for (state, is_drained) in states.iter().zip(drained) {
            if is_drained {
                partitions.push(*state);
            }
        }
        if partitions.is_empty() {
            continue;
        }

        let reason = if is_in_maintenance { "is drained" } else { "does not reach the remote storage" };
        info!("this broker hands {} partition(s) to other brokers, since it {reason}", partitions.len());
        let request = ReachRequest::HandOver { partitions, successors: successors.to_vec() };
        controller
            .request(Request::Tier(TierRequest::Reach(request)), clock::now() + ELECTION_TIMEOUT)
            .await?;
    }
    Ok(())
}

/// Elects preferred leaders once per interval while this node is the controller (Kafka's
/// `ReplicationControlManager.maybeBalancePartitionLeaders`).
pub async fn balance_leaders(controller: Controller, interval: Duration) {
    let watched_task = WatchedTask::new("leader balance rounds");
    loop {
        watched_task.due_in(interval);
        task::idle(|| "the next check of preferred leaders".into(), clock::idle_for(interval)).await;
        if controller.quorum().leader == u64::try_from(controller.node().0).ok() {
            elect_all_preferred(&controller).await;
        }
    }
}

/// Elects each preferred replica that is in sync and does not lead.
pub async fn elect_all_preferred(controller: &Controller) {
    let image = controller.image();
    if image.partition_totals().imbalanced == 0 {
        return;
    }
    let movable: Vec<PartitionId> = task::compute(true, || {
        let all = image
            .topics()
            .flat_map(|topic| topic.partitions().map(|(index, _)| PartitionId::new(topic.id, index)));
        all.filter(|id| matches!(leader_to_drain(&image, *id), Ok(Some(_)))).collect()
    });
    drop(image);
    for partitions in movable.chunks(MOVES_MAX) {
        let deadline = clock::now() + DRAIN_TIMEOUT + CALL_MARGIN + ELECTION_TIMEOUT;
        let results = elect_preferred(controller, partitions, deadline).await;
        let moved = results.iter().filter(|result| result.is_ok()).count();
        info!("preferred replicas lead {moved} of {} partitions again", results.len());
    }
}
