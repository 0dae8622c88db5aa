//! A connected client.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex, OnceLock},
};

use norn_core::acl::Principal;
use norn_env::budget::Budget;

use super::{fetch::sessions::FetchSessions, share::sessions::ShareSessions};
use crate::security::quotas::Throttle;

/// What the handlers know about a connection. It lives as long as the connection.
pub(crate) struct Client {
    pub peer: SocketAddr,
    /// The name of the listener that accepted the connection. Responses contain the brokers' endpoints for this listener.
    pub listener: Arc<str>,
    principal: OnceLock<Principal>,
    anonymous: Principal,
    /// Whether its first ApiVersions with a name of software has named Kafka's Java client.
    is_java: OnceLock<bool>,
    /// Only the Fetch responses of this connection lock it. They are made one after another.
    pub fetch_sessions: Mutex<FetchSessions>,
    pub share_sessions: ShareSessions,
    pub throttle: Arc<Throttle>,
}

impl Client {
    /// `session_slots` limits the fetch sessions of all connections together.
    pub fn new(peer: SocketAddr, listener: Arc<str>, session_slots: Budget) -> Self {
        let fetch_sessions = Mutex::new(FetchSessions::new(session_slots));
        Client {
            peer,
            listener,
            principal: OnceLock::new(),
            anonymous: Principal::anonymous(),
            is_java: OnceLock::new(),
            fetch_sessions,
            share_sessions: ShareSessions::default(),
            throttle: Arc::default(),
        }
    }

    pub fn note_software(&self, name: &str) {
        self.is_java.get_or_init(|| name == "apache-kafka-java");
    }

    pub fn is_java(&self) -> bool {
        self.is_java.get() == Some(&true)
    }

    /// Anonymous until the client has authenticated.
    pub fn principal(&self) -> &Principal {
        self.principal.get().unwrap_or(&self.anonymous)
    }

    /// The first principal stays for the life of the connection: its fetch sessions hold grants.
    pub fn set_principal(&self, principal: Principal) {
        self.principal.get_or_init(|| principal);
    }
}
