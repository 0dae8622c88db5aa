//! The status page. It renders the same snapshot as `/metrics`, with the issues of `/healthz`, so it cannot reveal more than those
//! routes, and `metrics.series.max` bounds its work. The page costs nothing unless it is requested.

mod reading;
#[cfg(test)]
mod tests;
mod view;

use std::sync::Arc;

use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::{Router, routing::get};
use norn_env::budget::Budget;
use norn_env::clock::{self, Duration, Instant};
use norn_env::sync::Mutex;
use norn_env::task;
use reading::Reading;
pub use view::Selection;
use view::Templates;

use super::http::{Monitor, Stage};

/// How long all viewers share one snapshot, so that additional viewers cause no additional measurements.
const SHARED_FOR: Duration = Duration::from_secs(1);
/// The maximum interval over which a rate is computed. An average since an older snapshot would be stale.
const INTERVAL_MAX: Duration = Duration::from_secs(60);
/// The interval between the two snapshots that a request takes if there is no recent snapshot.
const FIRST_INTERVAL: Duration = Duration::from_millis(500);
/// How long a request waits for earlier ones. A measurement takes 2 s at most.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

/// The content security policy, as a second defence after HTML escaping. The browser runs no inline scripts, and loads nothing
/// from other origins.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      form-action 'self'; base-uri 'none'";

pub struct StatusPage {
    templates: Templates,
    /// Permits one request at a time, so that viewers take at most one core.
    rendering: Budget,
    latest: Mutex<Option<(Instant, Arc<Reading>)>>,
}

impl StatusPage {
    pub fn new() -> StatusPage {
        let rendering = Budget::new("the status page", 1);
        StatusPage { templates: Templates::new(), rendering, latest: Mutex::default() }
    }

    pub async fn respond(&self, stage: Stage, selection: &Selection) -> Response {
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
                let reading = self.read(&**monitor).await;
                let is_stopping = matches!(stage, Stage::Stopping(_));
                task::compute(true, || self.templates.running(&reading, is_stopping, selection))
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

    async fn read(&self, monitor: &dyn Monitor) -> Arc<Reading> {
        let latest = self.latest.lock().clone();
        let first;
        let (earlier_at, earlier) = match &latest {
            Some((at, reading)) if clock::now() < *at + SHARED_FOR => return reading.clone(),
            Some((at, reading)) if clock::now() < *at + INTERVAL_MAX => (*at, &reading.snapshot),
            _ => {
                let at = clock::now();
                first = monitor.snapshot();
                clock::sleep_until(at + FIRST_INTERVAL).await;
                (at, &first)
            }
        };
        monitor.measure().await;

        let at = clock::now();
        let reading = task::compute(true, || Reading::new(monitor.snapshot(), earlier, at - earlier_at));
        let reading = Arc::new(reading);
        *self.latest.lock() = Some((at, reading.clone()));
        reading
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
