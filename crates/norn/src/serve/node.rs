//! Runs one node: installs the signal handlers, binds the HTTP port, and runs the broker.

use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use norn_broker::{Broker, Loggers, StartStep};
use norn_config::{Config, HttpAccess, TlsSettings};
use norn_env::task::{self, Shutdown};
use norn_node::error::BrokerError;
use norn_node::security::pending::PendingLogins;
use norn_node::security::tls::{KeysError, ReloadingTls};
use tokio::sync::watch;

use super::host::{self, ResolveError};
use super::http::{HttpError, HttpServer, Measurement, Monitor, Obstacles, Protection, Stage, requirement};
use super::signals::Signals;
use super::status_page::{Scan, Scanner};
use super::topics::Creation;
use crate::client::host_port;

/// Why a node did not start or did not end cleanly.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error("could not start the runtime: {0}")]
    Runtime(io::Error),
    #[error("could not catch signals: {0}")]
    Signals(io::Error),
    #[error(transparent)]
    Resolve(#[from] ResolveError),
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("the HTTP port cannot use its keys (http.ssl.*): {0}")]
    HttpKeys(KeysError),
    #[error(transparent)]
    Broker(#[from] BrokerError),
}

/// Runs a node until a signal or a fatal error ends it.
pub async fn run(mut config: Config, loggers: Loggers) -> Result<(), NodeError> {
    let signals = Signals::catch().map_err(NodeError::Signals)?;
    let (trigger, mut shutdown) = task::shutdown();
    let _signals = task::spawn("signals", task::idle(|| "a signal".into(), signals.watch(trigger)));
    // A name server that does not answer can take half a minute.
    norn_env::select! {
        resolved = host::resolve(&mut config) => resolved?,
        _ = shutdown.signaled() => return Ok(()),
    }
    let keys = load_http_keys(&config).await.map_err(NodeError::HttpKeys)?;
    let protection = Protection { keys, access: HttpAccess::of(&config) };
    let http = match http_address(&config) {
        Some(address) => Some(HttpServer::bind(address).await?),
        None => None,
    };
    let http_address = http.as_ref().map(HttpServer::address);
    let (progress, step) = watch::channel(StartStep::default());
    let (stages, stage) = watch::channel(Stage::Starting(step));
    let pending = PendingLogins::of(&config);
    let _http = http.map(|http| task::spawn("http", serve_http(http, stage, pending, protection.clone())));

    let data: Vec<String> = config.storage.log_dirs.iter().map(|dir| dir.display().to_string()).collect();
    tracing::info!(
        version = env!("CARGO_PKG_VERSION"),
        node = config.node_id,
        data = data.join(","),
        "starting"
    );
    let creation = Creation::from_config(&config);
    let is_open_by_default =
        protection.access == HttpAccess::Everyone && config.values().stated("http.ssl.client.auth").is_none();
    let broker =
        match norn_broker::start_with_loggers(config, shutdown.clone(), progress, Some(loggers)).await {
            Err(stopped @ BrokerError::StartCancelled) => {
                tracing::info!("{stopped}");
                return Ok(());
            }
            started => started?,
        };
    if let Some(creation) = creation {
        norn_env::select! {
            _ = shutdown.signaled() => {}
            () = creation.run(broker.listeners()) => {}
        }
    }

    let monitor = broker.monitor();
    if let Some(keys) = &protection.keys {
        monitor.report_http_keys(keys.clone());
    }
    let inspector = broker.inspector();
    let scanner =
        Scanner::start(move |previous| Box::pin(Scan::take(inspector.clone(), is_open_by_default, previous)));
    let monitor = Arc::new(Running { monitor, scanner });
    // Switch the stage before printing the addresses, because a script that waits for them may request metrics immediately.
    stages.send_replace(Stage::Serving(monitor.clone()));
    print_addresses(&broker, http_address, &protection);
    let _stages = task::spawn("stages", publish_stop(stages, monitor, shutdown));
    Ok(broker.run().await?)
}

/// The running broker, as the HTTP server sees it.
struct Running {
    monitor: norn_broker::Monitor,
    scanner: Scanner,
}

impl Monitor for Running {
    fn metrics(&self) -> String {
        self.monitor.metrics()
    }

    fn measure(&self) -> Measurement<'_> {
        Box::pin(self.monitor.measure())
    }

    fn health(&self) -> Result<(), String> {
        self.monitor.health()
    }

    fn snapshot(&self) -> norn_broker::NodeSnapshot {
        self.monitor.snapshot()
    }

    fn scanner(&self) -> Option<&Scanner> {
        Some(&self.scanner)
    }

    fn readiness(&self) -> Result<(), String> {
        self.monitor.readiness()
    }

    fn has_secured_broker(&self) -> bool {
        self.monitor.has_secured_broker()
    }

    fn obstacles_to_stopping(&self) -> Obstacles<'_> {
        Box::pin(self.monitor.obstacles_to_stopping())
    }
}

/// Returns the address for HTTP, on the host of the first listener: if clients can only connect locally, so can HTTP clients.
fn http_address(config: &Config) -> Option<SocketAddr> {
    let first = config.listeners.first().or(config.quorum.as_ref().map(|quorum| &quorum.listener));
    let first = first.and_then(|listener| listener.bind.socket_addr());
    let host = first.map_or(IpAddr::V4(Ipv4Addr::LOCALHOST), |address| address.ip());
    config.http_port.map(|port| SocketAddr::new(host, port))
}

/// Loads the HTTP port's TLS keys, if the port is enabled and uses TLS. Their metrics label is lower case, so it cannot collide
/// with a listener name.
async fn load_http_keys(config: &Config) -> Result<Option<ReloadingTls>, KeysError> {
    let settings = TlsSettings::for_http(config.values()).expect("the settings are validated");
    if config.http_port.is_none() {
        return Ok(None);
    }
    let Some(tls) = settings else {
        return Ok(None);
    };
    Ok(Some(ReloadingTls::load("http", tls, config.platform()).await?))
}

/// Prints the addresses of this node to standard output, for programs that started it.
fn print_addresses(broker: &Broker, http: Option<SocketAddr>, protection: &Protection) {
    let mut lines = String::new();
    for (_, address) in broker.listeners() {
        lines.push_str(&format!("kafka {address}\n"));
    }
    if broker.listeners().is_empty()
        && let Some(endpoint) = broker.peer_endpoint()
    {
        lines.push_str(&format!("controller {}\n", host_port(&endpoint.host, endpoint.port.into())));
    }
    if let Some(address) = http {
        let scheme = if protection.keys.is_some() { "https" } else { "http" };
        tracing::info!("status page, metrics and health on {scheme}://{address}");
        let access = protection.access.in_cluster(broker.monitor().has_secured_broker());
        if access != HttpAccess::Everyone {
            tracing::info!("everything but health checks {}", requirement(access));
        }
        lines.push_str(&format!("http {address}\n"));
    }
    // Write on a separate thread, because the write blocks if nobody reads the output. Write errors are ignored.
    let _thread = std::thread::Builder::new().name("norn-ports".into()).spawn(move || {
        let mut out = io::stdout();
        let _result = out.write_all(lines.as_bytes()).and_then(|()| out.flush());
    });
}

async fn serve_http(
    http: HttpServer,
    stage: watch::Receiver<Stage>,
    pending: PendingLogins,
    protection: Protection,
) {
    let _reloads =
        protection.keys.clone().map(|keys| task::spawn("keys of the HTTP port", keys.keep_current()));
    http.run(stage, pending, protection).await;
}

async fn publish_stop(stages: watch::Sender<Stage>, monitor: Arc<dyn Monitor>, mut shutdown: Shutdown) {
    task::idle(|| "the shutdown signal".into(), shutdown.signaled()).await;
    stages.send_replace(Stage::Stopping(monitor));
    // The sender must not be dropped: `/readyz` returns "stopping" until the process ends.
    task::idle(|| "the end of the process".into(), std::future::pending::<()>()).await;
}
