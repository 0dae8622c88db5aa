//! Passes each decoded response to the simulator, which compares it with the state of the responding broker.

use std::any::Any;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use kafka_protocol::messages::RequestHeader;
use kafka_protocol::protocol::{Decodable, Request};
use norn_env::clock::Instant;

/// Receives the responses of all clients. Only a simulated world provides one.
pub struct ResponseObserver(Box<dyn Fn(&ObservedResponse<'_>) + Send + Sync>);

/// A response that a client has just decoded.
pub struct ObservedResponse<'a> {
    pub broker: IpAddr,
    /// The client's end of the connection.
    pub client: SocketAddr,
    /// The key of the API.
    pub key: i16,
    pub version: i16,
    /// When the request was queued.
    pub sent: Instant,
    /// How many earlier requests of this API the broker may still have been handling on the connection at that time.
    pub pipelined: usize,
    /// The response, as its type in `kafka-protocol`.
    pub response: &'a dyn Any,
    request: &'a Bytes,
}

/// The data that a connection keeps about a request until the response arrives.
pub(super) struct SentRequest {
    pub broker: IpAddr,
    pub client: SocketAddr,
    pub sent: Instant,
    pub pipelined: usize,
    /// The request frame, including its size prefix.
    pub frame: Bytes,
}

impl ResponseObserver {
    pub fn new(observe: impl Fn(&ObservedResponse<'_>) + Send + Sync + 'static) -> Self {
        Self(Box::new(observe))
    }
}

impl ObservedResponse<'_> {
    /// Decodes the request. `None` for a version that `kafka-protocol` lacks.
    pub fn request<R: Request>(&self) -> Option<R> {
        let mut frame = self.request.slice(size_of::<u32>()..);
        RequestHeader::decode(&mut frame, R::header_version(self.version)).ok()?;
        R::decode(&mut frame, self.version).ok()
    }
}

impl SentRequest {
    pub fn show_response(&self, key: i16, version: i16, response: &dyn Any) {
        let Some(observer) = norn_env::testing::provided::<ResponseObserver>() else { return };
        let reply = ObservedResponse {
            broker: self.broker,
            client: self.client,
            key,
            version,
            sent: self.sent,
            pipelined: self.pipelined,
            response,
            request: &self.frame,
        };
        (observer.0)(&reply);
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ListOffsetsRequest;
    use norn_env::{clock, testing};

    use super::*;
    use crate::client::wire::encode_request;

    #[test]
    fn the_request_of_a_response_is_decoded_unless_its_version_is_too_old() {
        testing::run(|| async {
            let requested = ListOffsetsRequest::default().with_replica_id(7.into());
            for (version, is_decoded) in [(0, false), (1, true), (9, true)] {
                let request = &encode_request(1, version, "client", &requested).unwrap();
                let broker = IpAddr::from([10, 0, 0, 1]);
                let client = SocketAddr::new(broker, 1);
                let response = ObservedResponse {
                    broker,
                    client,
                    key: 2,
                    version,
                    sent: clock::now(),
                    pipelined: 0,
                    response: &(),
                    request,
                };
                assert_eq!(response.request::<ListOffsetsRequest>().as_ref() == Some(&requested), is_decoded);
            }
        });
    }
}
