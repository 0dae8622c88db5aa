//! The stages of one request in the relay: it awaits the node's response, which then awaits its delivery.

use bytes::Bytes;
use norn_env::clock::{Duration, Instant};
use norn_env::select;
use norn_protocol::{ApiKey, ErrorCode};
use tokio::sync::mpsc;

use super::frames::Frames;
use super::responses::Format;
use super::transactions::InFlight;
use crate::dev::faults::ObservedRequest;
use crate::dev::report::Pending;

/// A request that awaits its response.
pub struct Exchange {
    pub pending: Pending,
    pub received_at: Instant,
    pub observed: ObservedRequest,
    pub format: Option<Format>,
    /// The relay's own response to a request that the node does not get.
    pub rejection: Option<Bytes>,
    /// Whether the relay replaces the node's acknowledgement by an error.
    pub fails_after_append: bool,
    pub key: Option<ApiKey>,
    /// Only a Produce or a TxnOffsetCommit has one.
    pub transactional_id: Option<String>,
    pub in_flight: Option<InFlight>,
}

/// A response after the faults have been applied to it.
pub struct Delivery {
    pub exchange: Exchange,
    pub frame: Bytes,
    pub is_lost: bool,
    /// How long the connection is muted after the response (KIP-219).
    pub throttle: Option<Duration>,
}

impl Delivery {
    fn errors(&self) -> Vec<ErrorCode> {
        self.exchange.format.map(|format| format.errors(&self.frame)).unwrap_or_default()
    }

    /// The id of the transaction that cannot commit after this response.
    pub fn failed_transaction(&self) -> Option<String> {
        let id = self.exchange.transactional_id.as_ref()?;
        if self.is_lost || self.errors().iter().all(ErrorCode::is_retriable) {
            return None;
        }
        Some(id.clone())
    }

    pub fn causes_retry(&self) -> bool {
        self.is_lost || self.errors().iter().any(ErrorCode::is_retriable)
    }
}

/// The requests of a connection that await their responses.
pub struct Unanswered {
    pub from_node: Frames,
    pub exchanges: mpsc::Receiver<Exchange>,
}

impl Unanswered {
    /// `None` once the requests have ended, or the node has closed the connection. Dropping the future loses nothing.
    pub async fn oldest(&mut self) -> Option<Exchange> {
        select! {
            exchange = self.exchanges.recv() => exchange,
            () = self.from_node.until_ended() => None,
        }
    }

    /// The response to the request that [`Unanswered::oldest`] has returned last.
    pub async fn response(&mut self, exchange: &mut Exchange) -> Option<Bytes> {
        match exchange.rejection.take() {
            Some(rejection) => Some(rejection),
            None => self.from_node.read().await,
        }
    }
}
