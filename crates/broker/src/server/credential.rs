//! Cancels a connection's waiting requests when its credential expires or is revoked.
//!
//! A request is authenticated when it is read. But a long poll or a JoinGroup returns data from much later, and a client may send
//! hundreds at once. Other pending replies start to run when they reach the head of the queue, which the client can delay by not
//! reading. They need a valid credential until they start, and are then allowed to finish. A Produce takes effect on arrival, so
//! its response is only a confirmation.

use std::{future::ready, sync::Arc};

use futures::{
    FutureExt,
    future::{BoxFuture, OptionFuture},
};
use kafka_protocol::messages::ApiKey;
use norn_env::{
    clock::{self, Instant},
    select,
    task::{self, ShutdownTrigger},
};
use norn_node::security::sasl::Authenticator;
use tokio::sync::Notify;

use super::replies::Reply;

/// The state of one connection's credential.
pub(super) struct Credential {
    revoked: ShutdownTrigger,
    /// Notified when the next response is one that must not be sent.
    outlived: Arc<Notify>,
    is_revocable: bool,
}

/// The kind of event that a pending request waits for.
#[derive(Clone, Copy)]
pub(super) enum Awaits {
    Records,
    Members,
    /// The reply waits only for the responses before it.
    Turn,
}

impl Awaits {
    pub fn from_frame(frame: &[u8]) -> Option<Awaits> {
        match ApiKey::try_from(i16::from_be_bytes(*frame.first_chunk()?)) {
            Ok(ApiKey::Fetch | ApiKey::ShareFetch) => Some(Awaits::Records),
            Ok(ApiKey::JoinGroup | ApiKey::SyncGroup) => Some(Awaits::Members),
            Ok(ApiKey::Produce) => None,
            _ => Some(Awaits::Turn),
        }
    }

    /// Returns when the credential expires for this kind of wait. A client cannot re-authenticate during a rebalance. So, as in
    /// Kafka, a rebalance and the requests behind it may outlast `connections.max.reauth.ms`.
    fn ends(self, sasl: &Authenticator) -> Option<Instant> {
        match self {
            Awaits::Records => sasl.session_ends(),
            Awaits::Members | Awaits::Turn => sasl.token_ends(),
        }
    }
}

impl Credential {
    /// `is_revocable` is true only for a connection with a login or a certificate.
    pub fn new(is_revocable: bool) -> Credential {
        Credential { revoked: task::shutdown().0, outlived: Arc::default(), is_revocable }
    }

    pub fn revoke(&self) {
        self.revoked.signal();
    }

    /// Completes when a [bound](Self::bind) reply is next to be sent but its credential is no longer valid. The connection must
    /// then be closed.
    pub async fn until_outlived(&self) {
        self.outlived.notified().await;
    }

    /// Binds a reply to the credential: the reply is dropped if the credential is revoked or expires while it waits.
    pub fn bind(&self, reply: Reply, awaits: Option<Awaits>, sasl: Option<&Authenticator>) -> Reply {
        if !self.is_revocable {
            return reply;
        }
        match (reply, awaits) {
            (Reply::Pending(pending), Some(awaits)) => {
                let ends = sasl.and_then(|sasl| awaits.ends(sasl));
                Reply::Pending(match awaits {
                    Awaits::Turn => self.while_valid(ready(()).boxed(), ends).then(|()| pending).boxed(),
                    Awaits::Records | Awaits::Members => self.while_valid(pending, ends),
                })
            }
            (reply, _) => reply,
        }
    }

    fn while_valid<T: Send + 'static>(
        &self,
        pending: BoxFuture<'static, T>,
        ends: Option<Instant>,
    ) -> BoxFuture<'static, T> {
        let mut revoked = self.revoked.subscribe();
        let outlived = self.outlived.clone();
        async move {
            let expired = ends.map(|at| clock::wait_until(at, std::future::pending::<()>()));
            let made = select! {
                () = revoked.signaled() => None,
                Some(_) = OptionFuture::from(expired) => None,
                made = pending => Some(made),
            };
            if let Some(made) = made {
                // Check the time again, because a timer may fire late.
                if ends.is_none_or(|at| clock::now() < at) {
                    return made;
                }
            }
            outlived.notify_one();
            std::future::pending().await
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use norn_env::clock::Duration;

    use super::*;

    /// Whether the response is withheld, and the connection told to close.
    async fn is_withheld(
        credential: &Credential,
        response: BoxFuture<'static, ()>,
        ends: Option<Instant>,
    ) -> bool {
        select! {
            () = credential.while_valid(response, ends) => false,
            () = credential.until_outlived() => true,
        }
    }

    #[test]
    fn a_response_is_made_only_before_the_expiry_and_the_revocation() {
        norn_env::testing::run(|| async {
            let credential = Credential::new(true);
            let now = clock::now();
            let soon = now + Duration::from_millis(10);
            let late = now + Duration::from_secs(600);
            assert!(!is_withheld(&credential, ready(()).boxed(), Some(late)).await);
            assert!(is_withheld(&credential, ready(()).boxed(), Some(now)).await);
            assert!(is_withheld(&credential, pending().boxed(), Some(soon)).await);
            credential.revoke();
            assert!(is_withheld(&credential, ready(()).boxed(), None).await);
        });
    }
}
