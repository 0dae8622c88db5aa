//! Shares scans of the cluster among all viewers of the page.
//!
//! One task owns the latest scan, and publishes it. A viewer wakes the task if that scan is old, and waits briefly for a new one. So
//! viewers never cause concurrent scans, a node that hangs delays none of them for long, and without viewers nothing is scanned.
//! The task ends with its [`Scanner`].

use std::sync::Arc;

use futures::future::BoxFuture;
use norn_env::clock::{self, Duration, Instant};
use norn_env::task::{self, Handle};
use tokio::sync::{Notify, watch};

use super::scan::Scan;

/// After a scan, the next begins no earlier than this multiple of its working time. So an open page keeps the cluster busy for only a
/// fifth of the time.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long a scan is kept without viewers. An older one would mislead, and so would rates since then.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// How long a viewer waits for a new scan, with and without an older one to show instead.
const WAIT_WITH_OLDER: Duration = Duration::from_secs(1);
const WAIT_FOR_FIRST: Duration = Duration::from_secs(8);

#[derive(Clone)]
struct Published {
    scan: Arc<Scan>,
    /// When the next scan may begin.
    expires_at: Instant,
}

pub struct Scanner {
    wanted: Arc<Notify>,
    published: watch::Receiver<Option<Published>>,
    _task: Handle<()>,
}

impl Scanner {
    /// Starts the task. `take` makes a scan, and gets the previous one if that is recent.
    pub fn start(take: impl Fn(Option<Arc<Scan>>) -> BoxFuture<'static, Scan> + Send + 'static) -> Scanner {
        let wanted = Arc::new(Notify::new());
        let (publisher, published) = watch::channel(None);
        let task = task::spawn("scans for the status page", run(take, wanted.clone(), publisher));
        Scanner { wanted, published, _task: task }
    }

    /// Returns the latest scan, or `None` if the first one takes long.
    pub async fn latest(&self) -> Option<Arc<Scan>> {
        let now = clock::now();
        let mut published = self.published.clone();
        let expires_at = published.borrow().as_ref().map(|latest| latest.expires_at);
        if expires_at.is_none_or(|at| at <= now) {
            self.wanted.notify_one();
            let wait = if expires_at.is_some() { WAIT_WITH_OLDER } else { WAIT_FOR_FIRST };
            let is_new =
                |latest: &Option<Published>| latest.as_ref().is_some_and(|latest| latest.expires_at > now);
            let _ = clock::wait_until(now + wait, async { published.wait_for(is_new).await.is_ok() }).await;
        }
        let latest = published.borrow();
        latest.as_ref().map(|latest| latest.scan.clone())
    }
}

async fn run(
    take: impl Fn(Option<Arc<Scan>>) -> BoxFuture<'static, Scan>,
    wanted: Arc<Notify>,
    publisher: watch::Sender<Option<Published>>,
) {
    loop {
        let viewer = clock::wait_until(clock::now() + KEPT_FOR, wanted.notified());
        if task::idle(|| "a viewer of the status page".into(), viewer).await.is_err() {
            publisher.send_replace(None);
            continue;
        }

        // A viewer who arrived during the last scan has left a notification, which that scan has satisfied.
        let began = clock::now();
        let previous = publisher.borrow().clone();
        if previous.as_ref().is_some_and(|previous| previous.expires_at > began) {
            continue;
        }
        let scanning = take(previous.map(|previous| previous.scan));
        let scan = Arc::new(scanning.await);
        let ended = clock::now();
        let worked = (ended - began).saturating_sub(scan.waited);
        let pause = (worked * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        publisher.send_replace(Some(Published { scan, expires_at: ended + pause }));
    }
}
