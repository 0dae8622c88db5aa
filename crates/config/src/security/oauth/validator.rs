//! Keeps the keys of a listener's provider current, and validates tokens with them.

use std::path::PathBuf;
use std::sync::Arc;

use norn_env::clock::{self, Duration, Instant};
use norn_env::task;
use tokio::sync::{Notify, watch};

use super::JwksMetrics;
use super::endpoint::Endpoint;
use super::jwks::{ALGORITHMS, KeySet};
use super::jwt::{AUDIENCE_CLAIM, Expected, Token, TokenError};
use crate::security::keys::{Platform, TrustStore};

/// The minimum time between a fetch and the next one that a token triggers, because anybody can send a token with an unknown key
/// id.
const DEMAND_INTERVAL: Duration = Duration::from_secs(2);
/// How long a token with an unknown key id waits for a fetch.
const DEMAND_TIMEOUT: Duration = Duration::from_secs(4);
/// The reload interval of a JWKS file, which is the same as for key stores.
const FILE_INTERVAL: Duration = Duration::from_secs(5);

/// The `sasl.oauthbearer.*` settings of one listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OauthSettings {
    pub listener: String,
    pub expected: Expected,
    pub endpoint: Endpoint,
    /// The trust store for an endpoint with HTTPS; `None` for the system's certificates.
    pub trust_store: Option<TrustStore>,
    pub refresh_interval: Duration,
    pub retry_backoff: Duration,
    pub retry_backoff_max: Duration,
}

#[derive(Clone, Default)]
struct Published {
    keys: Arc<KeySet>,
    /// When the last completed fetch began, whatever its outcome.
    fetched_at: Option<Instant>,
}

/// Validates the tokens of one listener. Clones are cheap.
#[derive(Clone)]
pub struct Validator {
    expected: Arc<Expected>,
    audience_claim: Arc<str>,
    published: watch::Receiver<Published>,
    demand: Arc<Notify>,
}

impl Validator {
    /// Creates a validator and its refresher. No token is valid until the refresher runs and has fetched keys.
    pub fn new(settings: OauthSettings, platform: Platform) -> (Validator, Refresher) {
        let (publish, published) = watch::channel(Published::default());
        let demand = Arc::new(Notify::new());
        let validator = Validator {
            expected: Arc::new(settings.expected.clone()),
            audience_claim: AUDIENCE_CLAIM.into(),
            published,
            demand: demand.clone(),
        };
        (
            validator,
            Refresher {
                settings,
                lists: None,
                platform,
                publish,
                demand,
                metrics: JwksMetrics::default(),
                failure: None,
            },
        )
    }

    pub fn with_audience_claim(self, claim: &str) -> Validator {
        Validator { audience_claim: claim.into(), ..self }
    }

    /// Validates a token. If its key is unknown, waits a few seconds at most for keys that were fetched after the call.
    pub async fn validate(&self, token: &str) -> Result<Token, TokenError> {
        let mut published = self.published.clone();
        let requested_at = clock::now();
        loop {
            let Published { keys, fetched_at } = published.borrow_and_update().clone();
            let outcome = self.expected.validate_by(&self.audience_claim, token, &keys, clock::wall_ms());
            if !matches!(outcome, Err(TokenError::UnknownKey(_)))
                || fetched_at.is_some_and(|at| at >= requested_at)
            {
                return outcome;
            }
            self.demand.notify_one();
            let fetched = task::wait(|| "the keys of the OAuth provider".into(), published.changed());
            let deadline = requested_at + DEMAND_TIMEOUT;
            let is_published = matches!(clock::timeout_at(deadline, fetched).await, Ok(Ok(())));
            if !is_published {
                return outcome;
            }
        }
    }
}

/// The task that owns the keys. It fetches them at an interval, sooner after a failure, and when a validator meets an unknown key.
/// A failure keeps the last keys. Once the task is dropped, validators continue with the last keys.
pub struct Refresher {
    settings: OauthSettings,
    /// The file of revocation lists for the provider's certificate.
    lists: Option<PathBuf>,
    platform: Platform,
    publish: watch::Sender<Published>,
    demand: Arc<Notify>,
    metrics: JwksMetrics,
    /// Why the last fetch has failed.
    failure: Option<String>,
}

impl Refresher {
    pub fn reporting_to(self, metrics: &JwksMetrics) -> Refresher {
        Refresher { metrics: metrics.clone(), ..self }
    }

    pub fn with_revocation_lists(self, lists: Option<PathBuf>) -> Refresher {
        Refresher { lists, ..self }
    }

    /// Keeps the keys current. Never returns.
    pub async fn run(mut self) {
        let interval = match self.settings.endpoint {
            Endpoint::File(_) => self.settings.refresh_interval.min(FILE_INTERVAL),
            Endpoint::Http { .. } => self.settings.refresh_interval,
        };
        let mut backoff = self.settings.retry_backoff;
        loop {
            let began = clock::now();
            self.refresh(began).await;
            let pause = match self.failure {
                None => {
                    backoff = self.settings.retry_backoff;
                    interval
                }
                Some(_) => {
                    let pause = backoff.min(self.settings.retry_backoff_max);
                    backoff = pause.saturating_mul(2);
                    pause
                }
            };
            let demanded = async {
                self.demand.notified().await;
                clock::idle_until(began + DEMAND_INTERVAL).await;
            };
            let due = clock::wait_until(clock::now() + pause, demanded);
            let _either = task::idle(|| "the next fetch of the OAuth provider's keys".into(), due).await;
        }
    }

    async fn refresh(&mut self, began: Instant) {
        let OauthSettings { listener, endpoint, trust_store, .. } = &self.settings;
        let document =
            endpoint.send_unless_revoked(None, trust_store.as_ref(), self.lists.as_deref(), self.platform);
        let document = document.await.map_err(|error| error.to_string());
        let fetched =
            document.and_then(|document| KeySet::parse(&document).map_err(|error| error.to_string()));
        let old = self.publish.borrow().keys.clone();
        let (keys, cause) = match fetched {
            // If the provider publishes no usable key, accept that and drop the old keys.
            Ok(keys) if keys.is_empty() => (Arc::new(keys), Some(format!("it has no key for {ALGORITHMS}"))),
            Ok(keys) => (Arc::new(keys), None),
            Err(cause) => (old.clone(), Some(cause)),
        };
        let effect = if keys.is_empty() { "no token is accepted" } else { "the last keys stay in use" };
        let failure = cause
            .map(|cause| format!("listener {listener} cannot get the keys for OAUTHBEARER from {endpoint}, so {effect}: {cause}"));
        match &failure {
            Some(text) if failure != self.failure => tracing::warn!("{text}"),
            None if keys != old || self.failure.is_some() => {
                tracing::info!("listener {listener} has {} keys for OAUTHBEARER from {endpoint}", keys.len());
            }
            _ => {}
        }
        self.metrics.fetched(listener, keys.len(), failure.clone());
        self.failure = failure;
        self.publish.send_replace(Published { keys, fetched_at: Some(began) });
    }
}
