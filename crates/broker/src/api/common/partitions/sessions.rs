//! A broker's table of fetch sessions, or of share sessions.
//!
//! As in Kafka, any connection may continue a session. Each principal has its own sessions, and cannot see or end those of
//! others. One request at a time has exclusive use of a session, through a [`Lease`]. The next request recalls the lease, which
//! ends a long poll.
//!
//! A session ends when its client closes or replaces it, when it is idle, or soon after all its connections have ended. A session
//! without connections is an *orphan*, and is evicted if another session needs its slot or its memory. Each session has a small
//! task that expires it.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    sync::{Arc, Weak},
};

use norn_core::acl::Principal;
use norn_env::{
    budget::{Budget, Permit},
    clock::{self, Duration, Instant},
    sync::{Mutex, MutexGuard},
    task::{self, Handle, Shutdown, ShutdownTrigger},
};

use crate::api::Client;

/// How long a session lasts without a request. Its client then opens another.
const IDLE_MAX: Duration = Duration::from_secs(300);
/// How long a request waits for the previous request to release the session. That request may be storing acknowledgements.
const RECALL_TIMEOUT: Duration = Duration::from_secs(13);
/// The maximum number of open connections that a session tracks. Clients use one or two.
const CONNECTIONS_MAX: usize = 4;

/// The behaviour that differs between fetch sessions and share sessions.
pub(crate) trait Kind: Send + Sync + 'static {
    type Id: Ord + Clone + Send + Sync + 'static;

    /// How long an orphan waits for a new connection.
    const ORPHAN_TIMEOUT: Duration;

    /// Returns the time until which the session must not expire as idle, even without requests.
    fn needed_until(&self) -> Option<Instant> {
        None
    }

    /// Called when a request comes from another connection. The previous request may have been dropped at any await.
    fn change_connection(&mut self);
}

type Key<S> = (Principal, <S as Kind>::Id);

pub(crate) struct Sessions<S: Kind> {
    slots: Budget,
    memory: Budget,
    // Never locked across an await.
    entries: Mutex<BTreeMap<Key<S>, Entry<S>>>,
}

struct Entry<S> {
    state: State<S>,
    /// The session's connections, each with the signal that fires when it closes.
    connections: Vec<(Weak<Client>, Shutdown)>,
    /// The client that sent the last request.
    latest: Weak<Client>,
    used_at: Instant,
    orphan: Option<Orphan>,
    /// Distinguishes this session from a later session with the same key.
    identity: Arc<()>,
    _slot: Permit,
    _expiry: Handle<()>,
}

struct Orphan {
    until: Instant,
    /// Dropped when a connection continues the session, which wakes the session's task.
    adopted: ShutdownTrigger,
}

enum State<S> {
    Idle(S),
    /// A request holds the session's lease. Dropping this state also recalls the lease.
    InUse {
        recall: ShutdownTrigger,
        returned: Shutdown,
    },
}

impl<S> State<S> {
    /// Returns the state of a session that a request has leased, and the lease's ends of the recall and return signals.
    fn in_use() -> (Self, Shutdown, ShutdownTrigger) {
        let (recall, recalled) = task::shutdown();
        let (returning, returned) = task::shutdown();
        (State::InUse { recall, returned }, recalled, returning)
    }
}

/// Exclusive use of a session by one request. Dropping the lease returns the session to the table.
pub(crate) struct Lease<S: Kind> {
    table: Arc<Sessions<S>>,
    key: Key<S>,
    identity: Arc<()>,
    session: Option<S>,
    recalled: Shutdown,
    _returning: ShutdownTrigger,
}

impl<S: Kind> Sessions<S> {
    /// Creates an empty table. Each session takes one permit of `slots`, and [reserves](Self::reserve) its bytes in `memory`.
    pub fn new(slots: Budget, memory: Budget) -> Arc<Self> {
        Arc::new(Sessions { slots, memory, entries: Mutex::new(BTreeMap::new()) })
    }

    /// Reserves memory for a session, and evicts orphans if that is necessary. `None` if the sessions in use leave too little.
    pub fn reserve(&self, bytes: usize) -> Option<Permit> {
        if bytes as u64 > self.memory.limit() {
            return None;
        }
        loop {
            if let Some(permit) = self.memory.try_acquire(bytes) {
                return Some(permit);
            }
            self.evict_orphan()?;
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key<S>, Entry<S>>> {
        self.entries.lock()
    }

    pub fn limit(&self) -> u64 {
        self.slots.limit()
    }

    pub fn contains(&self, client: &Client, id: S::Id) -> bool {
        self.lock().contains_key(&(client.principal().clone(), id))
    }

    pub fn close(&self, client: &Client, id: S::Id) {
        // The session is dropped after the lock is released, since it may be large.
        let _closed = self.lock().remove(&(client.principal().clone(), id));
    }

    /// Opens a session, replacing an earlier session with this id. If the table is full, `session` is handed back.
    pub fn open(self: &Arc<Self>, client: &Arc<Client>, id: S::Id, session: S) -> Result<Lease<S>, S> {
        self.close(client, id.clone());
        let Some(slot) = self.slots.try_acquire(1).or_else(|| self.evict_orphan()) else {
            return Err(session);
        };
        let key = (client.principal().clone(), id);
        let identity = Arc::new(());
        let (state, recalled, returning) = State::in_use();
        let expiry = Self::expire(Arc::downgrade(self), key.clone(), identity.clone());

        // Hold the lock while spawning, so that the expiry task cannot look up its entry before the entry exists.
        let mut entries = self.lock();
        let entry = Entry {
            state,
            connections: vec![(Arc::downgrade(client), client.closing())],
            latest: Arc::downgrade(client),
            used_at: clock::now(),
            orphan: None,
            identity: identity.clone(),
            _slot: slot,
            _expiry: task::spawn("the expiry of a session", expiry),
        };
        entries.insert(key.clone(), entry);
        Ok(Lease {
            table: self.clone(),
            key,
            identity,
            session: Some(session),
            recalled,
            _returning: returning,
        })
    }

    /// Ends the oldest orphan, and returns its slot.
    fn evict_orphan(&self) -> Option<Permit> {
        let evicted = {
            let mut entries = self.lock();
            let orphans = entries.iter().filter_map(|(key, entry)| Some((entry.orphan.as_ref()?.until, key)));
            let key = orphans.min()?.1.clone();
            entries.remove(&key)?
        };
        Some(evicted._slot)
    }

    /// Leases a session. Returns `None` if the client's principal has no such session, or an earlier request does not return it in time.
    pub async fn take(self: &Arc<Self>, client: &Arc<Client>, id: S::Id) -> Option<Lease<S>> {
        let key = (client.principal().clone(), id);
        let deadline = clock::now() + RECALL_TIMEOUT;
        loop {
            match self.try_take(client, &key)? {
                Ok(lease) => return Some(lease),
                Err(mut returned) => {
                    let returning = clock::timeout_at(deadline, returned.signaled());
                    task::wait(|| "the earlier request of a session".into(), returning).await.ok()?;
                }
            }
        }
    }

    /// Leases the session if it is free. If another request holds it, recalls the lease and returns a signal that fires on its
    /// release.
    fn try_take(self: &Arc<Self>, client: &Arc<Client>, key: &Key<S>) -> Option<Result<Lease<S>, Shutdown>> {
        let mut entries = self.lock();
        let entry = entries.get_mut(key)?;
        let has_moved = entry.attach(client);
        if let State::InUse { recall, returned } = &entry.state {
            recall.signal();
            return Some(Err(returned.clone()));
        }

        let (in_use, recalled, returning) = State::in_use();
        let State::Idle(mut session) = std::mem::replace(&mut entry.state, in_use) else {
            unreachable!("the session is not leased to a request")
        };
        entry.latest = Arc::downgrade(client);
        entry.check_invariants();
        debug_assert!(
            entry.connections.iter().any(|(known, _)| known.ptr_eq(&entry.latest)),
            "a session must track the connection that is using it"
        );
        let table = self.clone();
        let key = key.clone();
        let identity = entry.identity.clone();
        drop(entries);
        if has_moved {
            session.change_connection();
        }
        Some(Ok(Lease { table, key, identity, session: Some(session), recalled, _returning: returning }))
    }

    async fn expire(table: Weak<Self>, key: Key<S>, identity: Arc<()>) {
        loop {
            let next = table.upgrade().and_then(|table| table.review(&key, &identity));
            let Some((mut signal, until)) = next else { return };
            let _ = task::idle(|| "the end of a session".into(), clock::wait_until(until, signal.signaled()))
                .await;
        }
    }

    /// Removes the session if it has expired. Otherwise returns the signal and the time that trigger the next check.
    fn review(&self, key: &Key<S>, identity: &Arc<()>) -> Option<(Shutdown, Instant)> {
        let mut entries = self.lock();
        let entry = entries.get_mut(key).filter(|entry| Arc::ptr_eq(&entry.identity, identity))?;
        let next = entry.review(clock::now());
        entry.check_invariants();
        let _ended = next.is_none().then(|| entries.remove(key));
        drop(entries);
        next
    }
}

impl<S: Kind> Entry<S> {
    fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }

        assert!(
            self.connections.len() <= CONNECTIONS_MAX,
            "a session must track at most CONNECTIONS_MAX connections"
        );
        for (at, (client, _)) in self.connections.iter().enumerate() {
            let is_repeated = self.connections[..at].iter().any(|(other, _)| other.ptr_eq(client));
            assert!(!is_repeated, "a session must not track a connection twice");
        }
        assert!(
            self.orphan.is_none() || self.connections.is_empty(),
            "an orphaned session must have no connection"
        );
        if let State::InUse { returned, .. } = &self.state {
            assert!(!returned.is_signaled(), "a leased session must have a live lease that will return it");
            assert!(self.orphan.is_none(), "a session in use cannot be evicted");
        }
    }

    /// Records the connection of a request. Returns whether the previous request came from another connection.
    fn attach(&mut self, client: &Arc<Client>) -> bool {
        let is_its = |known: &Weak<Client>| known.as_ptr() == Arc::as_ptr(client);
        if !self.connections.iter().any(|(known, _)| is_its(known)) {
            self.connections.retain(|(_, closing)| !closing.is_signaled());
            self.connections.truncate(CONNECTIONS_MAX - 1);
            self.connections.push((Arc::downgrade(client), client.closing()));
        }
        self.orphan = None;
        !is_its(&self.latest)
    }

    /// Returns the signal and the time that trigger the next expiry check, or `None` if the session has expired.
    fn review(&mut self, now: Instant) -> Option<(Shutdown, Instant)> {
        self.connections.retain(|(_, closing)| !closing.is_signaled());
        let closing = self.connections.first().map(|(_, closing)| closing.clone());
        let session = match &self.state {
            State::Idle(session) => session,
            State::InUse { returned, .. } => {
                return Some((closing.unwrap_or_else(|| returned.clone()), now + IDLE_MAX));
            }
        };
        if let Some(closing) = closing {
            let until = session.needed_until().into_iter().fold(self.used_at + IDLE_MAX, Instant::max);
            return (now < until).then_some((closing, until));
        }
        if self.orphan.is_none() {
            self.orphan = Some(Orphan { until: now + S::ORPHAN_TIMEOUT, adopted: task::shutdown().0 });
        }
        let orphan = self.orphan.as_ref().filter(|orphan| now < orphan.until)?;
        Some((orphan.adopted.subscribe(), orphan.until))
    }
}

impl<S: Kind> Lease<S> {
    /// Signaled when another request waits for the session, or has ended it.
    pub fn recalled(&self) -> Shutdown {
        self.recalled.clone()
    }

    /// Ends the session.
    pub fn close(self) {
        let mut entries = self.table.lock();
        if entries.get(&self.key).is_some_and(|entry| Arc::ptr_eq(&entry.identity, &self.identity)) {
            entries.remove(&self.key);
        }
    }
}

impl<S: Kind> Deref for Lease<S> {
    type Target = S;

    fn deref(&self) -> &S {
        self.session.as_ref().expect("a lease has its session until it is dropped")
    }
}

impl<S: Kind> DerefMut for Lease<S> {
    fn deref_mut(&mut self) -> &mut S {
        self.session.as_mut().expect("a lease has its session until it is dropped")
    }
}

impl<S: Kind> Drop for Lease<S> {
    fn drop(&mut self) {
        let mut entries = self.table.lock();
        let entry = entries.get_mut(&self.key).filter(|entry| Arc::ptr_eq(&entry.identity, &self.identity));
        if let Some(entry) = entry {
            entry.state = State::Idle(self.session.take().expect("a lease is dropped once"));
            entry.used_at = clock::now();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::poll;

    use super::*;

    #[derive(Default)]
    struct Moves(usize, Option<Permit>);

    impl Kind for Moves {
        type Id = u8;
        const ORPHAN_TIMEOUT: Duration = Duration::from_secs(60);

        fn change_connection(&mut self) {
            self.0 += 1;
        }
    }

    fn table(slots: u64) -> Arc<Sessions<Moves>> {
        Sessions::new(Budget::new("sessions", slots), Budget::new("memory", 100))
    }

    fn client(user: &str) -> Arc<Client> {
        let client = Client::new(([127, 0, 0, 1], 1).into(), "L".into(), Arc::default());
        client.set_principal(Principal::user(user));
        Arc::new(client)
    }

    /// Opens a session, and says whether there was a slot.
    fn open(table: &Arc<Sessions<Moves>>, client: &Arc<Client>, id: u8) -> bool {
        table.open(client, id, Moves::default()).is_ok()
    }

    /// What the session's task would do once `seconds` have passed. Returns whether the session lasts.
    fn lasts(table: &Sessions<Moves>, user: &str, id: u8, seconds: u64) -> bool {
        let mut entries = table.lock();
        let then = clock::now() + Duration::from_secs(seconds);
        let entry = entries.get_mut(&(Principal::user(user), id));
        entry.is_some_and(|entry| entry.review(then).is_some())
    }

    #[test]
    fn another_connection_of_the_principal_recalls_a_session() {
        norn_env::testing::run(|| async {
            let table = table(2);
            let first = client("a");
            let second = client("a");
            let unknown_peer = client("b");
            let lease = table.open(&first, 1, Moves::default()).ok().unwrap();
            assert!(table.take(&unknown_peer, 1).await.is_none() && open(&table, &unknown_peer, 1));
            table.close(&unknown_peer, 1);
            assert!(!lease.recalled().is_signaled());
            let mut next = Box::pin(table.take(&second, 1));
            assert!(poll!(&mut next).is_pending() && lease.recalled().is_signaled());
            drop(lease);
            assert_eq!(next.await.unwrap().0, 1);
            assert_eq!(table.take(&second, 1).await.unwrap().0, 1);
        });
    }

    #[test]
    fn a_replaced_session_does_not_return() {
        norn_env::testing::run(|| async {
            let table = table(1);
            let client = client("a");
            let replaced = table.open(&client, 1, Moves(7, None)).ok().unwrap();
            assert!(open(&table, &client, 1) && replaced.recalled().is_signaled());
            replaced.close();
            assert_eq!(table.take(&client, 1).await.unwrap().0, 0);
        });
    }

    #[test]
    fn a_session_ends_when_it_is_idle_or_soon_after_its_last_connection() {
        norn_env::testing::run(|| async {
            let table = table(1);
            let first = client("a");
            let second = client("a");
            assert!(open(&table, &first, 1) && table.take(&second, 1).await.is_some());
            drop(second);
            assert_eq!([0, 200, 400].map(|seconds| lasts(&table, "a", 1, seconds)), [true, true, false]);
            first.begin_closing();
            assert_eq!([0, 30, 200].map(|seconds| lasts(&table, "a", 1, seconds)), [true, true, false]);
        });
    }

    #[test]
    fn orphans_make_way_for_new_sessions() {
        norn_env::testing::run(|| async {
            let table = table(2);
            let gone = client("a");
            let next = client("b");
            assert!(open(&table, &gone, 1) && open(&table, &gone, 2) && !open(&table, &next, 1));
            drop(gone);
            assert!(lasts(&table, "a", 1, 0) && lasts(&table, "a", 2, 0));
            assert!(open(&table, &next, 1));
        });
    }

    #[test]
    fn sessions_share_their_memory_and_an_orphan_loses_its_part() {
        norn_env::testing::run(|| async {
            let table = table(2);
            let gone = client("a");
            assert!(table.reserve(101).is_none());
            let lease = table.open(&gone, 1, Moves(0, table.reserve(60))).ok().unwrap();
            assert!(lease.1.is_some() && table.reserve(60).is_none());
            drop(lease);
            drop(gone);
            assert!(lasts(&table, "a", 1, 0));
            assert!(table.reserve(60).is_some());
        });
    }
}
