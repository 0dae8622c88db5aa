//! The task of a disk's group commits: it passes events to the planner and performs the I/O that the planner orders.
//!
//! It owns the planner and all I/O in flight. Logs send to it through the queue, and it resolves their flush futures. It
//! ends when the directory is closed and everything is synced, or when the directory goes offline. Flush futures that are
//! pending then fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::future::{BoxFuture, FutureExt, OptionFuture};
use norn_env::clock::{self, Duration, Instant};
use norn_env::disk::Disk;
use norn_env::task::{self, Shutdown};
use norn_env::watched_task::WatchedTask;

use super::io::{self, InFlight};
use super::planner::{Event, Planner};
use super::queue::Queue;
use crate::dir::JournalConfig;
use crate::dir::clean_shutdown::CleanShutdown;
use crate::dir::files::Files;
use crate::dir::journal::ring::Ring;
use crate::dir::log_state::LogStates;
use crate::dir::tails::Tails;
use crate::durability::SyncError;

/// How long epoch changes wait to be batched. Partitions whose leaders are elected together submit within this time.
const GATHERING: Duration = Duration::from_millis(20);

/// The state of the group commit task.
pub(in crate::dir) struct GroupCommitTask {
    queue: Arc<Queue>,
    planner: Planner,
    in_flight: InFlight,
    timer: Option<(Instant, BoxFuture<'static, ()>)>,
    /// The time at which pending epoch changes are committed, unless a caller waits for them earlier.
    gathering: Option<Instant>,
    watched_task: WatchedTask,
}

impl GroupCommitTask {
    /// Creates the task. `recovered` are the logs that the last process closed.
    pub fn new(
        disk: Disk,
        config: JournalConfig,
        queue: Arc<Queue>,
        ring: Ring,
        logs: LogStates,
        recovered: BTreeSet<Arc<str>>,
    ) -> GroupCommitTask {
        let planner = Planner::new(disk.root().display().to_string(), config, ring, logs, recovered);
        let in_flight = InFlight::new(disk, queue.sync_times.clone());
        let watched_task = WatchedTask::new("group commit timers");
        GroupCommitTask { queue, planner, in_flight, timer: None, gathering: None, watched_task }
    }

    /// Like [`GroupCommitTask::run`], and writes the directory's tails meanwhile.
    pub async fn run_with_tails(
        self,
        closing: Shutdown,
        tails: Arc<Tails>,
        files: Files,
    ) -> Result<Option<CleanShutdown>, SyncError> {
        let writer = task::spawn("tails", tails.clone().run(files.clone()));
        let ended = self.run(closing).await;
        drop(writer);
        tails.stop();
        // Without a marker, the shutdown does not wait for a disk that may hang.
        if matches!(ended, Ok(Some(_))) {
            tails.unmark(&files).await;
        }
        tails.abandon();
        ended
    }

    /// Runs until the directory is closed. Returns the clean-shutdown marker, or why the directory is offline. `None` means that
    /// there must be no marker, since a sync of a log failed or a log is still open: the next startup recovers.
    async fn run(mut self, mut closing: Shutdown) -> Result<Option<CleanShutdown>, SyncError> {
        let mut closed = false;
        let pending_work = norn_env::pending::PendingWork::of("group commits");
        let ended = loop {
            if let Some(error) = self.queue.failure() {
                break Err(error.clone());
            }
            if let Err(error) = self.feed(closed) {
                break Err(error);
            }
            if closed && (self.planner.has_failed() || self.queue.has_open_logs()) {
                // Waiting for a log that hangs would gain nothing, since the next startup replays the journal anyway.
                break Ok(false);
            }
            if closed && self.planner.is_idle() && self.queue.is_empty() {
                break self.sync_all().await.map(|()| !self.planner.has_failed());
            }
            pending_work
                .show(|| [("commits", usize::from(!self.planner.is_idle() || !self.queue.is_empty()))]);

            let event = self.next_event(&mut closing, closed).await;
            closed |= matches!(event, Event::Closing);
            if let Err(error) = self.step(event) {
                break Err(error);
            }
        };
        self.queue.close();
        if let Err(error) = &ended {
            self.planner.fail_all(error);
        }
        let queue = self.queue;
        ended.map(|is_clean| is_clean.then(|| self.planner.into_marker(|log| queue.is_unopenable(log))))
    }

    /// Passes pending submissions to the planner, as far as it accepts them now.
    fn feed(&mut self, closed: bool) -> Result<(), SyncError> {
        if self.queue.has_high_watermarks() && self.planner.records_high_watermarks(clock::now()) {
            let newest = self.queue.take_high_watermarks();
            self.step(Event::HighWatermarks(newest))?;
        }

        let gathering = !closed && !self.queue.is_urgent() && !self.queue.is_empty();
        let until = gathering.then(|| *self.gathering.get_or_insert_with(|| clock::now() + GATHERING));
        self.gathering = until.filter(|until| clock::now() < *until);
        if self.gathering.is_none() && self.planner.gathers() {
            let taken = self.queue.take(|log| self.planner.accepts(log));
            self.step(Event::Submitted(taken))?;
        }
        self.queue.sync_times.set_totals(self.planner.totals);
        self.queue.set_busy(self.planner.is_busy() || !self.planner.gathers());
        self.queue.set_should_save_epochs(self.planner.has_many_epochs());
        Ok(())
    }

    fn step(&mut self, event: Event) -> Result<(), SyncError> {
        let mut actions = Vec::new();
        let unrecorded = if cfg!(debug_assertions) { self.planner.oldest_unrecorded() } else { None };
        self.planner.pause.submitted_bytes = self.queue.submitted_bytes();
        self.planner.step(event, clock::now(), &mut actions)?;
        if cfg!(debug_assertions) {
            self.planner.check_invariants();
            self.planner.check_recorded(unrecorded, &actions);
        }
        for action in actions {
            self.in_flight.begin(action);
        }
        Ok(())
    }

    async fn next_event(&mut self, closing: &mut Shutdown, closed: bool) -> Event {
        let at = [self.planner.next_deadline(), self.gathering].into_iter().flatten().min();
        self.watched_task.due_at(at);
        if self.timer.as_ref().map(|(armed, _)| *armed) != at {
            self.timer = at.map(|at| (at, clock::idle_until(at).boxed()));
        }
        let description = self.in_flight.description();
        let event = async {
            norn_env::select! {
                done = self.in_flight.next() => done,
                Some(()) = OptionFuture::from(self.timer.as_mut().map(|(_, timer)| timer)) => {
                    self.timer = None;
                    Event::Tick
                }
                () = self.queue.added() => {
                    // Yield first, so that the other logs that wrote in the same batch can submit too.
                    task::gather().await;
                    // Yielding takes long on a busy node, so check for completions: a write that has finished meanwhile must not
                    // appear to hang.
                    self.in_flight.next().now_or_never().unwrap_or(Event::Tick)
                }
                () = closing.signaled(), if !closed => Event::Closing,
            }
        };
        task::idle(description, event).await
    }

    /// Syncs every segment with ranges that are durable only in the journal, which then has nothing to replay.
    async fn sync_all(&mut self) -> Result<(), SyncError> {
        let background = self.in_flight.finish_background();
        let done = task::wait(|| "group commit: a background task, before closing".to_owned(), background);
        for done in done.await {
            self.step(done)?;
        }
        self.step(Event::HighWatermarks(self.queue.take_high_watermarks()))?;
        io::sync_all(self.planner.unsynced_segments()).await
    }
}
