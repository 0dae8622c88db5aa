//! The HTTP server. It serves `/metrics` for Prometheus; `/healthz`, `/readyz` and `/stoppablez` for a supervisor; and the status
//! page and `/debug/waits` for an operator. It starts before the broker, so that a port conflict is detected before any data
//! changes, and a slow startup can be observed.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use norn_broker::{NodeSnapshot, StartStep};
use norn_config::HttpAccess;
use norn_core::health::Obstacle;
use norn_env::descriptors::Share;
use norn_env::net::Listener;
use norn_env::{task, wait_report};
use norn_node::security::pending::PendingLogins;
use norn_node::security::tls::ReloadingTls;
use tokio::sync::watch;

use super::http_listener::{self, Client};
use super::status_page::{self, Scanner, Selection, StatusPage};

/// Reads the state of a running broker.
pub trait Monitor: Send + Sync + 'static {
    /// Returns all metrics in Prometheus' text format.
    fn metrics(&self) -> String;

    /// Refreshes the metrics that require requests to other nodes.
    fn measure(&self) -> Measurement<'_> {
        Box::pin(std::future::ready(()))
    }

    /// Returns `Ok` if the node is healthy, and otherwise its problems.
    fn health(&self) -> Result<(), String>;

    /// Returns the node's current state.
    fn snapshot(&self) -> NodeSnapshot;

    /// Returns the source of the whole cluster's state.
    fn scanner(&self) -> Option<&Scanner> {
        None
    }

    /// Returns `Ok` if the node is ready, and otherwise the reason why clients should use another node.
    fn readiness(&self) -> Result<(), String> {
        Ok(())
    }

    /// Returns whether any broker of the cluster is secured.
    fn has_secured_broker(&self) -> bool {
        false
    }

    /// Returns why the node should not be stopped now; empty if it can be.
    fn obstacles_to_stopping(&self) -> Obstacles<'_> {
        Box::pin(std::future::ready(vec![]))
    }
}

/// The future of [`Monitor::measure`].
pub type Measurement<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

/// The response of [`Monitor::obstacles_to_stopping`].
pub type Obstacles<'a> = Pin<Box<dyn Future<Output = Vec<Obstacle>> + Send + 'a>>;

/// The stages of a process, for `/readyz`.
#[derive(Clone)]
pub enum Stage {
    Starting(watch::Receiver<StartStep>),
    Serving(Arc<dyn Monitor>),
    Stopping(Arc<dyn Monitor>),
}

/// How the HTTP port is protected.
#[derive(Clone)]
pub struct Protection {
    /// The TLS keys, or `None` if the port speaks plaintext.
    pub keys: Option<ReloadingTls>,
    pub access: HttpAccess,
}

/// The endpoints that a request's client may read. The value is attached to each request as an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    /// Health checks without their details, which name topics, groups and directories. The value says who may read more.
    HealthOnly(HttpAccess),
    All,
}

/// Why the HTTP port could not be bound.
#[derive(Debug, thiserror::Error)]
#[error(
    "could not listen on {address} for HTTP: {source}; set http.port to another port, or to 0 for a free one"
)]
pub struct HttpError {
    address: SocketAddr,
    source: io::Error,
}

pub struct HttpServer {
    listener: Listener,
}

impl HttpServer {
    /// Binds the port. Requests wait until `run`.
    pub async fn bind(address: SocketAddr) -> Result<HttpServer, HttpError> {
        let listener = Listener::bind(address).await.map_err(|source| HttpError { address, source })?;
        // New connections are closed if the broker needs the remaining file descriptors for its logs.
        Ok(HttpServer { listener: listener.with_share(Share::Probes) })
    }

    /// Returns the bound address. It contains the actual port if the requested one was 0.
    pub fn address(&self) -> SocketAddr {
        self.listener.local_addr()
    }

    /// Serves requests until the process ends.
    pub async fn run(self, stage: watch::Receiver<Stage>, pending: PendingLogins, protection: Protection) {
        let router = router(stage, protection.access);
        http_listener::serve(self.listener, pending, protection.keys, router).await;
    }
}

fn router(stage: watch::Receiver<Stage>, rule: HttpAccess) -> Router {
    Router::new()
        .route("/", get(status).layer(Extension(Arc::new(StatusPage::new()))))
        .merge(status_page::assets())
        .route("/metrics", get(metrics))
        .route("/debug/waits", get(waits))
        // Applies to the routes above.
        .route_layer(middleware::from_fn(restrict))
        .route("/healthz", get(healthz))
        .route("/readyz", get(readyz))
        .route("/stoppablez", get(stoppablez))
        .layer(middleware::from_fn_with_state(stage.clone(), add_access))
        .layer(Extension(rule))
        .with_state(stage)
}

/// Decides what the client may read. It does so for each request, because a cluster may become secured while a connection is open.
async fn add_access(
    stage: CurrentStage,
    rule: Extension<HttpAccess>,
    client: Extension<Client>,
    mut request: Request,
    next: Next,
) -> Response {
    let stage = stage.borrow().clone();
    let has_secured_broker = match stage {
        // The pages of a starting node contain no metadata.
        Stage::Starting(_) => false,
        Stage::Serving(monitor) | Stage::Stopping(monitor) => monitor.has_secured_broker(),
    };
    let rule = rule.0.in_cluster(has_secured_broker);
    let is_admitted = rule.admits(client.peer, client.local, client.has_certificate);
    let access = if is_admitted { Access::All } else { Access::HealthOnly(rule) };
    request.extensions_mut().insert(access);
    next.run(request).await
}

async fn restrict(access: Extension<Access>, request: Request, next: Next) -> Response {
    match access.0 {
        Access::All => next.run(request).await,
        Access::HealthOnly(rule) => {
            (StatusCode::FORBIDDEN, format!("this {}\n", requirement(rule))).into_response()
        }
    }
}

/// Returns what a client lacks to read more than health checks, as the end of a sentence.
pub(super) fn requirement(rule: HttpAccess) -> &'static str {
    if rule == HttpAccess::Certificate {
        "needs a client certificate (http.ssl.client.auth)"
    } else {
        "is served only at 127.0.0.1 and ::1, since the cluster is secured: set http.ssl.client.auth=required with the \
         http.ssl.* stores, or http.ssl.client.auth=none to open the HTTP port to everyone"
    }
}

/// Returns the `details` of a health check, or only its `summary` if the client may not read names.
fn details_for(access: Access, details: String, summary: &str) -> String {
    match access {
        Access::All => details,
        Access::HealthOnly(_) => format!("{summary}; `norn cluster health` has the details"),
    }
}

type CurrentStage = State<watch::Receiver<Stage>>;

async fn status(
    stage: CurrentStage,
    page: Extension<Arc<StatusPage>>,
    uri: Uri,
    headers: HeaderMap,
) -> Response {
    let stage = stage.borrow().clone();
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    match Selection::parse(uri.query().unwrap_or_default(), host.unwrap_or_default()) {
        Ok(selection) => page.respond(stage, &selection).await,
        Err(reason) => (StatusCode::BAD_REQUEST, reason + "\n").into_response(),
    }
}

async fn metrics(stage: CurrentStage) -> Response {
    const TEXT: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
    let stage = stage.borrow().clone();
    match stage {
        Stage::Serving(monitor) | Stage::Stopping(monitor) => {
            monitor.measure().await;
            ([(header::CONTENT_TYPE, TEXT)], monitor.metrics()).into_response()
        }
        Stage::Starting(_) => (StatusCode::SERVICE_UNAVAILABLE, "starting\n").into_response(),
    }
}

/// Returns the wait-for report. It is available in every stage, because it is most useful when a startup or shutdown hangs.
async fn waits() -> String {
    let waits = wait_report::snapshot().await;
    task::blocking("the wait-for report", || wait_report::summarise(waits).join("\n") + "\n").await
}

/// Reports that the process is alive, with any problems in the text. The status stays 200, since a supervisor would restart
/// the process otherwise, and a restart does not repair a disk.
async fn healthz(stage: CurrentStage, access: Extension<Access>) -> Response {
    let stage = stage.borrow().clone();
    let health = match &stage {
        Stage::Starting(step) => match *step.borrow() {
            step if step.needs_quorum() => Err(format!("still starting: {step}")),
            _ => Ok(()),
        },
        Stage::Serving(monitor) | Stage::Stopping(monitor) => {
            monitor.health().map_err(|issues| details_for(access.0, issues, "this node has health issues"))
        }
    };
    match health {
        Ok(()) => "ok\n".into_response(),
        Err(reason) => format!("alive, but {reason}\n").into_response(),
    }
}

/// Reports whether clients should connect. A broker stays ready while it has problems or replicas that are catching up, because
/// it still serves its other partitions. A rolling restart should use `/stoppablez` instead.
async fn readyz(stage: CurrentStage, access: Extension<Access>) -> Response {
    let stage = stage.borrow().clone();
    let ready: Result<(), String> = match &stage {
        Stage::Starting(step) => match *step.borrow() {
            StartStep::Done => Ok(()),
            step => Err(format!("starting: {step}")),
        },
        Stage::Serving(monitor) => {
            monitor.readiness().map_err(|reason| details_for(access.0, reason, "not ready"))
        }
        Stage::Stopping(_) => Err("stopping".to_owned()),
    };
    match ready {
        Ok(()) => "ready\n".into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

/// Reports whether the node can be stopped safely now, or else each reason on a line. `?ignore=permanent`
/// leaves out the reasons that waiting cannot remove, such as a partition with one replica.
async fn stoppablez(stage: CurrentStage, access: Extension<Access>, uri: Uri) -> Response {
    let ignores_permanent = match uri.query() {
        None | Some("") => false,
        Some("ignore=permanent") => true,
        Some(_) => {
            return (StatusCode::BAD_REQUEST, "the only parameter is ignore=permanent\n").into_response();
        }
    };
    let stage = stage.borrow().clone();
    let obstacles = match stage {
        Stage::Serving(monitor) => monitor.obstacles_to_stopping().await,
        Stage::Starting(_) => return (StatusCode::SERVICE_UNAVAILABLE, "starting\n").into_response(),
        Stage::Stopping(_) => return (StatusCode::SERVICE_UNAVAILABLE, "stopping\n").into_response(),
    };
    let line = |obstacle: Obstacle| {
        let Obstacle { text, is_permanent } = obstacle;
        let text = details_for(access.0, text, "not stoppable");
        if !is_permanent {
            Some(text + "\n")
        } else if ignores_permanent {
            None
        } else {
            Some(format!("{text} (permanent: add ?ignore=permanent to accept this)\n"))
        }
    };
    let mut reasons: Vec<String> = obstacles.into_iter().filter_map(line).collect();
    // Without their details, most lines are equal.
    reasons.dedup();
    if reasons.is_empty() {
        "stoppable\n".into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, reasons.concat()).into_response()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    struct Fake(Result<(), String>);

    impl Monitor for Fake {
        fn metrics(&self) -> String {
            "kafka_up 1\n# EOF\n".to_owned()
        }

        fn health(&self) -> Result<(), String> {
            self.0.clone()
        }

        fn snapshot(&self) -> NodeSnapshot {
            NodeSnapshot::default()
        }
    }

    async fn ask(address: SocketAddr, path: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: norn\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        (head[9..12].parse().unwrap(), body.to_owned())
    }

    #[tokio::test]
    async fn responses_depend_on_the_stage() {
        let http = HttpServer::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let address = http.address();
        let (progress, step) = watch::channel(StartStep::OpenDirectories);
        let (change, stage) = watch::channel(Stage::Starting(step));
        let (config, _) = norn_config::Config::from_layers(vec![]).unwrap();
        let protection = Protection { keys: None, access: HttpAccess::of(&config) };
        let task = tokio::spawn(http.run(stage, PendingLogins::of(&config), protection));
        assert_eq!(ask(address, "/healthz").await, (200, "ok\n".to_owned()));
        for (step, reason) in [
            (StartStep::OpenDirectories, "opening the data directories"),
            (StartStep::JoinQuorum, "waiting for the metadata quorum to have a leader"),
        ] {
            progress.send_replace(step);
            assert_eq!(ask(address, "/readyz").await, (503, format!("starting: {reason}\n")));
        }
        let waits = "alive, but still starting: waiting for the metadata quorum to have a leader\n";
        assert_eq!(ask(address, "/healthz").await, (200, waits.to_owned()));
        assert_eq!(ask(address, "/stoppablez").await, (503, "starting\n".to_owned()));
        assert_eq!(ask(address, "/metrics").await.0, 503);
        assert!(ask(address, "/").await.1.contains("waiting for the metadata quorum"));
        assert_eq!(ask(address, "/?sort=colour").await.0, 400);
        progress.send_replace(StartStep::Done);
        assert_eq!(ask(address, "/readyz").await, (200, "ready\n".to_owned()));

        change.send_replace(Stage::Serving(Arc::new(Fake(Ok(())))));
        assert_eq!(ask(address, "/readyz").await, (200, "ready\n".to_owned()));
        assert_eq!(ask(address, "/metrics").await, (200, "kafka_up 1\n# EOF\n".to_owned()));

        change.send_replace(Stage::Serving(Arc::new(Fake(Err("no disk is online".to_owned())))));
        assert_eq!(ask(address, "/healthz").await, (200, "alive, but no disk is online\n".to_owned()));
        assert_eq!(ask(address, "/readyz").await.0, 200);

        change.send_replace(Stage::Stopping(Arc::new(Fake(Ok(())))));
        assert_eq!(ask(address, "/readyz").await, (503, "stopping\n".to_owned()));
        assert_eq!(ask(address, "/healthz").await.0, 200);
        assert!(ask(address, "/").await.1.contains(">Stopping<"));
        assert_eq!(ask(address, "/nothing").await.0, 404);
        task.abort();
    }

    #[tokio::test]
    async fn the_error_for_a_port_in_use_names_the_setting() {
        let first = HttpServer::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let Err(error) = HttpServer::bind(first.address()).await else { panic!("bound twice") };
        assert!(error.to_string().contains("set http.port to another port"), "{error}");
    }
}
