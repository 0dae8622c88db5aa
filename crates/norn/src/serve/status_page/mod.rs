//! The status page. It renders this node's snapshot, with the issues of `/healthz`, and a scan of the whole cluster. A scan has names,
//! offsets and sizes, but no records, settings or credentials. The page costs nothing unless it is requested.

mod peers;
mod scan;
mod scanner;
mod selection;
mod tables;
#[cfg(test)]
mod tests;
mod traffic;
mod view;

use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::{Router, routing::get};
use norn_broker::NodeSnapshot;
use norn_env::budget::Budget;
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use norn_env::task;
pub use scan::Scan;
pub use scanner::Scanner;
pub use selection::Selection;
use view::Templates;

use super::http::{Monitor, Stage};

/// How long all viewers share one snapshot of this node.
const SHARED_FOR: Duration = Duration::from_secs(1);
/// How long a request waits for the rendering of earlier ones.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);

/// The content security policy, as a second defence after HTML escaping. The browser runs no inline scripts, and loads nothing
/// from other origins.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'self'; base-uri 'none'";

pub struct StatusPage {
    templates: Templates,
    /// Permits one request at a time, so that viewers take at most one core.
    rendering: Budget,
    latest: Mutex<Option<(Instant, Arc<NodeSnapshot>)>>,
}

impl StatusPage {
    pub fn new() -> StatusPage {
        let rendering = Budget::new("the status page", 1);
        StatusPage { templates: Templates::new(), rendering, latest: Mutex::default() }
    }

    pub async fn respond(&self, stage: Stage, selection: &Selection) -> Response {
        let scanner = match &stage {
            Stage::Starting(_) => None,
            Stage::Serving(monitor) | Stage::Stopping(monitor) => monitor.scanner(),
        };
        let scan = match scanner {
            Some(scanner) => scanner.latest().await,
            None => None,
        };

        let Ok(_permit) = clock::timeout_at(clock::now() + QUEUE_TIMEOUT, self.rendering.acquire(1)).await
        else {
            return (StatusCode::SERVICE_UNAVAILABLE, "too many requests for this page: try again\n")
                .into_response();
        };
        let page = match &stage {
            Stage::Starting(step) => {
                let step = *step.borrow();
                self.templates.starting(&step.to_string())
            }
            Stage::Serving(monitor) | Stage::Stopping(monitor) => {
                let snapshot = self.snapshot(&**monitor);
                let is_stopping = matches!(stage, Stage::Stopping(_));
                let now_ms = clock::wall_ms();
                task::compute(true, || {
                    self.templates.running(&snapshot, scan.as_deref(), is_stopping, selection, now_ms)
                })
            }
        };
        let headers = [(header::CONTENT_SECURITY_POLICY, POLICY), (header::CACHE_CONTROL, "no-store")];
        match page {
            Ok(page) => (headers, Html(page)).into_response(),
            Err(error) => {
                (StatusCode::INTERNAL_SERVER_ERROR, format!("could not render the page: {error}\n"))
                    .into_response()
            }
        }
    }

    fn snapshot(&self, monitor: &dyn Monitor) -> Arc<NodeSnapshot> {
        let latest = self.latest.lock().clone();
        if let Some((_, snapshot)) = latest.filter(|(at, _)| clock::now() < *at + SHARED_FOR) {
            return snapshot;
        }
        let snapshot = Arc::new(monitor.snapshot());
        *self.latest.lock() = Some((clock::now(), snapshot.clone()));
        snapshot
    }
}

/// Returns the page's style sheet and script.
pub fn assets<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let asset = |kind: &'static str, text: &'static str| {
        get(move || async move { ([(header::CONTENT_TYPE, kind)], text) })
    };
    Router::new()
        .route("/status.css", asset("text/css; charset=utf-8", include_str!("status.css")))
        .route("/status.js", asset("text/javascript; charset=utf-8", include_str!("status.js")))
}
