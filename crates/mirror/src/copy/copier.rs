//! The task that copies those partitions of one mirror that this broker leads.
//!
//! - It owns their cursors, and one connection to each of their leaders at the source.
//! - It has no queue. It reads the image and the partitions' views at each tick, and waits only for the work that it has started.
//! - It sends to the partitions, within the node's budget for mirrors, and asks the controller to halt topics.
//! - It ends with its mirror or its broker. It can be cancelled at any moment, because all its state derives from the logs.

mod invariants;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use futures::{
    FutureExt, StreamExt,
    future::{Abortable, BoxFuture},
    stream::FuturesUnordered,
};
use norn_client::{Client, ClientError, Connection, Connector};
use norn_core::{metadata::Mirror, mirror::Position};
use norn_env::{
    clock::{self, Duration, Instant},
    select, task,
    watched_task::WatchedTask,
};
use norn_protocol::{ErrorCode, frame::FrameError, types::PartitionId};

use super::{
    Node,
    cursor::{Cursor, Need, OperationId},
    exchange::{Exchange, Exchanged, RequestedPartition, SourceResponse},
    failure::Failure,
    in_flight::InFlight,
    leaders::{self, Leaders, Original},
    local::Local,
    pace::Pace,
    progress::Reporter,
};

const TICK: Duration = Duration::from_millis(250);
/// The source's leaders are refreshed at least this often, because a deposed leader may not respond.
const LOOKUP_INTERVAL_MAX: Duration = Duration::from_secs(5);
const RECONNECT_PAUSE: Duration = Duration::from_millis(50);
/// The maximum number of positions that are read concurrently. Each read holds one batch in memory.
const READS_MAX: usize = 16;

/// The result of an operation that the copier started.
enum Outcome {
    Located {
        id: PartitionId,
        read: OperationId,
        position: Result<Position, ErrorCode>,
    },
    LookedUp {
        topics: BTreeSet<Arc<str>>,
        result: Box<Result<(Client, Leaders), ClientError>>,
    },
    Exchanged(Sent, Box<Result<Exchanged, ClientError>>),
    Cancelled(Sent),
    Appended {
        id: PartitionId,
        read: Option<OperationId>,
        bytes: u64,
        records: u64,
        result: Result<(), ErrorCode>,
    },
    Trimmed(PartitionId),
    HaltRequested,
}

/// The parameters with which an exchange (a request to a source broker) was started.
struct Sent {
    broker: i32,
    connector: Arc<Connector>,
    operation_id: OperationId,
    at: Instant,
    is_fetch: bool,
    requested: Vec<RequestedPartition>,
}

/// A broker of the source.
#[derive(Default)]
struct Broker {
    address: String,
    connector: Arc<Connector>,
    connection: Option<Connection>,
    /// The earliest time of the next exchange, or `None` while one is in flight.
    ready_at: Option<Instant>,
    in_flight: Option<InFlight>,
    /// Whether the last exchange was a check. Checks and fetches alternate, so that failing partitions do not block the others.
    has_checked: bool,
    /// Whether the last fetch was for the smallest group of partitions. The smallest and the largest groups alternate too; see
    /// [`Cursor::group_max`].
    has_fetched_few: bool,
}

impl Broker {
    fn end_exchange(&mut self, ready_at: Instant) {
        self.ready_at = Some(ready_at);
        self.in_flight = None;
    }
}

/// The state of the lookup of the source's leaders.
#[derive(Default)]
struct Lookup {
    client: Option<Client>,
    is_running: bool,
    began_at: Option<Instant>,
    /// The broker that the next lookup queries.
    turn: Option<i32>,
}

struct Copier {
    node: Arc<Node>,
    mirror: Arc<Mirror>,
    cursors: BTreeMap<PartitionId, Cursor>,
    brokers: BTreeMap<i32, Broker>,
    lookup: Lookup,
    pace: Pace,
    work: FuturesUnordered<BoxFuture<'static, Outcome>>,
    reads: usize,
    is_halting: bool,
    has_warned_of_epochs: bool,
    operation_id: OperationId,
}

pub(super) async fn run(node: Arc<Node>, mirror: Arc<Mirror>) {
    let mut reporter = Reporter::new(node.clone(), mirror.id, &mirror.name);
    let buffer_bytes = norn_env::limit!("the buffer of a mirror", node.budget.limit() as usize, 1600..16_000);
    let mut copier = Copier {
        node,
        mirror,
        cursors: BTreeMap::new(),
        brokers: BTreeMap::new(),
        lookup: Lookup::default(),
        pace: Pace::new(buffer_bytes as u64, clock::now()),
        work: FuturesUnordered::new(),
        reads: 0,
        is_halting: false,
        has_warned_of_epochs: false,
        operation_id: 0,
    };
    let mut tick_at = clock::now();
    let watched_task = WatchedTask::new("mirror copier ticks");
    loop {
        watched_task.due_at(Some(tick_at));
        let now = clock::now();
        if tick_at <= now {
            tick_at = now + TICK;
            let inputs = invariants::Inputs::new(&copier);
            copier.tick(now);
            reporter.report(&mut copier.cursors);
            if cfg!(debug_assertions) {
                copier.check_tick(inputs, now);
            }
        }
        let wake_at = copier.begin_exchanges(now).map_or(tick_at, |at| at.min(tick_at));
        if cfg!(debug_assertions) {
            copier.check_exchanges(now, wake_at);
        }
        select! {
            Some(outcome) = copier.work.next() => copier.ended(outcome),
            () = task::idle(|| "the next step of a mirror".into(), clock::idle_until(wake_at)) => {}
        }
        // The search for the next exchanges reads all cursors, so it is done once for many outcomes.
        while let Some(Some(outcome)) = copier.work.next().now_or_never() {
            copier.ended(outcome);
        }
    }
}

impl Copier {
    fn tick(&mut self, now: Instant) {
        self.follow_image(now);
        self.begin_reads(PartitionId::default(), now);
        self.begin_lookup(now);
        self.begin_halt(now);
        for exchange in self.brokers.values().filter_map(|broker| broker.in_flight.as_ref()) {
            let awaited = self.cursors.values().filter_map(Cursor::exchange_id);
            let outdated = self.cursors.values().filter_map(|cursor| cursor.outdated);
            exchange.cancel_if_outdated(awaited, outdated, now);
        }
        for (&id, cursor) in &mut self.cursors {
            let Some(start) = cursor.next_start() else { continue };
            cursor.is_trimming = true;
            self.work.push(cursor.local.clone().trim(start).map(move |()| Outcome::Trimmed(id)).boxed());
        }
    }

    /// Keeps a cursor for each mirrored partition that this broker leads. A new leader epoch gets a new cursor.
    fn follow_image(&mut self, now: Instant) {
        let image = self.node.controller.image();
        let table = self.node.partitions.borrow().clone();
        let mirror = image.mirror(&self.mirror.name).filter(|mirror| mirror.id == self.mirror.id);
        let topics = mirror.map(|mirror| image.topics_of_mirror(&mirror.name)).unwrap_or_default();
        let mut former = std::mem::take(&mut self.cursors);
        let mut leaders = BTreeSet::new();
        for (topic, origin) in topics.into_iter().filter(|(_, origin)| origin.is_copying()) {
            for (index, assignment) in topic.partitions() {
                leaders.extend(assignment.leader);
                let id = PartitionId::new(topic.id, index);
                let epoch = assignment.leader_epoch;
                let is_led = assignment.leader == Some(self.node.controller.node());
                let open = is_led.then(|| table.get(id).ok()).flatten();
                let Some(partition) = open.filter(|partition| partition.view().epoch == epoch) else {
                    continue;
                };
                let local = Local { partition, epoch };
                let original =
                    || Original { topic: topic.name.clone(), topic_id: origin.source_id, index: index.0 };
                let kept = former.remove(&id).filter(|cursor| cursor.local == local);
                let cursor = kept.unwrap_or_else(|| Cursor::new(local, original(), self.node.sync_interval));
                self.cursors.insert(id, cursor);
            }
        }

        let rate = mirror.and_then(|mirror| mirror.options.rate);
        self.pace.set_rate(rate.map(|rate| rate / leaders.len().max(1) as u64), now);
        let used: BTreeSet<_> = self.cursors.values().filter_map(Cursor::broker).collect();
        self.brokers.retain(|id, broker| used.contains(id) || broker.ready_at.is_none());
        if self.cursors.is_empty() {
            self.lookup.client = None;
        }
    }

    /// Runs a request to the source on a separate task, which ends when the copier does.
    fn spawn(&self, what: &str, work: impl Future<Output = Outcome> + Send + 'static) {
        let running = task::spawn(format!("{what} of mirror {}", self.mirror.name), work);
        self.work.push(Box::pin(async move {
            match running.await {
                Ok(outcome) => outcome,
                // The runtime is shutting down.
                Err(_) => std::future::pending().await,
            }
        }));
    }

    fn begin_reads(&mut self, from: PartitionId, now: Instant) {
        self.operation_id += 1;
        let read = self.operation_id;
        for (&id, cursor) in self.cursors.range_mut(from..) {
            if self.reads == READS_MAX {
                return;
            }
            if cursor.begin_read(read, now) {
                self.reads += 1;
                let reading = cursor.local.clone().position();
                self.work.push(reading.map(move |position| Outcome::Located { id, read, position }).boxed());
            }
        }
    }

    fn begin_lookup(&mut self, now: Instant) {
        let interval = self.node.sync_interval.min(LOOKUP_INTERVAL_MAX);
        let is_due = self.lookup.began_at.is_none_or(|began| began + interval <= now);
        let wanted = self.cursors.values().filter(|cursor| is_due || cursor.needs_leader(now));
        let topics: BTreeSet<_> = wanted.map(|cursor| cursor.original.topic.clone()).collect();
        if self.lookup.is_running || topics.is_empty() {
            return;
        }
        self.lookup.is_running = true;
        if is_due {
            self.lookup.began_at = Some(now);
        }

        let node = self.node.clone();
        let mirror = self.mirror.clone();
        let client = self.lookup.client.take();
        let turn = self.lookup.turn;
        self.spawn("leaders", async move {
            let result = Box::new(leaders::read(&node, &mirror, client, &topics, turn).await);
            Outcome::LookedUp { topics, result }
        });
    }

    fn begin_halt(&mut self, now: Instant) {
        if self.is_halting {
            return;
        }
        let Some(suspicion) = self.cursors.values_mut().find_map(|cursor| cursor.take_suspicion(now)) else {
            return;
        };
        self.is_halting = true;
        let node = self.node.clone();
        let mirror = self.mirror.clone();
        self.spawn("halt", async move {
            leaders::halt_if_confirmed(&node, &mirror, suspicion).await;
            Outcome::HaltRequested
        });
    }

    /// Starts an exchange with each broker that is ready. Returns the time at which the next of the other brokers becomes
    /// ready.
    fn begin_exchanges(&mut self, now: Instant) -> Option<Instant> {
        let allowed_at = self.pace.allowed_at();
        let idle =
            self.brokers.iter().filter_map(|(id, broker)| Some((*id, broker.ready_at?.max(allowed_at))));
        let (ready, later): (Vec<_>, Vec<_>) = idle.partition(|(_, at)| *at <= now);
        for (id, _) in ready {
            self.begin_exchange(id, now);
        }
        later.into_iter().map(|(_, at)| at).min()
    }

    fn begin_exchange(&mut self, id: i32, now: Instant) {
        let Some(broker) = self.brokers.get_mut(&id) else { return };
        debug_assert!(self.pace.allowed_at() <= now, "no request may start while the rate limit is exceeded");
        let window = self.pace.window_bytes();
        let led = self.cursors.values_mut().filter(|cursor| cursor.broker() == Some(id));
        let mut led: Vec<_> = led.filter_map(|cursor| Some((cursor.need(window, now)?, cursor))).collect();
        let turns = if broker.has_checked { [Need::Fetch, Need::Check] } else { [Need::Check, Need::Fetch] };
        let Some(turn) = turns.into_iter().find(|turn| led.iter().any(|(need, _)| need == turn)) else {
            return;
        };
        let count = led.len();
        led.retain(|(need, _)| *need == turn);
        led.sort_by_key(|(_, cursor)| cursor.served);
        if turn == Need::Fetch {
            let limits = led.iter().map(|(_, cursor)| cursor.group_max);
            let limit = if broker.has_fetched_few { limits.max() } else { limits.min() }.unwrap_or_default();
            broker.has_fetched_few ^= true;
            led.retain(|(_, cursor)| cursor.group_max == limit);
            led.truncate(limit);
        }
        let is_any_missing = led.len() < count;
        let behind = led.iter().filter(|(_, cursor)| cursor.is_behind()).count();

        self.operation_id += 1;
        let operation_id = self.operation_id;
        let requested =
            led.into_iter().filter_map(|(_, cursor)| cursor.begin_exchange(operation_id)).collect();
        let connector = broker.connector.clone();
        let sent =
            Sent { broker: id, connector, operation_id, at: now, is_fetch: turn == Need::Fetch, requested };
        let (in_flight, registration) = InFlight::new(operation_id, now);
        broker.in_flight = Some(in_flight);
        broker.ready_at = None;
        broker.has_checked = turn == Need::Check;
        let exchange = Exchange {
            mirror: self.mirror.clone(),
            address: broker.address.clone(),
            connector: broker.connector.clone(),
            connection: broker.connection.take().filter(|open| open.address() == broker.address),
            budget: self.node.budget.clone(),
            fetch: (turn == Need::Fetch).then(|| self.pace.size(behind, is_any_missing)),
        };
        self.spawn("fetch", async move {
            let result = Abortable::new(exchange.run(&sent.requested), registration).await;
            match result {
                Ok(result) => Outcome::Exchanged(sent, Box::new(result)),
                Err(_) => Outcome::Cancelled(sent),
            }
        });
    }

    fn ended(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Located { id, read, position } => {
                if let Some(cursor) =
                    self.cursors.get_mut(&id).filter(|cursor| cursor.read_id() == Some(read))
                {
                    cursor.located(position);
                }
                self.reads -= 1;
                if self.reads == 0 {
                    self.begin_reads(id, clock::now());
                }
            }
            Outcome::LookedUp { topics, result } => self.looked_up(&topics, *result),
            Outcome::Exchanged(sent, result) => match *result {
                Ok(exchanged) => self.exchanged(sent, exchanged),
                Err(error) => self.exchange_failed(sent, &error),
            },
            Outcome::Cancelled(sent) => self.exchange_cancelled(&sent),
            Outcome::Appended { id, read, bytes, records, result } => {
                if let Some(cursor) = self.cursors.get_mut(&id).filter(|cursor| cursor.read_id() == read) {
                    cursor.appended(bytes, records, result);
                }
            }
            Outcome::Trimmed(id) => {
                let _ = self.cursors.entry(id).and_modify(|cursor| cursor.is_trimming = false);
            }
            Outcome::HaltRequested => self.is_halting = false,
        }
    }

    fn looked_up(&mut self, topics: &BTreeSet<Arc<str>>, result: Result<(Client, Leaders), ClientError>) {
        self.lookup.is_running = false;
        let explained = |error: ClientError| Failure::for_request(&self.mirror.name, &error);
        let result = result.map_err(explained);
        for cursor in self.cursors.values_mut().filter(|cursor| topics.contains(&cursor.original.topic)) {
            let said = result.as_ref().map_err(Failure::clone);
            let leader =
                said.and_then(|(_, leaders)| leaders.for_partition(&cursor.original).map_err(explained));
            cursor.learn_leader(leader);
        }

        let Ok((client, Leaders { connector, addresses, .. })) = result else { return };
        let next = addresses.keys().find(|id| Some(**id) > self.lookup.turn).or(addresses.keys().next());
        self.lookup.client = Some(client);
        self.lookup.turn = next.copied();
        for (id, address) in addresses {
            let broker = self
                .brokers
                .entry(id)
                .or_insert_with(|| Broker { ready_at: Some(clock::now()), ..Broker::default() });
            broker.address = address;
            // A connection keeps the credentials with which it authenticated.
            if !Arc::ptr_eq(&broker.connector, &connector) {
                broker.connector = connector.clone();
                broker.connection = None;
            }
        }
    }

    fn exchanged(&mut self, sent: Sent, Exchanged { connection, responses, mut permit }: Exchanged) {
        let mut total = 0;
        for (&RequestedPartition { id, at, .. }, response) in sent.requested.iter().zip(responses) {
            let Some(cursor) = self.cursors.get_mut(&id) else { continue };
            if !cursor.end_exchange(sent.operation_id) {
                continue;
            }
            if !self.has_warned_of_epochs && matches!(response, SourceResponse::Log { has_epochs: false, .. })
            {
                self.has_warned_of_epochs = true;
                tracing::warn!(
                    "the source of mirror {} has no leader epochs for partitions such as {}: the mirror \
                     can detect a loss of records at the source only while the source's log is shorter \
                     than the copy",
                    self.mirror.name,
                    cursor.local
                );
            }
            for run in cursor.answered(&self.mirror.name, at, response) {
                let read = cursor.read_id();
                let bytes = run.bytes.len() as u64;
                let records = run.records;
                cursor.served = sent.operation_id;
                total += bytes;
                let committed = cursor.local.append(run, permit.split(bytes as usize));
                self.work.push(
                    committed
                        .map(move |result| Outcome::Appended { id, read, bytes, records, result })
                        .boxed(),
                );
            }
        }
        let ready_at = self.pace.received(sent.at, sent.requested.len(), total);
        if let Some(broker) = self.brokers.get_mut(&sent.broker) {
            if Arc::ptr_eq(&broker.connector, &sent.connector) {
                broker.connection = Some(connection);
            }
            broker.end_exchange(ready_at);
        }
    }

    fn exchange_cancelled(&mut self, sent: &Sent) {
        for cursor in self.cursors.values_mut() {
            cursor.end_exchange(sent.operation_id);
        }
        self.brokers.entry(sent.broker).and_modify(|broker| broker.end_exchange(clock::now()));
    }

    fn exchange_failed(&mut self, sent: Sent, error: &ClientError) {
        let failure = Failure::for_request(&self.mirror.name, error);
        let is_too_long = matches!(error, ClientError::Frame { source: FrameError::TooLarge { .. }, .. });
        let is_split = is_too_long && sent.is_fetch && sent.requested.len() > 1;
        for requested in &sent.requested {
            let Some(cursor) = self.cursors.get_mut(&requested.id) else { continue };
            if !cursor.end_exchange(sent.operation_id) {
                continue;
            }
            if is_split {
                cursor.group_max = sent.requested.len() / 2;
            } else {
                cursor.source_failed(failure.clone());
            }
        }

        self.brokers
            .entry(sent.broker)
            .and_modify(|broker| broker.end_exchange(clock::now() + RECONNECT_PAUSE));
    }
}
