//! Limits the number, memory and lifetime of one port's unauthenticated connections. Every port of a node uses this. On a port
//! without logins, a connection is pending until its first request has arrived. An HTTP connection is pending for its whole life.
//!
//! Anybody can open such a connection, so it uses none of the memory that authenticated clients share. A full port evicts
//! (*displaces*) the connection that has made no progress for the longest time. Connections that never log in therefore cannot
//! lock out a valid client. They are also evicted when any port is short of file descriptors.
//!
//! Only the time in which a connection waits for its peer counts. A busy node may be late to read a request or a TLS handshake,
//! so the table looks at the socket before it evicts a connection.

mod invariants;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_config::{Config, sasl};
use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Duration, Instant},
    descriptors::{self, Scarcity},
    net::Activity,
    pending::PendingWork,
    select,
    sync::Mutex,
    task,
};
use prometheus_client::metrics::gauge::Gauge;
use tokio::sync::Notify;

/// The grace period: how long a connection may make no progress before a new one can evict it. Meanwhile new connections wait in
/// the listen backlog. Without it, valid clients would evict each other forever if they outnumbered the slots.
const GRACE: Duration = Duration::from_millis(500);

/// The additional time for a client that has begun its TLS handshake. After a restart of the node, a client host may have to verify
/// the certificate for hundreds of connections at once.
const HANDSHAKE_GRACE: Duration = Duration::from_millis(1500);

/// How often a grace period starts again because bytes of the peer are still unread. The node also leaves bytes unread on purpose,
/// for example while a request waits for memory, so this needs a limit.
const UNREAD_RENEWALS_MAX: u8 = 20;

/// How often a grace period starts again from the node's last read. This is enough for the flights of a TLS handshake, and keeps a
/// peer that sends byte by byte from holding its slot.
const READ_RENEWALS_MAX: u8 = 3;

/// The memory for requests that exceed a connection's small buffer.
const LARGE_REQUEST_BYTES_MAX: usize = 16 << 20;

/// Why a connection is closed before its login.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Evicted {
    #[error("it has not logged in or sent a request within {0:?}")]
    TimedOut(Duration),
    #[error("it has not logged in or sent a request, and newer connections need its slot")]
    Displaced,
}

/// The connections of one port that have not logged in. Clones share them.
#[derive(Clone)]
pub struct PendingLogins(Arc<Shared>);

struct Shared {
    connections_max: usize,
    timeout: Duration,
    table: Mutex<Table>,
    /// The memory budget for large requests. An evicted connection leaves the table immediately, but holds its permit until its
    /// buffer is freed.
    memory: Budget,
    /// Notified when a slot is freed, or its connection can be displaced again.
    changed: Notify,
    gauge: Gauge,
    pending_work: PendingWork,
}

#[derive(Default)]
struct Table {
    next_id: u64,
    entries: BTreeMap<u64, Entry>,
    /// The connections that are waiting for their peers, ordered by the end of their grace period.
    waiting: BTreeSet<(Instant, u64)>,
    /// The connections with a large request, ordered by its length. Among equal lengths, the oldest connection is last.
    large: BTreeSet<(usize, Reverse<u64>)>,
    large_bytes: usize,
}

struct Entry {
    grace_ends: Instant,
    /// Whether further progress still restarts the connection's grace period.
    earns_grace: bool,
    large_bytes: usize,
    displaced: Arc<Notify>,
    activity: Activity,
    is_handshaking: bool,
    unread_renewals: u8,
    read_renewals: u8,
}

impl Entry {
    /// Returns the start of a new grace period, if the connection has not been waiting for its peer during all of the last one.
    fn renew(&mut self, now: Instant) -> Option<Instant> {
        if !self.earns_grace {
            return None;
        }
        if self.unread_renewals < UNREAD_RENEWALS_MAX && self.activity.has_unread() {
            self.unread_renewals += 1;
            return Some(now);
        }

        let read_at = self.activity.read_at()?;
        let since = if self.is_handshaking { read_at + HANDSHAKE_GRACE } else { read_at };
        if self.read_renewals < READ_RENEWALS_MAX && now < since + GRACE {
            self.read_renewals += 1;
            return Some(since);
        }
        None
    }
}

impl Table {
    fn remove(&mut self, id: u64) -> Option<Entry> {
        self.set_large(id, 0);
        let entry = self.entries.remove(&id)?;
        self.waiting.remove(&(entry.grace_ends, id));
        Some(entry)
    }

    fn displace(&mut self, id: u64) {
        if let Some(entry) = self.remove(id) {
            entry.displaced.notify_one();
        }
    }

    /// Evicts the connection that has waited longest for its peer, if its grace period has ended.
    fn displace_stalled(&mut self, now: Instant) -> bool {
        while let Some(&(grace_ends, id)) = self.waiting.first() {
            if now < grace_ends {
                break;
            }
            let Some(since) = self.entries.get_mut(&id).and_then(|entry| entry.renew(now)) else {
                self.displace(id);
                return true;
            };
            self.set_waiting(id, Some(since));
        }
        false
    }

    /// The connection to displace so that `asking` gets memory: the other connection that has stalled longest, or else the
    /// connection with the largest request.
    fn to_free_memory(&self, asking: u64, now: Instant) -> Option<u64> {
        let mut stalled =
            self.waiting.iter().take_while(|(grace_ends, _)| now >= *grace_ends).map(|(_, id)| *id);
        let has_memory =
            |id: &u64| *id != asking && self.entries.get(id).is_some_and(|entry| entry.large_bytes > 0);
        stalled.find(has_memory).or_else(|| self.large.last().map(|(_, Reverse(id))| *id))
    }

    /// Records that a connection has been waiting for its peer since `since`. `None` means that it is waiting for the broker
    /// instead.
    fn set_waiting(&mut self, id: u64, since: Option<Instant>) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.earns_grace) else { return };
        self.waiting.remove(&(entry.grace_ends, id));
        if let Some(since) = since {
            entry.grace_ends = since + GRACE;
            self.waiting.insert((entry.grace_ends, id));
        }
    }

    fn set_last_grace(&mut self, id: u64, ends: Instant) {
        let Some(entry) = self.entries.get_mut(&id).filter(|entry| entry.earns_grace) else { return };
        self.waiting.remove(&(entry.grace_ends, id));
        entry.grace_ends = ends;
        entry.earns_grace = false;
        self.waiting.insert((ends, id));
    }

    fn set_handshaking(&mut self, id: u64, is_handshaking: bool) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.is_handshaking = is_handshaking;
        }
    }

    fn set_large(&mut self, id: u64, bytes: usize) {
        let Some(entry) = self.entries.get_mut(&id) else { return };
        let before = std::mem::replace(&mut entry.large_bytes, bytes);
        self.large.remove(&(before, Reverse(id)));
        self.large_bytes = self.large_bytes - before + bytes;
        if bytes > 0 {
            self.large.insert((bytes, Reverse(id)));
        }
    }
}

impl PendingLogins {
    /// Creates the table with the limits that a node has for each of its ports.
    pub fn of(config: &Config) -> Self {
        let node = sasl::node(config.values());
        PendingLogins::new(node.pending_logins_max, node.login_timeout, Gauge::default())
    }

    /// Creates the table. Each connection has `timeout` to log in. `gauge` tracks the number of connections.
    pub(crate) fn new(connections_max: usize, timeout: Duration, gauge: Gauge) -> Self {
        PendingLogins(Arc::new(Shared {
            connections_max,
            timeout,
            table: Mutex::default(),
            memory: Budget::new("the memory for requests before a login", LARGE_REQUEST_BYTES_MAX as u64),
            changed: Notify::new(),
            gauge,
            pending_work: PendingWork::of("pending logins"),
        }))
    }

    /// Waits for a slot for a newly accepted connection, at most until the other connections time out. Only one task may call
    /// this. During a file descriptor shortage (`scarcity`) the port has few slots, and further connections wait in the backlog,
    /// where they use no descriptor.
    pub async fn enter(&self, scarcity: Option<Scarcity>, activity: Activity) -> LoginSlot {
        let connections_max =
            self.0.connections_max.min(scarcity.map_or(usize::MAX, |scarcity| scarcity.spare()));
        loop {
            let now = clock::now();
            let entered = self.change(|table| {
                while table.entries.len() >= connections_max {
                    if !table.displace_stalled(now) {
                        // A connection that completes its handshake may get an earlier end of its grace period.
                        let first_end = table.waiting.first().map(|(grace_ends, _)| *grace_ends);
                        return Err(first_end.into_iter().fold(now + GRACE, Instant::min));
                    }
                }

                let id = table.next_id;
                let displaced = Arc::new(Notify::new());
                table.next_id += 1;
                let grace_ends = now + GRACE;
                let entry = Entry {
                    grace_ends,
                    earns_grace: true,
                    large_bytes: 0,
                    displaced: displaced.clone(),
                    activity: activity.clone(),
                    is_handshaking: false,
                    unread_renewals: 0,
                    read_renewals: 0,
                };
                table.entries.insert(id, entry);
                table.waiting.insert((grace_ends, id));
                Ok((id, displaced))
            });
            match entered {
                Ok((id, displaced)) => {
                    return LoginSlot {
                        pending: self.clone(),
                        id,
                        deadline: now + self.0.timeout,
                        displaced,
                    };
                }
                Err(grace_ends) => {
                    let waiting = clock::wait_until(grace_ends, self.0.changed.notified());
                    let _ = task::wait(|| "a slot for a login".into(), waiting).await;
                }
            }
        }
    }

    /// Whether a new connection has to wait for a slot, or displaces another.
    pub fn is_full(&self) -> bool {
        self.change(|table| table.entries.len() >= self.0.connections_max)
    }

    /// Evicts all connections that make no progress. Called when another limit keeps new connections out.
    pub fn displace_stalled(&self) {
        let now = clock::now();
        self.change(|table| {
            loop {
                let was_displaced = table.displace_stalled(now);
                if !was_displaced {
                    break;
                }
            }
        });
    }

    fn change<T>(&self, change: impl FnOnce(&mut Table) -> T) -> T {
        let mut table = self.0.table.lock();
        let output = change(&mut table);
        if cfg!(debug_assertions) {
            invariants::check_table(&table, self.0.connections_max);
        }
        self.0.gauge.set(table.entries.len() as i64);
        self.0.pending_work.show(|| {
            [
                ("connections", table.entries.len()),
                ("grace periods", table.waiting.len()),
                ("large requests", table.large.len()),
                ("bytes of large requests", table.large_bytes),
            ]
        });
        output
    }
}

/// Counts one connection as pending until it is dropped.
pub struct LoginSlot {
    pending: PendingLogins,
    id: u64,
    deadline: Instant,
    displaced: Arc<Notify>,
}

impl LoginSlot {
    /// Runs the handshake and the login, until the deadline or until the connection is displaced.
    pub async fn guard<F: Future>(&self, login: F) -> Result<F::Output, Evicted> {
        let output = self.unless_displaced(clock::wait_until(self.deadline, login)).await?;
        output.map_err(|_| Evicted::TimedOut(self.timeout()))
    }

    /// As [`guard`](Self::guard), for a step with a deadline of its own.
    pub async fn unless_displaced<F: Future>(&self, step: F) -> Result<F::Output, Evicted> {
        let give_way = async {
            loop {
                descriptors::next_scarcity().await;
                self.pending.displace_stalled();
            }
        };
        select! {
            () = self.displaced.notified() => Err(Evicted::Displaced),
            output = step => Ok(output),
            never = give_way => never,
        }
    }

    /// The time that a connection has for its login.
    pub fn timeout(&self) -> Duration {
        self.pending.0.timeout
    }

    /// Notes that the login has failed. From now on any new connection may take this slot.
    pub fn fail(&self) {
        self.pending.change(|table| table.set_last_grace(self.id, clock::now()));
        self.pending.0.changed.notify_one();
    }

    /// Starts the connection's final grace period. Used for a peer that could otherwise make an unlimited number of steps.
    pub fn last_progress(&self) {
        self.pending.change(|table| table.set_last_grace(self.id, clock::now() + GRACE));
    }

    /// Notes that the peer has completed a step. The caller bounds the number of steps.
    pub fn progress(&self) {
        self.pending.change(|table| {
            table.set_large(self.id, 0);
            table.set_waiting(self.id, Some(clock::now()));
        });
    }

    /// Runs the TLS handshake, in which the peer has more time for each of its replies.
    pub async fn handshaking<F: Future>(&self, handshake: F) -> F::Output {
        self.pending.change(|table| table.set_handshaking(self.id, true));
        let output = handshake.await;
        self.pending.change(|table| table.set_handshaking(self.id, false));
        output
    }

    /// Runs a part of the login that waits for the broker, not for the peer. Meanwhile no new connection can evict this one.
    pub async fn working<F: Future>(&self, work: F) -> F::Output {
        self.pending.change(|table| table.set_waiting(self.id, None));
        let output = work.await;
        self.pending.change(|table| table.set_waiting(self.id, Some(clock::now())));
        self.pending.0.changed.notify_one();
        output
    }

    /// Reserves the memory for a large request, until the next [`progress`](Self::progress). If too little is left, other
    /// connections without progress are displaced, and then those with the largest requests, which may include this one. Valid
    /// logins are small.
    pub async fn reserve(&self, bytes: usize) -> Permit {
        let now = clock::now();
        self.pending.change(|table| {
            table.set_large(self.id, bytes);
            if bytes > LARGE_REQUEST_BYTES_MAX {
                table.displace(self.id);
            }
            while table.large_bytes > LARGE_REQUEST_BYTES_MAX {
                let Some(id) = table.to_free_memory(self.id, now) else { break };
                table.displace(id);
            }
        });
        self.pending.0.memory.acquire(bytes).await
    }
}

impl Drop for LoginSlot {
    fn drop(&mut self) {
        self.pending.change(|table| table.remove(self.id));
        self.pending.0.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures::FutureExt;

    use super::*;

    const LONG: Duration = Duration::from_secs(600);

    fn is_displaced(slot: &LoginSlot) -> bool {
        slot.guard(pending::<()>()).now_or_never() == Some(Err(Evicted::Displaced))
    }

    #[test]
    fn a_full_port_displaces_the_connection_without_progress_after_its_grace() {
        norn_env::testing::run(|| async {
            let gauge = Gauge::default();
            let began = clock::now();
            let logins = PendingLogins::new(3, LONG, gauge.clone());
            let checked = logins.enter(None, Activity::default()).await;
            let talking = logins.enter(None, Activity::default()).await;
            let silent = logins.enter(None, Activity::default()).await;
            let mut check = Box::pin(checked.working(pending::<()>()));
            assert!(futures::poll!(&mut check).is_pending());
            clock::sleep(Duration::from_millis(2)).await;
            talking.progress();

            let new = logins.enter(None, Activity::default()).await;
            assert!(clock::now() >= began + GRACE);
            assert_eq!([&checked, &talking, &silent, &new].map(is_displaced), [false, false, true, false]);
            drop((silent, new));
            assert_eq!(gauge.get(), 2);
        });
    }

    #[test]
    fn the_largest_request_gives_way_and_its_memory_is_reused_only_once_it_is_freed() {
        norn_env::testing::run(|| async {
            let logins = PendingLogins::new(3, LONG, Gauge::default());
            let large = logins.enter(None, Activity::default()).await;
            let small = logins.enter(None, Activity::default()).await;
            let memory = large.reserve(LARGE_REQUEST_BYTES_MAX).await;
            let mut reserved = Box::pin(small.reserve(10_000));
            assert!(futures::poll!(&mut reserved).is_pending());
            assert_eq!([&large, &small].map(is_displaced), [true, false]);
            drop(memory);
            assert_eq!(reserved.await.amount(), 10_000);
        });
    }

    #[test]
    fn a_failed_login_gives_way_at_once_whatever_it_does_next() {
        norn_env::testing::run(|| async {
            let logins = PendingLogins::new(2, LONG, Gauge::default());
            let valid = logins.enter(None, Activity::default()).await;
            let failed = logins.enter(None, Activity::default()).await;
            let mut check = Box::pin(valid.working(pending::<()>()));
            assert!(futures::poll!(&mut check).is_pending());
            failed.fail();
            failed.progress();
            assert!(logins.enter(None, Activity::default()).now_or_never().is_some());
            assert_eq!([&valid, &failed].map(is_displaced), [false, true]);
        });
    }

    #[test]
    fn a_login_has_a_deadline() {
        norn_env::testing::run(|| async {
            let timeout = Duration::from_millis(10);
            let slot =
                PendingLogins::new(1, timeout, Gauge::default()).enter(None, Activity::default()).await;
            assert_eq!(slot.guard(pending::<()>()).await, Err(Evicted::TimedOut(timeout)));
        });
    }
}
