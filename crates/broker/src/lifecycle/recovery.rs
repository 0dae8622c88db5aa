//! Recovers the cluster's metadata when a broker starts, and starts the metadata quorum and the controller on this node.

use std::sync::Arc;

use futures::future::OptionFuture;
use norn_config::{BROKER_CONFIGS, Config, effective_edits};
use norn_core::{
    controller::{ControllerConfig, Request, Response},
    metadata::{FeatureLevel, Image},
    startup::identity::{ClusterIds, Evidence, decide},
};
use norn_env::{
    clock::{self, Duration},
    net::Port,
    rand, select,
    task::{Handle, Stopped},
};
use norn_log::dir::{FoundLogs, LogDir};
use norn_node::{
    controller::{
        self, ControllerSetup, DeletedTopics, MetadataMachine, PublishedMetadata, Remote, RequestError,
        RequestSender,
    },
    error::BrokerError,
    levels,
    peers::{self, JoinedPeers, PeerReport, PeerSetup, PeerTasks, REPORTS_MAX},
    ports,
    rpc::{Calls, Service},
    security::tls::PeerTransport,
};
use norn_partition::data_dirs::{LogsOnDisk, find_logs, had_metadata};
use norn_protocol::types::{NodeId, format_uuid};
use norn_quorum::{
    MetadataLog, Peers, Quorum, QuorumConfig, QuorumExit, ReadError,
    bootstrap::{Identity, LogAtStart},
    recovery::Lineage,
};
use tokio::sync::{mpsc, watch};
use uuid::Uuid;

use super::identity::{self, cluster_id, stated_cluster_id};
use crate::health::{Progress, StartStep};

/// The ratio of the snapshot interval to the number of entries kept before a snapshot. The kept entries serve followers that lag
/// slightly.
const SNAPSHOT_TO_TAIL: u64 = 10;

/// The timeout of each attempt to read the latest metadata.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// The quorum and the controller of this node, before the broker is registered.
pub(super) struct StartedController {
    pub quorum: Quorum,
    pub quorum_task: Handle<QuorumExit>,
    pub sender: RequestSender,
    pub controller_task: Handle<()>,
    pub calls: Calls,
    pub services: Option<[Service; 3]>,
    pub image: watch::Receiver<Arc<Image>>,
    /// `None` in a single-node cluster.
    pub peers: Option<PeerTasks>,
}

/// Starts the quorum and the controller, and matches the logs on disk with the recovered metadata. Assigns an id to a new
/// cluster, and applies the cluster's defaults to `config`.
///
/// # Errors
/// Fails if the quorum cannot start, or if the data directories do not belong to this cluster.
pub(super) async fn recover(
    config: &mut Config,
    incarnation: Uuid,
    peer_port: Option<Port>,
    transport: &PeerTransport,
    dirs: &mut [LogDir],
    logs: Vec<FoundLogs>,
    progress: &Progress,
) -> Result<(StartedController, LogsOnDisk), BrokerError> {
    let reports = mpsc::channel(REPORTS_MAX);
    let topics_on_disk = logs.iter().flat_map(|found| &found.logs).map(|log| log.topic_id);
    let deleted_topics = DeletedTopics::among(topics_on_disk);
    let start = QuorumStart {
        config: &*config,
        incarnation,
        transport,
        logs: &logs,
        deleted_topics: &deleted_topics,
        reports: &reports.0,
        progress,
    };
    let CurrentQuorum { quorum, quorum_task, peers, published } =
        start.run_or_repair(peer_port, dirs).await?;
    let PublishedMetadata { image, state } = published;
    let members = quorum.members().borrow().clone();
    let current = image.borrow().clone();
    identity::check_metadata(config, dirs, &current, &members).await?;
    config.set_initial_voters(members.first_voters());

    let node = NodeId(config.node_id);
    let context = peers.as_ref().map(|peers| peers.context.clone());
    let calls = Calls::new(node, incarnation, context.clone());
    let status = quorum.status();
    let remote =
        context.map(|peers| Remote { node, calls: calls.clone(), peers, status, image: image.clone() });
    let (sender, controller_task) = controller::start(ControllerSetup {
        config: controller_config(config),
        incarnation,
        quorum: quorum.clone(),
        state,
        reports,
        remote,
    });
    let services = sender.serve();
    let initial_voters = peers.as_ref().map(|peers| peers.context.levels.for_initial_voters(&quorum));
    let level = OptionFuture::from(initial_voters).await.unwrap_or(config.feature_level_max);
    let cluster_id = form_cluster(config, &sender, &image, level.min(config.feature_level_max)).await?;
    levels::log_pending_upgrade(config, &image.borrow());
    let found = join_dirs(dirs, &cluster_id, logs, &image, node);
    let mut logs = progress.step(StartStep::FindLogs, found).await?;
    logs.deleted_topics = deleted_topics;
    Ok((
        StartedController { quorum, quorum_task, sender, controller_task, calls, services, image, peers },
        logs,
    ))
}

/// The inputs that this node needs to join the quorum.
struct QuorumStart<'a> {
    config: &'a Config,
    incarnation: Uuid,
    transport: &'a PeerTransport,
    logs: &'a [FoundLogs],
    deleted_topics: &'a DeletedTopics,
    reports: &'a mpsc::Sender<PeerReport>,
    progress: &'a Progress,
}

/// A running quorum. This node has applied every entry that was committed before its startup.
struct CurrentQuorum {
    quorum: Quorum,
    quorum_task: Handle<QuorumExit>,
    peers: Option<PeerTasks>,
    published: PublishedMetadata,
}

impl QuorumStart<'_> {
    /// Like [`QuorumStart::run`]. If the metadata log turns out to have lost votes or entries, retries once with a new log.
    async fn run_or_repair(
        &self,
        mut port: Option<Port>,
        dirs: &mut [LogDir],
    ) -> Result<CurrentQuorum, BrokerError> {
        let QuorumStart { config, incarnation, progress, .. } = *self;
        let (loss, settings) = match (self.run(&mut port, dirs).await, &config.quorum) {
            (Err(BrokerError::Quorum(error)), Some(settings)) if error.is_loss() => (error, settings),
            (started, _) => return started,
        };
        // If only the leader could detect the loss, the first attempt has already taken and closed the port.
        let port = port.map_or_else(|| ports::bind_port(&mut settings.listener.clone()), Ok)?;
        let own = Identity::of_this_build(
            config.node_id as u64,
            dirs[0].meta().quorum_id(),
            incarnation,
            cluster_id(dirs),
        );
        let own = Identity { protocol: levels::protocol(config), ..own };
        progress
            .step(
                StartStep::RepairMetadata,
                peers::renew_log(settings, self.transport, own, &mut dirs[0], loss),
            )
            .await?;

        let current = self.run(&mut Some(port), dirs).await?;
        if let Some(peers) = &current.peers {
            peers.context.repairs.count_replaced_log();
        }
        Ok(current)
    }

    /// Recovers the log, joins the quorum, and catches up with it. Takes the port once the log is recovered.
    async fn run(
        &self,
        peer_port: &mut Option<Port>,
        dirs: &mut [LogDir],
    ) -> Result<CurrentQuorum, BrokerError> {
        let QuorumStart { config, incarnation, transport, logs, deleted_topics, reports, progress } = *self;
        let (machine, published) = MetadataMachine::new(config.feature_level_max);
        let machine = machine.reporting_to(deleted_topics.clone());
        let opening =
            MetadataLog::open(quorum_config(config, dirs, logs), dirs[0].disk().clone().private(), machine);
        let mut log = progress.step(StartStep::RecoverMetadata, opening).await?;
        let joined = match config.quorum.as_ref().zip(peer_port.take()) {
            None => {
                begin_alone(&mut log, config.node_id).await?;
                None
            }
            Some((settings, port)) => {
                let reports = reports.clone();
                let image = published.image.clone();
                let cluster_id = cluster_id(dirs);
                let request_timeout = config.quorum_timeouts.request;
                let setup = PeerSetup {
                    settings,
                    request_timeout,
                    port,
                    transport,
                    incarnation,
                    cluster_id,
                    stated_cluster_id: stated_cluster_id(config),
                    reports,
                    image,
                };
                Some(progress.step(StartStep::JoinQuorum, peers::join(setup, &mut log)).await?)
            }
        };
        dirs[0].note_metadata_log().await?;

        let (quorum, mut quorum_task, peers) = start_quorum(log, joined)?;
        let current =
            progress.step(StartStep::JoinQuorum, wait_until_current(&quorum, &mut quorum_task)).await;
        if let Err(error) = current {
            if let Some(peers) = peers {
                peers.close().await;
            }
            return Err(error);
        }
        Ok(CurrentQuorum { quorum, quorum_task, peers, published })
    }
}

fn quorum_config(config: &Config, dirs: &[LogDir], logs: &[FoundLogs]) -> QuorumConfig {
    let snapshot_entries = config.storage.metadata_snapshot_entries;
    // After `norn metadata recover`, even the only configured voter may have to fetch its log from another node.
    let may_join = config.quorum.is_some() && Lineage::of(dirs[0].meta().quorum_id()).is_some();
    let timeouts = &config.quorum_timeouts;
    QuorumConfig {
        snapshot_entries,
        tail_entries: snapshot_entries / SNAPSHOT_TO_TAIL,
        write_stall_timeout: config.storage.metadata_stall_timeout,
        fetch_timeout: timeouts.fetch,
        election_timeout: timeouts.election,
        election_backoff_max: timeouts.election_backoff_max,
        had_log: had_metadata(dirs, logs, config.bootstraps_alone() && !may_join),
        protocol: levels::protocol(config),
        ..QuorumConfig::new(config.node_id as u64, dirs[0].meta().quorum_id())
    }
}

/// Records the cluster id in the data directories, and identifies their logs.
async fn join_dirs(
    dirs: &mut [LogDir],
    cluster_id: &str,
    logs: Vec<FoundLogs>,
    image: &watch::Receiver<Arc<Image>>,
    node: NodeId,
) -> Result<LogsOnDisk, BrokerError> {
    for dir in dirs.iter_mut() {
        dir.join_cluster(cluster_id).await?;
    }
    Ok(find_logs(dirs, logs, image, node).await)
}

/// Initializes the metadata log of a single-node cluster.
async fn begin_alone(log: &mut MetadataLog<MetadataMachine>, node: i32) -> Result<(), BrokerError> {
    if let LogAtStart::Bootstrapped(members) = log.at_start() {
        let voters = members.voting_nodes();
        if voters.iter().any(|voter| *voter != node as u64) {
            return Err(BrokerError::OtherVoters { voters: voters.into_iter().collect() });
        }
    }
    Ok(log.begin_alone().await?)
}

/// Starts the quorum, with connections to its other members if there are some.
fn start_quorum(
    log: MetadataLog<MetadataMachine>,
    joined: Option<JoinedPeers>,
) -> Result<(Quorum, Handle<QuorumExit>, Option<PeerTasks>), BrokerError> {
    match joined {
        None => {
            let (quorum, task) = log.start(Peers::none())?;
            Ok((quorum, task, None))
        }
        Some(joined) => {
            let (quorum, task, peers) = joined.start(log)?;
            Ok((quorum, task, Some(peers)))
        }
    }
}

/// Waits until this node has applied all previously committed entries, which requires a leader. With stale metadata, logs on disk
/// would seem to belong to no topic.
async fn wait_until_current(quorum: &Quorum, task: &mut Handle<QuorumExit>) -> Result<(), BrokerError> {
    let current = async {
        while let Err(error) = quorum.read(clock::now() + READ_TIMEOUT).await {
            if matches!(error, ReadError::Stopped) {
                std::future::pending::<()>().await;
            }
        }
    };
    select! {
        exit = task => Err(quorum_ended(exit)),
        () = current => Ok(()),
    }
}

/// Returns the broker's error after the quorum's task has ended.
pub(super) fn quorum_ended(exit: Result<QuorumExit, Stopped>) -> BrokerError {
    match exit {
        Ok(Err(error)) => error.into(),
        _ => BrokerError::TaskEnded("the metadata quorum"),
    }
}

/// Returns the cluster id. A new cluster gets the configured id or a random one, and starts at feature level `level`.
async fn form_cluster(
    config: &Config,
    sender: &RequestSender,
    image: &watch::Receiver<Arc<Image>>,
    level: FeatureLevel,
) -> Result<String, BrokerError> {
    let wanted = stated_cluster_id(config);
    let known = image.borrow().cluster_id().map(str::to_owned);
    let cluster_id = match known {
        Some(cluster_id) => cluster_id,
        None => {
            let cluster_id =
                wanted.map_or_else(|| format_uuid(Uuid::from_bytes(rand::uuid_bytes())), str::to_owned);
            let form = Request::FormCluster { cluster_id, feature_level: level.0 };
            match sender.request_until_answered(form).await {
                Ok(Response::ClusterFormed { cluster_id }) => cluster_id,
                Ok(other) => return Err(BrokerError::Register(RequestError::unexpected(&other).to_string())),
                Err(error) => return Err(BrokerError::Register(error.to_string())),
            }
        }
    };
    // The handshake cannot reveal the id while the cluster is forming, or if the other node has version 0.6 and its first process.
    decide(Evidence::Cluster(ClusterIds { stated: wanted, found: Some(&cluster_id) }))?;
    Ok(cluster_id)
}

pub(super) fn controller_config(config: &Config) -> ControllerConfig {
    let topics = &config.topics;
    ControllerConfig {
        node: NodeId(config.node_id),
        num_partitions: topics.num_partitions,
        default_replication_factor: topics.default_replication_factor,
        caps_default_replicas: config.caps_default_replicas(),
        change_internal_topics: topics.change_internal,
        broker_session_timeout: config.sessions.timeout,
        broker_silence_timeout: config.sessions.silence_timeout,
        static_configs: config.values().effective(),
        broker_configs: &BROKER_CONFIGS,
        effective_edits,
    }
}
