//! Accepts the connections of the Kafka listeners.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use norn_config::ListenerLimits;
use norn_env::{
    clock,
    descriptors::Scarcity,
    log_limit::LogLimit,
    net::{Activity, Listener, Port},
    select,
    task::{self, Shutdown, Tasks},
};
use norn_node::{
    error::BrokerError,
    ports::{AddressLimits, ConnectionPermit, OpenConnections, cannot_listen},
    security::pending::LoginSlot,
    status::Rejected,
};
use norn_quorum::Status;
use tracing::{debug, info, warn};

use super::connection;
use crate::api::Context;

/// Pause after a failed accept. It usually means that no file descriptor is free, so an immediate retry would fail too.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The least time between two log messages about failed accepts.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// How long connections may take at shutdown to send their pending responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);

/// Accepts the connections of one listener, and owns their tasks. When it has ended, all of them have ended.
pub(crate) struct Acceptor {
    listener: Listener,
    /// The listener's name. Its clients get the endpoints that the brokers have registered for this name.
    name: Arc<str>,
}

/// Opens the ports of the listeners. Connections wait until the acceptors run.
pub(crate) fn listen(
    listeners: &[norn_config::Listener],
    ports: Vec<Port>,
) -> Result<Vec<Acceptor>, BrokerError> {
    let mut acceptors = vec![];
    for (listener, port) in listeners.iter().zip(ports) {
        let acceptor =
            Acceptor::listen(port, &listener.name).map_err(|source| cannot_listen(listener, source))?;
        let name = &listener.name;
        let advertised = &listener.advertised;
        info!("listening on {name}://{}, advertised as {advertised}", acceptor.local_addr());
        acceptors.push(acceptor);
    }
    Ok(acceptors)
}

/// Runs the acceptors until shutdown, or until one of them ends.
pub(crate) async fn run_all(acceptors: Vec<Acceptor>, ctx: Arc<Context>) {
    let mut shutdown = ctx.stopping.clone();
    let open = OpenConnections::default();
    let mut tasks = Tasks::new();
    for acceptor in acceptors {
        let name = format!("listener {}", acceptor.name);
        tasks.spawn(name, acceptor.run(ctx.clone(), open.clone(), shutdown.clone()));
    }
    select! {
        _ = task::idle(|| "the shutdown signal".into(), shutdown.signaled()) => {
            while task::wait(|| "the end of a listener".into(), tasks.join_next()).await.is_some() {
                // Each acceptor ends by itself after the shutdown signal.
            }
        }
        _ = tasks.join_next(), if !tasks.is_empty() => {}
    }
}

impl Acceptor {
    /// Opens the port. Connections wait in the backlog until the acceptor runs.
    pub fn listen(port: Port, name: &str) -> std::io::Result<Self> {
        Ok(Acceptor { listener: port.listen()?, name: name.into() })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Accepts connections until shutdown, then lets them send their pending responses.
    async fn run(self, ctx: Arc<Context>, open: OpenConnections, mut shutdown: Shutdown) {
        let mut connections: Tasks<()> = Tasks::new();
        let mut failures = AcceptFailures { unlogged: 0, warnings: LogLimit::new(LOG_INTERVAL) };
        let mut crowding = LogLimit::new(LOG_INTERVAL);
        let own = ctx.config.listener_limits(&self.name);
        let mut limits =
            Limits { listener: &self.name, own, addresses: AddressLimits::default(), open: &open };
        loop {
            let accepted = select! {
                _ = shutdown.signaled() => break,
                Some(_) = connections.join_next(), if !connections.is_empty() => continue,
                () = until_stalled(&ctx) => {
                    connections.abort_all();
                    select! {
                        _ = shutdown.signaled() => break,
                        () = self.turn_clients_away(&ctx) => continue,
                    }
                }
                accepted = self.listener.accept() => accepted,
            };
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    ctx.logins.displace_stalled();
                    failures.log(&error);
                    ctx.shared_status
                        .rejections
                        .note(Rejected::Accept, format!("connections cannot be accepted: {error}"));
                    clock::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            ctx.shared_status.rejections.end(Rejected::Accept);

            let permit = match limits.admit(peer.ip(), connections.len(), &ctx).await {
                Ok(permit) => permit,
                Err(setting) => {
                    warn!(%peer, "connection rejected: the limit {setting} is reached: raise it, or close idle clients");
                    let text = format!(
                        "connections are rejected, since {setting} is reached: raise it, or close idle clients"
                    );
                    ctx.shared_status.rejections.note(Rejected::Connection, text);
                    ctx.logins.displace_stalled();
                    continue;
                }
            };
            let scarcity = stream.scarcity();
            let activity = stream.activity();
            let slot = select! {
                slot = self.login_slot(scarcity, activity, &ctx, &mut crowding) => slot,
                _ = shutdown.signaled() => break,
            };
            debug!(%peer, "connection accepted");

            let listener = self.name.clone();
            let ctx = ctx.clone();
            let shutdown = shutdown.clone();
            let open = open.clone();
            connections.spawn(format!("connection {peer}"), async move {
                ctx.metrics.connections(open.count());
                connection::serve(stream, listener, slot, &ctx, shutdown).await;
                drop(permit);
                ctx.metrics.connections(open.count());
            });
        }
        drop(self.listener);

        let deadline = clock::now() + DRAIN_TIMEOUT;
        let draining = async {
            while connections.join_next().await.is_some() {
                // Each connection sends its pending responses, and ends.
            }
        };
        let _ =
            task::wait(|| "the end of its connections".into(), clock::timeout_at(deadline, draining)).await;
        connections.abort_all();
    }

    /// Waits until a new connection may begin its login.
    async fn login_slot(
        &self,
        scarcity: Option<Scarcity>,
        activity: Activity,
        ctx: &Context,
        warnings: &mut LogLimit,
    ) -> LoginSlot {
        let pending = &ctx.logins.for_listener(&self.name).pending;
        if (scarcity.is_some() || pending.is_full()) && warnings.admit(clock::now()) {
            let cause = scarcity
                .map_or("too many have not logged in or sent a request".to_owned(), |scarcity| {
                    scarcity.to_string()
                });
            warn!(
                listener = &*self.name,
                "could not accept connections immediately, so new ones wait for a slot, and evict those \
                 that make no progress: {cause}"
            );
        }
        pending.enter(scarcity, activity).await
    }

    /// Closes each new connection while a write to the metadata log hangs. This broker cannot learn about new leaders of its
    /// partitions, and would keep naming itself as their leader. A client tries another broker only after it has lost its
    /// connection to this one.
    async fn turn_clients_away(&self, ctx: &Context) {
        warn!(
            listener = &*self.name,
            "a write of the metadata log hangs. This broker closes client connections until the write \
             completes; check the disk of the first data directory"
        );
        ctx.metrics.connections(0);
        loop {
            select! {
                () = until_quorum(ctx, |status| !status.is_slow) => break,
                accepted = self.listener.accept() => {
                    if accepted.is_err() {
                        clock::sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
        }
        info!(
            listener = &*self.name,
            "the stalled metadata log write has completed, and this broker serves clients again"
        );
    }
}

/// The limits on the connections that one listener accepts.
struct Limits<'a> {
    listener: &'a str,
    own: ListenerLimits,
    addresses: AddressLimits,
    /// The connections of all listeners.
    open: &'a OpenConnections,
}

impl Limits<'_> {
    /// Admits a connection beside the listener's `present` ones, once the creation rates allow it. The error is the setting whose
    /// limit is reached.
    async fn admit(&mut self, ip: IpAddr, present: usize, ctx: &Context) -> Result<ConnectionPermit, String> {
        if let Some(max) = self.own.connections_max.filter(|max| present >= *max) {
            return Err(format!(
                "listener.name.{}.max.connections={max}",
                self.listener.to_ascii_lowercase()
            ));
        }
        let config = &ctx.effective_config;
        let image = ctx.controller.image();
        self.addresses.update(config.host_limits(&image)).await;
        let permit = self.open.admit(ip, config.connection_limits(&image), self.addresses.get(ip))?;

        if let Some(rate) = config.connection_creation_rate(&image) {
            ctx.quotas.pace_listener(rate, None).await;
        }
        if let Some(rate) = self.own.creation_rate {
            ctx.quotas.pace_listener(rate, Some(self.listener)).await;
        }
        Ok(permit)
    }
}

/// Waits until the metadata log hangs. If a partition in the same directory has already stalled, its resignation may be the log's
/// first write to the hung disk. A slow write is then evidence enough, which saves clients a second timeout.
async fn until_stalled(ctx: &Context) {
    let mut dir = ctx.metadata_dir.watch_status();
    loop {
        until_quorum(ctx, |status| status.is_slow).await;
        select! {
            () = until_quorum(ctx, |status| !status.is_slow) => {}
            () = until_quorum(ctx, |status| status.is_stalled) => return,
            _ = dir.wait_for(|status| status.has_stalled_log) => return,
        }
    }
}

/// Waits until the quorum's status meets a condition. Pending forever once the quorum has ended.
async fn until_quorum(ctx: &Context, condition: fn(&Status) -> bool) {
    if ctx.controller.quorum_status().wait_for(condition).await.is_err() {
        std::future::pending().await
    }
}

struct AcceptFailures {
    /// Failures since the last log message.
    unlogged: u64,
    warnings: LogLimit,
}

impl AcceptFailures {
    /// Logs a failure together with those since the last message, at most once per [`LOG_INTERVAL`].
    fn log(&mut self, error: &std::io::Error) {
        self.unlogged += 1;
        if self.warnings.admit(clock::now()) {
            norn_env::sometimes!("accept of a client fails");
            warn!(times = self.unlogged, "could not accept connections, clients have to retry: {error}");
            self.unlogged = 0;
        }
    }
}
