//! Drives one connection's SASL state machine: runs its credential checks, delays its failures, and reports its logins.

use std::{net::SocketAddr, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use norn_core::{acl::Principal, metadata::CredentialId};
use norn_env::{
    clock::{self, Instant},
    select, task,
};
use tokio::sync::watch;

use super::{
    exchange::{Check, Checked, Failure},
    logins::{ListenerLogins, Sasl},
    metrics::Disconnect,
    state::{Login, Step},
};
use crate::{
    observation::LoginOutcome,
    security::{audit::Audit, pending::LoginSlot},
};

/// The action that a connection takes for a request. Each response is a complete frame.
pub enum Verdict {
    /// The connection passes the request to its handler.
    Serve,
    Respond(Bytes),
    /// The connection sends the response, and closes.
    Fail(Option<Bytes>),
    /// The connection closes, since its session has expired.
    Expire,
}

/// The SASL state of one connection, owned by that connection.
pub struct Authenticator {
    login: Login,
    listener: Arc<ListenerLogins>,
    sasl: Arc<Sasl>,
    audit: Arc<Audit>,
    peer: SocketAddr,
    began: Instant,
    /// When the token of the latest login expires.
    token_ends: Option<Instant>,
    /// The stored credentials used by the connection's logins. With PLAIN, a re-authentication may use the user's credential for
    /// the other SCRAM mechanism.
    credentials: watch::Sender<Vec<CredentialId>>,
}

impl Authenticator {
    /// `None` if the listener has no SASL.
    pub fn new(listener: &Arc<ListenerLogins>, peer: SocketAddr, audit: &Arc<Audit>) -> Option<Self> {
        let sasl = listener.sasl.clone()?;
        let listener = listener.clone();
        let audit = audit.clone();
        Some(Authenticator {
            login: Login::new(sasl.rules.clone()),
            listener,
            sasl,
            audit,
            peer,
            began: clock::now(),
            token_ends: None,
            credentials: watch::Sender::new(vec![]),
        })
    }

    /// `sasl.server.max.receive.size`.
    pub fn request_bytes_max(&self) -> usize {
        self.sasl.rules.request_bytes_max
    }

    /// Returns the authenticated principal, or `None` before the login.
    pub fn principal(&self) -> Option<Principal> {
        self.login.session().map(|session| Principal::user(&session.user))
    }

    /// Returns the deadline by which the client must re-authenticate.
    pub fn session_ends(&self) -> Option<Instant> {
        self.began.checked_add(self.login.session()?.expires_at?)
    }

    /// When the token of that session expires.
    pub fn token_ends(&self) -> Option<Instant> {
        self.token_ends
    }

    /// Completes when a stored credential is deleted that the connection has used, including in a later re-authentication.
    pub fn until_deleted(&self) -> impl Future<Output = ()> + Send + use<> {
        let credentials = self.credentials.subscribe();
        let listener = self.listener.clone();
        async move {
            until_any(credentials, |id| listener.until_deleted(id)).await;
            listener.count_disconnect(Disconnect::UserDeleted);
        }
    }

    /// Processes the connection's next frame. The connection has a `slot` until its first login.
    pub async fn take(&mut self, frame: &Bytes, slot: Option<&LoginSlot>) -> Verdict {
        let is_renewal = self.login.session().is_some();
        let mut step = self.login.request(frame, clock::now() - self.began);
        loop {
            match step {
                Step::Serve => return Verdict::Serve,
                Step::Check(check) => {
                    // The check of a token does not protect the connection from displacement. It waits only if the token's key is
                    // unknown, and anybody can send such a token.
                    let slot = if matches!(check, Check::Token(_)) { None } else { slot };
                    let checking = Box::pin(self.sasl.verifier.check(check));
                    let checked = match slot {
                        Some(slot) => slot.working(checking).await,
                        None => checking.await,
                    };
                    if let Checked::Verified(Ok(identity)) = &checked {
                        self.token_ends = identity.valid_for.and_then(|left| clock::now().checked_add(left));
                    }
                    step = self.login.checked(checked, clock::now() - self.began);
                }
                Step::Respond(response) => return Verdict::Respond(response),
                Step::Accept(response) => {
                    norn_env::observe!(if is_renewal {
                        LoginOutcome::Renewed
                    } else {
                        LoginOutcome::Accepted
                    });
                    self.note_credential();
                    self.report_success(is_renewal);
                    return Verdict::Respond(response);
                }
                Step::Reject { failure, response, closes } => {
                    norn_env::observe!(LoginOutcome::Rejected);
                    self.report_failure(&failure);
                    slot.into_iter().for_each(LoginSlot::fail);
                    task::wait(
                        || "the delay of a failed login".into(),
                        clock::idle_for(self.sasl.failure_delay),
                    )
                    .await;
                    return match response {
                        Some(response) if !closes => Verdict::Respond(response),
                        response => Verdict::Fail(response),
                    };
                }
                Step::Close(response) => return Verdict::Fail(response),
                Step::Expire => {
                    norn_env::observe!(LoginOutcome::Expired);
                    self.listener.count_expiry();
                    return Verdict::Expire;
                }
            }
        }
    }

    /// Reports a failure outside the exchange, such as a frame that is too large.
    pub fn report_malformed(&self, reason: String) {
        self.report_failure(&Failure::new(None, reason));
    }

    fn note_credential(&self) {
        let Some(id) = self.login.session().and_then(|session| session.credential.as_ref()) else { return };
        let is_known = self.credentials.borrow().contains(id);
        if !is_known {
            self.credentials.send_modify(|known| known.push(id.clone()));
        }
    }

    fn report_success(&self, is_renewal: bool) {
        if is_renewal {
            self.listener.metrics.renewals.inc();
        } else if let Some(principal) = self.principal() {
            self.listener.count_login(true);
            self.audit.login(self.peer, &self.listener.name, self.mechanism(), &principal);
        }
    }

    fn report_failure(&self, failure: &Failure) {
        let Failure { user, reason, .. } = failure;
        match self.login.session() {
            Some(_) => {
                let _ = self.listener.metrics.failed_renewals.inc();
            }
            None => self.listener.count_login(false),
        }
        self.audit.login_failed(self.peer, &self.listener.name, self.mechanism(), user.as_deref(), reason);
    }

    fn mechanism(&self) -> &'static str {
        self.login.mechanism().map_or("SASL", |mechanism| mechanism.name())
    }
}

/// Waits until `end_of` completes for any item in a list that may grow meanwhile.
async fn until_any<T: Clone, F: Future<Output = ()>>(
    mut items: watch::Receiver<Vec<T>>,
    end_of: impl Fn(T) -> F,
) {
    loop {
        let present = items.borrow_and_update().clone();
        let mut ends = FuturesUnordered::new();
        for item in present {
            ends.push(end_of(item));
        }
        select! {
            Some(()) = ends.next() => return,
            Ok(()) = items.changed() => {}
            else => std::future::pending::<()>().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn the_credential_of_a_renewal_is_watched_too() {
        let (used, credentials) = watch::channel(vec!["kept"]);
        let mut deleted = pin!(until_any(credentials, |name| async move {
            if name == "kept" {
                std::future::pending::<()>().await;
            }
        }));
        assert_eq!(deleted.as_mut().now_or_never(), None);
        used.send_modify(|names| names.push("deleted"));
        assert_eq!(deleted.now_or_never(), Some(()));
    }
}
