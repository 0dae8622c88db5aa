//! Passes each decoded response to the simulator, which compares it with the state of the responding broker.

use std::any::Any;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use kafka_protocol::messages::RequestHeader;
use kafka_protocol::protocol::{Decodable, Request};
use norn_env::clock::Instant;

/// Receives the responses of all clients. Only a simulated world provides one.
pub struct AnswerObserver(Box<dyn Fn(&Answer<'_>) + Send + Sync>);

/// A response that a client has just decoded.
pub struct Answer<'a> {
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

impl AnswerObserver {
    pub fn new(observe: impl Fn(&Answer<'_>) + Send + Sync + 'static) -> Self {
        Self(Box::new(observe))
    }
}

impl Answer<'_> {
    /// Decodes the request. `None` for a version that `kafka-protocol` lacks.
    pub fn request<R: Request>(&self) -> Option<R> {
        let mut frame = self.request.slice(size_of::<u32>()..);
        RequestHeader::decode(&mut frame, R::header_version(self.version)).ok()?;
        R::decode(&mut frame, self.version).ok()
    }
}

impl SentRequest {
    pub fn show_response(&self, key: i16, version: i16, response: &dyn Any) {
        let Some(observer) = norn_env::testing::provided::<AnswerObserver>() else { return };
        let answer = Answer {
            broker: self.broker,
            client: self.client,
            key,
            version,
            sent: self.sent,
            pipelined: self.pipelined,
            response,
            request: &self.frame,
        };
        (observer.0)(&answer);
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::ListOffsetsRequest;
    use norn_env::{clock, testing};

    use super::*;
    use crate::client::wire::encode_request;

    #[test]
    fn the_request_of_an_answer_is_decoded_unless_its_version_is_too_old() {
        testing::run(|| async {
            let asked = ListOffsetsRequest::default().with_replica_id(7.into());
            for (version, is_decoded) in [(0, false), (1, true), (9, true)] {
                let request = &encode_request(1, version, "client", &asked).unwrap();
                let broker = IpAddr::from([10, 0, 0, 1]);
                let client = SocketAddr::new(broker, 1);
                let answer = Answer {
                    broker,
                    client,
                    key: 2,
                    version,
                    sent: clock::now(),
                    pipelined: 0,
                    response: &(),
                    request,
                };
                assert_eq!(answer.request::<ListOffsetsRequest>().as_ref() == Some(&asked), is_decoded);
            }
        });
    }
}
