//! The share coordinator's input and output.

use norn_protocol::types::{ErrorCode, LeaderEpoch, Offset, TopicId};

use super::records::{Fence, Record};
use super::snapshot::{Progress, ShareKey, Snapshot, StateError, Version};
use crate::group::{AppendToken, Slot};

/// A request for one share-partition. Each may be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Read,
    /// As `Read`, without the batches.
    Summarize,
    /// The partition's leader replaces the snapshot that it has read or written last.
    Write {
        replaces: Version,
        leader_epoch: LeaderEpoch,
        progress: Progress,
    },
    /// The group coordinator resets the state, or creates it with a start offset.
    Initialize {
        fence: Fence,
        start_offset: Option<Offset>,
    },
    /// The group coordinator creates the state if it is missing, and otherwise only fences its earlier calls.
    Ensure {
        fence: Fence,
        start_offset: Option<Offset>,
    },
    Delete {
        fence: Fence,
    },
}

/// The outcome of one request. Only `Read` and `Summarize` have a snapshot.
pub type Outcome = Result<Option<Snapshot>, StateError>;

/// One outcome for each request, in their order.
pub type Response = Result<Vec<Outcome>, ErrorCode>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The changes form one append. Those that it has no space for are `Unavailable`, and the caller repeats them.
    Requests {
        slot: Slot,
        requests: Vec<(ShareKey, Request)>,
    },
    /// The records of an append are committed; or they were rejected, and are not in the log. If neither is certain, the caller
    /// unloads the coordinator instead.
    Appended {
        token: AppendToken,
        result: Result<(), ErrorCode>,
    },
    TopicsDeleted,
    /// The response to [`Action::CheckTopics`].
    TopicsChecked {
        deleted: Vec<TopicId>,
    },
    /// The time of `Coordinator::next_deadline` has come.
    DeadlineReached,
}

/// An action for the caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    Reply {
        slot: Slot,
        response: Response,
    },
    /// Append these records as one batch, and report the outcome with [`Event::Appended`].
    Append {
        token: AppendToken,
        records: Vec<Record>,
    },
    /// Find out which of these topics the cluster's newest metadata lacks. The node's own image may only be behind.
    CheckTopics {
        topics: Vec<TopicId>,
    },
}
