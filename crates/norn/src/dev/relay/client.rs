//! Relays a client's connection. Requests and responses flow independently, and a queue pairs them, since a node responds in order.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use norn_env::clock::{self, Duration, Instant};
use norn_env::net::{Stream, WriteHalf};
use norn_env::{select, task};
use norn_protocol::ApiKey;
use norn_protocol::request::RequestHead;
use tokio::sync::mpsc;

use super::exchange::{Delivery, Exchange, Unanswered};
use super::frames::{self, Frames};
use super::gaps::Gaps;
use super::responses::{self, Format, Kept};
use super::transactions::Transactions;
use super::{CONNECT_TIMEOUT, RETRY_PAUSE, requests};
use crate::dev::faults::{
    Api, Kind, Moment, ObservedRequest, Rejection, Schedule, SharedSchedule, State, Verdict,
};
use crate::dev::process::app_tree;
use crate::dev::report::{Pending, Reporter, Source};

/// With this number of unanswered requests, the relay stops reading from the client.
const IN_FLIGHT_MAX: usize = 256;
/// How long a message waits for all its faults to take effect. Clients' default timeouts are longer.
const HOLD_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the responses may take after the last request.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a client may go on sending before it closes its side.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Keeps a consumer whose records are withheld from fetching in a busy loop.
const EMPTY_FETCH_DELAY: Duration = Duration::from_millis(50);
/// How long a producer with offsets in its transaction may be idle after a fault. librdkafka seeks a coordinator at most once a second.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct ClientRelay {
    pub node: i32,
    /// The node's own port.
    pub address: SocketAddr,
    pub shared_schedule: SharedSchedule,
    pub reporter: Reporter,
    pub transactions: Transactions,
    /// The first process of `--app`, if that application has opened this connection.
    pub app_pid: Option<i32>,
}

/// What a connection's earlier requests mean for its next one.
#[derive(Default)]
struct History {
    gaps: Gaps,
    is_librdkafka: bool,
    /// Whether a crash has dropped the latest request, which ends the connection.
    has_crashed: bool,
}

impl ClientRelay {
    pub async fn serve(mut self, client: Stream) {
        self.app_pid = self.app_behind(client.peer_addr(), client.local_addr()).await;
        let Some(node) = self.connect().await else { return };
        let (from_client, to_client) = client.split();
        let mut from_client = Frames::new(from_client);
        let source = self.reporter.connected(self.node);
        self.relay(&mut from_client, to_client, node, source).await;
        self.linger(from_client, source).await;
    }

    /// Records the requests of a client that has not noticed the end of its connection.
    ///
    /// Closing a socket with unread bytes resets it, which could discard responses that count as delivered. The first request
    /// has no deadline: a client that does not read while it is idle can write it at any time, and with `acks=0` never repeats it.
    async fn linger(&self, mut from_client: Frames, source: Source) {
        let deadline = clock::now() + LINGER_TIMEOUT;
        let mut next = from_client.read().await;
        while let Some(frame) = next {
            let _unanswered = self.reporter.request(&frame, source);
            if clock::now() >= deadline {
                break;
            }
            next = clock::wait_until(deadline, from_client.read()).await.ok().flatten();
        }
    }

    async fn app_behind(&self, client: SocketAddr, relay: SocketAddr) -> Option<i32> {
        let pid = self.shared_schedule.read(Schedule::app_pid)?;
        let is_owner = move || app_tree::has_connection(pid, client.port(), relay.port());
        task::blocking("dev-connection-owner", is_owner).await.then_some(pid)
    }

    /// Waits for a node that is starting. Some clients take a connection that closes at once for the sign of an old broker.
    async fn connect(&self) -> Option<Stream> {
        let deadline = clock::now() + CONNECT_TIMEOUT;
        while clock::now() < deadline
            && self.shared_schedule.read(|schedule| schedule.stopped_node != Some(self.node))
        {
            if let Ok(stream) = Stream::connect(self.address, deadline).await {
                return Some(stream);
            }
            clock::sleep(RETRY_PAUSE).await;
        }
        None
    }

    async fn relay(&self, from_client: &mut Frames, to_client: WriteHalf, node: Stream, source: Source) {
        let (from_node, to_node) = node.split();
        let (queue, exchanges) = mpsc::channel(IN_FLIGHT_MAX);
        let has_client_left = AtomicBool::new(false);
        let unanswered = Unanswered { from_node: Frames::new(from_node), exchanges };
        let mut responding = pin!(self.relay_responses(unanswered, to_client, &has_client_left));
        select! {
            () = &mut responding => return,
            () = self.relay_requests(from_client, to_node, queue, source, &has_client_left) => {}
        }
        let _either = clock::wait_until(clock::now() + DRAIN_TIMEOUT, responding).await;
    }

    async fn relay_requests(
        &self,
        from_client: &mut Frames,
        mut to_node: WriteHalf,
        queue: mpsc::Sender<Exchange>,
        source: Source,
        has_client_left: &AtomicBool,
    ) {
        let mut history = History::default();
        while let Some(frame) = from_client.read().await {
            let pending = self.reporter.request(&frame, source);
            // The queue closes when a response is lost.
            let Ok(slot) = queue.reserve().await else { return };
            self.reporter.before_forwarding(&frame).await;
            let exchange = self.admit(&frame, pending, &mut history).await;
            if history.has_crashed {
                break;
            }
            let is_for_node = exchange.rejection.is_none();
            if exchange.observed.acks() != Some(0) {
                slot.send(exchange);
            }
            if is_for_node && frames::write(&mut to_node, frame).await.is_err() {
                return;
            }
        }
        has_client_left.store(true, Ordering::Relaxed);
    }

    async fn admit(&self, frame: &Bytes, pending: Pending, history: &mut History) -> Exchange {
        let received_at = clock::now();
        let mut exchange = Exchange {
            pending,
            received_at,
            observed: ObservedRequest::default(),
            format: None,
            rejection: None,
            fails_after_append: false,
            key: None,
            transactional_id: None,
            in_flight: None,
        };
        let Ok(head) = RequestHead::parse(frame.clone()) else { return exchange };
        history.is_librdkafka |= requests::names_librdkafka(&head);
        exchange.key = ApiKey::try_from(head.key).ok();
        let Some(mut observed) = requests::observed(self.node, &head) else { return exchange };
        observed.app_pid = self.app_pid;

        if let Some(id) = observed.transactional_id() {
            exchange.in_flight = Some(self.transactions.track(id));
            exchange.transactional_id = Some(id.to_owned());
        } else {
            exchange.transactional_id = requests::committing_transaction(&head);
        }

        if self.shared_schedule.read(|schedule| schedule.defers(&observed)) {
            self.shared_schedule.wait(HOLD_TIMEOUT, |schedule| !schedule.defers(&observed)).await;
        }
        let verdict = self.observe(&observed, Moment::Request, received_at + HOLD_TIMEOUT).await;
        history.has_crashed = verdict.drops_request;
        if observed.api == Some(Api::Produce) {
            let mut of_fault = self.shared_schedule.read(|schedule| schedule.rejection(&observed));
            if of_fault == Some(Rejection::FailedTransaction)
                && history.is_librdkafka
                && !responses::knows_abortable(&head)
            {
                exchange.fails_after_append = true;
                of_fault = None;
            }
            let rejection = history.gaps.rejection(&head, of_fault);
            exchange.rejection = rejection.and_then(|rejection| responses::rejected(&head, rejection));
        }
        exchange.format = Format::of(&head);
        exchange.observed = observed;
        exchange
    }

    /// Counts a message, and waits for the faults that must take effect before it passes.
    async fn observe(&self, observed: &ObservedRequest, moment: Moment, deadline: Instant) -> Verdict {
        let verdict = self.shared_schedule.observe(observed, moment);
        for &id in &verdict.awaited {
            let struck =
                self.shared_schedule.until(move |schedule| schedule.fault(id).state >= State::Struck);
            let _either = clock::wait_until(deadline, struck).await;
        }
        verdict
    }

    async fn relay_responses(
        &self,
        mut unanswered: Unanswered,
        mut to_client: WriteHalf,
        has_client_left: &AtomicBool,
    ) {
        let mut is_open = true;
        let mut has_added_offsets = false;
        while is_open {
            let exchange = select! {
                exchange = unanswered.oldest() => exchange,
                () = self.until_stalled(), if has_added_offsets => None,
            };
            let Some(exchange) = exchange else { break };
            let Some(first) = self.prepare(exchange, &mut unanswered).await else { break };

            for delivery in self.hold_if_failed(first, &mut unanswered).await {
                match delivery.exchange.key {
                    Some(ApiKey::AddOffsetsToTxn) => has_added_offsets = true,
                    Some(ApiKey::EndTxn | ApiKey::InitProducerId) => has_added_offsets = false,
                    _ => {}
                }
                is_open &= !delivery.is_lost;
                // A client that has timed out or ended reads no response, although the write still succeeds.
                let is_delivered = is_open && !has_client_left.load(Ordering::Relaxed);
                delivery.exchange.pending.response(&delivery.frame, is_delivered);
                if !is_open || frames::write(&mut to_client, delivery.frame).await.is_err() {
                    is_open = false;
                } else if let Some(time) = delivery.throttle {
                    self.delay(Kind::Throttle, clock::now() + time).await;
                }
            }
        }

        // The requests behind a lost response take effect too, which the report must know.
        drop(to_client);
        unanswered.exchanges.close();
        while let Some(mut exchange) = unanswered.oldest().await {
            let Some(frame) = unanswered.response(&mut exchange).await else { break };
            let is_delivered = false;
            exchange.pending.response(&frame, is_delivered);
        }
    }

    /// Returns when an idle connection should close, on which a producer has added offsets to its open transaction.
    ///
    /// librdkafka 2.16 waits for a group coordinator that it has discarded, until any connection opens or closes (its issue 5511).
    /// The loss of this connection, unlike that of its others, never makes it discard its brokers again.
    async fn until_stalled(&self) {
        self.shared_schedule.until(|schedule| !schedule.due().is_empty()).await;
        let healed = self.shared_schedule.wait(HOLD_TIMEOUT, |schedule| {
            !schedule.faults().iter().any(|fault| fault.is_active() && fault.spec.fault.is_of_cluster())
        });
        healed.await;
        clock::idle_for(STALL_TIMEOUT).await;
    }

    /// Holds back a response that fails a transaction, until that transaction has no records in flight. Returns it with those behind it.
    ///
    /// The responses behind it cannot overtake it. If one of them causes a retry, all are lost, and the client repeats their requests.
    async fn hold_if_failed(&self, mut first: Delivery, unanswered: &mut Unanswered) -> Vec<Delivery> {
        if self.shared_schedule.read(|schedule| schedule.due().is_empty()) {
            return vec![first];
        }
        let Some(id) = first.failed_transaction() else { return vec![first] };

        let deadline = clock::now() + HOLD_TIMEOUT;
        let mut held = Vec::new();
        while !first.is_lost && held.len() < IN_FLIGHT_MAX && clock::now() < deadline {
            let exchange = select! {
                exchange = unanswered.oldest() => exchange,
                _either = clock::wait_until(deadline, self.transactions.until_quiet(&id)) => break,
            };
            let next = match exchange {
                Some(exchange) => self.prepare(exchange, unanswered).await,
                None => None,
            };
            first.is_lost = next.as_ref().is_none_or(Delivery::causes_retry);
            held.extend(next);
        }
        held.insert(0, first);
        held
    }

    /// Waits until a response is ready for the client. `None` if the node closes the connection first.
    async fn prepare(&self, mut exchange: Exchange, unanswered: &mut Unanswered) -> Option<Delivery> {
        let frame = unanswered.response(&mut exchange).await?;
        let mut delivery = self.apply_faults(exchange, frame).await;
        if let Some(delay) =
            self.shared_schedule.read(|schedule| schedule.delay(Kind::SlowResponses, self.node))
        {
            self.delay(Kind::SlowResponses, delivery.exchange.received_at + delay).await;
        }
        // Two responses that are held back must not wait for each other.
        drop(delivery.exchange.in_flight.take());
        Some(delivery)
    }

    async fn apply_faults(&self, exchange: Exchange, frame: Bytes) -> Delivery {
        let mut delivery = Delivery { exchange, frame, is_lost: false, throttle: None };
        let Some(format) = delivery.exchange.format else { return delivery };
        let observed = &delivery.exchange.observed;
        if delivery.exchange.fails_after_append {
            delivery.frame = format.failed_after_append(delivery.frame);
        }

        if self.shared_schedule.read(|schedule| schedule.withholds_records(observed)) {
            // A delay of the whole response would also block the heartbeats of a client with one connection.
            delivery.frame = format.shortened(delivery.frame, Kept::Nothing);
            clock::idle_for(EMPTY_FETCH_DELAY).await;
        } else if self.shared_schedule.read(|schedule| schedule.awaits_success(observed))
            && format.is_success(&delivery.frame)
        {
            let verdict = self.observe(observed, Moment::Success, clock::now() + HOLD_TIMEOUT).await;
            delivery.is_lost = verdict.loses_response;
            if verdict.empties_fetch {
                delivery.frame = format.shortened(delivery.frame, Kept::Nothing);
            } else if verdict.shortens_fetch {
                delivery.frame = format.shortened(delivery.frame, Kept::Beginning);
            }
        }

        if matches!(observed.api, Some(Api::Produce | Api::Fetch)) {
            delivery.throttle =
                self.shared_schedule.read(|schedule| schedule.delay(Kind::Throttle, self.node));
        }
        if let Some(time) = delivery.throttle {
            delivery.frame = format.throttled(delivery.frame, time);
        }
        delivery
    }

    /// Waits until `end`, or until the fault has healed.
    async fn delay(&self, kind: Kind, end: Instant) {
        let node = self.node;
        let healed = self.shared_schedule.until(move |schedule| schedule.delay(kind, node).is_none());
        let _either = clock::wait_until(end, healed).await;
    }
}
