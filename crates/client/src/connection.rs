//! A connection to one broker. If the broker's id is known, a wait for it ends when the other brokers no longer list it.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use kafka_protocol::protocol::Request;
use norn_env::budget::{Budget, Permit};
use norn_env::clock::Duration;
use norn_env::select;

use super::connector::Connector;
use super::detour::{self, Detour};
use super::error::ClientError;
use super::session::Session;

/// An open connection. `S` is the type of the settings that [`Connection::open`] takes.
pub struct Connection<S = Connector> {
    session: Session,
    listing: Option<Arc<Listing>>,
    settings: PhantomData<fn(S)>,
}

/// A broker as the cluster's metadata has listed it.
pub(super) struct Listing {
    pub id: i32,
    pub address: String,
    /// The addresses of all brokers.
    pub known: Arc<[String]>,
    pub settings: Connector,
}

impl<S: Borrow<Connector>> Connection<S> {
    fn new(session: Session, listing: Option<Listing>) -> Self {
        Connection { session, listing: listing.map(Arc::new), settings: PhantomData }
    }

    /// Connects to `host:port`, and logs in if the settings say so.
    pub async fn open(address: &str, settings: &Arc<S>) -> Result<Self, ClientError> {
        let connector = <S as Borrow<Connector>>::borrow(settings);
        Ok(Self::new(Session::open(address, connector).await?, None))
    }

    /// Connects to the first of the addresses that responds.
    pub(super) async fn open_any(addresses: &[String], settings: &Connector) -> Result<Self, ClientError> {
        Ok(Self::new(detour::open_any(addresses, settings).await?, None))
    }

    /// Returns a connection to a listed broker, reusing `former` if it is still usable.
    pub(super) async fn reuse_or_open(former: Option<Self>, listing: Listing) -> Result<Self, ClientError> {
        let session = match former.filter(|former| !former.is_broken() && former.address() == listing.address)
        {
            Some(former) => former.session,
            None => {
                while_listed(Some(&listing), Box::pin(Session::open(&listing.address, &listing.settings)))
                    .await?
            }
        };
        Ok(Self::new(session, Some(listing)))
    }

    pub fn address(&self) -> &str {
        self.session.address()
    }

    /// Whether a request has failed or was cancelled. Such a connection serves no further request.
    pub fn is_broken(&self) -> bool {
        self.session.is_broken()
    }

    /// Makes the connection count as broken.
    pub(super) fn abandon(&mut self) {
        self.session.abandon();
    }

    /// The version in which requests of type `R` are sent.
    pub fn version_of<R: Request>(&self) -> Result<i16, ClientError> {
        self.session.version_of::<R>()
    }

    /// Delays the next request by the throttle time of the last response (KIP-219).
    pub fn throttle(&mut self, time_ms: i32) {
        self.session.throttle(time_ms);
    }

    /// Sends a request in the newest version that both sides support, and waits for its response.
    pub async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, ClientError> {
        while_listed(self.listing.as_deref(), Box::pin(self.session.call(request))).await
    }

    /// Like [`Connection::call`], for a request that the broker may hold for up to `timeout`, provided that it answers probes on
    /// a second connection meanwhile.
    pub async fn call_within<R: Request>(
        &mut self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let probe = Detour::to(self.session.address(), self.session.settings());
        let held = Box::pin(self.session.call_within(request, timeout));
        select! {
            response = while_listed(self.listing.as_deref(), held) => response,
            error = Box::pin(probe.silence()) => Err(error),
        }
    }

    /// Like [`Connection::call`], for an idempotent request that any of the `known` brokers can answer. If another broker
    /// responds first, this connection switches to that broker.
    pub(super) async fn call_any<R: Request>(
        &mut self,
        request: &R,
        known: &[String],
    ) -> Result<R::Response, ClientError> {
        let mut detour = Detour::around(self.session.address(), known, self.session.settings());
        let (session, response) = select! {
            response = Box::pin(self.session.call(request)) => return response,
            responded = Box::pin(detour.response(request)) => responded,
        };
        *self = Self::new(session, None);
        Ok(response)
    }

    /// Fetches by topic ids where possible. The response is read once `budget` has space for it, and cannot exceed the whole budget.
    pub async fn fetch(
        &mut self,
        request: &FetchRequest,
        budget: &Budget,
    ) -> Result<(FetchResponse, Permit), ClientError> {
        self.session.fetch(request, budget).await
    }

    /// Sends a request of Norn's private API, and returns the body of its response. The caller limits the time.
    pub async fn call_private(&mut self, body: &[u8]) -> Result<Bytes, ClientError> {
        self.session.call_private(body).await
    }
}

/// Waits for a broker's response as long as the other brokers still list that broker in their metadata.
async fn while_listed<T>(
    listing: Option<&Listing>,
    wait: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let Some(Listing { id, address, known, settings }) = listing else { return wait.await };
    let unlisted = Box::pin(Detour::around(address, known, settings).unlisted(*id));
    select! {
        outcome = wait => outcome,
        () = unlisted => Err(ClientError::Unlisted { address: address.clone(), id: *id }),
    }
}
