//! The worker threads of one disk.
//!
//! A [`Pool`] has one queue, with a few threads, per kind of work. So a write does not wait behind segment fsyncs, and a
//! read does not wait behind a truncation. Threads start on demand and exit when idle. The queues need no limit, since each job
//! either has a task waiting for it or holds a file descriptor.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::future::Either;

use tokio::sync::oneshot;

use super::DiskThreads;
use crate::sync::{Mutex, MutexGuard};

/// Idle time after which a thread ends.
const IDLE: Duration = Duration::from_secs(30);

/// A kind of disk work with its own queue and threads. Different queues do not block each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueueKind {
    /// Writes: copies into the page cache, normally short.
    Write,
    /// Reads that missed the page cache.
    Read,
    /// fdatasync and directory syncs.
    Sync,
    /// Directory operations, truncations and allocations.
    Meta,
    /// Many small operations in a row, see [`Pool::run_together`].
    Together,
    /// Closing files, see [`Closer`].
    Close,
}

thread_local! {
    /// Whether this thread is polling a future of [`Pool::run_together`], and so runs that future's disk operations inline.
    static RUNS_TOGETHER: Cell<bool> = const { Cell::new(false) };
}

impl QueueKind {
    const ALL: [QueueKind; 6] = [
        QueueKind::Write,
        QueueKind::Read,
        QueueKind::Sync,
        QueueKind::Meta,
        QueueKind::Together,
        QueueKind::Close,
    ];

    /// Returns the maximum number of threads of this queue. Fsyncs and reads benefit from a deep device queue. Each queue has at
    /// least two threads, in case one blocks on the device.
    fn threads_max(self, threads: DiskThreads) -> usize {
        let stated = match self {
            QueueKind::Read | QueueKind::Sync => threads.io,
            QueueKind::Write => threads.io / 2,
            QueueKind::Together => threads.recovery,
            QueueKind::Meta | QueueKind::Close => threads.background / 2,
        };
        stated.max(2)
    }

    const fn letter(self) -> char {
        match self {
            QueueKind::Write => 'w',
            QueueKind::Read => 'r',
            QueueKind::Sync => 's',
            QueueKind::Meta => 'm',
            QueueKind::Together => 't',
            QueueKind::Close => 'c',
        }
    }
}

/// The threads and queues of one disk. After it is dropped, the threads complete the queued jobs and end.
pub(super) struct Pool {
    queues: [Arc<Queue>; QueueKind::ALL.len()],
}

type Job = Box<dyn FnOnce() + Send>;

struct Queue {
    kind: QueueKind,
    state: Mutex<State>,
    work: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    threads: usize,
    limits: DiskThreads,
    idle: usize,
    /// Whether a thread was woken or started for the queued jobs, and has not taken one yet.
    called: bool,
    closed: bool,
}

impl Pool {
    pub(super) fn new() -> Pool {
        Pool {
            queues: QueueKind::ALL.map(|kind| {
                Arc::new(Queue { kind, state: Mutex::new(State::default()), work: Condvar::new() })
            }),
        }
    }

    pub(super) fn set_threads(&self, threads: DiskThreads) {
        for queue in &self.queues {
            queue.lock().limits = threads;
        }
    }

    pub(super) fn closer(&self) -> Closer {
        Closer(self.queues[QueueKind::Close as usize].clone())
    }

    /// Runs `op` on a thread of the queue. It begins when the returned future is first polled, and runs to its end
    /// even if that is dropped.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        kind: QueueKind,
        op: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        if RUNS_TOGETHER.get() {
            return op();
        }
        let (done, result) = oneshot::channel();
        let job: Job = Box::new(move || {
            let _caller_left = done.send(op());
        });
        Queue::push(&self.queues[kind as usize], job)?;
        await_result(result).await
    }

    /// Polls `f` on one pool thread, which runs each [`Pool::run`] call of `f` inline and so saves two thread switches per call.
    /// If `f` waits for anything else, the caller's task takes over polling it.
    pub(super) async fn run_together<F>(&self, f: F) -> io::Result<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send,
    {
        let mut f = Box::pin(f);
        let runtime = tokio::runtime::Handle::current();
        let polled = self.run(QueueKind::Together, move || {
            let _timers_work = runtime.enter();
            let nested = RUNS_TOGETHER.replace(true);
            // The caller's task polls it again if it is pending.
            let polled = f.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            RUNS_TOGETHER.set(nested);
            Ok(match polled {
                Poll::Ready(output) => Either::Left(output),
                Poll::Pending => Either::Right(f),
            })
        });
        match polled.await? {
            Either::Left(output) => Ok(output),
            Either::Right(f) => Ok(f.await),
        }
    }

    /// Like [`Pool::run`], followed by `then` on the same thread if `op` has succeeded. Returns the outcome of `then`, which runs
    /// even without a caller.
    pub(super) async fn run_then<
        T: FnOnce() -> io::Result<()> + Send + 'static,
        U: FnOnce() -> io::Result<()> + Send + 'static,
    >(
        &self,
        kind: QueueKind,
        op: T,
        then: U,
    ) -> io::Result<impl Future<Output = io::Result<()>> + use<T, U>> {
        let (done, result) = oneshot::channel();
        let (all_done, last_result) = oneshot::channel();
        let job: Job = Box::new(move || {
            let first = op();
            let go_on = first.is_ok();
            let _caller_left = done.send(first);
            if go_on {
                let _caller_left = all_done.send(then());
            }
        });
        Queue::push(&self.queues[kind as usize], job)?;
        await_result(result).await?;
        Ok(await_result(last_result))
    }
}

/// Drops values, such as open files, on a pool thread without waiting for the result.
pub(super) struct Closer(Arc<Queue>);

impl Closer {
    pub(super) fn close(&self, open: impl Send + 'static) {
        if !RUNS_TOGETHER.get() {
            // If no thread can be started, the job and its value are dropped here.
            let _could_not_start = self.0.push(Box::new(move || drop(open)));
        }
    }
}

/// Returns whether the caller is a future of [`Pool::run_together`], which may block its thread.
pub(super) fn is_run_together() -> bool {
    RUNS_TOGETHER.get()
}

pub(super) async fn await_result<T>(result: oneshot::Receiver<io::Result<T>>) -> io::Result<T> {
    result
        .await
        .unwrap_or_else(|_| Err(io::Error::other("disk worker thread ended without returning a result")))
}

impl Drop for Pool {
    fn drop(&mut self) {
        for queue in &self.queues {
            queue.lock().closed = true;
            queue.work.notify_all();
        }
    }
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn push(self: &Arc<Queue>, job: Job) -> io::Result<()> {
        let mut state = self.lock();
        state.jobs.push_back(job);
        self.call(state)
    }

    /// Wakes or starts a thread for the queued jobs. Only one wake-up is outstanding at a time: the woken thread takes several
    /// jobs, or wakes the next thread if there are too many.
    fn call(self: &Arc<Queue>, mut state: MutexGuard<'_, State>) -> io::Result<()> {
        if state.jobs.is_empty() || state.called {
            return Ok(());
        }
        if state.idle > 0 {
            state.called = true;
            drop(state);
            self.work.notify_one();
            return Ok(());
        }
        if state.threads >= self.kind.threads_max(state.limits) {
            return Ok(());
        }
        state.called = true;
        state.threads += 1;

        let name = format!("norn-disk-{}{}", self.kind.letter(), state.threads);
        let alone = state.threads == 1;
        drop(state);
        let queue = self.clone();
        let started = std::thread::Builder::new().name(name).spawn(move || queue.work());
        match started {
            Ok(_) => Ok(()),
            Err(error) => {
                let mut state = self.lock();
                state.called = false;
                state.threads -= 1;
                // The other threads of this queue will take the job.
                if !alone {
                    return Ok(());
                }
                state.jobs.clear();
                Err(error)
            }
        }
    }

    /// The main loop of a thread.
    fn work(self: Arc<Queue>) {
        let mut state = self.lock();
        state.called = false;
        loop {
            while let Some(job) = state.jobs.pop_front() {
                // The first of several jobs may wait for the device, so that the others need another thread.
                let _could_not_start = self.call(state);
                job();
                state = self.lock();
            }
            if state.closed {
                break;
            }
            state.idle += 1;

            let (woken, waited) = self.work.wait_timeout(state, IDLE).unwrap_or_else(PoisonError::into_inner);
            state = woken;
            state.idle -= 1;
            state.called = false;

            // The last thread never exits: if a new one could not be started later, a healthy disk would appear to fail.
            if waited.timed_out() && state.jobs.is_empty() && state.threads > 1 {
                break;
            }
        }
        state.threads -= 1;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::mpsc;

    use futures::FutureExt;
    use futures::future::join_all;

    use super::*;

    #[tokio::test]
    async fn a_queue_that_stalls_does_not_stall_another() {
        let pool = Pool::new();
        let (release, stalled) = mpsc::channel::<()>();
        let stalled = Arc::new(Mutex::new(stalled));
        let mut syncs: Vec<_> = (0..2 * QueueKind::Sync.threads_max(DiskThreads::default()))
            .map(|_| {
                let stalled = stalled.clone();
                Box::pin(pool.run(QueueKind::Sync, move || stalled.lock().recv().map_err(io::Error::other)))
            })
            .collect();
        for sync in &mut syncs {
            assert!(sync.now_or_never().is_none());
        }
        for kind in [QueueKind::Write, QueueKind::Read, QueueKind::Meta] {
            assert_eq!(pool.run(kind, || Ok(1)).await.unwrap(), 1);
        }
        drop(release);
        assert!(join_all(syncs).await.into_iter().all(|sync| sync.is_err()));
    }

    #[test]
    fn a_value_is_closed_on_a_thread_of_the_pool_even_after_the_pool_is_dropped() {
        struct Open(mpsc::Sender<Option<String>>);
        impl Drop for Open {
            fn drop(&mut self) {
                self.0.send(std::thread::current().name().map(str::to_owned)).unwrap();
            }
        }
        let (closed, closed_on) = mpsc::channel();
        let closer = Pool::new().closer();
        closer.close(Open(closed));
        assert_eq!(closed_on.recv().unwrap().unwrap(), "norn-disk-c1");
    }

    #[tokio::test]
    async fn few_threads_handle_a_burst() {
        let pool = Pool::new();
        let jobs = (0..1000)
            .map(|_| pool.run(QueueKind::Write, || Ok(std::thread::current().name().map(str::to_owned))));
        let threads: BTreeSet<_> =
            join_all(jobs).await.into_iter().map(|name| name.unwrap().unwrap()).collect();
        assert!(threads.len() <= QueueKind::Write.threads_max(DiskThreads::default()), "{threads:?}");
        assert!(threads.iter().all(|name| name.starts_with("norn-disk-w")), "{threads:?}");
    }

    #[tokio::test]
    async fn a_queue_runs_as_many_jobs_at_once_as_it_is_given_threads() {
        let pool = Pool::new();
        pool.set_threads(DiskThreads { io: 20, ..DiskThreads::default() });
        let all_run = Arc::new(std::sync::Barrier::new(20));
        let job = |all_run: Arc<std::sync::Barrier>| {
            pool.run(QueueKind::Sync, move || Ok(all_run.wait().is_leader()))
        };
        let jobs = join_all((0..20).map(|_| job(all_run.clone())));
        assert!(tokio::time::timeout(Duration::from_secs(60), jobs).await.is_ok());
    }

    #[tokio::test]
    async fn one_stalled_job_does_not_hold_the_rest_of_its_burst() {
        let pool = Pool::new();
        let (release, stalled) = mpsc::channel::<()>();
        let mut stuck = Box::pin(pool.run(QueueKind::Write, move || Ok(stalled.recv().is_err())));
        assert!((&mut stuck).now_or_never().is_none());
        let others = join_all((0..100).map(|i| pool.run(QueueKind::Write, move || Ok(i)))).await;
        assert_eq!(others.len(), 100);
        drop(release);
        assert!(stuck.await.unwrap());
    }

    #[tokio::test]
    async fn the_second_part_of_a_job_has_its_own_outcome_and_is_skipped_after_a_failure() {
        let pool = Pool::new();
        let (release, held) = mpsc::channel::<()>();
        let then = move || held.recv().map_err(io::Error::other);
        let last = pool.run_then(QueueKind::Write, || Ok(()), then).await.unwrap();
        drop(release);
        assert!(last.await.is_err());

        let (ran, runs) = mpsc::channel::<()>();
        let then = move || ran.send(()).map_err(io::Error::other);
        let failed = pool.run_then(QueueKind::Write, || Err(io::ErrorKind::StorageFull.into()), then).await;
        assert_eq!(failed.err().unwrap().kind(), io::ErrorKind::StorageFull);
        assert!(runs.recv().is_err());
    }

    #[tokio::test]
    async fn operations_that_run_together_share_a_thread_until_another_wait() {
        let pool = Arc::new(Pool::new());
        let shared = pool.clone();
        let together = pool.run_together(async move {
            let thread =
                || shared.run(QueueKind::Meta, || Ok(std::thread::current().name().map(str::to_owned)));
            let first = [thread().await.unwrap(), thread().await.unwrap()];
            tokio::time::sleep(Duration::from_millis(1)).await;
            // The timer may have expired before it was polled. This always waits.
            tokio::task::yield_now().await;
            (first, thread().await.unwrap())
        });
        let own = Some("norn-disk-t1".to_owned());
        assert_eq!(together.await.unwrap(), ([own.clone(), own], Some("norn-disk-m1".to_owned())));
    }

    #[tokio::test]
    async fn an_ended_thread_is_replaced_and_a_dropped_pool_finishes_its_jobs() {
        let (done, results) = mpsc::channel();
        let pool = Pool::new();
        for i in 0..50 {
            let done = done.clone();
            let _begun = Box::pin(pool.run(QueueKind::Meta, move || done.send(i).map_err(io::Error::other)))
                .now_or_never();
        }
        drop((pool, done));
        assert_eq!(results.iter().collect::<BTreeSet<_>>().len(), 50);
    }
}
