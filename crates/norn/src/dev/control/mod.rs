//! The control port, through which a test injects faults and reads reports, and its client `norn dev fault`.

mod command;
mod guard;
mod routes;

use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use norn_env::clock::{self, Duration};
use norn_env::net::{Listener, Stream};
use norn_env::task::Tasks;
use tower_service::Service;

pub use self::command::{FaultArgs, request_fault};
use super::cluster::Nodes;
use super::faults::SharedSchedule;
use super::relay;
use super::report::Reporter;

/// The longest wait for a fault in one request.
const WAIT_SECONDS_MAX: u64 = 600;
/// How long an exchange may take, beside that wait.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of a request's head, and of its body.
const REQUEST_BYTES_MAX: usize = 16 << 10;

/// Serves requests, and owns their connections, until it is dropped.
pub async fn serve(
    listener: Listener,
    advertised_host: String,
    nodes: Nodes,
    shared_schedule: SharedSchedule,
    reporter: Reporter,
) {
    // A fault must not be injected into a cluster that is still starting.
    nodes.until_clients_admitted().await;
    let router =
        routes::router(Arc::new(routes::Control { advertised_host, nodes, shared_schedule, reporter }));
    let mut connections = Tasks::new();
    loop {
        let stream = relay::accept(&listener, &mut connections).await;
        connections.spawn("control connection", respond(stream, router.clone()));
    }
}

/// A connection has one request, so one deadline covers it.
async fn respond(stream: Stream, router: Router) {
    let deadline = clock::now() + Duration::from_secs(WAIT_SECONDS_MAX) + EXCHANGE_TIMEOUT;
    let service = service_fn(move |request: Request<Incoming>| router.clone().call(request));
    let io = TokioIo::new(stream.into_io());
    let served =
        http1::Builder::new().keep_alive(false).max_buf_size(REQUEST_BYTES_MAX).serve_connection(io, service);
    let _closed = clock::wait_until(deadline, served).await;
}
