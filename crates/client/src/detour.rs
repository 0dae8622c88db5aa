//! Hedges requests: asks other brokers while one does not respond. A frozen node still accepts connections, so only a missing
//! response reveals it.
//!
//! Slowness alone does not end a wait, because the first broker may still respond. Each endless loop in this module races a
//! request, and is dropped when that request completes.

use futures::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::MetadataRequest;
use kafka_protocol::protocol::Request;
use norn_env::clock::{self, Duration};

use super::connector::Connector;
use super::deadline::{self, response_timeout};
use super::error::ClientError;
use super::session::Session;

/// After this time without a response, another broker is asked too.
const DETOUR_DELAY: Duration = Duration::from_secs(1);

/// The request for the brokers, without any topic.
pub(super) fn brokers_request() -> MetadataRequest {
    MetadataRequest::default().with_topics(Some(Vec::new()))
}

/// Connects to the first address that responds. A rejection, such as for a wrong password, ends the search.
pub(super) async fn open_any(addresses: &[String], settings: &Connector) -> Result<Session, ClientError> {
    let mut failure = ClientError::Address { address: String::new() };
    let mut untried = addresses.iter();
    let mut opening = FuturesUnordered::new();
    loop {
        if let Some(address) = untried.next() {
            opening.push(Session::open(address, settings));
        }
        let has_untried = !untried.as_slice().is_empty();
        let opened = norn_env::select! {
            opened = opening.next() => opened,
            () = clock::sleep(DETOUR_DELAY), if has_untried => continue,
        };
        match opened {
            None => return Err(failure),
            Some(Ok(session)) => return Ok(session),
            Some(Err(error @ ClientError::Login { .. })) => return Err(error),
            // An error that a broker has sent is more useful than a failure to connect to another broker.
            Some(Err(ClientError::Connect { .. }))
                if matches!(failure, ClientError::Tls { .. } | ClientError::NotAdmitted { .. }) => {}
            Some(Err(error)) => failure = error,
        }
    }
}

/// A fallback connection to one of several brokers, for hedged requests and probes. It is opened only once a request is late.
pub(super) struct Detour {
    addresses: Vec<String>,
    settings: Connector,
    session: Option<Session>,
}

impl Detour {
    /// A detour to any of the `known` brokers except the `late` one.
    pub fn around(late: &str, known: &[String], settings: &Connector) -> Detour {
        let addresses = known.iter().filter(|address| *address != late).cloned().collect();
        Detour { addresses, settings: settings.clone(), session: None }
    }

    /// A second connection to the late broker itself.
    pub fn to(late: &str, settings: &Connector) -> Detour {
        Detour { addresses: vec![late.to_owned()], settings: settings.clone(), session: None }
    }

    /// Retries an idempotent request until a broker responds. Returns that broker's session too.
    pub async fn response<R: Request>(&mut self, request: &R) -> (Session, R::Response) {
        loop {
            clock::idle_for(DETOUR_DELAY).await;
            match self.ask(request).await {
                Ok(responded) => return responded,
                Err(error) if error.is_transient() => {}
                Err(_) => return std::future::pending().await,
            }
        }
    }

    /// Returns once a broker's metadata omits broker `id`, which means that the controller has fenced it and moved its
    /// partitions.
    pub async fn unlisted(mut self, id: i32) {
        loop {
            let (session, metadata) = self.response(&brokers_request()).await;
            if !metadata.brokers.is_empty() && metadata.brokers.iter().all(|broker| broker.node_id.0 != id) {
                return;
            }
            self.session = Some(session);
        }
    }

    /// Probes the broker repeatedly, and returns once a probe gets no response within the current response timeout.
    pub async fn silence(mut self) -> ClientError {
        let request = brokers_request();
        let timeout = response_timeout();
        loop {
            clock::idle_for(DETOUR_DELAY).await;
            let requested = deadline::until(clock::now() + timeout, self.ask(&request)).await;
            match requested {
                Ok((session, _)) => self.session = Some(session),
                Err(error @ ClientError::Silent { .. }) => return error,
                Err(error) if error.is_transient() => {}
                Err(_) => return std::future::pending().await,
            }
        }
    }

    async fn ask<R: Request>(&mut self, request: &R) -> Result<(Session, R::Response), ClientError> {
        let mut session = match self.session.take() {
            Some(session) => session,
            None => Box::pin(open_any(&self.addresses, &self.settings)).await?,
        };
        let response = session.call(request).await?;
        Ok((session, response))
    }
}
