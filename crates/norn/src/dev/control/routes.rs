//! The routes of the control port. Every response is JSON, also an error.

use std::sync::Arc;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use norn_env::clock::Duration;
use serde_json::{Value, json};

use super::{REQUEST_BYTES_MAX, WAIT_SECONDS_MAX, guard};
use crate::dev::cluster::Nodes;
use crate::dev::faults::{self, FAULTS_MAX, FaultId, Schedule, SharedSchedule, Spec, SpecError};
use crate::dev::report::Reporter;

const ROUTES: &str = "POST /faults, GET /faults, GET /faults/ID, DELETE /faults/ID, GET /cluster, GET /checkpoint or GET /report";
/// How long a report waits for the active faults to heal.
const HEALING_WAIT: Duration = Duration::from_secs(30);

/// A handler takes the rejection too, since axum would send it as plain text.
type IdInPath = Result<Path<FaultId>, PathRejection>;

pub struct Control {
    pub advertised_host: String,
    pub nodes: Nodes,
    pub shared_schedule: SharedSchedule,
    pub reporter: Reporter,
}

#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("the control port does not serve web pages: send no Origin or Sec-Fetch-Site header")]
    Page,
    #[error(
        "the Host header has an unknown name: use an IP address, localhost, or the name in --advertised-host"
    )]
    Host,
    #[error("unknown path: use {ROUTES}")]
    UnknownPath,
    #[error("wrong method: use {ROUTES}")]
    Method,
    #[error("there is no such fault: GET /faults lists them")]
    UnknownFault,
    #[error("the body must be complete, and have at most {REQUEST_BYTES_MAX} bytes")]
    TooLarge,
    #[error("the body is not the JSON of a fault: {0}")]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Invalid(#[from] SpecError),
    #[error(
        "the query may have wait=SECONDS, a whole number up to {WAIT_SECONDS_MAX}, and until=struck or until=healed"
    )]
    Query,
    #[error("the cluster is ending, or has had its {FAULTS_MAX} faults: start another")]
    Closed,
    #[error("the query may have only since=CHECKPOINT, with a number that GET /checkpoint has returned")]
    Checkpoint,
    #[error("fault {0} is still active: wait until it has healed, or end it with DELETE /faults/{0}")]
    ActiveFault(FaultId),
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match self {
            Refusal::Page | Refusal::Host => StatusCode::FORBIDDEN,
            Refusal::UnknownPath | Refusal::UnknownFault => StatusCode::NOT_FOUND,
            Refusal::Method => StatusCode::METHOD_NOT_ALLOWED,
            Refusal::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Refusal::Json(_) | Refusal::Invalid(_) | Refusal::Query | Refusal::Checkpoint => {
                StatusCode::BAD_REQUEST
            }
            Refusal::Closed | Refusal::ActiveFault(_) => StatusCode::CONFLICT,
        };
        (status, respond(&json!({ "error": self.to_string() }))).into_response()
    }
}

pub fn router(control: Arc<Control>) -> Router {
    Router::new()
        .route("/faults", get(list).post(arm))
        .route("/faults/{id}", get(show).delete(lift))
        .route("/cluster", get(cluster))
        .route("/checkpoint", get(checkpoint))
        .route("/report", get(report))
        .fallback(|| async { Refusal::UnknownPath })
        .method_not_allowed_fallback(|| async { Refusal::Method })
        .layer(middleware::from_fn_with_state(control.clone(), refuse_pages))
        .with_state(control)
}

/// Reads the body first, since closing a connection with unread bytes could discard the response.
async fn refuse_pages(
    control: State<Arc<Control>>,
    request: Request,
    next: Next,
) -> Result<Response, Refusal> {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, REQUEST_BYTES_MAX).await.map_err(|_| Refusal::TooLarge)?;
    if guard::is_from_page(&head.headers) {
        return Err(Refusal::Page);
    }
    if guard::has_foreign_host(&head.headers, &control.advertised_host) {
        return Err(Refusal::Host);
    }
    Ok(next.run(Request::from_parts(head, Body::from(body))).await)
}

async fn list(control: State<Arc<Control>>) -> Response {
    respond(&control.shared_schedule.read(|schedule| json!(schedule.faults())))
}

async fn arm(control: State<Arc<Control>>, uri: Uri, body: bytes::Bytes) -> Result<Response, Refusal> {
    let wait = Wait::in_query(&uri)?;
    let spec = serde_json::from_slice::<Spec>(&body)?.validated(&control.nodes.ids())?;
    if spec.fault.is_crash() && !control.shared_schedule.read(|schedule| schedule.has_app) {
        return Err(SpecError::NoApp(spec.fault).into());
    }

    let mut armed = None;
    control.shared_schedule.update(|schedule| armed = schedule.arm(spec));
    let id = armed.ok_or(Refusal::Closed)?;
    Ok(control.describe(id, wait).await)
}

async fn show(control: State<Arc<Control>>, id: IdInPath, uri: Uri) -> Result<Response, Refusal> {
    let wait = Wait::in_query(&uri)?;
    let id = control.find(id)?;
    Ok(control.describe(id, wait).await)
}

async fn lift(control: State<Arc<Control>>, id: IdInPath, uri: Uri) -> Result<Response, Refusal> {
    let wait = Wait::in_query(&uri)?;
    let id = control.find(id)?;
    control.shared_schedule.update(|schedule| schedule.lift(id));
    Ok(control.describe(id, wait).await)
}

async fn cluster(control: State<Arc<Control>>) -> Response {
    let nodes = &control.nodes;
    let describe =
        |id: i32| json!({ "id": id, "address": nodes.advertised_address(id), "pid": nodes.pid(id) });
    let described: Vec<Value> = nodes.ids().into_iter().map(describe).collect();
    respond(&json!({ "bootstrap_servers": nodes.bootstrap_servers(), "nodes": described }))
}

async fn checkpoint(control: State<Arc<Control>>) -> Response {
    respond(&json!({ "checkpoint": control.reporter.checkpoint() }))
}

async fn report(control: State<Arc<Control>>, uri: Uri) -> Result<Response, Refusal> {
    let since = checkpoint_in_query(&uri, control.reporter.checkpoint())?;

    // The logs of a cluster in the middle of a failover could lack records that are not lost.
    control.shared_schedule.wait(HEALING_WAIT, |schedule| active_fault(schedule).is_none()).await;
    if let Some(id) = control.shared_schedule.read(active_fault) {
        return Err(Refusal::ActiveFault(id));
    }

    let is_app_running =
        control.shared_schedule.read(|schedule| schedule.has_app && !schedule.has_app_finished);
    let mut report = control.reporter.since(since).await;
    if is_app_running {
        report.doubt_pending_work();
    }
    let mut body = json!(report);
    body["covered"] = report.is_covered().into();
    body["text"] = report.to_string().into();
    Ok(respond(&body))
}

fn active_fault(schedule: &Schedule) -> Option<FaultId> {
    schedule.faults().iter().find(|fault| fault.is_active()).map(|fault| fault.id)
}

/// The value of `since`. Its default, 0, is the start of the run.
fn checkpoint_in_query(uri: &Uri, latest: u64) -> Result<u64, Refusal> {
    let mut since = 0;
    for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
        since = value.parse().map_err(|_| Refusal::Checkpoint)?;
        if name != "since" || since > latest {
            return Err(Refusal::Checkpoint);
        }
    }
    Ok(since)
}

fn respond(body: &Value) -> Response {
    let headers = [(header::CONTENT_TYPE, "application/json"), (header::X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, format!("{body}\n")).into_response()
}

impl Control {
    fn find(&self, id: IdInPath) -> Result<FaultId, Refusal> {
        let ids = 1..=self.shared_schedule.read(|schedule| schedule.faults().len());
        match id {
            Ok(Path(id)) if ids.contains(&id) => Ok(id),
            _ => Err(Refusal::UnknownFault),
        }
    }

    async fn describe(&self, id: FaultId, wait: Wait) -> Response {
        let Wait { limit, until } = wait;
        self.shared_schedule.wait(limit, move |schedule| schedule.fault(id).state >= until).await;
        respond(&self.shared_schedule.read(|schedule| json!(schedule.fault(id))))
    }
}

/// How long a response waits, and for which state of its fault.
struct Wait {
    limit: Duration,
    until: faults::State,
}

impl Wait {
    fn in_query(uri: &Uri) -> Result<Wait, Refusal> {
        let mut wait = Wait { limit: Duration::ZERO, until: faults::State::Struck };
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes()) {
            match (&*name, &*value) {
                ("wait", text) => {
                    let seconds = text.parse::<u64>().ok().filter(|seconds| *seconds <= WAIT_SECONDS_MAX);
                    wait.limit = Duration::from_secs(seconds.ok_or(Refusal::Query)?);
                }
                ("until", "struck") => wait.until = faults::State::Struck,
                ("until", "healed") => wait.until = faults::State::Healed,
                _ => return Err(Refusal::Query),
            }
        }
        Ok(wait)
    }
}
