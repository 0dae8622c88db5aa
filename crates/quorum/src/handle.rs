//! The handle of a running quorum: to propose, to read, to watch its status and to close it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use norn_env::clock::{self, Instant};
use norn_env::task::{self, ShutdownTrigger};
use tokio::sync::{mpsc, oneshot, watch};

use crate::error::{ProposeError, ReadError};
use crate::members::Members;
use crate::promise::ReadStep;

/// A command in the driver's queue. Dropping it answers the caller with `Stopped`.
#[derive(Debug)]
pub(crate) struct Proposal {
    pub command: Bytes,
    pub deadline: Instant,
    /// The only term in which the command may be proposed, if it was decided in a certain one.
    pub term: Option<u64>,
    pub reply: oneshot::Sender<Result<Bytes, ProposeError>>,
}

/// Receives the result of a proposal.
type ProposalReceiver = oneshot::Receiver<Result<Bytes, ProposeError>>;

/// A read in the driver's queue. Dropping it answers the caller with `Stopped`.
#[derive(Debug)]
pub(crate) struct Read {
    pub deadline: Instant,
    pub reply: oneshot::Sender<Result<u64, ReadError>>,
}

/// The status of the quorum, as its driver has last published it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Status {
    pub term: u64,
    /// The current leader. This node reports itself only after applying an entry of its own term, which guarantees that its state
    /// machine has applied all earlier committed entries.
    pub leader: Option<u64>,
    /// Highest index known to be committed.
    pub commit: u64,
    /// The term of the entry at `commit`, or 0 if it is unknown.
    pub commit_term: u64,
    /// Highest index of the log, committed or not.
    pub last: u64,
    /// Highest index that the state machine has applied.
    pub applied: u64,
    /// Whether a hanging write has isolated this node from the other voters, which form a majority without it.
    pub is_stalled: bool,
    /// Whether a write has taken at least a tenth of the write stall timeout.
    pub is_slow: bool,
}

/// A handle of the running quorum. Clones are cheap, and dropping the last one closes the quorum.
#[derive(Clone)]
pub struct Quorum {
    pub(crate) proposals: mpsc::Sender<Proposal>,
    /// Whether a command of `propose_in` has failed to reach the driver since the last call of `propose`.
    pub(crate) has_rejected: Arc<AtomicBool>,
    pub(crate) reads: mpsc::Sender<Read>,
    pub(crate) proposal_bytes_max: usize,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) members: watch::Receiver<Members>,
    pub(crate) closing: Arc<ShutdownTrigger>,
}

impl Quorum {
    /// Proposes a command, in order with others from this handle. The future resolves once the state machine has
    /// applied the command here, with the result of [`crate::StateMachine::apply`]. It ends by the deadline.
    pub fn propose(
        &self,
        command: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, ProposeError>> + Send + use<> {
        self.send(command, None, deadline)
    }

    /// Like [`Quorum::propose`], for a command that was decided in `term`. In any other term it is rejected with `NotLeader`.
    /// Once a command is not proposed, later commands are rejected until the next [`Quorum::propose`], since they may depend on
    /// it.
    pub fn propose_in(
        &self,
        term: u64,
        command: Bytes,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, ProposeError>> + Send + use<> {
        self.send(command, Some(term), deadline)
    }

    fn send(
        &self,
        command: Bytes,
        term: Option<u64>,
        deadline: Instant,
    ) -> impl Future<Output = Result<Bytes, ProposeError>> + Send + use<> {
        norn_env::observe!(crate::Observation::Proposed { term, command: command.clone() });
        let response = if term.is_some() && self.has_rejected.load(Relaxed) {
            Err(ProposeError::Busy)
        } else {
            self.submit(command, term, deadline)
        };
        self.has_rejected.store(term.is_some() && response.is_err(), Relaxed);
        async move {
            let response = clock::timeout_at(deadline, response?);
            match task::wait(|| "quorum: result of a proposal".to_owned(), response).await {
                Ok(Ok(outcome)) => outcome,
                Ok(Err(_)) => Err(ProposeError::Stopped),
                Err(_) => Err(ProposeError::DeadlineExceeded),
            }
        }
    }

    fn submit(
        &self,
        command: Bytes,
        term: Option<u64>,
        deadline: Instant,
    ) -> Result<ProposalReceiver, ProposeError> {
        if command.len() > self.proposal_bytes_max {
            return Err(ProposeError::TooLarge { bytes: command.len(), max: self.proposal_bytes_max });
        }
        let permit = self.proposals.try_reserve().map_err(|rejected| match rejected {
            mpsc::error::TrySendError::Full(()) => ProposeError::Busy,
            mpsc::error::TrySendError::Closed(()) => ProposeError::Stopped,
        })?;
        let (reply, response) = oneshot::channel();
        permit.send(Proposal { command, deadline, term, reply });
        Ok(response)
    }

    /// Waits until this node has applied everything that was committed anywhere before the call (ReadIndex). A
    /// majority confirms the leader for this. Returns the applied index. Ends by the deadline.
    pub async fn read(&self, deadline: Instant) -> Result<u64, ReadError> {
        let permit = self.reads.try_reserve().map_err(|rejected| match rejected {
            mpsc::error::TrySendError::Full(()) => ReadError::Busy,
            mpsc::error::TrySendError::Closed(()) => ReadError::Stopped,
        })?;
        let (reply, response) = oneshot::channel();
        norn_env::observe!(ReadStep::Requested { deadline });
        permit.send(Read { deadline, reply });
        let response = task::wait(|| "quorum: a read".to_owned(), clock::timeout_at(deadline, response));
        let leader = || self.status.borrow().leader.map(|leader| leader as i32).into_iter().collect();
        match response.on_nodes(leader).await {
            Ok(Ok(outcome)) => {
                let index = outcome?;
                norn_env::observe!(ReadStep::Answered { deadline, index });
                Ok(index)
            }
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::DeadlineExceeded),
        }
    }

    /// The current status, and every change of it.
    pub fn status(&self) -> watch::Receiver<Status> {
        self.status.clone()
    }

    /// The members of the quorum as this node has applied them, and every change of them.
    pub fn members(&self) -> watch::Receiver<Members> {
        self.members.clone()
    }

    /// Closes the quorum, and returns once it has ended. Pending proposals are completed; later callers get
    /// `Stopped`.
    pub async fn close(&self) {
        self.closing.signal();
        task::wait(|| "quorum: shutdown".to_owned(), self.proposals.closed()).await;
    }
}
