//! The task that monitors this node's health as a cluster member.
//!
//! - It owns the [`HealthIssues`], which are the current health issues, and publishes them in the shared status.
//! - The HTTP server sends requests to it through a bounded queue. The task polls all other inputs twice a second.
//! - It sends to the quorum, and to the control mailboxes of partitions.
//! - It ends with the broker. The shared status keeps its last report.

use std::sync::Arc;

use norn_core::{
    health::{Change, Facts, HealthIssue, HealthIssues, Subject},
    metadata::Image,
};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    task::{self, Handle},
    watched_task::WatchedTask,
};
use norn_node::{
    controller::Controller,
    effective_config::EffectiveConfig,
    status::{Reachability, Report, SharedStatus},
};
use norn_partition::partition::PartitionTable;
use norn_protocol::types::NodeId;
use tokio::sync::watch;
use tracing::{info, warn};

use super::{
    Problems, Questions,
    frozen::FrozenTopics,
    isolation::{self, Isolation},
    problems::awaited_broker,
    stopping,
};

const TICK: Duration = Duration::from_millis(500);
/// The interval between probes of the quorum, and the timeout of one probe.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// The minimum time without a quorum before the node counts as isolated. A shorter time could expire between two probes, or
/// during an election.
const ISOLATED_AFTER_MIN: Duration = Duration::from_secs(3);

/// The time without a quorum after which leaders hold back `acks=1`. A follower that does not vote keeps replicating for longer than
/// this when its shutdown gets no response. A voter does so for a second after the quorum has lost its leader.
const HOLDS_ACKS_AFTER: Duration = Duration::from_secs(2);
/// How long one check holds back `acks=1`. The next check renews that in time.
const HOLDS_ACKS_FOR: Duration = Duration::from_secs(1);

/// The components that the task monitors.
pub(crate) struct Watched {
    pub controller: Controller,
    pub shared_status: Arc<SharedStatus>,
    pub partitions: watch::Receiver<Arc<PartitionTable>>,
    pub effective_config: Arc<EffectiveConfig>,
    pub problems: Arc<Problems>,
    /// `None` in a single-node cluster.
    pub reachability: Option<Reachability>,
    /// `broker.silence.timeout.ms`
    pub silence_timeout: Duration,
}

/// Starts the task.
pub(crate) fn start(watched: Watched) -> (Questions, Handle<()>) {
    let (questions, requested) = Questions::new();
    let run = async move {
        let responses = stopping::respond_to_all(requested, &watched.controller, &watched.effective_config);
        let Some(reachability) = &watched.reachability else {
            select! {
                () = watch_single_node(&watched) => {}
                () = responses => {}
            }
            return;
        };
        let (confirm, confirmed) = watch::channel(clock::now());
        select! {
            () = probe_quorum(&watched.controller, confirm) => {}
            () = watch_cluster(&watched, reachability, confirmed) => {}
            () = responses => {}
        }
    };
    (questions, task::spawn("health", run))
}

/// Probes the quorum, and publishes the start time of the last successful ReadIndex. The quorum's status is not enough: a
/// non-voter never forgets its leader, and a node that can only receive from the leader does not renew its session.
async fn probe_quorum(controller: &Controller, confirm: watch::Sender<Instant>) {
    loop {
        let began = clock::now();
        if controller.current_image(began + PROBE_TIMEOUT).await.is_ok() {
            confirm.send_replace(began);
        }
        task::idle(|| "the next probe of the quorum".into(), clock::idle_until(began + PROBE_INTERVAL)).await;
    }
}

/// Monitors a node without peers. Its only health issues are frozen topics and stalled share-partitions. It is fenced only during
/// startup and shutdown, so the checks use an empty image.
async fn watch_single_node(watched: &Watched) {
    let mut issues = HealthIssues::default();
    let mut frozen = FrozenTopics::default();
    let node = watched.controller.node();
    let mut images = watched.controller.images();
    let without_brokers = Image::default();
    let shared_status = &watched.shared_status;
    let mut shares = shared_status.watch_stalled_shares();
    loop {
        let image = images.borrow_and_update().clone();
        let now = clock::now();
        let frozen = frozen.on(node, &image, &watched.effective_config);
        let facts = Facts {
            frozen,
            stalled_shares: shared_status.stalled_shares(),
            ..Facts::of(node, &without_brokers, now)
        };
        let report = Report { issues: step(&mut issues, &facts, now), ..Report::default() };
        watched.shared_status.publish(report);

        let next = async {
            clock::idle_for(TICK).await;
            select! {
                // An error means that the quorum task has ended, which is reported elsewhere.
                Ok(()) = images.changed() => {}
                _ = shares.changed() => {}
            }
        };
        task::idle(|| "a new image to check".into(), next).await;
    }
}

async fn watch_cluster(
    watched: &Watched,
    reachability: &Reachability,
    mut confirmed: watch::Receiver<Instant>,
) {
    let mut issues = HealthIssues::default();
    let mut isolation = Isolation::default();
    let mut frozen = FrozenTopics::default();
    let mut images = watched.controller.images();
    let mut misplaced = vec![];
    let mut awaited = None;
    let watched_task = WatchedTask::new("health checks");
    loop {
        watched_task.due_in(TICK);
        log_placement(&mut misplaced, &watched.problems.placement_issues(&watched.controller.image()));
        let quorum_at = *confirmed.borrow_and_update();
        let departures = images.borrow().node_changes().departures.clone();
        let report = watched.examine(reachability, quorum_at, &mut issues, &mut isolation, &mut frozen);
        log_awaited_broker(&mut awaited, &watched.controller.image(), &report);
        watched.shared_status.publish(report);
        // Recheck as soon as a removal advances. Issues about a node must clear when the operator's command reports the node as
        // removed.
        let departed =
            async { images.wait_for(|image| image.node_changes().departures != departures).await.is_ok() };
        select! {
            _ = task::idle(|| "the next check of the cluster's health".into(), clock::idle_for(TICK)) => {}
            Ok(()) = confirmed.changed(), if isolation.lasts() => {}
            true = task::idle(|| "the next stage of a removal".into(), departed) => {}
        }
    }
}

/// Logs when partitions start or stop lacking replicas or racks.
fn log_placement(logged: &mut Vec<Subject>, issues: &[HealthIssue]) {
    for issue in issues.iter().filter(|issue| !logged.contains(&issue.subject)) {
        warn!("{}", issue.text);
    }
    if !logged.is_empty() && issues.is_empty() {
        info!("all partitions have as many replicas and racks as the cluster can give them");
    }
    *logged = issues.iter().map(|issue| issue.subject).collect();
}

/// Logs once that partitions wait for a broker. A broker that restarts quickly is not reported as fenced, and needs no advice.
fn log_awaited_broker(logged: &mut Option<NodeId>, image: &Image, report: &Report) {
    let Some((node, advice)) = awaited_broker(image) else {
        *logged = None;
        return;
    };
    let is_reported = report.issues.iter().any(|issue| issue.subject == Subject::Fenced(node));
    if (is_reported || image.is_alive(node)) && *logged != Some(node) {
        warn!("partitions have no leader, because other replicas may lack acknowledged records. {advice}");
        *logged = Some(node);
    }
}

/// Logs new and resolved health issues, and returns the issues to report.
fn step(issues: &mut HealthIssues, facts: &Facts<'_>, now: Instant) -> Vec<HealthIssue> {
    for change in issues.step(facts, now) {
        match change {
            Change::Began(issue) => warn!("{}", issue.text),
            Change::Ended(subject) => info!("{}", subject.ended()),
        }
    }
    issues.reported().to_vec()
}

impl Watched {
    fn examine(
        &self,
        reachability: &Reachability,
        quorum_at: Instant,
        issues: &mut HealthIssues,
        isolation: &mut Isolation,
        frozen: &mut FrozenTopics,
    ) -> Report {
        let now = clock::now();
        let node = self.controller.node();
        let image = self.controller.image();
        let table = self.partitions.borrow().clone();
        // The controller has heard from this node since `quorum_at`, so it elects no other leaders until the silence timeout has
        // passed.
        let is_isolated = quorum_at + self.silence_timeout.max(ISOLATED_AFTER_MIN) <= now;
        let lacks_controller =
            quorum_at + HOLDS_ACKS_AFTER <= now || self.controller.quorum().leader.is_none();
        if lacks_controller {
            isolation::hold_acks(&table, now + HOLDS_ACKS_FOR);
        }
        isolation.set(is_isolated.then(|| reachability.refusing()), &table);

        let (isolated, redirected) = isolation.effects(&table, &image);
        let unready = if is_isolated && (isolated.count > 0 || !reachability.has_replication()) {
            Some("isolated from the cluster")
        } else if !image.is_alive(node) {
            Some("fenced by the controller")
        } else {
            None
        };
        let members = self.controller.members();
        let voters = members.voters().filter_map(|raft_id| members.node_id(raft_id));
        let facts = Facts {
            node,
            image: &image,
            voters: voters.map(|voter| NodeId(voter as i32)).collect(),
            quorum_at,
            unreachable: reachability.unreachable(),
            stuck: self.shared_status.stuck_by_node(),
            isolated,
            frozen: frozen.on(node, &image, &self.effective_config),
            blocked_removals: self.shared_status.blocked_removals(),
            stalled_shares: self.shared_status.stalled_shares(),
            bootstraps_alone: self.effective_config.bootstraps_alone(),
            conflicts: reachability.conflicts.recent(),
        };
        let report = Report { issues: step(issues, &facts, now), unready, redirected };
        norn_env::stall::inspect(|| {
            super::invariants::check_report(&report, &facts, is_isolated, &table, reachability)
        });
        report
    }
}
