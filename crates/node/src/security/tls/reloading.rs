//! Keeps the newest valid keys of one listener.
//!
//! The files are compared by content, since swapping a symbolic link changes no modification time. A valid key set is used for
//! all later handshakes, both incoming and outgoing. An invalid set is reported, and the previous one stays in use. Open
//! connections stay open unless [`ReloadingTls::until_refused`] completes.

use std::sync::Arc;

use norn_config::{
    PeerRules, TlsSettings,
    security::keys::{Certificate, Platform, date},
};
use norn_env::clock::{self, Duration};
use norn_env::sync::{Mutex, MutexGuard};
use norn_env::task;
use norn_env::tls::{CertificateDer, ServerTls};
use norn_env::watched_task::WatchedTask;
use tokio::sync::watch;
use tracing::{error, info, warn};

use super::keyset::{Contents, KeySet, KeysError};

/// The log warns this long before a certificate expires, or in the last fifth of its life if that is shorter.
const EXPIRY_WARNING_MS: i64 = 14 * 86_400_000;

/// The longest time between two checks of an open connection's certificate, since the wall clock may jump.
const RECHECK_INTERVAL_MS: i64 = 3_600_000;

/// The keys of one listener. Clones share them, and [`ReloadingTls::keep_current`] is their only writer.
#[derive(Clone)]
pub struct ReloadingTls {
    source: Arc<Source>,
    state: Arc<Mutex<State>>,
    /// Changes with each reload.
    reloaded: watch::Sender<()>,
}

struct Source {
    listener: String,
    settings: TlsSettings,
    peers: Option<PeerRules>,
    platform: Platform,
}

struct State {
    keys: Arc<KeySet>,
    /// Why the files' present content is not in use.
    failure: Option<KeysError>,
    reloads: u64,
    /// The expiry state of `keys` that was last logged.
    logged: Expiry,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Expiry {
    Far,
    Near,
    Past,
}

impl Source {
    async fn decode(self: &Arc<Self>, contents: Contents) -> Result<KeySet, KeysError> {
        let source = self.clone();
        let decode =
            move || KeySet::decode(contents, &source.settings, source.peers.as_ref(), source.platform);
        task::blocking("decode the keys of a listener", decode).await
    }

    fn log_loaded(&self, keys: &KeySet) {
        let listener = &self.listener;
        let file = &self.settings.key_store;
        let certificate = &keys.certificate;
        let until = date(certificate.not_after_ms);
        info!(
            "listener {listener} uses the certificate of {:?} in {file}, which is valid until {until}",
            certificate.subject
        );
        if certificate.alt_names.is_empty() && self.peers.is_none() {
            warn!(
                "{file}: the certificate has no subject alternative name (SAN), so many clients that check host names refuse listener \
                 {listener}. Reissue it with a subjectAltName for each advertised host"
            );
        }
    }
}

impl ReloadingTls {
    /// Loads the keys of the listener with this name.
    pub async fn load(
        listener: &str,
        settings: TlsSettings,
        platform: Platform,
    ) -> Result<ReloadingTls, KeysError> {
        ReloadingTls::load_with(listener, settings, None, platform).await
    }

    pub(super) async fn load_with(
        listener: &str,
        settings: TlsSettings,
        peers: Option<PeerRules>,
        platform: Platform,
    ) -> Result<ReloadingTls, KeysError> {
        let source = Arc::new(Source { listener: listener.to_owned(), settings, peers, platform });
        let keys = Arc::new(source.decode(Contents::read(&source.settings).await?).await?);
        source.log_loaded(&keys);
        let state = State { keys, failure: None, reloads: 0, logged: Expiry::Far };
        Ok(ReloadingTls { source, state: Arc::new(Mutex::new(state)), reloaded: watch::Sender::new(()) })
    }

    // Locked only to copy or replace a value, never across an await.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(super) fn listener(&self) -> &str {
        &self.source.listener
    }

    pub(super) fn settings(&self) -> &TlsSettings {
        &self.source.settings
    }

    pub(super) fn current(&self) -> Arc<KeySet> {
        self.state().keys.clone()
    }

    /// Returns the TLS configuration for the next accepted connection.
    pub fn server(&self) -> ServerTls {
        self.current().server.clone()
    }

    /// Completes with the reason when the certificates of an open connection expire or are revoked. Never completes if the chain
    /// is empty.
    pub fn until_refused(
        &self,
        chain: &[CertificateDer<'static>],
    ) -> impl Future<Output = String> + Send + use<> {
        let keys = self.clone();
        let chain = chain.to_vec();
        async move {
            let Some(own) = chain.first() else { return std::future::pending().await };
            let mut reloaded = keys.reloaded.subscribe();
            let mut was_pinned = false;
            // The last second of a certificate is still valid.
            let expiry_ms =
                |der: &CertificateDer<'static>| Some(Certificate::parse(der).ok()?.not_after_ms + 1000);
            let expiries_ms: Vec<i64> = chain.iter().filter_map(expiry_ms).collect();
            loop {
                let server = keys.server();
                let now_ms = clock::wall_ms();
                if let Some(objection) = server.objection(&chain, was_pinned) {
                    return objection;
                }
                was_pinned = server.pins(own);
                let left_ms = expiries_ms.iter().map(|at| at - now_ms).filter(|left| *left > 0);
                let pause = Duration::from_millis(left_ms.fold(RECHECK_INTERVAL_MS, i64::min) as u64);
                let _either = clock::wait_until(clock::now() + pause, reloaded.changed()).await;
            }
        }
    }

    /// Reloads the files whenever they change. Runs until it is dropped.
    pub async fn keep_current(self) {
        let watched_task = WatchedTask::new("key reloads");
        loop {
            watched_task.due_in(self.source.settings.reload_interval);
            self.log_expiry();
            let pause = clock::idle_for(self.source.settings.reload_interval);
            task::idle(|| "the next read of the keys".into(), pause).await;
            self.reload().await;
        }
    }

    pub(super) async fn reload(&self) {
        let listener = &self.source.listener;
        let changed = self.changed().await;
        let mut state = self.state();
        match changed {
            Ok(None) => {
                if state.failure.take().is_some() {
                    info!(
                        "listener {listener}: key files match the loaded certificate again; reload error \
                         cleared"
                    );
                }
            }
            Ok(Some(keys)) => {
                norn_env::sometimes!("keys are reloaded");
                self.source.log_loaded(&keys);
                let reloads = state.reloads + 1;
                *state = State { keys: Arc::new(keys), failure: None, reloads, logged: Expiry::Far };
                self.reloaded.send_replace(());
            }
            Err(failure) if state.failure.as_ref() == Some(&failure) => {}
            Err(failure) => {
                warn!("listener {listener} keeps its former keys: {failure}");
                state.failure = Some(failure);
            }
        }
    }

    /// Returns the keys in the files, or `None` if they are already in use. Invalid keys are retried each time, since a
    /// certificate may become valid.
    async fn changed(&self) -> Result<Option<KeySet>, KeysError> {
        let contents = Contents::read(self.settings()).await?;
        let current = self.current();
        if contents == current.contents {
            return Ok(None);
        }
        let keys = self.source.decode(contents).await?;
        keys.may_follow(&current, self.settings())?;
        Ok(Some(keys))
    }

    fn expiry(&self) -> Expiry {
        let keys = self.current();
        let from = keys.certificate.not_before_ms;
        let until = keys.certificate.not_after_ms;
        match until - clock::wall_ms() {
            ..0 => Expiry::Past,
            left if left < EXPIRY_WARNING_MS.min((until - from) / 5) => Expiry::Near,
            _ => Expiry::Far,
        }
    }

    fn expiry_text(&self, verb: &str) -> String {
        let listener = &self.source.listener;
        let file = &self.settings().key_store;
        let until = date(self.current().certificate.not_after_ms);
        format!("the certificate of listener {listener} {verb} on {until}: put a new one into {file}")
    }

    fn log_expiry(&self) {
        let expiry = self.expiry();
        let logged = std::mem::replace(&mut self.state().logged, expiry);
        match expiry {
            Expiry::Near if expiry > logged => warn!("{}", self.expiry_text("expires")),
            Expiry::Past if expiry > logged => {
                error!(code = "certificate-expired", "{}", self.expiry_text("expired"))
            }
            _ => {}
        }
    }

    /// Returns the problems that health checks report: an expired certificate, and files that cannot be used.
    pub fn health_issues(&self) -> Vec<String> {
        let listener = &self.source.listener;
        let failure = self.state().failure.clone();
        let expired = (self.expiry() == Expiry::Past).then(|| self.expiry_text("expired"));
        let failure = failure.map(|failure| format!("listener {listener} keeps its former keys: {failure}"));
        expired.into_iter().chain(failure).collect()
    }

    /// The number of reloads, and whether the last attempt has failed.
    pub(super) fn reloads(&self) -> (u64, bool) {
        let state = self.state();
        (state.reloads, state.failure.is_some())
    }
}
