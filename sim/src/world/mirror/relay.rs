//! Makes a source respond in another [`Dialect`]. The relay runs in the process of each source broker, so it shares that broker's
//! faults and links. Only the mirror connects to it.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use futures::stream::{FuturesUnordered, StreamExt};
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, FetchResponse, MetadataResponse, ResponseHeader,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion};
use norn_env::net::{self, Listener, ReadHalf, WriteHalf};
use norn_env::sim::{Stream, node};
use norn_env::sync::Mutex;
use norn_env::task::Tasks;
use norn_env::{clock, testing};

use super::dialect::{lower_versions, rewrite_records};
use crate::tape::mirror::{Dialect, LOGIN_PORT, source_ip};

/// The distance from each port of a broker to that of its relay.
pub(super) const PORT_SHIFT: u16 = 100;
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// The probability that the records of a partition end early.
const TRUNCATES: f64 = 0.3;

/// Provided to a world whose source has relays.
#[derive(Clone)]
pub(super) struct Relays {
    /// The keys of the source's hosts.
    pub hosts: Vec<u64>,
    pub dialect: Dialect,
    pub rng: Stream,
}

/// The API and version of a request.
struct RequestInfo {
    key: i16,
    version: i16,
}

/// Starts the relay of the current host, if it has one. The relay ends when the result is dropped.
pub fn start_relay() -> Tasks<()> {
    let mut tasks = Tasks::new();
    let Some(relays) = testing::provided::<Relays>() else { return tasks };
    let Some(index) = relays.hosts.iter().position(|host| *host == node::current()) else { return tasks };
    for port in [9092, LOGIN_PORT] {
        tasks.spawn("relay", Relays::clone(&relays).listen(SocketAddr::from((source_ip(index), port))));
    }
    tasks
}

impl Relays {
    async fn listen(self, broker: SocketAddr) {
        let address = SocketAddr::new(broker.ip(), broker.port() + PORT_SHIFT);
        let listener = Listener::bind(address).await.expect("only the relay uses this port");
        let mut connections = FuturesUnordered::new();
        let mut has_failed = false;
        loop {
            let accept = async {
                if has_failed {
                    clock::idle_for(ACCEPT_PAUSE).await;
                }
                listener.accept().await
            };
            let serve = async {
                while connections.next().await.is_some() {}
                std::future::pending().await
            };
            let accepted = norn_env::select! {
                accepted = accept => accepted,
                never = serve => never,
            };
            has_failed = accepted.is_err();
            if let Ok((mirror, _)) = accepted {
                connections.push(self.serve(mirror, broker));
            }
        }
    }

    /// Relays one connection until either side ends it.
    async fn serve(&self, mirror: net::Stream, broker: SocketAddr) {
        let Ok(broker) = net::Stream::connect(broker, clock::now() + CONNECT_TIMEOUT).await else { return };
        let (from_mirror, to_mirror) = mirror.split();
        let (from_broker, to_broker) = broker.split();
        let unanswered = Mutex::new(BTreeMap::<i32, RequestInfo>::new());

        let requests = forward(from_mirror, to_broker, |request| {
            let mut header = request.clone();
            let requested = RequestInfo { key: header.get_i16(), version: header.get_i16() };
            unanswered.lock().insert(header.get_i32(), requested);
            request
        });
        let responses = forward(from_broker, to_mirror, |response| {
            let requested = unanswered.lock().remove(&response.clone().get_i32());
            requested.and_then(|requested| self.rewrite(&requested, response.clone())).unwrap_or(response)
        });
        norn_env::select! {
            () = requests => {},
            () = responses => {},
        }
    }

    /// Returns `None` for a response that passes unchanged.
    fn rewrite(&self, requested: &RequestInfo, frame: Bytes) -> Option<Bytes> {
        match ApiKey::try_from(requested.key).ok()? {
            ApiKey::ApiVersions if self.dialect == Dialect::OldKafka => {
                edited::<ApiVersionsResponse>(frame, requested.version, lower_versions)
            }
            ApiKey::Metadata => edited(frame, requested.version, |response: &mut MetadataResponse| {
                for broker in &mut response.brokers {
                    broker.port += i32::from(PORT_SHIFT);
                }
            }),
            ApiKey::Fetch => edited(frame, requested.version, |response: &mut FetchResponse| {
                for data in response.responses.iter_mut().flat_map(|topic| &mut topic.partitions) {
                    let percent = if self.rng.chance(TRUNCATES) { self.rng.below(100) } else { 100 };
                    rewrite_records(data, percent as usize);
                }
            }),
            _ => None,
        }
    }
}

fn edited<R: Decodable + Encodable + HeaderVersion>(
    mut frame: Bytes,
    version: i16,
    edit: impl FnOnce(&mut R),
) -> Option<Bytes> {
    let header = ResponseHeader::decode(&mut frame, R::header_version(version)).ok()?;
    let mut response = R::decode(&mut frame, version).ok()?;
    edit(&mut response);

    let mut encoded = BytesMut::new();
    header.encode(&mut encoded, R::header_version(version)).expect("the header was decoded in this version");
    response.encode(&mut encoded, version).expect("the response was decoded in this version");
    Some(encoded.freeze())
}

/// Passes each frame through `change`, without its length, until the connection ends.
async fn forward(mut from: ReadHalf, mut to: WriteHalf, change: impl Fn(Bytes) -> Bytes) {
    let mut received = BytesMut::new();
    while from.read_buf(&mut received).await.is_ok_and(|count| count > 0) {
        while let Some(frame) = take_frame(&mut received) {
            let frame = change(frame);
            let length = Bytes::copy_from_slice(&(frame.len() as u32).to_be_bytes());
            if to.write_all(&mut VecDeque::from([length, frame])).await.is_err() {
                return;
            }
        }
    }
}

fn take_frame(received: &mut BytesMut) -> Option<Bytes> {
    let end = 4 + u32::from_be_bytes(*received.first_chunk()?) as usize;
    (received.len() >= end).then(|| received.split_to(end).freeze().slice(4..))
}
