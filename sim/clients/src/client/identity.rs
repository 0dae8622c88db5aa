//! The client that a connection belongs to.

use std::sync::Arc;
use std::time::Duration;

use norn_env::sync::Mutex;

use super::error::CallError;
use super::misbehaving::Misbehaviour;
use super::sasl::{Login, Mechanism};
use crate::check::{AccessEvent, Event, History, LoginCredentials, Route, Span, Subject};

#[derive(Clone)]
pub struct Identity {
    pub client: u32,
    pub name: Arc<str>,
    pub history: History,
    /// The request timeout.
    pub request_timeout: Duration,
    /// Whether all of the client's requests are valid and concern topics that are never deleted. Every error is then recorded in
    /// the history.
    pub expects_success: bool,
    /// A login that overrides the host's default login, which is always valid. A broker may reject this one, or end its session.
    pub own_login: Option<Login>,
    /// The state of a misbehaving client. `None` if the client sends no duplicates and drops no responses.
    pub(super) misbehaving: Option<Arc<Mutex<Misbehaviour>>>,
}

impl Identity {
    pub(super) fn note_malformed(&self, detail: &str) {
        let client = self.client;
        let at = self.history.now();
        self.history.record(Event::Malformed { client, detail: detail.to_owned(), at });
    }

    /// Records that the broker with this index, or the network, has ended a connection.
    pub(super) fn note_disconnected(
        &self,
        broker: usize,
        sent_unanswered: bool,
        awaited: Vec<Subject>,
        span: Span,
    ) {
        if self.own_login.is_none() {
            let client = self.client;
            self.history.record(Event::Disconnected { client, broker, sent_unanswered, awaited, span });
        }
    }

    /// Records why a login has failed.
    pub(super) fn note_failed(&self, login: &Login, broker: usize, error: &CallError, span: Span) {
        let client = self.client;
        match error {
            CallError::Lost => self.note_disconnected(broker, false, vec![], span),
            CallError::TimedOut => {
                let what = "a login".to_owned();
                let route = Route::new(Some(broker), Subject::Cluster);
                self.history.record(Event::TimedOut { client, what, opened: span.sent, span, route });
            }
            CallError::Malformed(detail) => self.note_malformed(detail),
            CallError::LoginRefused(_) if self.own_login.is_none() => {
                let credentials = match login.mechanism {
                    Mechanism::Oauthbearer => LoginCredentials::Token { key: 0 },
                    _ => LoginCredentials::Valid(login.user.clone()),
                };
                let refused = AccessEvent::Login { client, broker, credentials, is_accepted: false, span };
                self.history.record(Event::Access(refused));
            }
            CallError::LoginRefused(_) | CallError::Unsupported => {}
        }
    }
}
