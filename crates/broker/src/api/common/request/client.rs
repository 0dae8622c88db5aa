//! A connected client.

use std::{
    collections::VecDeque,
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use norn_core::{acl::Principal, producer::Gaps};
use norn_env::{
    clock::{self, Duration, Instant},
    sync::Mutex,
    task::{self, Shutdown, ShutdownTrigger},
};
use norn_node::{
    budgets::ConnectionMemory,
    security::{audit::Audit, quotas::Throttle},
};

use crate::api::common::partitions::unacknowledged::Unacknowledged;

/// How long a long poll may wait while other requests need the memory of its connection: the default `fetch.max.wait.ms`. A
/// consumer with default settings therefore polls no more often while memory is short.
const POLL_WAIT_MIN: Duration = Duration::from_millis(500);

/// Offset commits that are at most this far apart are treated as a consumer's progress, not as an administrative reset.
const COMMIT_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The per-connection state that handlers use. It lives as long as the connection.
pub(crate) struct Client {
    pub peer: SocketAddr,
    /// The name of the listener that accepted the connection. Responses contain the brokers' endpoints for this listener.
    pub listener: Arc<str>,
    principal: OnceLock<Principal>,
    anonymous: Principal,
    /// Whether this is Kafka's Java client, according to the first ApiVersions request that named its software.
    is_java: OnceLock<bool>,
    /// The ids of the fetch sessions that the client opened most recently, oldest first.
    pub fetch_sessions: Mutex<VecDeque<i32>>,
    pub produce_gaps: Mutex<Gaps>,
    pub unacknowledged: Unacknowledged,
    pub memory: ConnectionMemory,
    closing: ShutdownTrigger,
    pub throttle: Arc<Throttle>,
    /// When the client's SASL session ends.
    session_end: Mutex<Option<Instant>>,
    pub audit: Arc<Audit>,
    /// The group and the time of the client's last offset commit as a non-member.
    last_commit: Mutex<Option<(Arc<str>, Instant)>>,
}

impl Client {
    pub fn new(peer: SocketAddr, listener: Arc<str>, audit: Arc<Audit>) -> Self {
        Client {
            peer,
            listener,
            principal: OnceLock::new(),
            anonymous: Principal::anonymous(),
            is_java: OnceLock::new(),
            fetch_sessions: Mutex::default(),
            produce_gaps: Mutex::default(),
            unacknowledged: Unacknowledged::default(),
            memory: ConnectionMemory::default(),
            closing: task::shutdown().0,
            throttle: Arc::default(),
            session_end: Mutex::default(),
            audit,
            last_commit: Mutex::default(),
        }
    }

    /// Signals that the connection reads no more requests.
    pub fn begin_closing(&self) {
        self.closing.signal();
    }

    /// Returns a signal that fires when the connection stops reading requests, or ends.
    pub fn closing(&self) -> Shutdown {
        self.closing.subscribe()
    }

    /// Completes when a long poll that began at `began` must end, so that other requests get the connection's memory.
    pub async fn memory_recalled(&self, began: Instant) {
        let left = (began + POLL_WAIT_MIN).saturating_duration_since(clock::now());
        self.memory.holdings.wanted_after(left).await;
    }

    pub fn note_software(&self, name: &str) {
        self.is_java.get_or_init(|| name == "apache-kafka-java");
    }

    pub fn session_end(&self) -> Option<Instant> {
        *self.session_end.lock()
    }

    pub fn set_session_end(&self, end: Option<Instant>) {
        *self.session_end.lock() = end;
    }

    /// Returns whether an offset commit by a non-member follows a recent one for the same group. A consumer with manually
    /// assigned partitions sends the same request as an offset reset tool, but repeatedly.
    pub fn keeps_committing(&self, group: &str) -> bool {
        let last = self.last_commit.lock();
        last.as_ref().is_some_and(|(of, at)| **of == *group && clock::now() < *at + COMMIT_PAUSE_MAX)
    }

    /// Records that an offset commit by a non-member has taken effect.
    pub fn note_commit(&self, group: Arc<str>) {
        *self.last_commit.lock() = Some((group, clock::now()));
    }

    pub fn is_java(&self) -> bool {
        self.is_java.get() == Some(&true)
    }

    /// Returns the client's principal, which is anonymous until the client has authenticated.
    pub fn principal(&self) -> &Principal {
        self.principal.get().unwrap_or(&self.anonymous)
    }

    /// Sets the principal once. It cannot change during the connection, because fetch sessions cache its permissions.
    pub fn set_principal(&self, principal: Principal) {
        self.principal.get_or_init(|| principal);
    }
}
