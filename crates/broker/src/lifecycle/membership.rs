//! Joins the cluster: starts the metadata quorum and the controller on this node, registers this incarnation of the broker,
//! and keeps its session.

use norn_config::Config;
use norn_core::{
    controller::{Failure, NodeError, Registration},
    metadata::{Endpoint, FeatureLevel, RetentionDefaults},
    startup::identity::{Duplicate, DuplicateKind},
};
use norn_env::{
    net::Port,
    rand, select,
    task::{self, Handle},
};
use norn_log::dir::{LastRun, LogDir};
use norn_node::{
    budgets::MemoryPlan,
    controller::{Controller, RequestError},
    error::BrokerError,
    levels,
    peers::PeerTasks,
    ports,
    rpc::Service,
    security::tls::PeerTransport,
};
use norn_partition::data_dirs::{self, LogsOnDisk, OpenDirs};
use norn_protocol::{ErrorCode, types::NodeId};
use norn_quorum::{Quorum, QuorumError, QuorumExit};
use tokio::sync::watch;
use tracing::warn;
use uuid::Uuid;

use super::{
    controller_session, identity, peer_protocol,
    recovery::{StartedController, quorum_ended, recover},
};
use crate::health::{Progress, StartStep};

/// The membership of a registered broker.
pub(crate) struct Membership {
    pub quorum: Quorum,
    pub quorum_task: Handle<QuorumExit>,
    pub controller_task: Handle<()>,
    pub controller: Controller,
    pub _services: Option<[Service; 3]>,
    pub session: Handle<()>,
    /// `None` in a single-node cluster.
    pub peers: Option<PeerTasks>,
    /// Set to true when clients can connect. The session then asks the controller to unfence the broker.
    pub can_serve: watch::Sender<bool>,
}

/// Joins the cluster. There is no time limit, but the shutdown signal ends it.
///
/// # Errors
/// If the data directories do not match the cluster's metadata, or if another process has registered with this node id. No log is
/// open then, so a failed startup keeps the clean-shutdown markers.
pub(crate) async fn join(
    config: &mut Config,
    peer_port: Option<Port>,
    transport: &PeerTransport,
    open: &mut OpenDirs,
    progress: &Progress,
) -> Result<(Membership, LogsOnDisk), BrokerError> {
    let mut shutdown = progress.shutdown.clone();
    let joined = select! {
        joined = register(config, peer_port, transport, open, progress) => joined,
        _ = shutdown.signaled() => Err(BrokerError::StartCancelled),
    };
    let Err(error) = joined else { return joined };
    let error = identity::store_refusal(&identity::disks(&open.dirs), error, shutdown).await;
    data_dirs::close_unused(&open.dirs).await;
    Err(error)
}

async fn register(
    config: &mut Config,
    peer_port: Option<Port>,
    transport: &PeerTransport,
    open: &mut OpenDirs,
    progress: &Progress,
) -> Result<(Membership, LogsOnDisk), BrokerError> {
    peer_protocol::check(config, &open.dirs)?;
    identity::check_dirs(config, &open.dirs).await?;
    let is_new = identity::cluster_id(&open.dirs).is_none();
    let incarnation = Uuid::from_bytes(rand::uuid_bytes());
    norn_env::observe!(norn_node::observation::IncarnationChosen { incarnation });
    let logs = std::mem::take(&mut open.logs);
    let (started, logs) =
        recover(config, incarnation, peer_port, transport, &mut open.dirs, logs, progress).await?;
    let StartedController { quorum, quorum_task, sender, controller_task, calls, services, image, peers } =
        started;
    if !config.is_broker() {
        let allowed = image.borrow().require_level(FeatureLevel::NODE_CHANGES, "process.roles=controller");
        allowed.map_err(|error| BrokerError::Register(error.to_string()))?;
    }

    let recovery = quorum.members().borrow().recovery();
    let node = NodeId(config.node_id);
    let latest = image.borrow().clone();
    let checking =
        data_dirs::check_before_registration(&mut open.dirs, &logs.identified, &latest, node, recovery);
    let trust = progress.step(StartStep::Register, checking).await?;

    let endpoint = peers.as_ref().map(|peers| peers.context.endpoint.clone());
    let registration = registration(config, incarnation, &open.dirs, endpoint, trust.lost_unsynced());
    let complete = registration.clone();
    let registering = async {
        let controller = Controller::register(quorum.clone(), sender, calls, image, registration).await?;
        if let Err(refusal) =
            data_dirs::resign_untrusted(&open.dirs, &trust, &logs.identified, &controller).await
        {
            return Ok(Err(refusal));
        }
        let run = LastRun { recovery, epoch: controller.broker_epoch() };
        futures::future::join(data_dirs::note_boot(&open.dirs), data_dirs::note_run(&open.dirs, run)).await;
        data_dirs::report_moved(&controller, &logs.identified, &open.dirs).await?;
        Ok::<Result<Controller, BrokerError>, RequestError>(Ok(controller))
    };
    let leaving = Failure::from(NodeError::Leaving { node });
    let controller = match progress.step(StartStep::Register, registering).await {
        Ok(trusted) => trusted?,
        Err(RequestError::Stopped) => return Err(quorum_ended(quorum_task.await)),
        Err(RequestError::Failed(failure)) if failure == leaving => {
            return Err(QuorumError::MembershipEnded.into());
        }
        Err(RequestError::Failed(failure)) if failure.code == ErrorCode::DuplicateBrokerRegistration => {
            let duplicate = Duplicate { reason: failure.message, kind: DuplicateKind::NodeId { is_new } };
            return Err(BrokerError::Duplicate(Box::new(duplicate)));
        }
        Err(error) => return Err(BrokerError::Register(error.to_string())),
    };
    let unavailable = &mut open.unavailable;
    data_dirs::find_missing_dirs(&controller.image(), node, &logs.identified, &open.dirs, unavailable);

    let (can_serve, serving) = watch::channel(false);
    let interval = config.sessions.heartbeat_interval;
    let session = controller_session::run(controller.clone(), interval, serving, complete);
    let session = task::spawn("session with the controller", session);
    let membership = Membership {
        quorum,
        quorum_task,
        controller_task,
        controller,
        _services: services,
        session,
        peers,
        can_serve,
    };
    norn_env::stall::inspect(|| super::invariants::check_joined(config, &open.dirs, &membership));
    Ok((membership, logs))
}

/// Returns the most replicas that fit into this node's memory. The controller rejects further partitions.
fn replicas_max(config: &Config, dirs: usize) -> Option<u32> {
    let plan = MemoryPlan::of(config, dirs);
    for (name, applied) in plan.lowered(config) {
        warn!(
            "{name} does not fit into this node's memory, so {name}={applied} applies: set that, or add memory"
        );
    }
    if config.is_broker() && !plan.fits() {
        warn!(
            "this node may need {} MiB at peak load, which exceeds its memory: give it at least 128 MiB for each data directory",
            plan.total() >> 20
        );
    }
    plan.replicas_max()
}

/// Returns the registration of this node. `endpoint` is the one port for all traffic between nodes.
fn registration(
    config: &Config,
    incarnation: Uuid,
    dirs: &[LogDir],
    endpoint: Option<Endpoint>,
    lost_unsynced: bool,
) -> Registration {
    Registration {
        node: NodeId(config.node_id),
        incarnation,
        previous_epoch: None,
        directories: data_dirs::ids(dirs),
        endpoints: ports::endpoints(&config.listeners),
        replication: if config.is_broker() { endpoint.clone() } else { None },
        rpc: endpoint,
        rack: config.rack.clone(),
        features: levels::supported(config),
        logs_max: replicas_max(config, dirs.len()),
        min_insync_replicas: config.topics.min_insync_replicas,
        lost_unsynced: lost_unsynced.then_some(config.storage.flush_mode),
        lacks_authorizer: config.is_broker() && !config.acl.enabled,
        authorization: config.is_broker().then(|| Box::new(config.authorization())),
        retention: config.is_broker().then(|| {
            Box::new(RetentionDefaults::of_file(&config.values().effective(), config.offsets.retention))
        }),
    }
}
