//! One stream to one broker, with or without TLS. It sends one request at a time, in the newest version that both sides support.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;

use bytes::Bytes;
use kafka_protocol::messages::{ApiVersionsRequest, FetchRequest, FetchResponse};
use kafka_protocol::protocol::Request;
use norn_env::budget::{Budget, Permit};
use norn_env::clock::{self, Duration};
use norn_env::net::{self, ReadHalf, Stream, WriteHalf};
use norn_env::task;
use norn_env::tls::{ClientTls, HandshakeError};
use norn_protocol::client::{decode_checked, decode_response, encode_request};
use norn_protocol::frame::{FrameError, FrameReader};
use norn_protocol::{ApiKey, ErrorCode, StrBytes, private, versions};

use super::connector::Connector;
use super::deadline::response_timeout;
use super::error::ClientError;

/// How long it may take to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The extra time to wait for a response after its timeout. A process that was suspended sees its timers fire before it polls its
/// sockets.
const RESPONSE_GRACE: Duration = Duration::from_millis(250);
/// The maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// The response size limit for clients inside a node, except for Fetch. It fits the metadata of a few hundred thousand
/// partitions.
const CHECKED_RESPONSE_BYTES_MAX: usize = 32 << 20;
/// The length above which a response is decoded without blocking other tasks.
const LONG_BYTES: usize = 256 << 10;
/// The first versions of Fetch that are fenced by a leader epoch, and that name topics by id.
const FETCH_WITH_EPOCHS: i16 = 9;
const FETCH_BY_ID: i16 = 13;
/// The version caps for APIs whose later versions name topics by id, or use a different transaction protocol.
const VERSIONS_MAX: [(ApiKey, i16); 6] = [
    (ApiKey::Produce, 11),
    (ApiKey::Fetch, 12),
    (ApiKey::OffsetCommit, 9),
    (ApiKey::OffsetFetch, 9),
    (ApiKey::AddPartitionsToTxn, 3),
    (ApiKey::EndTxn, 4),
];
/// The first bytes of a TLS alert, with which a TLS listener answers plaintext.
const TLS_ALERT: usize = 0x1503;

const NEEDS_TLS: &str =
    "its listener expects TLS: pass --command-config with security.protocol=SSL or SASL_SSL";
const MAY_NEED_TLS: &str = "is it the PLAINTEXT listener of a Kafka broker? For a listener with TLS, pass --command-config with \
                            security.protocol=SSL or SASL_SSL";
const MAY_LACK_TLS: &str = "if its listener has no TLS, set security.protocol=PLAINTEXT or SASL_PLAINTEXT. If it has TLS, it may \
     require a client certificate in ssl.keystore.location, or not trust this client's certificate; the \
     broker's log says why";

/// An open stream. The broker's supported versions are known.
pub(super) struct Channel {
    pub address: String,
    connector: Connector,
    reader: ReadHalf,
    writer: WriteHalf,
    frames: FrameReader,
    correlation: i32,
    /// The broker's lowest and highest version of each API, by API key.
    supported: BTreeMap<i16, (i16, i16)>,
    /// The likely cause if the broker closes the connection instead of answering the next request.
    pub advice: Option<&'static str>,
    /// A request has failed or was cancelled, so the next bytes may belong to its response.
    pub is_broken: bool,
}

impl Channel {
    /// Connects to `host:port` and requests the supported versions.
    pub async fn open(address: &str, connector: &Connector) -> Result<Channel, ClientError> {
        let mut stream = connect(address).await?;
        let tls = connector.tls();
        if let Some(tls) = tls {
            stream = start_tls(stream, tls, address).await?;
        }

        let (reader, writer) = stream.split();
        let mut channel = Channel {
            address: address.to_owned(),
            connector: connector.clone(),
            reader,
            writer,
            frames: FrameReader::new(RESPONSE_BYTES_MAX),
            correlation: 0,
            supported: BTreeMap::new(),
            advice: Some(if tls.is_some() { MAY_LACK_TLS } else { MAY_NEED_TLS }),
            is_broken: false,
        };
        channel.negotiate().await?;
        Ok(channel)
    }

    /// The version in which requests of type `R` are sent.
    pub fn version_of<R: Request>(&self) -> Result<i16, ClientError> {
        let api = api_of::<R>();
        let limit =
            VERSIONS_MAX.iter().find(|(limited, _)| *limited == api).map_or(i16::MAX, |(_, max)| *max);
        let both = versions::range(api).zip(self.supported.get(&R::KEY)).map(|(ours, (min, max))| {
            let version = ours.max.min(*max).min(limit);
            (version, version >= ours.codec_min.max(*min))
        });
        match both {
            Some((version, true)) => Ok(version),
            _ => Err(ClientError::Unsupported { address: self.address.clone(), api }),
        }
    }

    /// Sends a request in the newest version that both sides support, and waits for its response.
    pub async fn call<R: Request>(
        &mut self,
        request: &R,
        timeout: Duration,
    ) -> Result<R::Response, ClientError> {
        let version = self.version_of::<R>()?;
        let (frame, _) = self.exchange(version, request, timeout, None).await?;
        self.decode::<R>(version, frame)
    }

    /// Sends a Fetch that has both the names and the ids of its topics. The permit is for the length of the response.
    pub async fn fetch(
        &mut self,
        request: &FetchRequest,
        budget: &Budget,
    ) -> Result<(FetchResponse, Permit), ClientError> {
        let has_ids = request.topics.iter().all(|topic| !topic.topic_id.is_nil());
        let version = match self.supported.get(&FetchRequest::KEY) {
            Some((min, max)) if has_ids && (*min..=*max).contains(&FETCH_BY_ID) => FETCH_BY_ID,
            _ => self.version_of::<FetchRequest>()?,
        };
        if version < FETCH_WITH_EPOCHS && names_epochs(request) {
            return Err(ClientError::Unsupported { address: self.address.clone(), api: ApiKey::Fetch });
        }
        let (frame, permit) = self.exchange(version, request, response_timeout(), Some(budget)).await?;
        let permit = permit.expect("an exchange with a budget takes a permit");
        Ok((self.decode::<FetchRequest>(version, frame)?, permit))
    }

    /// Sends a request of Norn's private API, and returns the body of its response. The caller limits the time.
    pub async fn call_private(&mut self, body: &[u8]) -> Result<Bytes, ClientError> {
        self.correlation = self.correlation.wrapping_add(1);
        let (frame, _) = self.round_trip(private::encode_request(self.correlation, body), None).await?;
        match private::parse_response(&frame).unwrap_or((-1, Bytes::new())) {
            (received, body) if received == self.correlation => Ok(body),
            (received, _) => Err(ClientError::OutOfOrder {
                address: self.address.clone(),
                received,
                expected: self.correlation,
            }),
        }
    }

    async fn negotiate(&mut self) -> Result<(), ClientError> {
        const NEWEST: i16 = 3;
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("norn"))
            .with_client_software_version(StrBytes::from_static_str(env!("CARGO_PKG_VERSION")));
        let (frame, _) = self.exchange(NEWEST, &request, response_timeout(), None).await?;
        // A broker that does not support the version responds in version 0, with an error code in the first field (KIP-511).
        let code = frame.get(4..6).map(|code| i16::from_be_bytes([code[0], code[1]]));
        let version = if code == Some(ErrorCode::UnsupportedVersion.code()) { 0 } else { NEWEST };
        let mut response = self.decode::<ApiVersionsRequest>(version, frame)?;
        if version == 0 && response.api_keys.is_empty() {
            let (frame, _) =
                self.exchange(0, &ApiVersionsRequest::default(), response_timeout(), None).await?;
            response = self.decode::<ApiVersionsRequest>(0, frame)?;
        }
        if response.api_keys.is_empty() {
            ClientError::check(
                || format!("{} rejected the ApiVersions request", self.address),
                response.error_code,
                None,
            )?;
        }
        self.supported =
            response.api_keys.iter().map(|api| (api.api_key, (api.min_version, api.max_version))).collect();
        Ok(())
    }

    /// Sends a request, and receives the frame of its response.
    async fn exchange<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        timeout: Duration,
        budget: Option<&Budget>,
    ) -> Result<(Bytes, Option<Permit>), ClientError> {
        self.correlation = self.correlation.wrapping_add(1);
        let bytes = encode_request(self.correlation, version, Some(&self.connector.client_id), request)?;
        let responded = with_grace(timeout, self.round_trip(bytes, budget)).await;
        match responded {
            Some(frame) => frame,
            None => Err(ClientError::Silent {
                address: self.address.clone(),
                to: format!("{:?}", api_of::<R>()),
                waited: timeout,
            }),
        }
    }

    /// Sends a request and reads its response. With a budget, a long response is only read under a permit for it.
    async fn round_trip(
        &mut self,
        request: Bytes,
        budget: Option<&Budget>,
    ) -> Result<(Bytes, Option<Permit>), ClientError> {
        self.frames.set_max(match budget {
            Some(budget) => budget.limit() as usize,
            None if self.connector.checks_responses => CHECKED_RESPONSE_BYTES_MAX,
            None => RESPONSE_BYTES_MAX,
        });
        let mut permit = None;
        self.is_broken = true;
        self.writer
            .write_all(&mut VecDeque::from([request]))
            .await
            .map_err(|error| self.ended(Some(error)))?;
        loop {
            match self.frames.next() {
                Ok(Some(frame)) => {
                    self.is_broken = false;
                    self.advice = None;
                    if let (None, Some(budget)) = (&permit, budget) {
                        permit = Some(budget.acquire(frame.len()).await);
                    }
                    return Ok((frame, permit));
                }
                Ok(None) => {}
                Err(FrameError::TooLarge { size, .. }) if size >> 16 == TLS_ALERT => {
                    return Err(ClientError::NotAdmitted {
                        address: self.address.clone(),
                        advice: NEEDS_TLS,
                    });
                }
                Err(source) => return Err(ClientError::Frame { address: self.address.clone(), source }),
            }
            if let (None, Some(budget), Some(len)) = (&permit, budget, self.frames.large_len()) {
                permit = Some(budget.acquire(len).await);
            }
            match self.reader.read_buf(self.frames.buf()).await {
                Ok(0) => return Err(self.ended(None)),
                Ok(_) => {}
                Err(error) => return Err(self.ended(Some(error))),
            }
        }
    }

    /// The error for a stream that has ended.
    fn ended(&self, error: Option<io::Error>) -> ClientError {
        let address = self.address.clone();
        match (error, self.advice) {
            (Some(source), _) if is_of_tls(&source) => ClientError::Tls { address, source },
            (_, Some(advice)) => ClientError::NotAdmitted { address, advice },
            (Some(source), None) => ClientError::Lost { address, source },
            (None, None) => ClientError::Closed { address },
        }
    }

    fn decode<R: Request>(&self, version: i16, frame: Bytes) -> Result<R::Response, ClientError> {
        let decoded = if self.connector.checks_responses {
            task::compute(frame.len() > LONG_BYTES, || decode_checked::<R>(version, frame))
        } else {
            decode_response::<R>(version, frame)
        };
        let (correlation, response) = decoded.map_err(|source| ClientError::Response {
            address: self.address.clone(),
            api: api_of::<R>(),
            source,
        })?;
        if correlation == self.correlation {
            Ok(response)
        } else {
            Err(ClientError::OutOfOrder {
                address: self.address.clone(),
                received: correlation,
                expected: self.correlation,
            })
        }
    }
}

fn names_epochs(request: &FetchRequest) -> bool {
    let mut partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    partitions.any(|partition| partition.current_leader_epoch >= 0)
}

fn api_of<R: Request>() -> ApiKey {
    ApiKey::try_from(R::KEY).expect("every request type has a key")
}

/// Awaits a response for `timeout`, and then for `RESPONSE_GRACE`.
async fn with_grace<F: Future>(timeout: Duration, response: F) -> Option<F::Output> {
    let mut response = pin!(response);
    if let Ok(output) = clock::timeout_at(clock::now() + timeout, response.as_mut()).await {
        return Some(output);
    }
    // The grace period extends the wait that has just expired, so the simulator must not report it as a separate stall masked by
    // a timeout.
    clock::wait_until(clock::now() + RESPONSE_GRACE, response).await.ok()
}

async fn start_tls(stream: Stream, tls: &ClientTls, address: &str) -> Result<Stream, ClientError> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    let waited = response_timeout();
    let started = clock::timeout_at(clock::now() + waited, stream.connect_tls(tls, host)).await;
    let address = address.to_owned();
    match started {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(source)) if is_of_tls(&source) => Err(ClientError::Tls { address, source }),
        Ok(Err(_)) => Err(ClientError::NotAdmitted { address, advice: MAY_LACK_TLS }),
        Err(_) => Err(ClientError::Silent { address, to: "the TLS handshake".to_owned(), waited }),
    }
}

/// Returns whether the error is a TLS failure with a specific cause. A broker that just closes the connection may be shutting
/// down.
fn is_of_tls(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
        && !matches!(HandshakeError::of(error), Some(HandshakeError::Abandoned))
}

/// Connects to whichever address of `host:port` accepts first.
async fn connect(address: &str) -> Result<Stream, ClientError> {
    let deadline = || clock::now() + CONNECT_TIMEOUT.min(response_timeout());
    let failed = |source| ClientError::Connect { address: address.to_owned(), source };
    if let Ok(numeric) = address.parse::<SocketAddr>() {
        return Stream::connect(numeric, deadline()).await.map_err(failed);
    }
    let malformed = || ClientError::Address { address: address.to_owned() };
    let (host, port) = address.rsplit_once(':').ok_or_else(malformed)?;
    let port: u16 = port.parse().map_err(|_| malformed())?;
    let resolved = net::look_up(host, clock::now() + response_timeout()).await;
    resolved.map_err(|source| ClientError::Resolve { host: host.to_owned(), source })?;
    Stream::connect_to(host, port, deadline()).await.map_err(failed)
}
