//! The startup order:
//!
//! 1. Load the keys. Bind the ports, but refuse connections.
//! 2. Open the data directories, recover the metadata, and join the quorum.
//! 3. Register this broker. The controller fences it until it can serve.
//! 4. If the cluster's feature level is too low, [wait for the operator](super::upgrade) to raise it.
//! 5. Open the partitions, compare them with the other replicas, and create the first user.
//! 6. Listen, and let the controller unfence this broker and elect it for its partitions.
//! 7. Accept connections.
//!
//! A dedicated controller takes the same steps, without listeners and partitions.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use futures::{FutureExt, future::BoxFuture};
use norn_config::Config;
use norn_coordinators::{share::Shares, transactions::HangingTransactions};
use norn_env::{
    budget::Budget,
    clock,
    task::{self, Handle, Shutdown},
};
use norn_log::dir::TailLimits;
use norn_node::{
    budgets::MemoryPlan,
    component::Component,
    controller::Controller,
    error::BrokerError,
    peers::PeerContext,
    ports,
    rpc::{
        AwaitLeadersRequest, CommittedEnds, DrainRequest, HighWatermarks, InspectRequest, ReadRecordsRequest,
        Service, TrafficRequest, TxnCall, UsageRequest,
    },
    security::{
        audit::Audit,
        authorizer::Authorizer,
        quotas::Quotas,
        sasl::{Logins, ensure_first_user},
        tls::{NodeTls, TlsMetrics},
    },
};
use norn_partition::{
    data_dirs::{self, DataDirs, OpenDirs},
    handover,
    partition::{wait_until_all_open, wait_until_led},
    remote::RemoteCache,
    replication::{Connections, Encryption, Identity, Links, Receiver, TailMemory, run_senders},
};
use tokio::sync::watch;
use tracing::{error, info};

use super::{
    broker::{Broker, Oversight},
    coordination::{self, Coordination},
    identity,
    listeners::Listeners,
    membership::{self, Membership},
    mirrors,
    partitions::{self, Partitions},
    short_logs, upgrade,
};
use crate::{
    api::{Context, Loggers, Replicas, Sessions, TopicCreator},
    health::{self, ClusterMetrics, Load, Problems, Progress, StartStep, Watched},
    nodes::{self, Meter},
};

/// Starts a broker, which then serves clients. [`Broker::run`] runs it until the signal `shutdown`. `progress` receives the
/// current startup step.
///
/// The future is boxed to be compiled in this crate, not again in each crate that starts a broker.
pub fn start(
    config: Config,
    shutdown: Shutdown,
    progress: watch::Sender<StartStep>,
) -> BoxFuture<'static, Result<Broker, BrokerError>> {
    start_with_loggers(config, shutdown, progress, None)
}

/// Like [`start`], for a program whose log levels clients may change.
pub fn start_with_loggers(
    config: Config,
    shutdown: Shutdown,
    progress: watch::Sender<StartStep>,
    loggers: Option<Loggers>,
) -> BoxFuture<'static, Result<Broker, BrokerError>> {
    async move {
        let (broker, listening) =
            start_in_order(config, Progress { step: progress, shutdown }, loggers).await?;
        if let Err(error) = listening {
            // All logs are open by now. Close them cleanly, so that the next startup need not recover them.
            if let Err(unclean) = broker.close().await {
                error!(code = "shutdown-unclean", "{unclean}");
            }
            return Err(error);
        }
        Ok(broker)
    }
    .boxed()
}

/// Opens the configured data directories, and adapts the defaults in `config` to their volume sizes.
async fn open_dirs(config: &mut Config, progress: &Progress) -> Result<OpenDirs, BrokerError> {
    let mut dirs = OpenDirs::default();
    let opening = async {
        data_dirs::fit_defaults(config).await;
        data_dirs::open_all(config, &mut dirs).await
    };
    let opened = progress.step_or_stop(StartStep::OpenDirectories, opening).await;
    match opened.unwrap_or(Err(BrokerError::StartCancelled)) {
        Ok(()) => Ok(dirs),
        Err(error) => {
            data_dirs::close_unused(&dirs.dirs).await;
            Err(error)
        }
    }
}

/// Starts the components. If the broker must not or cannot listen, it is returned together with the error, and the caller must
/// close it.
async fn start_in_order(
    mut config: Config,
    progress: Progress,
    loggers: Option<Loggers>,
) -> Result<(Broker, Result<(), BrokerError>), BrokerError> {
    let began = clock::now();
    let (tls, key_reloads) = NodeTls::load(&mut config).await?;
    let mut listeners = Listeners::new(ports::bind(&mut config.listeners)?);
    let peer_port =
        config.quorum.as_mut().map(|quorum| ports::bind_port(&mut quorum.listener)).transpose()?;
    let logins = Logins::load(&config).await?;
    let mut dirs = open_dirs(&mut config, &progress).await?;
    let (mut membership, logs) =
        membership::join(&mut config, peer_port, &tls.peers, &mut dirs, &progress).await?;
    let controller = membership.controller.clone();

    let tails = MemoryPlan::of(&config, dirs.dirs.len()).tails();
    let encryption = if tls.peers.has_tls() { Encryption::Tls } else { Encryption::Off };
    let tails = TailMemory::new(tails as usize, encryption);
    let limits = TailLimits { memory: tails.budget().clone(), min_free_bytes: config.storage.min_free_bytes };
    for dir in &dirs.dirs {
        dir.defer_writes(limits.clone());
    }
    let links = Links::new(tails);
    let (partitions, manager) = partitions::prepare(&config, &dirs, &controller, links.clone(), logs);
    let logins = Logins::start(&config, logins, &controller, &partitions.metrics);
    let (stop_serving, stopping) = task::shutdown();
    let (coordinators, coordination) = coordination::start(&config, &partitions, &stopping);
    let service = controller.calls().serve::<TxnCall>(coordination.transactions.clone());
    let peers = membership.peers.as_ref().map(|peers| &peers.context);
    partitions.metrics.register_collector(peers.map(|peers| peers.repairs.clone()).unwrap_or_default());
    partitions.metrics.register_collector(peers.map(|peers| peers.unknown_peers.clone()).unwrap_or_default());
    let security = ClientSecurity { tls: tls.clone(), logins };
    let ctx = context(config, &dirs, &membership, &partitions, coordination, security, stopping);
    let ctx = Arc::new(Context { loggers, ..ctx });
    let config = &ctx.config;

    if let Err(error) = upgrade::wait_for_level(&ctx, &mut membership, &mut listeners, &progress).await {
        // No log is open, so the directories keep their clean-shutdown markers.
        drop(listeners);
        drop(membership);
        let error = identity::store_refusal(&identity::disks(&dirs.dirs), error, progress.shutdown).await;
        data_dirs::close_unused(&dirs.dirs).await;
        return Err(error);
    }

    // After a shutdown signal the remaining steps end early. The caller then runs the broker, which closes its open logs.
    let manager = manager.start(config, &partitions, &progress).await;
    let broker_peers = if config.is_broker() { membership.peers.as_ref() } else { None };
    let replication = broker_peers.map(|peers| {
        start_replication(&peers.context, &controller, links, dirs.dirs.len(), config, &partitions)
    });
    let opening = wait_until_all_open(controller.images(), controller.node(), partitions.table.clone());
    progress.step_or_stop(StartStep::OpenPartitions, opening).await;
    let checked = short_logs::check(&partitions, &mut dirs.dirs, &progress).await;
    progress.step_or_stop(StartStep::Unfence, ensure_first_user(config, &controller)).await;

    let listening = checked.and_then(|()| listeners.listen(config));
    if listening.is_ok() {
        begin_serving(&ctx, &membership, &progress, began).await;
    }
    let oversight = start_oversight(&ctx, &membership, &partitions, &dirs);
    let addresses = listeners.addresses.clone();
    // Calls about transactions, and those of status pages, are answered until the listeners for clients have ended.
    let inspection = controller.calls().serve::<InspectRequest>(ctx.clone());
    let serving = listeners.run(ctx);
    let serving = async move {
        serving.await;
        drop(service);
        drop(inspection);
    };
    let servers = Component::new("listeners", stop_serving, serving);
    let broker = Broker {
        listeners: addresses,
        metrics: partitions.metrics,
        dirs,
        membership,
        _replication: replication,
        partitions: manager,
        coordinators,
        servers,
        oversight,
        tls,
        _key_reloads: key_reloads,
        shutdown: progress.shutdown,
    };
    Ok((broker, listening))
}

/// Lets the controller unfence a broker that listens, and waits until it leads its partitions.
async fn begin_serving(ctx: &Context, membership: &Membership, progress: &Progress, began: clock::Instant) {
    norn_env::observe!(norn_node::observation::Observation::Listening(ctx.controller.broker_epoch()));
    membership.can_serve.send_replace(true);
    progress.step_or_stop(StartStep::Unfence, wait_until_unfenced(&ctx.controller, &ctx.replicas)).await;
    // Both change under the step's lock, so a client that is served finds the broker ready, and a ready broker serves.
    progress.step.send_modify(|step| {
        *step = StartStep::Done;
        ctx.is_started.store(true, Ordering::Release);
    });
    norn_env::sometimes!("broker started");
    let node = ctx.controller.node();
    info!(%node, cluster = ctx.cluster_id, "broker started in {:?}", clock::now() - began);
}

/// Connects the replicas of partitions with each other, and answers the calls to them.
fn start_replication(
    peers: &PeerContext,
    controller: &Controller,
    links: Links,
    dirs: usize,
    config: &Config,
    partitions: &Partitions,
) -> (Handle<()>, [Service; 5]) {
    let connections = Connections {
        identity: Identity {
            node: controller.node(),
            broker_epoch: controller.broker_epoch(),
            incarnation: controller.incarnation(),
            cluster_id: controller.image().cluster_id().unwrap_or_default().to_owned(),
        },
        links,
        dirs,
        threads: config.threads(),
        images: controller.images(),
        partitions: partitions.table.clone(),
        effective_config: partitions.effective_config.clone(),
        metrics: partitions.metrics.clone(),
        reachability: peers.liveness.reachability.clone(),
        transport: peers.transport.clone(),
    };
    let services = [
        Receiver::new(connections.clone(), &MemoryPlan::of(config, dirs)).register(peers),
        controller.calls().serve::<AwaitLeadersRequest>(partitions.service.clone()),
        controller.calls().serve::<ReadRecordsRequest>(partitions.service.clone()),
        controller.calls().serve::<CommittedEnds>(partitions.service.clone()),
        controller.calls().serve::<DrainRequest>(partitions.service.clone()),
    ];
    (task::spawn("replication", run_senders(connections)), services)
}

fn start_oversight(
    ctx: &Context,
    membership: &Membership,
    partitions: &Partitions,
    dirs: &OpenDirs,
) -> Oversight {
    let config = &ctx.config;
    let controller = &membership.controller;
    let peers = membership.peers.as_ref();
    let watched = Watched {
        controller: controller.clone(),
        shared_status: ctx.shared_status.clone(),
        partitions: partitions.table.clone(),
        effective_config: partitions.effective_config.clone(),
        problems: ctx.problems.clone(),
        reachability: peers.map(|peers| peers.context.liveness.reachability.clone()),
        silence_timeout: config.sessions.silence_timeout,
    };
    let (questions, health) = health::start(watched);
    let interval = if peers.is_some() { config.replication.leader_imbalance_check_interval } else { None };
    let balance =
        |interval| task::spawn("balance of leaders", handover::balance_leaders(controller.clone(), interval));
    let hanging = HangingTransactions {
        controller: controller.clone(),
        partitions: partitions.table.clone(),
        groups: ctx.coordinators.clone(),
        metrics: partitions.metrics.clone(),
        max_timeout: config.transactions.max_timeout,
        suspected: partitions.suspected.clone(),
    };
    let blocked =
        nodes::report_blocked_removals(controller.clone(), ctx.meter.clone(), ctx.shared_status.clone());
    let mut tasks = vec![health, task::spawn("hanging transactions", hanging.run())];
    if let Some(interval) = interval {
        tasks.push(balance(interval));
    }
    tasks.push(task::spawn("blocked removals", blocked));
    tasks.push(task::spawn("changes of nodes", nodes::supervise(controller.clone(), ctx.meter.clone())));

    let tables = partitions.table.clone();
    let groups = ctx.coordinators.clone();
    let sources = ctx.mirrors.sources.clone();
    let copying = ctx.mirrors.copying.clone();
    let metrics = ctx.metrics.clone();
    let copiers =
        norn_mirror::copy::start(config, controller.clone(), tables.clone(), sources, copying, metrics);
    tasks.push(copiers);
    tasks.push(mirrors::start(&ctx.mirrors));
    if config.is_broker() {
        tasks.push(task::spawn(
            "handovers of a drain",
            handover::hand_over_while_drained(partitions.service.clone()),
        ));
        tasks.push(task::spawn("tiered offsets of groups", ctx.tier_admin.groups.clone().run()));
    }
    let dir_health = &partitions.dir_health;
    let load = Load::register(
        &partitions.metrics,
        config,
        controller.clone(),
        tables,
        groups,
        &dirs.dirs,
        dir_health,
    );
    Oversight {
        table: partitions.table.clone(),
        shared_status: ctx.shared_status.clone(),
        problems: ctx.problems.clone(),
        questions,
        load: load.clone(),
        _services: [
            controller.calls().serve::<UsageRequest>(ctx.meter.clone()),
            controller.calls().serve::<HighWatermarks>(partitions.service.clone()),
            controller.calls().serve::<TrafficRequest>(load),
        ],
        _tasks: tasks,
    }
}

/// Waits until the controller has unfenced this broker, and its partitions lead.
async fn wait_until_unfenced(controller: &Controller, replicas: &Replicas) {
    let mut images = controller.images();
    let node = controller.node();
    let unfencing = images.wait_for(|image| image.is_alive(node));
    let unfenced = task::wait(|| "the controller to unfence this broker".into(), unfencing).await;
    // An error means that the quorum has ended, which `Broker::run` reports.
    let Ok(image) = unfenced.map(|image| image.clone()) else { return };
    wait_until_led(&image, node, &replicas.table()).await;
}

/// How the connections of clients are encrypted and authenticated.
struct ClientSecurity {
    tls: Arc<NodeTls>,
    logins: Logins,
}

fn context(
    config: Config,
    dirs: &OpenDirs,
    membership: &Membership,
    partitions: &Partitions,
    coordination: Coordination,
    security: ClientSecurity,
    stopping: Shutdown,
) -> Context {
    let ClientSecurity { tls, logins } = security;
    let controller = membership.controller.clone();
    let budgets = partitions.budgets.clone();
    partitions.metrics.register_collector(budgets.clone());
    partitions.metrics.register_collector(ClusterMetrics::new(&controller));
    let audit = Arc::new(Audit::default());
    let authorizer = Arc::new(Authorizer::new(&config, controller.clone(), audit.clone()));
    partitions.metrics.register_collector(authorizer.metrics());
    partitions.metrics.register_collector(TlsMetrics(tls.clone()));

    let effective = partitions.effective_config.clone();
    let metrics = &partitions.metrics;
    let objects = partitions.tier_context.objects();
    let remote = RemoteCache::new(&config.tier(), objects, controller.images(), effective, metrics.clone());
    let replicas = Replicas {
        remote: remote.clone(),
        arrivals: Default::default(),
        tables: partitions.table.clone(),
        controller: controller.clone(),
        shared_status: partitions.shared_status.clone(),
        metrics: partitions.metrics.clone(),
        budgets: budgets.clone(),
        stopping: stopping.clone(),
    };
    let data_dirs = Arc::new(DataDirs::new(&config.storage.log_dirs, &dirs.dirs));
    let shares = Arc::new(Shares::new(
        &config,
        &controller,
        partitions.shared_status.clone(),
        &budgets,
        remote,
        metrics,
    ));
    let fetch_slots = Budget::of_pending_work("fetch sessions", config.network.fetch_session_slots as u64);
    let problems = Problems::new(&config, dirs, &controller, partitions, tls.clone(), objects.clone());
    Context {
        cluster_id: controller.image().cluster_id().unwrap_or_default().to_owned(),
        topic_creator: TopicCreator::new(
            controller.clone(),
            partitions.table.clone(),
            &config,
            partitions.shared_status.clone(),
        ),
        problems: Arc::new(problems),
        replicas: Arc::new(replicas),
        tier_admin: super::tiers::assemble(&config, partitions, &coordination.transactions.groups),
        mirrors: mirrors::assemble(&config, partitions, &coordination.transactions.groups),
        coordinators: coordination.transactions.groups.clone(),
        transactions: coordination.transactions,
        meter: Arc::new(Meter::new(&config, partitions.table.clone(), data_dirs.clone())),
        data_dirs,
        fetch_sessions: Sessions::new(fetch_slots, budgets.fetch_sessions().clone()),
        share_sessions: Sessions::new(shares.session_slots.clone(), budgets.share_sessions().clone()),
        shares,
        producer_ids: coordination.producer_ids,
        quotas: Quotas::new(&config, controller.images(), stopping.clone(), &partitions.metrics),
        authorizer,
        audit,
        loggers: None,
        is_started: AtomicBool::new(false),
        controller,
        shared_status: partitions.shared_status.clone(),
        metrics: partitions.metrics.clone(),
        metadata_dir: partitions.dir_health[0].clone(),
        budgets,
        logins,
        tls,
        stopping,
        effective_config: partitions.effective_config.clone(),
        config,
    }
}
