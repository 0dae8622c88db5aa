//! Tasks: named, supervised, and aborted with their handle; shutdown signals; the wait-for report.
//!
//! Supervision only concerns tasks that return. A panic in a task ends the process, or the whole run in simulation.

use std::borrow::Cow;
use std::fmt;
use std::panic::Location;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use tokio::sync::watch;

use crate::supervise::Supervised;
use crate::wait_report::{Wait, WaitKind};

/// The task was aborted before it returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("task stopped before it returned")]
pub struct Stopped;

/// A running task. Dropping it aborts the task.
#[must_use = "dropping the handle aborts the task"]
pub struct Handle<T> {
    name: Cow<'static, str>,
    join: tokio::task::JoinHandle<T>,
}

/// Starts a task on the runtime.
#[track_caller]
pub fn spawn<T: Send + 'static>(
    name: impl Into<Cow<'static, str>>,
    f: impl Future<Output = T> + Send + 'static,
) -> Handle<T> {
    let name = name.into();
    // Erasing the future's type compiles the executor's code once per result type, instead of once per task.
    let f: BoxFuture<'static, T> = Box::pin(f);
    let join = tokio::spawn(Supervised::new(Location::caller(), name.clone(), f));
    Handle { name, join }
}

/// Like [`spawn`], but on a dedicated thread that stays responsive when the others are busy. It is meant for heartbeats, so the
/// task must do little work.
#[track_caller]
pub fn spawn_urgent<T: Send + 'static>(
    name: impl Into<Cow<'static, str>>,
    f: impl Future<Output = T> + Send + 'static,
) -> Handle<T> {
    #[cfg(not(madsim))]
    let _entered = crate::urgent::runtime().map(tokio::runtime::Runtime::enter);
    spawn(name, f)
}

/// Treats a process's main future, which is not spawned, as a task: it is in the wait-for report, and its polls are watched.
#[track_caller]
pub fn supervised<F: Future>(name: impl Into<Cow<'static, str>>, f: F) -> impl Future<Output = F::Output> {
    let at = Location::caller();
    let name = name.into();
    // A simulated task belongs to the node on which it first runs.
    async move { Supervised::new(at, name, Box::pin(f)).await }
}

impl<T> Handle<T> {
    /// The task's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Stops the task at its next await; the handle then yields [`Stopped`].
    pub fn abort(&self) {
        self.join.abort();
    }

    /// Returns whether the task has returned or was aborted.
    pub fn is_finished(&self) -> bool {
        self.join.is_finished()
    }
}

impl<T> Future for Handle<T> {
    type Output = Result<T, Stopped>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.join).poll(cx));
        #[cfg(not(madsim))]
        let result = result.map_err(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(cancelled) => cancelled,
        });
        Poll::Ready(result.map_err(|_| Stopped))
    }
}

impl<T> Drop for Handle<T> {
    fn drop(&mut self) {
        self.join.abort();
    }
}

impl<T> fmt::Debug for Handle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handle").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A handle that resolves with the task's name too.
struct Member<T>(Handle<T>);

impl<T> Future for Member<T> {
    type Output = (String, Result<T, Stopped>);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.0).poll(cx));
        Poll::Ready((self.0.name.clone().into_owned(), result))
    }
}

/// A set of tasks with one owner. Dropping it aborts them all.
pub struct Tasks<T>(FuturesUnordered<Member<T>>);

impl<T: Send + 'static> Tasks<T> {
    /// An empty set.
    pub fn new() -> Self {
        Self(FuturesUnordered::new())
    }

    /// Starts a task in the set.
    #[track_caller]
    pub fn spawn(&mut self, name: impl Into<Cow<'static, str>>, f: impl Future<Output = T> + Send + 'static) {
        self.0.push(Member(spawn(name, f)));
    }

    /// Adds a running task to the set.
    pub fn add(&mut self, handle: Handle<T>) {
        self.0.push(Member(handle));
    }

    /// Waits for the next task that ends. Returns its name and result; `None` if the set is empty. Dropping the
    /// future loses nothing.
    pub async fn join_next(&mut self) -> Option<(String, Result<T, Stopped>)> {
        self.0.next().await
    }

    /// The number of tasks that were not joined yet.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Aborts all tasks. Each can still be joined, as [`Stopped`] or with its result.
    pub fn abort_all(&mut self) {
        for member in &self.0 {
            member.0.abort();
        }
    }
}

impl<T: Send + 'static> Default for Tasks<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Tasks<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.iter().map(|member| &member.0.name)).finish()
    }
}

/// Awaits `f`. While it is pending, the wait-for report says what the current task waits for. `what` is called only when somebody
/// reads the report.
#[track_caller]
pub fn wait<D: Fn() -> String, F: Future>(what: D, f: F) -> Wait<D, F> {
    Wait::new(what, WaitKind::Named, f)
}

/// Like [`wait`], for an idle task that waits for work. Such a wait may last indefinitely without harm, so the report lists it last.
#[track_caller]
pub fn idle<D: Fn() -> String, F: Future>(what: D, f: F) -> Wait<D, F> {
    Wait::new(what, WaitKind::Idle, f)
}

/// Like [`wait`], but reported only while `f` is pending in an unnamed await. Use it for work that shares its task with an
/// [`idle`] wait, which would otherwise hide such an await.
#[track_caller]
pub fn unless_named<D: Fn() -> String, F: Future>(what: D, f: F) -> Wait<D, F> {
    Wait::new(what, WaitKind::Unnamed, f)
}

/// Signals tasks to shut down. Dropping it signals them too.
#[derive(Debug)]
pub struct ShutdownTrigger(watch::Sender<bool>);

impl ShutdownTrigger {
    /// Signals all tasks. The signal is permanent.
    pub fn signal(&self) {
        self.0.send_replace(true);
    }

    /// Another receiver of the signal.
    pub fn subscribe(&self) -> Shutdown {
        Shutdown(self.0.subscribe())
    }
}

/// Receives the signal of a [`ShutdownTrigger`].
#[derive(Clone, Debug)]
pub struct Shutdown(watch::Receiver<bool>);

impl Shutdown {
    /// Waits for the signal; at once if it has been given.
    pub async fn signaled(&mut self) {
        // An error means that the trigger was dropped, which is a signal too.
        let _ = self.0.wait_for(|signaled| *signaled).await;
    }

    /// Returns whether the signal has been given.
    pub fn is_signaled(&self) -> bool {
        *self.0.borrow() || self.0.has_changed().is_err()
    }
}

/// A trigger with its first receiver.
pub fn shutdown() -> (ShutdownTrigger, Shutdown) {
    let (sender, receiver) = watch::channel(false);
    (ShutdownTrigger(sender), Shutdown(receiver))
}

/// The cores that this process may use. Always two in simulation, where a run must not depend on its machine.
pub fn cores() -> usize {
    if cfg!(madsim) { 2 } else { std::thread::available_parallelism().map_or(1, usize::from) }
}

/// The default number of threads that run a node's tasks. Disks have their own threads, and the kernel does most of the work,
/// so that half of the cores keep up with the network. On two cores, one more thread cost a fifth of the CPU and a
/// third of the memory.
pub fn threads() -> usize {
    cores().div_ceil(2)
}

/// Runs a computation. Set `is_long` if it may take more than a millisecond: the thread's other tasks then move to another
/// thread, which costs tens of microseconds. In simulation a computation takes no virtual time.
pub fn compute<T>(is_long: bool, f: impl FnOnce() -> T) -> T {
    #[cfg(madsim)]
    let _takes_no_time = is_long;
    #[cfg(not(madsim))]
    if is_long {
        use tokio::runtime::{Handle, RuntimeFlavor};
        if Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread) {
            return crate::watchdog::during(false, || tokio::task::block_in_place(f));
        }
    }
    f()
}

/// Runs `f`, which may take long, on a thread for blocking work. In simulation it runs in place and takes no virtual
/// time. Once begun it runs to its end, even if its caller is gone.
pub async fn blocking<T: Send + 'static>(name: &'static str, f: impl FnOnce() -> T + Send + 'static) -> T {
    #[cfg(madsim)]
    {
        wait(|| format!("blocking: {name}"), tokio::task::yield_now()).await;
        f()
    }
    #[cfg(not(madsim))]
    match wait(|| format!("blocking: {name}"), tokio::task::spawn_blocking(f)).await {
        Ok(output) => output,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            // The runtime is shutting down, and this task with it.
            Err(_) => std::future::pending().await,
        },
    }
}

/// Runs `f` without tokio's cooperative budget, which makes channels appear empty after some hundred polls to force a yield. `f`
/// polls many futures, and must bound its own work.
pub fn unbudgeted<T>(f: impl FnOnce() -> T) -> T {
    let run = async { f() };
    #[cfg(not(madsim))]
    let run = tokio::task::unconstrained(run);
    futures::FutureExt::now_or_never(run).expect("the future contains no await")
}

/// Lets all ready tasks run first, so that the caller can handle their work in one batch. Otherwise a woken task runs next, and
/// finds only the work of the task that woke it. Unlike `yield_now`, this makes no system call.
pub async fn gather() {
    let mut has_yielded = false;
    let yielded = std::future::poll_fn(|cx| {
        if std::mem::replace(&mut has_yielded, true) {
            return std::task::Poll::Ready(());
        }
        // A task that is woken while it runs goes to the end of the queue.
        cx.waker().wake_by_ref();
        std::task::Poll::Pending
    });
    idle(|| "the other tasks that are ready".into(), yielded).await;
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::clock::sleep;
    use crate::testing::run;

    async fn for_ever(alive: Arc<()>) -> u32 {
        std::future::pending::<()>().await;
        drop(alive);
        0
    }

    async fn until_only_we_hold(alive: &Arc<()>) {
        while Arc::strong_count(alive) > 1 {
            sleep(Duration::from_millis(1)).await;
        }
    }

    #[test]
    fn a_task_returns_through_its_handle() {
        run(|| async {
            let handle = spawn("seven", async { 7 });
            assert_eq!(handle.name(), "seven");
            assert_eq!(handle.await, Ok(7));
        });
    }

    #[test]
    fn dropping_a_handle_aborts_its_task() {
        run(|| async {
            let alive = Arc::new(());
            let handle = spawn("for ever", for_ever(alive.clone()));
            sleep(Duration::from_millis(1)).await;
            assert!(!handle.is_finished());
            drop(handle);
            until_only_we_hold(&alive).await;
        });
    }

    #[test]
    fn an_aborted_task_is_stopped() {
        run(|| async {
            let handle = spawn("for ever", for_ever(Arc::new(())));
            handle.abort();
            assert_eq!(handle.await, Err(Stopped));
        });
    }

    #[test]
    fn a_set_joins_its_members_by_name_as_they_end() {
        run(|| async {
            let mut tasks = Tasks::new();
            assert!(tasks.is_empty());
            tasks.spawn("late", async { (sleep(Duration::from_millis(50)).await, 1).1 });
            tasks.spawn(format!("early-{}", 1), async { 2 });
            assert_eq!(tasks.len(), 2);
            assert_eq!(tasks.join_next().await, Some(("early-1".to_owned(), Ok(2))));
            assert_eq!(tasks.join_next().await, Some(("late".to_owned(), Ok(1))));
            assert_eq!(tasks.join_next().await, None);
        });
    }

    #[test]
    fn aborting_a_set_stops_its_members_and_dropping_it_too() {
        run(|| async {
            let alive = Arc::new(());
            let mut tasks = Tasks::new();
            tasks.spawn("one", for_ever(alive.clone()));
            tasks.abort_all();
            assert_eq!(tasks.join_next().await, Some(("one".to_owned(), Err(Stopped))));
            tasks.spawn("two", for_ever(alive.clone()));
            assert!(format!("{tasks:?}").contains("two"));
            drop(tasks);
            until_only_we_hold(&alive).await;
        });
    }

    #[test]
    fn every_receiver_gets_the_shutdown_signal() {
        run(|| async {
            let (trigger, shutdown) = shutdown();
            assert!(!shutdown.is_signaled());
            let mut early = shutdown.clone();
            let waiting = spawn("waiting", async move { early.signaled().await });
            sleep(Duration::from_millis(1)).await;
            trigger.signal();
            waiting.await.unwrap();
            assert!(shutdown.is_signaled());
            shutdown.clone().signaled().await;
            trigger.subscribe().signaled().await;
        });
    }

    #[test]
    fn dropping_a_trigger_is_a_signal() {
        run(|| async {
            let (trigger, mut shutdown) = shutdown();
            drop(trigger);
            assert!(shutdown.is_signaled());
            shutdown.signaled().await;
        });
    }

    #[test]
    fn blocking_work_gives_its_result() {
        run(|| async {
            assert_eq!(blocking("sum", || (1..=10).sum::<u32>()).await, 55);
        });
    }
}
