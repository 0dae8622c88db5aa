//! The simulated back end of `objects`: one store for each URL, which all nodes share and which survives them.
//!
//! A put or a delete is queued with the time at which it takes effect, and each request first applies those that are due. So a change
//! does not depend on its caller, which may have been killed meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::{Arc, OnceLock},
};

use bytes::Bytes;

use super::{Stream, activity::RequestedListing, node, world};
use crate::{
    clock::{self, Duration, Instant},
    objects::{Created, Listed, Location, Page, StoreError, StoreErrorKind, Wanted, with_slash},
    sync::{Mutex, MutexGuard},
};

const LATENCY: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(20);
/// How often a hanging request checks whether its fault has ended.
const HANG_STEP: Duration = Duration::from_millis(250);
/// The names on one page of a listing.
const PAGE_NAMES: usize = 1000;
/// A node gets at most one spurious 404 per name in this interval. The interval outlasts a request, so a retry finds the object.
const FALSE_MISS_INTERVAL: Duration = Duration::from_secs(60);

/// How a store treats requests. The numbers are probabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ObjectFaults {
    /// Each request takes up to this much longer.
    pub delay: Duration,
    /// Requests wait until the fault is over.
    pub hangs: bool,
    /// A request fails without an effect.
    pub fails: f64,
    /// A get returns a flipped bit.
    pub corrupts_reads: f64,
    /// A request takes effect, and then fails.
    pub loses_responses: f64,
    /// A put gets no response, and takes effect up to `late_by` after its deadline.
    pub late_puts: f64,
    pub late_by: Duration,
}

/// Observers get this after each change of a store, which they may read then.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub name: String,
    pub kind: ChangeKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Put,
    /// The object was overwritten with different bytes.
    Overwritten,
    Deleted,
}

/// The event that observers receive on the node that sends a put or a delete, before it takes effect. A conditional put may have
/// no effect.
#[derive(Clone, Debug)]
pub struct RequestedChange {
    pub name: String,
    /// The new content, or `None` for a delete.
    pub content: Option<Bytes>,
}

/// The stores of a world by their URLs.
#[derive(Default)]
pub(crate) struct Stores(Mutex<BTreeMap<String, ObjectsCtl>>);

/// A put or a delete that has not taken effect yet.
struct QueuedChange {
    due: Instant,
    name: String,
    /// The new content, or `None` for a delete.
    content: Option<Bytes>,
    /// Receives the outcome of a conditional put.
    created: Option<Arc<OnceLock<Created>>>,
}

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    /// The pending changes, in the order in which they take effect.
    queued: Vec<QueuedChange>,
    latency: Option<Range<Duration>>,
    faults: BTreeMap<Option<u64>, ObjectFaults>,
    read_only: BTreeSet<u64>,
    is_full: bool,
    /// The nodes that see an empty store. `None` stands for all.
    unmounted: BTreeSet<Option<u64>>,
    false_misses: f64,
    /// When each node last got a wrong 404 for a name.
    missed: BTreeMap<(u64, String), Instant>,
}

impl State {
    /// Removes the next change that is due and has an effect. A conditional put of an existing name has none.
    fn take_due(&mut self, now: Instant) -> Option<QueuedChange> {
        while self.queued.first()?.due <= now {
            let change = self.queued.remove(0);
            let Some(created) = &change.created else { return Some(change) };
            let outcome =
                if self.objects.contains_key(&change.name) { Created::Exists } else { Created::Yes };
            created.set(outcome).expect("a change is applied once");
            if outcome == Created::Yes {
                return Some(change);
            }
        }
        None
    }
}

/// The simulator's access to one store. Nothing here takes time, fails or draws a number.
#[derive(Clone, Default)]
pub struct ObjectsCtl(Arc<Mutex<State>>);

impl ObjectsCtl {
    /// The store with this URL in the current world.
    pub fn of(url: &str) -> ObjectsCtl {
        world().stores.0.lock().entry(url.to_owned()).or_default().clone()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The time that a request takes without faults.
    pub fn set_latency(&self, latency: Range<Duration>) {
        self.state().latency = Some(latency);
    }

    /// Sets the faults for the node with this key, or for all nodes that have none of their own.
    pub fn set_faults(&self, node: Option<u64>, faults: ObjectFaults) {
        if faults == ObjectFaults::default() {
            self.state().faults.remove(&node)
        } else {
            self.state().faults.insert(node, faults)
        };
    }

    /// Permanently denies puts and deletes from the node with this key.
    pub fn make_read_only(&self, node: u64) {
        self.state().read_only.insert(node);
    }

    /// Lets all puts fail. Deletes still work.
    pub fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    /// Lets the node with this key, or all nodes, see an empty store. Their puts fail, and their deletes have no effect.
    pub fn set_unmounted(&self, node: Option<u64>, is_unmounted: bool) {
        if is_unmounted {
            self.state().unmounted.insert(node);
        } else {
            self.state().unmounted.remove(&node);
        }
    }

    /// Sets the probability with which a get misses an existing object. That happens at most once a minute for a node and a name.
    pub fn set_false_misses(&self, probability: f64) {
        self.state().false_misses = probability;
    }

    /// Ends all faults. Late puts still arrive.
    pub fn heal(&self) {
        let mut state = self.state();
        state.faults.clear();
        state.is_full = false;
        state.unmounted.clear();
        state.false_misses = 0.0;
    }

    pub fn get(&self, name: &str) -> Option<Bytes> {
        self.state().objects.get(name).cloned()
    }

    pub fn contains(&self, name: &str) -> bool {
        self.state().objects.contains_key(name)
    }

    /// The full names of the objects in a folder and its subfolders.
    pub fn names(&self, folder: &str) -> Vec<String> {
        self.listed(&with_slash(folder)).into_iter().map(|object| object.name).collect()
    }

    pub fn snapshot(&self) -> BTreeMap<String, Bytes> {
        self.state().objects.clone()
    }

    pub fn insert(&self, name: &str, bytes: Bytes) {
        self.state().objects.insert(name.to_owned(), bytes);
    }

    pub fn remove(&self, name: &str) {
        self.state().objects.remove(name);
    }

    /// Truncates an object to at most `len` bytes.
    pub fn shorten(&self, name: &str, len: usize) {
        if let Some(bytes) = self.state().objects.get_mut(name) {
            bytes.truncate(len);
        }
    }

    /// Replaces all objects by an earlier [`ObjectsCtl::snapshot`]. Changes that are on their way still arrive.
    pub fn roll_back(&self, snapshot: BTreeMap<String, Bytes>) {
        self.state().objects = snapshot;
    }

    /// Applies the changes that are due, and counts those that are still on their way. An observer must not call this.
    pub fn late_puts(&self) -> usize {
        self.apply_due();
        self.state().queued.len()
    }

    fn listed(&self, prefix: &str) -> Vec<Listed> {
        let state = self.state();
        let within =
            state.objects.range(prefix.to_owned()..).take_while(|(name, _)| name.starts_with(prefix));
        within.map(|(name, bytes)| Listed { name: name.clone(), len: bytes.len() as u64 }).collect()
    }

    fn faults(&self) -> ObjectFaults {
        let state = self.state();
        state.faults.get(&Some(node::current())).or(state.faults.get(&None)).copied().unwrap_or_default()
    }

    fn is_unmounted(&self) -> bool {
        let state = self.state();
        state.unmounted.contains(&None) || state.unmounted.contains(&Some(node::current()))
    }

    fn misses_falsely(&self, name: &str, random: &Stream) -> bool {
        let mut state = self.state();
        if !random.chance(state.false_misses) {
            return false;
        }
        let key = (node::current(), name.to_owned());
        let now = clock::now();
        if state.missed.get(&key).is_some_and(|at| now < *at + FALSE_MISS_INTERVAL) {
            return false;
        }
        state.missed.insert(key, now);
        true
    }

    fn queue(&self, change: QueuedChange) {
        crate::observe!(RequestedChange { name: change.name.clone(), content: change.content.clone() });
        let mut state = self.state();
        let index = state.queued.partition_point(|other| other.due <= change.due);
        state.queued.insert(index, change);
    }

    fn apply_due(&self) {
        while let Some(change) = self.apply_next(clock::now()) {
            crate::observe!(change);
        }
    }

    fn apply_next(&self, now: Instant) -> Option<Change> {
        let mut state = self.state();
        let QueuedChange { name, content, .. } = state.take_due(now)?;
        let kind = match (state.objects.remove(&name), &content) {
            (_, None) => ChangeKind::Deleted,
            (Some(before), Some(bytes)) if before != *bytes => ChangeKind::Overwritten,
            _ => ChangeKind::Put,
        };
        if let Some(bytes) = content {
            state.objects.insert(name.clone(), bytes);
        }
        Some(Change { name, kind })
    }
}

/// A request that the store has accepted.
struct Request {
    store: ObjectsCtl,
    random: Stream,
    faults: ObjectFaults,
    /// When it takes effect, and when its response is back.
    due: Instant,
    answered: Instant,
}

impl Request {
    async fn begin(url: &str) -> Result<Request, StoreError> {
        let store = ObjectsCtl::of(url);
        let random = world().streams().stream("objects");
        let key = node::current();
        world().trace().with_activity(|all| *all.store_requests.entry(key).or_default() += 1);
        while store.faults().hangs {
            clock::sleep(HANG_STEP).await;
        }

        let faults = store.faults();
        let latency = store.state().latency.clone().unwrap_or(LATENCY);
        let takes = random.duration(latency) + faults.delay.mul_f64(random.unit());
        if random.chance(faults.fails) {
            clock::sleep(takes).await;
            return Err(StoreError::new(StoreErrorKind::Unavailable, "the store has failed"));
        }

        let due = clock::now() + takes.mul_f64(random.unit());
        let answered = clock::now() + takes;
        Ok(Request { store, random, faults, due, answered })
    }

    async fn begin_change(url: &str) -> Result<Request, StoreError> {
        let request = Request::begin(url).await?;
        if !request.store.state().read_only.contains(&node::current()) {
            return Ok(request);
        }
        request
            .respond(|_| Err(StoreError::new(StoreErrorKind::Denied, "the credentials only permit reads")))
            .await?
    }

    async fn respond<T>(&self, read: impl FnOnce(&ObjectsCtl) -> T) -> Result<T, StoreError> {
        clock::sleep_until(self.due).await;
        self.store.apply_due();
        let visible = if self.store.is_unmounted() { ObjectsCtl::default() } else { self.store.clone() };
        let response = read(&visible);
        clock::sleep_until(self.answered).await;
        if self.random.chance(self.faults.loses_responses) {
            Err(StoreError::new(StoreErrorKind::Unavailable, "the connection was reset"))
        } else {
            Ok(response)
        }
    }
}

pub(crate) struct Backend {
    url: String,
}

impl Backend {
    pub fn new(location: Location) -> Result<Backend, StoreError> {
        Ok(Backend { url: location.url })
    }

    pub async fn put(&self, name: &str, parts: Vec<Bytes>, deadline: Instant) -> Result<(), StoreError> {
        self.write(name, Bytes::from(parts.concat()), None, deadline).await
    }

    pub async fn create(&self, name: &str, content: Bytes, deadline: Instant) -> Result<Created, StoreError> {
        let created = Arc::new(OnceLock::<Created>::new());
        self.write(name, content, Some(created.clone()), deadline).await?;
        Ok(*created.get().expect("a put is applied before its answer"))
    }

    async fn write(
        &self,
        name: &str,
        content: Bytes,
        created: Option<Arc<OnceLock<Created>>>,
        deadline: Instant,
    ) -> Result<(), StoreError> {
        let request = Request::begin_change(&self.url).await?;
        let Request { store, random, faults, due, .. } = &request;
        let is_full = store.state().is_full;
        if is_full || store.is_unmounted() {
            request.respond(|_| ()).await?;
            return Err(StoreError::lasting(if is_full {
                "the store is full"
            } else {
                "the store is not mounted"
            }));
        }

        let mut change = QueuedChange { due: *due, name: name.to_owned(), content: Some(content), created };
        if random.chance(faults.late_puts) {
            change.due = deadline + faults.late_by.mul_f64(random.unit());
            store.queue(change);
            return std::future::pending().await;
        }
        store.queue(change);
        request.respond(|_| ()).await
    }

    pub async fn get(&self, name: &str, wanted: Wanted) -> Result<Vec<Bytes>, StoreError> {
        let request = Request::begin(&self.url).await?;
        let object = request.respond(|store| store.get(name)).await?.ok_or_else(StoreError::not_found)?;
        if request.store.misses_falsely(name, &request.random) {
            return Err(StoreError::not_found());
        }
        let len = object.len() as u64;
        let mut parts = match wanted {
            Wanted::Whole { bytes_max } if len <= bytes_max => vec![object],
            Wanted::Parts(ranges) if ranges.iter().all(|range| range.end <= len) => {
                ranges.iter().map(|range| object.slice(range.start as usize..range.end as usize)).collect()
            }
            _ => return Err(StoreError::length()),
        };
        let random = &request.random;
        let index = random.below(parts.len() as u64) as usize;
        if random.chance(request.faults.corrupts_reads) && !parts[index].is_empty() {
            let mut flipped = parts[index].to_vec();
            flipped[random.below(parts[index].len() as u64) as usize] ^= 1 << random.below(8);
            parts[index] = flipped.into();
        }
        let key = node::current();
        let read: u64 = parts.iter().map(|part| part.len() as u64).sum();
        world().trace().with_activity(|all| *all.store_bytes_read.entry(key).or_default() += read);
        Ok(parts)
    }

    pub async fn list(&self, folder: &str, after: &str, limit: usize) -> Result<Vec<Listed>, StoreError> {
        crate::observe!(RequestedListing { folder: folder.to_owned(), after: after.to_owned() });
        let request = Request::begin(&self.url).await?;
        let all = request.respond(|store| store.listed(folder)).await?;
        Ok(all.into_iter().filter(|object| object.name.as_str() > after).take(limit).collect())
    }

    pub async fn list_page(&self, folder: &str, token: Option<String>) -> Result<Page<Listed>, StoreError> {
        let mut items = self.list(folder, &token.unwrap_or_default(), PAGE_NAMES).await?;
        let next = items.get(PAGE_NAMES - 1).map(|last| last.name.clone());
        // A page has no promised order.
        items.reverse();
        Ok(Page { items, next })
    }

    /// The simulated store has no size.
    pub async fn space(&self) -> Result<Option<crate::disk::Space>, StoreError> {
        Ok(None)
    }

    pub async fn folders_page(&self, folder: &str, _: Option<String>) -> Result<Page<String>, StoreError> {
        let all = self.list(folder, "", usize::MAX).await?;
        let names = all.iter().filter_map(|object| Some(object.name[folder.len()..].split_once('/')?.0));
        let distinct: BTreeSet<_> = names.collect();
        Ok(Page { items: distinct.into_iter().map(str::to_owned).collect(), next: None })
    }

    pub async fn delete(&self, names: &[String]) -> Result<(), StoreError> {
        let request = Request::begin_change(&self.url).await?;
        if !request.store.is_unmounted() {
            for name in names {
                request.store.queue(QueuedChange {
                    due: request.due,
                    name: name.clone(),
                    content: None,
                    created: None,
                });
            }
        }
        request.respond(|_| ()).await
    }
}
