//! The quorum's main task. It owns the [`Core`], and never waits for the disk.
//!
//! It receives proposals and reads from [`crate::Quorum`] handles, messages of peers, ticks of the clock, and
//! completions of the [writer](crate::writer). All queues are bounded: once as many proposals are pending as the
//! configuration allows, the driver takes no more, the queue fills, and callers get Busy. The driver sends the
//! records of each Ready to the writer, in order, and starts the task that writes a [snapshot](crate::snapshot).
//!
//! Each wakeup takes a bounded number from one source, in the order closing, tick, peers, persisted, reads,
//! proposals. The task ends when it is closed, or with an error of the disk, the state machine or raft-rs. All
//! pending callers get `Stopped` then.

use std::collections::{BTreeMap, VecDeque};
use std::pin::Pin;

use bytes::Bytes;
use norn_env::clock::{self, Duration, Instant};
use norn_env::disk::Disk;
use norn_env::task::{self, Handle, Shutdown};
use norn_env::watched_task::WatchedTask;
use raft::eraftpb::{Message, SnapshotMetadata};
use tokio::sync::{mpsc, oneshot, watch};

use crate::core::{Action, Core, Event, Token};
use crate::error::{ProposeError, QuorumError, ReadError};
use crate::handle::{Proposal, Read, Status};
use crate::members::Members;
use crate::snapshot::{self, Snapshot};
use crate::transport::{Incoming, Outgoing, Peers, RaftMessage, SnapshotReport, SnapshotSend};
use crate::writer::{Done, Job};
use crate::{Observation, StateMachine};

/// The most items that one wakeup takes from each source. For proposals, this is what one fdatasync covers when many
/// are pending.
const PROPOSALS_PER_WAKEUP_MAX: usize = 256;
const READS_PER_WAKEUP_MAX: usize = 256;
const DONE_PER_WAKEUP_MAX: usize = 32;
const MESSAGES_PER_WAKEUP_MAX: usize = 64;
/// The maximum number of pending reads. Beyond it, the queue fills and callers get Busy.
pub(crate) const READS_MAX: usize = 4096;

/// The next tick of Raft's clock.
type Tick = Pin<Box<dyn Future<Output = ()> + Send>>;

/// The channels of a driver.
pub(crate) struct Channels {
    pub proposals: mpsc::Receiver<Proposal>,
    pub reads: mpsc::Receiver<Read>,
    pub peers: Peers,
    pub jobs: mpsc::Sender<Job>,
    pub done: mpsc::Receiver<Done>,
    pub reports: (mpsc::Sender<SnapshotReport>, mpsc::Receiver<SnapshotReport>),
    pub writer: Handle<Result<(), QuorumError>>,
    pub status: watch::Sender<Status>,
    pub members: watch::Sender<Members>,
    pub closing: Shutdown,
}

/// The event that woke the driver.
#[derive(Debug)]
enum Wakeup {
    Closing,
    Tick,
    WriterEnded(Result<(), QuorumError>),
    Peer(Incoming),
    Done(Done),
    Stored(Result<SnapshotMetadata, QuorumError>),
    Chunk(Option<Bytes>),
    Report(SnapshotReport),
    Read(Read),
    Proposal(Option<Proposal>),
    /// Raft has more Readies than the driver has taken.
    Ready,
}

/// Which of the conditional sources the driver accepts now.
#[derive(Clone, Copy)]
struct Accepts {
    closing: bool,
    proposals: bool,
    messages: bool,
    reads: bool,
    ready: bool,
}

/// The chunks of the installed snapshot, and the task that reads them.
type Loading = (mpsc::Receiver<Bytes>, Handle<Result<(), QuorumError>>);

/// The tasks that read and write snapshot files.
#[derive(Default)]
struct SnapshotTasks {
    storing: Option<Handle<Result<SnapshotMetadata, QuorumError>>>,
    loading: Option<Loading>,
}

/// The state of the task that passes events to the core and executes its actions.
pub(crate) struct Driver<S> {
    core: Core<S>,
    dir: String,
    disk: Disk,
    tick: Duration,
    channels: Channels,
    snapshot_tasks: SnapshotTasks,
    /// Jobs that wait for space in the writer's queue.
    jobs: VecDeque<Job>,
    last_token: Token,
    proposals: BTreeMap<Token, oneshot::Sender<Result<Bytes, ProposeError>>>,
    reads: BTreeMap<Token, oneshot::Sender<Result<u64, ReadError>>>,
}

impl<S: StateMachine> Driver<S> {
    pub fn new(core: Core<S>, dir: String, disk: Disk, tick: Duration, channels: Channels) -> Driver<S> {
        Driver {
            core,
            dir,
            disk,
            tick,
            channels,
            snapshot_tasks: SnapshotTasks::default(),
            jobs: VecDeque::new(),
            last_token: 0,
            proposals: BTreeMap::new(),
            reads: BTreeMap::new(),
        }
    }

    /// Runs until the quorum is closed or fails.
    pub async fn run(mut self) -> Result<(), QuorumError> {
        norn_env::observe!(Observation::Members(self.channels.members.borrow().clone()));
        norn_env::observe!(self.core.promise_to_itself());
        let mut tick = self.next_tick();
        let mut is_closing = false;
        let pending_work = norn_env::pending::PendingWork::of("the quorum");
        let reads_max = norn_env::limit!("reads of the quorum", READS_MAX, 16..32);
        let watched_task = WatchedTask::new("quorum ticks");
        loop {
            self.drive()?;
            pending_work.show(|| self.pending_work());
            if is_closing && !self.core.is_resigning() {
                return self.finish().await;
            }
            let accepts = Accepts {
                closing: !is_closing,
                proposals: !is_closing && self.core.accepts_proposals(),
                messages: self.core.accepts_messages(),
                reads: self.reads.len() < reads_max,
                ready: self.core.has_ready(),
            };
            match self.channels.next(&mut tick, &mut self.snapshot_tasks, accepts).await {
                Wakeup::Closing | Wakeup::Proposal(None) => {
                    is_closing = true;
                    self.step(Event::Resign)?;
                }
                Wakeup::Tick => {
                    self.step(Event::Tick)?;
                    watched_task.due_in(self.tick);
                    tick = self.next_tick();
                }
                other => {
                    if let Err(error) = self.wakeup(other).await {
                        // Write the outdated-log marker before the channels close, since other tasks then end the process.
                        crate::recovery::note_end(&self.disk, &error).await;
                        return Err(error);
                    }
                }
            }
        }
    }

    fn pending_work(&self) -> [(&'static str, usize); 5] {
        let SnapshotTasks { storing, loading, .. } = &self.snapshot_tasks;
        [
            ("proposals", self.proposals.len()),
            ("reads", self.reads.len()),
            ("jobs for the writer", self.jobs.len()),
            ("unfinished Readies and entries", self.core.unfinished()),
            ("snapshot tasks", usize::from(storing.is_some()) + usize::from(loading.is_some())),
        ]
    }

    fn next_tick(&self) -> Tick {
        Box::pin(clock::idle_until(clock::now() + self.tick))
    }

    /// Handles what has woken the driver, and further items from the same source.
    async fn wakeup(&mut self, wakeup: Wakeup) -> Result<(), QuorumError> {
        match wakeup {
            Wakeup::WriterEnded(ended) => return Err(ended.err().unwrap_or(QuorumError::WriterEnded)),
            Wakeup::Peer(first) => {
                self.peer(first)?;
                for _ in 1..MESSAGES_PER_WAKEUP_MAX {
                    let Ok(incoming) = self.channels.peers.incoming.try_recv() else { break };
                    self.peer(incoming)?;
                }
            }
            Wakeup::Done(first) => {
                self.done(first)?;
                for _ in 1..DONE_PER_WAKEUP_MAX {
                    let Ok(done) = self.channels.done.try_recv() else { break };
                    self.done(done)?;
                }
            }
            Wakeup::Stored(stored) => {
                self.snapshot_tasks.storing = None;
                self.step(match stored {
                    Err(error) if error.is_full() => {
                        tracing::warn!("{error}: the metadata log grows until there is space for a snapshot");
                        Event::SnapshotNotStored
                    }
                    stored => Event::SnapshotStored(stored?),
                })?;
            }
            Wakeup::Chunk(Some(chunk)) => self.step(Event::Chunk(chunk))?,
            Wakeup::Chunk(None) => {
                if let Some((_, loading)) = self.snapshot_tasks.loading.take() {
                    loading.await.unwrap_or(Err(QuorumError::WriterEnded))?;
                    self.step(Event::Restored)?;
                }
            }
            Wakeup::Report(SnapshotReport { peer, send, delivered }) => {
                self.step(Event::SnapshotReport { peer, send, delivered })?;
            }
            Wakeup::Read(first) => {
                self.read(first)?;
                for _ in 1..READS_PER_WAKEUP_MAX {
                    let Ok(read) = self.channels.reads.try_recv() else { break };
                    self.read(read)?;
                }
            }
            Wakeup::Proposal(Some(first)) => self.propose_all(first)?,
            Wakeup::Closing | Wakeup::Tick | Wakeup::Proposal(None) | Wakeup::Ready => {}
        }
        Ok(())
    }

    fn step(&mut self, event: Event) -> Result<(), QuorumError> {
        let mut actions = vec![];
        self.core.step(event, &mut actions)?;
        self.perform(actions);
        Ok(())
    }

    fn peer(&mut self, incoming: Incoming) -> Result<(), QuorumError> {
        let event = match incoming {
            Incoming::Message(RaftMessage(message)) => Event::Message(message),
            Incoming::Ended { raft_id } => Event::PeerEnded(raft_id),
            Incoming::Admit(member) => Event::Admit(member),
            Incoming::SnapshotUnreadable(RaftMessage(message)) => {
                Event::SnapshotUnreadable { index: message.get_snapshot().get_metadata().index }
            }
            Incoming::Removed => return Err(QuorumError::Removed),
            Incoming::MembershipEnded => return Err(QuorumError::MembershipEnded),
            Incoming::Outdated { recovery } => return Err(QuorumError::Outdated { recovery }),
            Incoming::Addresses(addresses) => Event::Addresses(addresses),
            Incoming::Change(change, reply) => {
                let token = self.token();
                self.proposals.insert(token, reply);
                Event::Change { token, change }
            }
        };
        self.step(event)
    }

    fn drive(&mut self) -> Result<(), QuorumError> {
        let mut actions = vec![];
        self.core.drive(&mut actions)?;
        if self.core.has_left() {
            return Err(QuorumError::MembershipEnded);
        }

        // Published first, so that a caller with a response sees at least the status that belongs to it.
        self.publish();
        self.perform(actions);
        let callers = [self.proposals.len(), self.reads.len()];
        debug_assert_eq!(self.core.unanswered(), callers, "each caller is kept or answered");
        while let Some(job) = self.jobs.pop_front() {
            if let Err(mpsc::error::TrySendError::Full(job)) = self.channels.jobs.try_send(job) {
                self.jobs.push_front(job);
                break;
            }
        }
        Ok(())
    }

    fn done(&mut self, done: Done) -> Result<(), QuorumError> {
        match done {
            Done::Persisted { number } => self.step(Event::Persisted { number })?,
            Done::Recorded(metadata) => self.step(Event::SnapshotRecorded(metadata))?,
        }
        norn_env::observe!(self.core.promise_to_itself());
        Ok(())
    }

    /// Proposes all pending commands, so that they share one Ready and one fdatasync.
    fn propose_all(&mut self, first: Proposal) -> Result<(), QuorumError> {
        let now = clock::now();
        self.propose(first, now)?;
        for _ in 1..PROPOSALS_PER_WAKEUP_MAX {
            if !self.core.accepts_proposals() {
                break;
            }
            let Ok(proposal) = self.channels.proposals.try_recv() else { break };
            self.propose(proposal, now)?;
        }
        Ok(())
    }

    fn propose(&mut self, proposal: Proposal, now: Instant) -> Result<(), QuorumError> {
        let Proposal { command, deadline, term, reply } = proposal;
        // A command with a term is proposed even after its deadline, since later commands depend on it.
        if deadline <= now && term.is_none() {
            let _ = reply.send(Err(ProposeError::DeadlineExceeded));
            return Ok(());
        }
        let token = self.token();
        self.proposals.insert(token, reply);
        self.step(Event::Propose { token, command, term })
    }

    fn read(&mut self, read: Read) -> Result<(), QuorumError> {
        let token = self.token();
        self.reads.insert(token, read.reply);
        let left = read.deadline.saturating_duration_since(clock::now()).as_millis();
        let ticks = left.div_ceil(self.tick.as_millis().max(1));
        self.step(Event::Read { token, ticks: u64::try_from(ticks).unwrap_or(u64::MAX >> 1) })
    }

    fn token(&mut self) -> Token {
        self.last_token += 1;
        self.last_token
    }

    fn perform(&mut self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send(message) => {
                    self.core.show_promise(&message);
                    self.send(message.to, Outgoing::Message(RaftMessage(message)));
                }
                Action::SendSnapshot { send, message } => self.send_snapshot(send, message),
                Action::Persist { number, records, installed } => {
                    tracing::debug!(number, records = records.len(), "ready to persist");
                    self.jobs.push_back(Job::Persist { number, records, installed });
                }
                Action::RecordSnapshot { metadata, hard_state, keep_from } => {
                    self.jobs.push_back(Job::Record { metadata, hard_state, keep_from });
                }
                Action::StoreSnapshot { metadata, chunks } => {
                    norn_env::sometimes!("local snapshot begins");
                    let snapshot = Snapshot { metadata, chunks };
                    let store = snapshot::store(self.disk.clone(), self.dir.clone(), snapshot);
                    self.snapshot_tasks.storing = Some(task::spawn("metadata-snapshot", store));
                }
                Action::Restore(metadata) => {
                    norn_env::sometimes!("installed snapshot is restored");
                    let (sender, chunks) = mpsc::channel(1);
                    let load = snapshot::load_to(self.disk.clone(), self.dir.clone(), metadata, sender);
                    self.snapshot_tasks.loading = Some((chunks, task::spawn("metadata-restore", load)));
                }
                Action::Respond(token, outcome) => {
                    if let Some(reply) = self.proposals.remove(&token) {
                        let _ = reply.send(outcome);
                    }
                }
                Action::RespondToRead(token, outcome) => {
                    if let Some(reply) = self.reads.remove(&token) {
                        let _ = reply.send(outcome);
                    }
                }
            }
        }
    }

    fn send(&mut self, to: u64, outgoing: Outgoing) {
        if !self.channels.peers.outgoing.send(to, outgoing) {
            // A dropped snapshot reports its own failure. This event only changes the peer's progress.
            let mut none = vec![];
            let reported = self.core.step(Event::Unreachable(to), &mut none);
            assert!(reported.is_ok() && none.is_empty(), "an unreachable peer causes no action");
        }
    }

    fn send_snapshot(&mut self, send: u64, message: Message) {
        let to = message.to;
        match self.channels.reports.0.clone().try_reserve_owned() {
            Ok(permit) => {
                let send = SnapshotSend::new(to, send, permit);
                self.send(to, Outgoing::Snapshot(RaftMessage(message), send));
            }
            Err(_) => {
                let report = Event::SnapshotReport { peer: to, send, delivered: false };
                let mut none = vec![];
                let reported = self.core.step(report, &mut none);
                assert!(reported.is_ok() && none.is_empty(), "a failed snapshot causes no action");
            }
        }
    }

    /// Publishes status and members if they have changed.
    fn publish(&self) {
        let members = &self.core.machine.members;
        self.channels.members.send_if_modified(|published| {
            // At startup, the published members come from the log, and may be newer than the applied members.
            let has_changed = published != members && published.last_raft_id() <= members.last_raft_id();
            if has_changed {
                if published.voters().count() > 0 && published.voters().ne(members.voters()) {
                    norn_env::sometimes!("voter-replaced");
                }
                published.clone_from(members);
                norn_env::observe!(Observation::Members(members.clone()));
            }
            has_changed
        });
        let now = self.core.status();
        let moved = self.channels.status.send_if_modified(|status| std::mem::replace(status, now) != now);
        if moved {
            let Status { term, leader, commit, applied, .. } = now;
            tracing::debug!(term, ?leader, commit, applied, "quorum status changed");
            norn_env::observe!(Observation::Status(now));
        }
    }

    /// Completes the pending proposals, then ends the writer. Later ones are dropped, and their callers get
    /// `Stopped`.
    async fn finish(mut self) -> Result<(), QuorumError> {
        loop {
            self.drive()?;
            if self.core.has_ready() {
                continue;
            }
            // The driver also waits for a snapshot, so that no write continues when another process opens the directory.
            if self.jobs.is_empty() && self.core.is_idle() {
                break;
            }
            let wakeup = self.channels.next_from_disk(&mut self.snapshot_tasks).await;
            self.wakeup(wakeup).await?;
        }
        let Channels { jobs, done, writer, .. } = self.channels;
        drop((jobs, done));
        task::wait(|| "quorum driver: the end of the WAL writer".to_owned(), writer).await.unwrap_or(Ok(()))
    }
}

impl SnapshotTasks {
    /// Waits until the local snapshot is stored.
    async fn stored(storing: &mut Option<Handle<Result<SnapshotMetadata, QuorumError>>>) -> Wakeup {
        match storing {
            Some(task) => Wakeup::Stored(task.await.unwrap_or(Err(QuorumError::WriterEnded))),
            None => std::future::pending().await,
        }
    }

    async fn chunk(loading: &mut Option<Loading>) -> Wakeup {
        match loading {
            Some((chunks, _)) => Wakeup::Chunk(chunks.recv().await),
            None => std::future::pending().await,
        }
    }
}

impl Channels {
    /// Waits for the next event. If there are several, the first in this order wins.
    async fn next(&mut self, tick: &mut Tick, files: &mut SnapshotTasks, accepts: Accepts) -> Wakeup {
        let Channels { proposals, reads, peers, done, reports, writer, closing, .. } = self;
        let SnapshotTasks { storing, loading } = files;
        let event = async {
            norn_env::select! {
                () = closing.signaled(), if accepts.closing => Wakeup::Closing,
                () = &mut *tick => Wakeup::Tick,
                ended = &mut *writer => Wakeup::WriterEnded(ended.unwrap_or(Err(QuorumError::WriterEnded))),
                Some(incoming) = peers.incoming.recv(), if accepts.messages => Wakeup::Peer(incoming),
                Some(done) = done.recv() => Wakeup::Done(done),
                stored = SnapshotTasks::stored(storing) => stored,
                chunk = SnapshotTasks::chunk(loading) => chunk,
                Some(report) = reports.1.recv() => Wakeup::Report(report),
                Some(read) = reads.recv(), if accepts.reads => Wakeup::Read(read),
                proposal = proposals.recv(), if accepts.proposals => Wakeup::Proposal(proposal),
                () = tokio::task::yield_now(), if accepts.ready => Wakeup::Ready,
            }
        };
        task::idle(|| "quorum driver: a proposal, the WAL or the next tick".to_owned(), event).await
    }

    /// Waits for the next event of the disk.
    async fn next_from_disk(&mut self, files: &mut SnapshotTasks) -> Wakeup {
        let Channels { done, writer, .. } = self;
        let SnapshotTasks { storing, loading } = files;
        let event = async {
            norn_env::select! {
                ended = &mut *writer => Wakeup::WriterEnded(ended.unwrap_or(Err(QuorumError::WriterEnded))),
                Some(done) = done.recv() => Wakeup::Done(done),
                stored = SnapshotTasks::stored(storing) => stored,
                chunk = SnapshotTasks::chunk(loading) => chunk,
            }
        };
        task::wait(|| "quorum driver: the WAL, before closing".to_owned(), event).await
    }
}
