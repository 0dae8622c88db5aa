//! The living tasks, each with its pending waits.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::panic::Location;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::task::Waker;
use std::time::{Duration, Instant};

use slab::Slab;
use tokio::sync::mpsc;

use super::{
    TaskWait, WaitKind,
    members::{MemberWaitsSlot, Members, Question},
};
use crate::clock;
use crate::sync::Mutex;

thread_local! {
    /// The task that this thread polls.
    static CURRENT: RefCell<Option<Arc<Task>>> = const { RefCell::new(None) };
    /// Counts the polls of this thread in which a named wait or a sleep was pending.
    static EXPLAINED: Cell<u64> = const { Cell::new(0) };
}

/// Notes that a future is pending for a known reason: it is a named wait, or a sleep.
pub(crate) fn note_explained() {
    EXPLAINED.set(EXPLAINED.get().wrapping_add(1));
}

/// Runs a poll, and returns also whether it has called [`note_explained`].
#[inline]
pub(super) fn explained<T>(poll: impl FnOnce() -> T) -> (T, bool) {
    let before = EXPLAINED.get();
    let polled = poll();
    (polled, EXPLAINED.get() != before)
}

/// Where a wait writes its description, and the nodes that it waits on, for one reader.
pub(super) type DescriptionSlot = Arc<OnceLock<(String, Vec<i32>)>>;

/// The tasks of a process, or of a simulated world.
#[derive(Default)]
pub(crate) struct Registry(Mutex<Slab<Arc<Task>>>);

impl Registry {
    pub(super) fn current() -> Arc<Registry> {
        #[cfg(madsim)]
        return crate::sim::world().waits.clone();
        #[cfg(not(madsim))]
        {
            static OF_PROCESS: OnceLock<Arc<Registry>> = OnceLock::new();
            OF_PROCESS.get_or_init(Arc::default).clone()
        }
    }

    pub(super) fn tasks(&self) -> Vec<Arc<Task>> {
        self.0.lock().iter().map(|(_, task)| task.clone()).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.0.lock().len()
    }
}

/// A living task.
pub(super) struct Task {
    node: String,
    name: Cow<'static, str>,
    spawned_at: &'static Location<'static>,
    began: Instant,
    /// When the latest poll began, in nanoseconds since `began`.
    polled_ns: AtomicU64,
    /// Whether the latest poll was [`explained`]. Without a named wait, the task then sleeps.
    is_explained: AtomicBool,
    /// Whether a reader has ever queried this task, or the task has ended. Until then, its waits can skip checking their entries.
    has_news: AtomicBool,
    /// Only the task and a reader of the report take this lock, so it is hardly ever contended.
    waits: Mutex<Slab<PendingWait>>,
    members: OnceLock<mpsc::Sender<Question>>,
}

/// Lets the calling task report its members. Only its first call counts.
pub fn members() -> Members {
    let (sender, members) = Members::channel();
    if let Some(task) = CURRENT.with_borrow(Clone::clone) {
        task.members.get_or_init(|| sender);
    }
    members
}

struct PendingWait {
    at: &'static Location<'static>,
    kind: WaitKind,
    /// The start of the poll in which the wait began.
    since: Instant,
    waker: Waker,
    questions: Vec<DescriptionSlot>,
}

impl Task {
    fn polled_at(&self) -> Instant {
        self.began + Duration::from_nanos(self.polled_ns.load(Relaxed))
    }

    /// The task's name, if it runs on this node.
    pub(super) fn name_on(&self, node: &str) -> Option<String> {
        (self.node == node).then(|| self.name.to_string())
    }

    /// Asks what the task's members wait for, if it has any.
    pub(super) fn ask_members(&self) -> Option<MemberWaitsSlot> {
        let members = self.members.get()?;
        let response = MemberWaitsSlot::default();
        members.try_send(Question(response.clone())).ok()?;
        Some(response)
    }

    pub(super) fn member_entries(&self, response: &MemberWaitsSlot) -> Vec<TaskWait> {
        response.get().into_iter().flatten().map(|wait| wait.entry(&self.node, self.spawned_at)).collect()
    }

    /// Wakes each wait to describe itself, and adds it to `questions`.
    pub(super) fn ask(&self, questions: &mut Vec<(TaskWait, DescriptionSlot)>) {
        let now = clock::now();
        let entry = |waits_at, kind, since| TaskWait {
            node: self.node.clone(),
            task: self.name.to_string(),
            spawned_at: self.spawned_at,
            waits_at,
            waits_for: None,
            on_nodes: vec![],
            kind,
            age: now.saturating_duration_since(since),
        };
        // The wakeups below make this visible to the task.
        self.has_news.store(true, Relaxed);
        let mut wakers = vec![];
        for (_, wait) in self.waits.lock().iter_mut() {
            // Drop the requests of readers that have left, or they would accumulate on a task that never runs.
            wait.questions.retain(|response| Arc::strong_count(response) > 1);
            let response = DescriptionSlot::default();
            wait.questions.push(response.clone());
            questions.push((entry(Some(wait.at), wait.kind, wait.since), response));
            wakers.push(wait.waker.clone());
        }
        if wakers.is_empty() {
            let kind = if self.is_explained.load(Relaxed) { WaitKind::Idle } else { WaitKind::Unnamed };
            questions.push((entry(None, kind, self.polled_at()), DescriptionSlot::default()));
        }
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// A task's entry in the registry. Dropping it removes the task.
pub(crate) struct Registered {
    registry: Arc<Registry>,
    key: usize,
    task: Arc<Task>,
}

impl Registered {
    pub(crate) fn new(node: String, name: Cow<'static, str>, spawned_at: &'static Location<'static>) -> Self {
        let began = clock::now();
        let polled_ns = AtomicU64::new(0);
        let waits = Mutex::default();
        let is_explained = AtomicBool::new(false);
        let has_news = AtomicBool::new(false);
        let task = Arc::new(Task {
            node,
            name,
            spawned_at,
            began,
            polled_ns,
            is_explained,
            has_news,
            waits,
            members: OnceLock::new(),
        });
        let registry = Registry::current();
        let key = registry.0.lock().insert(task.clone());
        Self { registry, key, task }
    }

    /// Runs a poll that begins at `now`. The waits that begin in it belong to this task.
    pub(crate) fn poll<T>(&self, now: Instant, poll: impl FnOnce() -> T) -> T {
        self.task.polled_ns.store(now.saturating_duration_since(self.task.began).as_nanos() as u64, Relaxed);
        let outer = CURRENT.replace(Some(self.task.clone()));
        let (polled, is_explained) = explained(poll);
        self.task.is_explained.store(is_explained, Relaxed);
        CURRENT.set(outer);
        polled
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.registry.0.lock().remove(self.key);

        // The remaining waits belong to futures that the task has handed to other tasks. They move to their new task at their
        // next poll, so they are woken: a set of futures polls only woken futures.
        self.task.has_news.store(true, Relaxed);
        let wakers: Vec<_> = self.task.waits.lock().iter().map(|(_, wait)| wait.waker.clone()).collect();
        wakers.into_iter().for_each(Waker::wake);
    }
}

/// A wait's entry in its task. Dropping it removes the wait.
pub(super) struct WaitEntry {
    task: Arc<Task>,
    key: usize,
    /// The [`identity`] of the stored waker.
    waker: usize,
}

/// The address of a waker's data, which is cheaper to keep than a clone.
///
/// Unlike [`Waker::will_wake`], this ignores the vtable. The compiler may duplicate a vtable, so its address would make
/// the move of a wait to another task, and with it a later wakeup, depend on the build.
fn identity(waker: &Waker) -> usize {
    waker.data().addr()
}

impl WaitEntry {
    /// Adds a wait to the task that is being polled; `None` outside of a supervised task.
    pub(super) fn new(at: &'static Location<'static>, kind: WaitKind, waker: &Waker) -> Option<Self> {
        let task = CURRENT.with_borrow(Clone::clone)?;
        let wait = PendingWait { at, kind, since: task.polled_at(), waker: waker.clone(), questions: vec![] };
        let key = task.waits.lock().insert(wait);
        Some(Self { task, key, waker: identity(waker) })
    }

    /// Moves the wait to the task that is being polled. The task that had its future before may have ended.
    fn follow_future(&mut self) {
        let Some(task) = CURRENT.with_borrow(Clone::clone) else { return };
        if Arc::ptr_eq(&task, &self.task) {
            return;
        }
        let wait = self.task.waits.lock().remove(self.key);
        self.key = task.waits.lock().insert(wait);
        self.task = task;
    }

    /// Stores the waker of a later poll, and returns the questions that have arrived since the last.
    pub(super) fn take_questions(&mut self, waker: &Waker) -> Vec<DescriptionSlot> {
        if self.waker == identity(waker) && !self.task.has_news.load(Relaxed) {
            return vec![];
        }

        self.waker = identity(waker);
        self.follow_future();
        let wait = &mut self.task.waits.lock()[self.key];
        wait.waker.clone_from(waker);
        std::mem::take(&mut wait.questions)
    }
}

impl Drop for WaitEntry {
    fn drop(&mut self) {
        // The waker is dropped after the lock is released, since it may own other waits.
        let _wait = self.task.waits.lock().remove(self.key);
    }
}
