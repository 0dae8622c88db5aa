//! A connection with pipelined requests. Responses are expected in the order of the requests.

mod duplicates;
mod io;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::marker::PhantomData;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use kafka_protocol::protocol::{Message, Request, StrBytes};
use norn_env::clock::{self, Instant};
use norn_env::sync::{Mutex, MutexGuard};
use norn_env::task;
use tokio::sync::{mpsc, oneshot};

use self::duplicates::Tracked;
use super::first_error::{codes, first_error};
use super::identity::Identity;
use super::misbehaving::{Link, Original, Sent};
use super::response::SentRequest;
use super::sasl::Session;
use super::wire::{decode_response, encode_request};
use super::{Access, BareConnection, CallError, allowance, needs};
use crate::check::{Event, Route, Span, Subject};

/// The log target for completed requests.
pub const REQUESTS: &str = "norn_sim::request";
/// The most requests waiting to be written.
const QUEUE: usize = 16;
/// A version that no broker supports yet.
const VERSION_OF_THE_FUTURE: i16 = 99;

/// A connection with negotiated versions. Dropping it closes it.
pub struct Connection {
    who: Identity,
    broker: usize,
    ip: IpAddr,
    local: SocketAddr,
    opened: Duration,
    versions: BTreeMap<i16, (i16, i16)>,
    outgoing: mpsc::Sender<Outgoing>,
    waiting: Arc<Mutex<Waiting>>,
    io: Mutex<Option<task::Handle<()>>>,
}

struct Outgoing {
    bytes: Bytes,
    reply: Option<Reply>,
}

struct Reply {
    correlation: i32,
    key: i16,
    version: i16,
    sent: Duration,
    /// How long the broker may delay the response on purpose, if that is known.
    allowed: Option<Duration>,
    route: Arc<Route>,
    to: oneshot::Sender<Bytes>,
}

#[derive(Default)]
struct Waiting {
    reads_slowly: bool,
    replies: VecDeque<Reply>,
    next_correlation: i32,
    /// When the last response arrived. The broker starts on the next request at that time.
    answered: Duration,
    /// When the last answered request was sent, or when the connection attempt began. The broker was certainly alive after this
    /// time. The arrival of a response proves less, since it may come long after the broker's process has ended.
    known_open: Duration,
    sent_unanswered: bool,
    fetched: BTreeSet<Subject>,
    /// The dependencies of all requests since the connection was last idle.
    queued: BTreeSet<Subject>,
    /// The number of requests since the connection was last idle, by API key.
    counts: BTreeMap<i16, usize>,
    closed: bool,
    has_lost_response: bool,
}

impl Connection {
    /// Connects, logs in, and sends an ApiVersions request of `version`. An unknown version tests KIP-511.
    pub async fn open(
        addr: SocketAddr,
        broker: usize,
        who: &Identity,
        version: i16,
    ) -> Result<Self, CallError> {
        let known_open = who.history.now();
        let (bare, local, session) = enter(addr, broker, who).await?;
        let (outgoing, queue) = mpsc::channel(QUEUE);
        let waiting =
            Arc::new(Mutex::new(Waiting { answered: who.history.now(), known_open, ..Waiting::default() }));
        let io = io::run(bare, session, queue, waiting.clone(), who.clone(), broker);
        let io = task::spawn(format!("connection of {}", who.name), io);
        let opened = who.history.now();
        let io = Mutex::new(Some(io));
        let mut connection = Self {
            who: who.clone(),
            broker,
            ip: addr.ip(),
            local,
            opened,
            versions: BTreeMap::new(),
            outgoing,
            waiting,
            io,
        };
        let response = connection.ask_versions(version).await?;
        let served = response.api_keys.iter().map(|api| (api.api_key, (api.min_version, api.max_version)));
        connection.versions = served.collect();
        Ok(connection)
    }

    async fn ask_versions(&self, version: i16) -> Result<ApiVersionsResponse, CallError> {
        let request = ApiVersionsRequest::default()
            .with_client_software_name(StrBytes::from_static_str("norn-sim"))
            .with_client_software_version(StrBytes::from_static_str("1"));
        let deadline = clock::now() + self.who.request_timeout;
        if version <= ApiVersionsRequest::VERSIONS.max {
            let pending = self.send_at(version, &request).await?;
            return pending.response(deadline).await.map(|(response, _)| response);
        }

        let frame = move |correlation| {
            let mut frame = BytesMut::new();
            frame.put_i32(11);
            frame.put_i16(ApiKey::ApiVersions as i16);
            frame.put_i16(VERSION_OF_THE_FUTURE);
            frame.put_i32(correlation);
            frame.put_i16(-1);
            frame.put_u8(0);
            Ok(frame.freeze())
        };

        // The response to an unknown version is of version 0. Kafka lists only the versions of ApiVersions in it, so the client asks again.
        let pending: Pending<'_, ApiVersionsRequest> = self.enqueue(0, &request, frame).await?;
        let (response, _) = pending.response(deadline).await?;
        match response.error_code {
            35 => Box::pin(self.ask_versions(0)).await,
            other => Err(self.malformed(format!("ApiVersions 99 was answered with error {other}"))),
        }
    }

    /// The index of the broker.
    pub fn broker(&self) -> usize {
        self.broker
    }

    /// When the connection was opened.
    pub fn opened(&self) -> Duration {
        self.opened
    }

    /// Whether requests can still be sent.
    pub fn is_open(&self) -> bool {
        !self.waiting().closed
    }

    /// Whether the client closed the connection in order to drop a response. The request has succeeded, so it cannot arrive late.
    pub(crate) fn has_lost_response(&self) -> bool {
        self.waiting().has_lost_response
    }

    /// Returns the range of an API's versions that both sides support, starting no lower than `floor`.
    pub fn versions<R: Request>(&self, floor: i16) -> Option<(i16, i16)> {
        let (min, max) = *self.versions.get(&R::KEY)?;
        let ours = R::VERSIONS.intersect(&R::Response::VERSIONS);
        let min = min.max(ours.min).max(floor);
        let max = max.min(ours.max);
        (min <= max).then_some((min, max))
    }

    /// Sends a request. The caller can await its response later.
    pub async fn send_at<R: Request + 'static>(
        &self,
        version: i16,
        request: &R,
    ) -> Result<Pending<'_, R>, CallError> {
        self.enqueue(version, request, |correlation| self.encode(correlation, version, request)).await
    }

    /// Sends a request without a response (Produce with acks=0).
    pub async fn send_unanswered<R: Request>(&self, version: i16, request: &R) -> Result<(), CallError> {
        let bytes = self.encode(self.next_correlation(), version, request)?;
        self.waiting().sent_unanswered = true;
        self.push(Outgoing { bytes, reply: None }).await
    }

    fn encode<R: Request>(&self, correlation: i32, version: i16, request: &R) -> Result<Bytes, CallError> {
        encode_request(correlation, version, &self.who.name, request)
            .map_err(|error| self.malformed(format!("the test client cannot encode its request: {error}")))
    }

    async fn enqueue<R: Request + 'static>(
        &self,
        version: i16,
        request: &R,
        encode: impl FnOnce(i32) -> Result<Bytes, CallError>,
    ) -> Result<Pending<'_, R>, CallError> {
        let correlation = self.next_correlation();
        let bytes = encode(correlation)?;
        let pipelined = self.waiting().count_request(R::KEY, self.outgoing.capacity() == QUEUE);
        let requested = SentRequest {
            broker: self.ip,
            client: self.local,
            sent: clock::now(),
            pipelined,
            frame: bytes.clone(),
        };
        let (to, reply) = oneshot::channel();
        let sent = self.who.history.now();
        let mut needs = needs::for_request(R::KEY, request);
        if needs::has_session(R::KEY) {
            needs = needs::for_session(&mut self.waiting().fetched, needs);
        }

        let route = Arc::new(Route { broker: Some(self.broker), needs });
        let allowed = allowance::for_request(request);
        let mut tracked = None;
        if self.who.misbehaving.is_some() && R::KEY != ApiKey::ApiVersions as i16 {
            let link = Link { broker: self.broker, opened: self.opened };
            let bytes = bytes.clone();
            let copy = Sent {
                key: R::KEY,
                version,
                correlation,
                bytes,
                allowed,
                route: route.clone(),
                link,
                at: sent,
            };
            let original = Original::new(copy, request);
            // The boxes keep the futures of all requests small.
            tracked = Some(Box::new(Box::pin(Tracked::begin(self, original)).await?));
        }

        self.waiting().note_queued(&route.needs, self.outgoing.capacity() == QUEUE);
        let expected = Reply { correlation, key: R::KEY, version, sent, allowed, route: route.clone(), to };
        self.push(Outgoing { bytes, reply: Some(expected) }).await?;
        Ok(Pending {
            connection: self,
            version,
            sent,
            route,
            reply,
            requested,
            tracked,
            request: PhantomData,
        })
    }

    /// Queues a request. Closes the connection if the queue stays full until the request timeout.
    async fn push(&self, outgoing: Outgoing) -> Result<(), CallError> {
        let deadline = clock::now() + self.who.request_timeout;
        let queuing = clock::timeout_at(deadline, self.outgoing.send(outgoing));
        match task::wait(|| "space in the queue of its connection".into(), queuing).await {
            Ok(sent) => sent.map_err(|_| CallError::Lost),
            Err(_) => {
                self.close();
                Err(CallError::TimedOut)
            }
        }
    }

    fn next_correlation(&self) -> i32 {
        self.waiting().next_correlation()
    }

    /// Reads one byte per second from now on.
    pub fn read_slowly(&self) {
        self.waiting().reads_slowly = true;
    }

    /// Closes the connection. In-flight requests get no response.
    pub fn close(&self) {
        self.io.lock().take();
        self.waiting().close();
    }

    fn malformed(&self, detail: String) -> CallError {
        self.who.note_malformed(&detail);
        self.close();
        CallError::Malformed(detail)
    }

    fn waiting(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock()
    }
}

impl Waiting {
    fn next_correlation(&mut self) -> i32 {
        self.next_correlation += 1;
        self.next_correlation
    }

    /// Returns how many requests of this API precede the new one since the connection was last idle.
    fn count_request(&mut self, key: i16, is_all_sent: bool) -> usize {
        if is_all_sent && self.replies.is_empty() {
            self.counts.clear();
        }
        let count = self.counts.entry(key).or_default();
        *count += 1;
        *count - 1
    }

    fn note_queued(&mut self, needs: &[Subject], is_all_sent: bool) {
        if is_all_sent && self.replies.is_empty() {
            self.queued.clear();
        }
        self.queued.extend(needs.iter().cloned());
        // The client cannot tell when the broker has finished a request that gets no response.
        if self.sent_unanswered {
            self.queued.insert(Subject::Cluster);
        }
    }

    fn close(&mut self) {
        self.closed = true;
        self.replies.clear();
    }
}

/// Connects, and logs in if the listener needs that.
async fn enter(
    addr: SocketAddr,
    broker: usize,
    who: &Identity,
) -> Result<(BareConnection, SocketAddr, Option<Session>), CallError> {
    let access = Access::of(addr);
    let began = who.history.now();
    let stream = access.connect(clock::now() + who.request_timeout).await.map_err(|_| CallError::Lost)?;
    let local = stream.local_addr();
    let mut bare = BareConnection::new(stream);
    let Some(login) = who.own_login.clone().or(access.login) else {
        // A client that has moved to the secured listener meanwhile keeps no connection to the old one.
        let has_moved = access.tls.is_none() && Access::of(addr).login.is_some();
        return if has_moved { Err(CallError::Lost) } else { Ok((bare, local, None)) };
    };
    let exchange = clock::timeout_at(clock::now() + who.request_timeout, bare.log_in(login.clone()));
    let ended = task::wait(|| "its login".into(), exchange).await.unwrap_or(Err(CallError::TimedOut));
    let session =
        ended.inspect_err(|error| who.note_failed(&login, broker, error, who.history.since(began)))?;
    Ok((bare, local, Some(session)))
}

/// The name of an API and a version, for reports.
fn name(key: i16, version: i16) -> String {
    let key = ApiKey::try_from(key).map_or("?".to_owned(), |key| format!("{key:?}"));
    format!("{key} v{version}")
}

/// A request in flight.
pub struct Pending<'a, R> {
    connection: &'a Connection,
    version: i16,
    sent: Duration,
    route: Arc<Route>,
    reply: oneshot::Receiver<Bytes>,
    requested: SentRequest,
    tracked: Option<Box<Tracked>>,
    request: PhantomData<R>,
}

impl<R: Request<Response: 'static>> Pending<'_, R> {
    /// Waits for the response. Closes the connection after `deadline`.
    pub async fn response(self, deadline: Instant) -> Result<(R::Response, Span), CallError> {
        let who = &self.connection.who;
        let what = || name(R::KEY, self.version);
        let node = || vec![self.connection.broker as i32 + 1];
        let reply = task::wait(what, clock::timeout_at(deadline, self.reply)).on_nodes(node).await;
        let span = who.history.since(self.sent);
        let ended = || match &reply {
            Ok(Ok(frame)) => first_error(R::KEY, self.version, frame).unwrap_or_default(),
            Ok(Err(_)) => "the connection was lost".to_owned(),
            Err(_) => "timed out".to_owned(),
        };
        let took_us = (span.done - span.sent).as_micros() as u64;
        tracing::trace!(target: REQUESTS, api = what(), took_us, ended = ended(), broker = self.connection.broker + 1);

        let frame = match reply {
            Ok(Ok(frame)) => frame,
            Ok(Err(_)) => return Err(CallError::Lost),
            Err(_) => {
                let client = who.client;
                let opened = self.connection.opened;
                // The request may have waited behind the other requests of its connection.
                let mut route = Route::clone(&self.route);
                route.needs.extend(self.connection.waiting().queued.iter().cloned());
                who.history.record(Event::TimedOut { client, what: what(), opened, span, route });
                self.connection.close();
                return Err(CallError::TimedOut);
            }
        };
        who.history.note_response(who.client, R::KEY, self.version, frame.clone());

        let response = decode_response::<R>(self.version, frame.clone())
            .map_err(|error| self.connection.malformed(format!("{}: {error}", what())))?;
        self.requested.show_response(R::KEY, self.version, &response);
        note_errors(who, R::KEY, self.version, &frame, &response, &self.route, span);
        if let Some(tracked) = self.tracked {
            tracked.end(self.connection, &frame)?;
        }
        Ok((response, span))
    }
}

/// Records the errors in a response. Skips Metadata, which returns errors for topics that do not exist yet.
fn note_errors(
    who: &Identity,
    key: i16,
    version: i16,
    frame: &Bytes,
    response: &dyn Any,
    route: &Route,
    span: Span,
) {
    let api = ApiKey::try_from(key).ok().filter(|api| who.expects_success && *api != ApiKey::Metadata);
    let mut errors = api.and_then(|api| codes(api, version, frame)).unwrap_or_default();
    errors.retain(|error| *error != 0);
    errors.dedup();
    for error in errors {
        let mut routes: Vec<_> = needs::for_error(response, error)
            .into_iter()
            .map(|partition| needs::narrowed(route, partition))
            .collect();
        if routes.is_empty() {
            routes.push(route.clone());
        }
        for route in routes {
            let what = name(key, version);
            who.history.record(Event::Errored { client: who.client, what, error, span, route });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_of_one_api_count_as_pipelined_until_none_is_in_flight() {
        let mut waiting = Waiting::default();
        assert_eq!(waiting.count_request(42, true), 0);
        assert_eq!(waiting.count_request(11, false), 0);
        assert_eq!(waiting.count_request(42, false), 1);
        assert_eq!(waiting.count_request(42, true), 0);
    }
}
