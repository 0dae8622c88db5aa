//! Relays a client's connection. Requests and responses flow independently, and a queue pairs them, since a node responds in order.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use norn_env::clock::{self, Duration, Instant};
use norn_env::net::{Stream, WriteHalf};
use norn_env::select;
use norn_protocol::request::RequestHead;
use tokio::sync::mpsc;

use super::frames::{self, Frames};
use super::gaps::Gaps;
use super::responses::{self, Format, Kept};
use super::{requests, CONNECT_TIMEOUT, RETRY_PAUSE};
use crate::dev::faults::{Api, Board, Kind, Moment, Sighting, State, Verdict};
use crate::dev::report::{Pending, Recorder};

/// With this number of unanswered requests, the relay stops reading from the client.
const IN_FLIGHT_MAX: usize = 256;
/// How long a message waits for all its faults to strike. Clients' default timeouts are longer.
const HOLD_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the responses may take after the last request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may take to close its side.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Keeps a consumer whose records are withheld from fetching in a busy loop.
const EMPTY_FETCH_DELAY: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct ClientRelay {
    pub node: i32,
    /// The node's own port.
    pub address: SocketAddr,
    pub board: Board,
    pub recorder: Recorder,
}

/// A request that awaits its response.
struct Exchange {
    pending: Pending,
    received_at: Instant,
    sighting: Sighting,
    format: Option<Format>,
    /// The relay's own response to a request that the node does not get.
    rejection: Option<Bytes>,
}

/// A response after the faults have been applied to it.
struct Delivery {
    frame: Bytes,
    is_lost: bool,
    /// How long the connection is muted after the response (KIP-219).
    throttle: Option<Duration>,
}

impl ClientRelay {
    pub async fn serve(self, client: Stream) {
        let Some(node) = self.connect().await else { return };
        let (from_client, to_client) = client.split();
        let mut from_client = Frames::new(from_client);
        self.relay(&mut from_client, to_client, node).await;

        // Closing a socket with unread bytes resets it, which could discard responses that count as delivered.
        let deadline = clock::now() + LINGER_TIMEOUT;
        while clock::now() < deadline {
            let Ok(Some(frame)) = clock::wait_until(deadline, from_client.read()).await else { break };
            let _unanswered = self.recorder.request(&frame);
        }
    }

    /// Waits for a node that is starting. Some clients take a connection that closes at once for the sign of an old broker.
    async fn connect(&self) -> Option<Stream> {
        let deadline = clock::now() + CONNECT_TIMEOUT;
        while clock::now() < deadline && self.board.read(|schedule| schedule.stopped_node != Some(self.node))
        {
            if let Ok(stream) = Stream::connect(self.address, deadline).await {
                return Some(stream);
            }
            clock::sleep(RETRY_PAUSE).await;
        }
        None
    }

    async fn relay(&self, from_client: &mut Frames, to_client: WriteHalf, node: Stream) {
        let (from_node, to_node) = node.split();
        let (queue, exchanges) = mpsc::channel(IN_FLIGHT_MAX);
        let has_client_left = AtomicBool::new(false);
        let mut responding =
            pin!(self.relay_responses(Frames::new(from_node), to_client, exchanges, &has_client_left));
        select! {
            () = &mut responding => return,
            () = self.relay_requests(from_client, to_node, queue, &has_client_left) => {}
        }
        let _either = clock::wait_until(clock::now() + DRAIN_TIMEOUT, responding).await;
    }

    async fn relay_requests(
        &self,
        from_client: &mut Frames,
        mut to_node: WriteHalf,
        queue: mpsc::Sender<Exchange>,
        has_client_left: &AtomicBool,
    ) {
        let mut gaps = Gaps::default();
        while let Some(frame) = from_client.read().await {
            let pending = self.recorder.request(&frame);
            // The queue closes when a response is lost.
            let Ok(slot) = queue.reserve().await else { return };
            let exchange = self.admit(&frame, pending, &mut gaps).await;
            let is_for_node = exchange.rejection.is_none();
            if exchange.sighting.acks() != Some(0) {
                slot.send(exchange);
            }
            if is_for_node && frames::write(&mut to_node, frame).await.is_err() {
                return;
            }
        }
        has_client_left.store(true, Ordering::Relaxed);
    }

    async fn admit(&self, frame: &Bytes, pending: Pending, gaps: &mut Gaps) -> Exchange {
        let received_at = clock::now();
        let mut exchange =
            Exchange { pending, received_at, sighting: Sighting::default(), format: None, rejection: None };
        let Ok(head) = RequestHead::parse(frame.clone()) else { return exchange };
        let Some(sighting) = requests::sighting(self.node, &head) else { return exchange };

        if self.board.read(|schedule| schedule.defers(&sighting)) {
            self.board.wait(HOLD_TIMEOUT, |schedule| !schedule.defers(&sighting)).await;
        }
        self.observe(&sighting, Moment::Request, received_at + HOLD_TIMEOUT).await;
        if sighting.api == Some(Api::Produce) {
            let of_fault = self.board.read(|schedule| schedule.rejection(&sighting));
            let rejection = gaps.rejection(&head, of_fault);
            exchange.rejection = rejection.and_then(|rejection| responses::rejected(&head, rejection));
        }
        exchange.format = Format::of(&head);
        exchange.sighting = sighting;
        exchange
    }

    /// Counts a message, and waits for the faults that must strike before it passes.
    async fn observe(&self, sighting: &Sighting, moment: Moment, deadline: Instant) -> Verdict {
        let verdict = self.board.observe(sighting, moment);
        for &id in &verdict.awaited {
            let struck = self.board.until(move |schedule| schedule.fault(id).state >= State::Struck);
            let _either = clock::wait_until(deadline, struck).await;
        }
        verdict
    }

    async fn relay_responses(
        &self,
        mut from_node: Frames,
        mut to_client: WriteHalf,
        mut exchanges: mpsc::Receiver<Exchange>,
        has_client_left: &AtomicBool,
    ) {
        while let Some((exchange, frame)) = next_response(&mut from_node, &mut exchanges).await {
            let Exchange { pending, received_at, sighting, format, .. } = exchange;
            let delivery = self.apply_faults(&sighting, format, frame).await;
            if let Some(delay) = self.board.read(|schedule| schedule.delay(Kind::SlowResponses, self.node)) {
                self.delay(Kind::SlowResponses, received_at + delay).await;
            }

            // A client that has timed out or ended reads no response, although the write still succeeds.
            let is_delivered = !delivery.is_lost && !has_client_left.load(Ordering::Relaxed);
            pending.response(&delivery.frame, is_delivered);
            if delivery.is_lost || frames::write(&mut to_client, delivery.frame).await.is_err() {
                break;
            }
            if let Some(time) = delivery.throttle {
                self.delay(Kind::Throttle, clock::now() + time).await;
            }
        }

        // The requests behind a lost response take effect too, which the report must know.
        drop(to_client);
        exchanges.close();
        while let Some((exchange, frame)) = next_response(&mut from_node, &mut exchanges).await {
            let is_delivered = false;
            exchange.pending.response(&frame, is_delivered);
        }
    }

    async fn apply_faults(&self, sighting: &Sighting, format: Option<Format>, frame: Bytes) -> Delivery {
        let mut delivery = Delivery { frame, is_lost: false, throttle: None };
        let Some(format) = format else { return delivery };

        if self.board.read(|schedule| schedule.withholds_records(sighting)) {
            // A delay of the whole response would also block the heartbeats of a client with one connection.
            delivery.frame = format.shortened(delivery.frame, Kept::Nothing);
            clock::idle_for(EMPTY_FETCH_DELAY).await;
        } else if self.board.read(|schedule| schedule.awaits_success(sighting))
            && format.is_success(&delivery.frame)
        {
            let verdict = self.observe(sighting, Moment::Success, clock::now() + HOLD_TIMEOUT).await;
            delivery.is_lost = verdict.loses_response;
            if verdict.empties_fetch {
                delivery.frame = format.shortened(delivery.frame, Kept::Nothing);
            } else if verdict.shortens_fetch {
                delivery.frame = format.shortened(delivery.frame, Kept::Beginning);
            }
        }

        if matches!(sighting.api, Some(Api::Produce | Api::Fetch)) {
            delivery.throttle = self.board.read(|schedule| schedule.delay(Kind::Throttle, self.node));
        }
        if let Some(time) = delivery.throttle {
            delivery.frame = format.throttled(delivery.frame, time);
        }
        delivery
    }

    /// Waits until `end`, or until the fault has healed.
    async fn delay(&self, kind: Kind, end: Instant) {
        let node = self.node;
        let healed = self.board.until(move |schedule| schedule.delay(kind, node).is_none());
        let _either = clock::wait_until(end, healed).await;
    }
}

/// The oldest request with its response. `None` once the requests have ended, or the node has closed the connection.
async fn next_response(
    from_node: &mut Frames,
    exchanges: &mut mpsc::Receiver<Exchange>,
) -> Option<(Exchange, Bytes)> {
    let mut exchange = select! {
        exchange = exchanges.recv() => exchange?,
        () = from_node.until_ended() => return None,
    };
    let frame = match exchange.rejection.take() {
        Some(rejection) => rejection,
        None => from_node.read().await?,
    };
    Some((exchange, frame))
}
