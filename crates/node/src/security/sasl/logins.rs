//! The login state that the connections of each listener share: its settings, its users, and the limits on unauthenticated
//! connections.

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use norn_config::{
    Config,
    sasl::{self, PlainUsers, SaslListener, SaslRules},
    security::oauth::Validator,
};
use norn_core::metadata::{CredentialId, Users};
use norn_env::{
    budget::Budget,
    files,
    task::{self, Handle},
};
use tokio::sync::watch;
use tracing::warn;

use super::{
    metrics::{Disconnect, ListenerMetrics, LoginMetrics},
    verifier::Verifier,
};
use crate::{
    controller::Controller,
    error::BrokerError,
    metrics::Metrics,
    security::pending::{Evicted, PendingLogins},
};

/// The login state of all client listeners. Dropping it cancels its tasks.
pub struct Logins {
    listeners: BTreeMap<String, Arc<ListenerLogins>>,
    _tasks: Vec<Handle<()>>,
}

/// The login state of one listener.
pub struct ListenerLogins {
    pub pending: PendingLogins,
    pub(super) name: String,
    pub(super) metrics: ListenerMetrics,
    /// `None` without SASL.
    pub(super) sasl: Option<Arc<Sasl>>,
    /// The current users. Only a deletion wakes the receivers.
    users: watch::Receiver<Users>,
}

/// The SASL rules and verifier of one listener.
pub(super) struct Sasl {
    pub rules: Arc<SaslRules>,
    pub failure_delay: Duration,
    pub verifier: Verifier,
}

/// The settings of the listeners with SASL, with the users of the JAAS file.
pub struct LoginSettings(BTreeMap<String, SaslListener>);

impl Logins {
    /// Reads the JAAS file, if a listener needs it.
    pub async fn load(config: &Config) -> Result<LoginSettings, BrokerError> {
        let mut listeners = BTreeMap::new();
        let file = sasl::node(config.values()).jaas_file;
        for listener in &config.listeners {
            let settings =
                sasl::listener(config.values(), &listener.name).expect("the settings are validated");
            let Some(mut settings) = settings else { continue };
            let needs_users = settings.rules.enabled("PLAIN").is_some() && settings.plain_users.is_none();
            if needs_users && let Some(path) = file.as_deref() {
                settings.plain_users = read_users(path, &listener.name).await?;
            }
            listeners.insert(listener.name.clone(), settings);
        }
        Ok(LoginSettings(listeners))
    }

    pub fn start(
        config: &Config,
        mut settings: LoginSettings,
        controller: &Controller,
        metrics: &Metrics,
    ) -> Logins {
        let node = sasl::node(config.values());
        let families = LoginMetrics::default();
        metrics.register_with(|registry| families.register(registry));

        // Half of the threads remain for the clients that have logged in.
        let hashing =
            Budget::new("the threads that check passwords", (config.threads().workers as u64 / 2).max(1));
        let (deletions, users) = watch::channel(controller.image().users().clone());
        let mut listeners = BTreeMap::new();
        let mut tasks = vec![];
        if !settings.0.is_empty() {
            tasks.push(task::spawn("deleted users", publish_deletions(controller.clone(), deletions)));
        }
        for name in config.listeners.iter().map(|listener| &listener.name) {
            let sasl = settings.0.remove(name);
            let mut timeout = node.login_timeout;
            let sasl = sasl.map(|SaslListener { rules, failure_delay, plain_users, oauth }| {
                timeout += failure_delay;
                let tokens = oauth.map(|oauth| {
                    let (validator, refresher) = Validator::new(oauth.settings, config.platform());
                    let refresher = refresher.with_revocation_lists(oauth.lists);
                    tasks.push(task::spawn("keys of tokens", refresher.reporting_to(&metrics.jwks).run()));
                    validator.with_audience_claim(&oauth.audience_claim)
                });
                let users = plain_users.unwrap_or_default();
                let verifier = Verifier::new(controller.clone(), &rules, &users, tokens, hashing.clone());
                Arc::new(Sasl { rules: Arc::new(rules), failure_delay, verifier })
            });
            let metrics = families.for_listener(name);
            let pending = PendingLogins::new(node.pending_logins_max, timeout, metrics.pending.clone());
            let listener =
                ListenerLogins { pending, name: name.clone(), metrics, sasl, users: users.clone() };
            listeners.insert(name.clone(), Arc::new(listener));
        }
        Logins { listeners, _tasks: tasks }
    }

    pub fn for_listener(&self, listener: &str) -> &Arc<ListenerLogins> {
        self.listeners.get(listener).expect("connections come from the listeners of the configuration")
    }

    /// Closes the connections of all listeners that make no progress in their logins.
    pub fn displace_stalled(&self) {
        for listener in self.listeners.values() {
            listener.pending.displace_stalled();
        }
    }
}

impl ListenerLogins {
    /// Counts a connection that has completed its handshake and its login, or has failed in one of them.
    pub fn count_login(&self, succeeded: bool) {
        let counter = if succeeded { &self.metrics.logins } else { &self.metrics.failed_logins };
        counter.inc();
    }

    pub fn count_disconnect(&self, reason: Disconnect) {
        self.metrics.disconnects[reason as usize].inc();
    }

    pub fn count_eviction(&self, evicted: Evicted) {
        self.count_disconnect(match evicted {
            Evicted::TimedOut(_) => Disconnect::TimedOut,
            Evicted::Displaced => Disconnect::Displaced,
        });
    }

    pub fn count_expiry(&self) {
        self.metrics.expired.inc();
    }

    /// Ends when this credential is deleted.
    pub(super) fn until_deleted(&self, id: CredentialId) -> impl Future<Output = ()> + Send + use<> {
        let mut users = self.users.clone();
        async move {
            let deleted = users.wait_for(|users| users.is_deleted(&id));
            let is_deleted =
                task::idle(|| "the deletion of the connection's user".into(), deleted).await.is_ok();
            if !is_deleted {
                std::future::pending::<()>().await;
            }
        }
    }
}

async fn read_users(path: &Path, listener: &str) -> Result<Option<PlainUsers>, BrokerError> {
    let failed = |reason: String| BrokerError::JaasFile { path: path.display().to_string(), reason };
    let content = files::read(path).await.map_err(|error| failed(error.to_string()))?;
    let users = sasl::users_in_file(&content, listener).map_err(failed)?;
    if users.is_none() {
        warn!(
            listener,
            "the JAAS file {} has no section KafkaServer: PLAIN admits only stored users",
            path.display()
        );
    }
    Ok(users)
}

/// Keeps the users current, and wakes the connections only if one was deleted.
async fn publish_deletions(controller: Controller, published: watch::Sender<Users>) {
    let mut images = controller.images();
    loop {
        let users = images.borrow_and_update().users().clone();
        published.send_if_modified(|known| std::mem::replace(known, users).deleted() != known.deleted());
        if task::idle(|| "the next image".into(), images.changed()).await.is_err() {
            return;
        }
    }
}
