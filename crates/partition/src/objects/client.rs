//! Keeps the object store client up to date with its key files.
//!
//! Only the store can tell a half-written key from a complete one. Changed files therefore produce a *candidate*, which
//! requests try first. The candidate replaces the previous keys once the store has accepted it. The files are read as part of
//! requests, so a broker that does not use the store never reads them.

use norn_config::TierSettings;
use norn_env::{
    clock::{self, Duration, Instant},
    objects::{ObjectStore, StoreError, StoreErrorKind},
    sync::Mutex,
};
use prometheus_client::metrics::counter::Counter;
use tracing::{info, warn};

use super::key_files::{KeyFiles, Options, names_file};

/// The shortest time between two reads of the files.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request waits for the files to be read before it continues with the previous keys.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// A problem is dropped from the health report if no request has read the files for this long.
const REPORTED_FOR: Duration = Duration::from_secs(300);
/// A candidate's transient failures are reported once requests have fallen back to the previous keys successfully this many
/// times.
const FALLBACKS_REPORTED: u32 = 5;

/// The object store client. A broker has only one, so that even a long-idle reader uses the latest keys that worked.
pub(super) struct StoreClient {
    url: String,
    options: Options,
    /// The client that is built directly from the settings. It serves all requests unless the settings name a file.
    stated: ObjectStore,
    has_files: bool,
    state: Mutex<State>,
    errors: Counter,
}

#[derive(Clone)]
struct Keys {
    files: KeyFiles,
    store: ObjectStore,
}

struct Candidate {
    keys: Keys,
    /// Whether requests skip the candidate until the next read. A new key may take a while to become valid.
    is_suspended: bool,
    fallbacks: u32,
}

#[derive(Default)]
struct State {
    accepted: Option<Keys>,
    candidate: Option<Candidate>,
    read_at: Option<Instant>,
    /// The reason why the current content of the files is not in use.
    problem: Option<String>,
}

impl State {
    /// The candidate, unless the files have changed since a request took these keys.
    fn candidate_with(&mut self, files: &KeyFiles) -> Option<&mut Candidate> {
        self.candidate.as_mut().filter(|candidate| candidate.keys.files == *files)
    }
}

impl StoreClient {
    pub(super) fn new(settings: &TierSettings, errors: Counter) -> StoreClient {
        let options = settings.store_options();
        let has_files = options.iter().any(|(name, value)| names_file(name, value));
        StoreClient {
            url: settings.url.clone(),
            options,
            stated: settings.store(),
            has_files,
            state: Mutex::default(),
            errors,
        }
    }

    pub(super) fn location(&self) -> &str {
        self.stated.location()
    }

    pub(super) fn is_directory(&self) -> bool {
        self.stated.is_directory()
    }

    /// Returns a message for the health report while the files cannot be used.
    pub(super) fn health_issue(&self) -> Option<String> {
        let state = self.state.lock();
        if clock::now() > state.read_at? + REPORTED_FOR {
            return None;
        }
        state.problem.clone()
    }

    /// Sends a request with the newest keys, and falls back to the previous keys if the newest ones fail.
    pub(super) async fn attempt<T, F: Future<Output = Result<T, StoreError>>>(
        &self,
        send: &impl Fn(ObjectStore) -> F,
        deadline: Instant,
    ) -> Result<T, StoreError> {
        if !self.has_files {
            return send(self.stated.clone()).await;
        }
        if let Some(read_deadline) = self.begin_read(deadline) {
            let read = KeyFiles::read(&self.options, read_deadline).await;
            self.follow(read)?;
        }
        let Some(keys) = self.candidate() else {
            let accepted = self.accepted().expect("candidate keys exist until some keys are accepted");
            return send(accepted).await;
        };

        let cause = match send(keys.store.clone()).await {
            Err(cause) if cause.kind() == StoreErrorKind::TimedOut => return Err(cause),
            Err(cause) if !proves_keys(&cause) => cause,
            response => {
                self.accept(keys);
                return response;
            }
        };

        let Some(former) = self.accepted() else { return Err(cause) };
        let outcome = send(former).await;
        let former_works = outcome.as_ref().err().is_none_or(proves_keys);
        self.reject(&keys, &cause, former_works);
        // The previous keys may already be revoked. That must not fail a request that the candidate may still serve on a retry.
        if !former_works && cause.is_transient() {
            return Err(cause);
        }
        outcome
    }

    fn accepted(&self) -> Option<ObjectStore> {
        self.state.lock().accepted.as_ref().map(|keys| keys.store.clone())
    }

    fn candidate(&self) -> Option<Keys> {
        let state = self.state.lock();
        let candidate = state.candidate.as_ref().filter(|candidate| !candidate.is_suspended)?;
        Some(candidate.keys.clone())
    }

    /// Returns the deadline for a read of the files, if one is due.
    fn begin_read(&self, deadline: Instant) -> Option<Instant> {
        let now = clock::now();
        let mut state = self.state.lock();
        if state.accepted.is_none() {
            state.read_at = Some(now);
            return Some(deadline);
        }
        if state.read_at.is_some_and(|at| now < at + READ_INTERVAL) || now >= deadline {
            return None;
        }
        state.read_at = Some(now);
        Some(deadline.min(now + READ_TIMEOUT))
    }

    /// Applies the result of reading the files. A failed read fails the request only if there are no previous keys.
    fn follow(&self, read: Result<KeyFiles, StoreError>) -> Result<(), StoreError> {
        let mut state = self.state.lock();
        let files = match read {
            Ok(files) => files,
            Err(cause) if state.accepted.is_none() => return Err(cause),
            Err(cause) => {
                self.report(&mut state, &cause);
                return Ok(());
            }
        };

        if state.accepted.as_ref().is_some_and(|keys| keys.files == files) {
            state.candidate = None;
            if state.problem.take().is_some() {
                info!("the remote storage's key files match the keys in use again; reload error cleared");
            }
        } else if let Some(candidate) = state.candidate_with(&files) {
            candidate.is_suspended = false;
        } else {
            let store = ObjectStore::new(&self.url, files.options.clone());
            state.candidate =
                Some(Candidate { keys: Keys { files, store }, is_suspended: false, fallbacks: 0 });
        }
        Ok(())
    }

    fn accept(&self, keys: Keys) {
        let mut state = self.state.lock();
        if state.candidate_with(&keys.files).is_none() {
            state.accepted.get_or_insert(keys);
            return;
        }
        state.candidate = None;
        state.problem = None;
        if state.accepted.replace(keys).is_some() {
            info!("the remote storage has accepted the new keys");
        }
    }

    fn reject(&self, keys: &Keys, cause: &StoreError, former_works: bool) {
        let mut state = self.state.lock();
        let Some(candidate) = state.candidate_with(&keys.files) else { return };
        if former_works && !candidate.is_suspended {
            candidate.is_suspended = true;
            candidate.fallbacks += 1;
        }
        if !cause.is_transient() || candidate.fallbacks >= FALLBACKS_REPORTED {
            self.report(&mut state, cause);
        }
    }

    fn report(&self, state: &mut State, cause: &StoreError) {
        let problem = format!("tiered storage keeps its former keys: {cause}");
        if state.problem.is_none() {
            warn!("{problem}");
        }
        state.problem = Some(problem);
        self.errors.inc();
    }
}

/// Whether the store gives this answer only to a client whose keys it accepts.
fn proves_keys(error: &StoreError) -> bool {
    matches!(error.kind(), StoreErrorKind::NotFound | StoreErrorKind::Length)
}
