//! A request as its handler receives it, and the encoding of its response.

use std::sync::Arc;

use kafka_protocol::{
    messages::ApiKey,
    protocol::{Encodable, HeaderVersion, Request},
};
use norn_core::controller::Failure;
use norn_env::{
    budget::Permit,
    clock::{Duration, Instant},
};
use norn_node::security::{audit::Audit, quotas::Account};
use norn_protocol::{request::RequestHead, response};

use crate::{
    api::{Access, Client},
    server::{Reply, Response},
};

/// One request, and the client that sent it.
pub(crate) struct Call {
    pub key: ApiKey,
    pub version: i16,
    pub head: RequestHead,
    pub client: Arc<Client>,
    pub access: Access,
    /// `None` unless a quota applies to the client.
    pub quota: Option<Account>,
    pub received: Instant,
    pub memory: FrameMemory,
    /// The maximum size of the response, excluding records.
    pub response_bytes_max: usize,
}

impl Call {
    /// Decodes the request's body. As in Kafka, a malformed body closes the connection.
    pub fn decode<R: Request>(&self) -> Result<R, Reply> {
        self.head.decode_body().map_err(|error| Reply::Close(error.to_string()))
    }

    /// Encodes a response that needs no waiting.
    pub fn ready<T: Encodable + HeaderVersion>(&self, body: &T) -> Reply {
        Reply::Ready(self.responder().respond(body))
    }

    /// Returns a responder, which can encode the response after the request has been dropped.
    pub fn responder(&self) -> Responder {
        let correlation = self.head.correlation;
        let bytes_max = self.response_bytes_max;
        Responder { key: self.key, version: self.version, correlation, bytes_max }
    }

    /// Writes a change of this client to the audit log, unless `failure` says that it has not taken effect.
    pub fn audit_change(&self, audit: &Audit, failure: Option<&Failure>, what: &str) {
        audit.attempt(self.client.principal(), self.client.peer, failure, what);
    }

    /// The instant by which a request with this `timeout_ms` must be answered. Negative values count as zero.
    pub fn deadline(&self, timeout_ms: i32) -> Instant {
        self.received + Duration::from_millis(timeout_ms.max(0) as u64)
    }

    /// Like [`deadline`](Self::deadline), but for a long poll. The poll ends early enough for the client to re-authenticate,
    /// because an expired SASL session closes the connection.
    pub fn deadline_of_poll(&self, max_wait_ms: i32) -> Instant {
        let last = self.client.session_end().and_then(|end| end.checked_sub(POLL_MARGIN));
        last.filter(|last| *last > self.received).into_iter().fold(self.deadline(max_wait_ms), Instant::min)
    }

    /// As [`deadline`](Self::deadline), for a request whose `timeout_ms` limits the wait for other replicas only.
    pub fn deadline_of_replicas(&self, timeout_ms: i32) -> Instant {
        self.deadline(timeout_ms).max(self.received + OWN_PART)
    }
}

/// How long before its SASL session expires a long poll is answered.
const POLL_MARGIN: Duration = Duration::from_millis(100);

/// The minimum time allowed for the broker's local work on a request. Kafka's `timeout_ms` limits only the wait for other
/// replicas.
const OWN_PART: Duration = Duration::from_secs(1);

/// Encodes the response to one request, in the request's version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Responder {
    pub key: ApiKey,
    pub version: i16,
    pub correlation: i32,
    pub bytes_max: usize,
}

impl Responder {
    /// Encodes the response. A body that exceeds the size limit closes the connection. A [`Listing`](crate::api::common::limits::listing::Listing)
    /// avoids that by returning errors for its last entries.
    pub fn respond<T: Encodable + HeaderVersion>(&self, body: &T) -> Response {
        match response::encode_within(self.correlation, self.key, self.version, body, self.bytes_max) {
            Ok(bytes) => Response::bytes(bytes),
            Err(error) => Response::broken(error.to_string()),
        }
    }
}

/// The holder of the memory permit of a request's frame.
pub(crate) enum FrameMemory {
    /// The [`Call`]. The permit is released when the handler returns, not when the response is sent: a peer that reads no
    /// responses must not keep the broker from reading the requests of others.
    Call { _permit: Permit },
    /// The frame's buffer, which is charged to a log directory. The last slice of its records releases the permit.
    Buffer,
}
