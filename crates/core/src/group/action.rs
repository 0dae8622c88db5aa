//! The coordinator's output: replies to requests, and records to append.

use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::{ErrorCode, PartitionIndex};

use super::consumer::{HeartbeatReply, RemovalCause};
use super::event::{AppendToken, Event, Slot};
use super::group_type::GroupType;
use super::job::Job;
use super::records::Record;
use super::share::{ShareAction, ShareResponse};
use super::transaction::TransactionWrite;

/// An action for the caller to perform. Actions must be performed in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Reply to the pending request of this slot.
    Reply {
        slot: Slot,
        response: Response,
    },
    /// Append these records as one batch to the coordinator's partition, and report the outcome with
    /// [`Event::Appended`]. The coordinator keeps the replies that depend on it until then.
    Append {
        token: AppendToken,
        records: Vec<Record>,
        transaction: Option<TransactionWrite>,
    },
    /// Run the job outside the coordinator's task, and pass the event that it returns to the coordinator.
    Run(Job),
    /// Report an event of a consumer group to the log and the metrics.
    Note {
        group: Arc<str>,
        note: Note,
    },
    Share(ShareAction),
}

/// A fact about a consumer group.
#[derive(Clone, Debug, PartialEq)]
pub enum Note {
    /// An append was rejected, and with it all changes that were not committed.
    RolledBack { cause: ErrorCode },
    /// The target assignment of this group epoch is staged.
    Assigned { epoch: i32 },
    /// The removal of a member is staged.
    Removed { member: Arc<str>, cause: RemovalCause },
    /// A pattern matches more topics than its record can list. This many are left out.
    PatternOverflows { left_out: usize },
    /// The group has changed its type while it had members.
    Migrated { to: GroupType },
    /// A share group has a new target assignment.
    ShareAssigned,
    /// The session of a share group's member has expired.
    ShareMemberExpired { member: Arc<str> },
}

/// The error of a request whose response has a message too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    pub code: ErrorCode,
    pub message: Option<String>,
}

impl Refusal {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Refusal {
        Refusal { code, message: Some(message.into()) }
    }
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Refusal {
        Refusal { code, message: None }
    }
}

/// A response, of the same kind as its request.
#[derive(Clone, Debug, PartialEq)]
pub enum Response {
    Join(JoinResponse),
    Sync(SyncResponse),
    Heartbeat(Result<(), ErrorCode>),
    Leave(Result<Vec<LeftMember>, ErrorCode>),
    ConsumerHeartbeat(Result<HeartbeatReply, Refusal>),
    Share(ShareResponse),
    CommitOffsets(OffsetsResponse),
    DeleteOffsets(Result<OffsetsResponse, ErrorCode>),
    DeleteGroup(Result<(), ErrorCode>),
    EndTransaction(Result<(), ErrorCode>),
}

/// The response to JoinGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct JoinResponse {
    pub error: Option<ErrorCode>,
    /// The generation, or -1 with an error.
    pub generation: i32,
    pub protocol_type: Option<Arc<str>>,
    pub protocol_name: Option<Arc<str>>,
    /// Empty if the group has no leader.
    pub leader: Arc<str>,
    pub skip_assignment: bool,
    /// The member's id. With MEMBER_ID_REQUIRED, the client has to join again with this id.
    pub member_id: Arc<str>,
    /// Only the leader gets the members.
    pub members: Vec<JoinedMember>,
}

/// A member as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedMember {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub metadata: Bytes,
}

impl JoinResponse {
    /// A rejection. `member_id` is the request's, or empty to make the client drop its id.
    pub fn rejected(member_id: Arc<str>, error: ErrorCode) -> JoinResponse {
        JoinResponse {
            error: Some(error),
            generation: -1,
            protocol_type: None,
            protocol_name: None,
            leader: Arc::from(""),
            skip_assignment: false,
            member_id,
            members: Vec::new(),
        }
    }
}

/// The response to SyncGroup.
#[derive(Clone, Debug, PartialEq)]
pub struct SyncResponse {
    pub error: Option<ErrorCode>,
    pub protocol_type: Option<Arc<str>>,
    pub protocol_name: Option<Arc<str>>,
    pub assignment: Bytes,
}

impl SyncResponse {
    pub fn rejected(error: ErrorCode) -> SyncResponse {
        SyncResponse {
            error: Some(error),
            protocol_type: None,
            protocol_name: None,
            assignment: Bytes::new(),
        }
    }
}

/// The outcome for one member of a LeaveGroup request. Before version 3, the only member's error is the error of the
/// response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeftMember {
    pub member_id: Arc<str>,
    pub instance_id: Option<Arc<str>>,
    pub error: Option<ErrorCode>,
}

/// The outcome for each partition of a request, in the request's order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OffsetsResponse {
    pub topics: Vec<(Arc<str>, Vec<PartitionOutcome>)>,
}

/// The outcome for one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PartitionOutcome {
    pub partition: PartitionIndex,
    pub error: Option<ErrorCode>,
}

impl OffsetsResponse {
    /// The same outcome for all of a commit's partitions.
    pub(super) fn for_commit(request: &super::CommitRequest, error: ErrorCode) -> OffsetsResponse {
        OffsetsResponse::for_topics(&request.topics, error)
    }

    fn for_topics(topics: &[super::TopicCommits], error: ErrorCode) -> OffsetsResponse {
        let topics = topics.iter().map(|topic| {
            let outcome = |commit: &super::PartitionCommit| PartitionOutcome {
                partition: commit.partition,
                error: Some(error),
            };
            (topic.topic.clone(), topic.partitions.iter().map(outcome).collect())
        });
        OffsetsResponse { topics: topics.collect() }
    }

    /// Sets `error` for each partition without an error of its own.
    pub(super) fn fail(&mut self, error: ErrorCode) {
        for outcome in self.topics.iter_mut().flat_map(|(_, partitions)| partitions) {
            outcome.error.get_or_insert(error);
        }
    }
}

impl Response {
    /// Turns the response into an error, since its records were not committed.
    pub(super) fn failed(self, error: ErrorCode) -> Response {
        match self {
            Response::Join(response) => Response::Join(JoinResponse::rejected(response.member_id, error)),
            Response::Sync(_) => Response::Sync(SyncResponse::rejected(error)),
            Response::Heartbeat(_) => Response::Heartbeat(Err(error)),
            Response::Leave(_) => Response::Leave(Err(error)),
            Response::ConsumerHeartbeat(_) => Response::ConsumerHeartbeat(Err(error.into())),
            Response::Share(response) => Response::Share(response.failed(error)),
            Response::CommitOffsets(mut response) => {
                response.fail(error);
                Response::CommitOffsets(response)
            }
            Response::DeleteOffsets(Ok(mut response)) => {
                response.fail(error);
                Response::DeleteOffsets(Ok(response))
            }
            Response::DeleteOffsets(Err(first)) => Response::DeleteOffsets(Err(first)),
            Response::DeleteGroup(_) => Response::DeleteGroup(Err(error)),
            // The partition has this marker already, and has written nothing.
            Response::EndTransaction(_) if error == ErrorCode::DuplicateSequenceNumber => {
                Response::EndTransaction(Ok(()))
            }
            Response::EndTransaction(_) => Response::EndTransaction(Err(error)),
        }
    }
}

impl Event {
    /// Rejects a request while there is no loaded coordinator: with COORDINATOR_LOAD_IN_PROGRESS while the partition
    /// is being read, with NOT_COORDINATOR after it was lost. `None` for events that are not requests.
    ///
    /// A classic heartbeat succeeds during the load, since the member must not lose its partitions because of it (Kafka's
    /// `GroupCoordinatorService.heartbeat`).
    pub fn rejected(self, error: ErrorCode) -> Option<(Slot, Response)> {
        Some(match self {
            Event::Join { slot, request } => {
                (slot, Response::Join(JoinResponse::rejected(request.member_id, error)))
            }
            Event::Sync { slot, .. } => (slot, Response::Sync(SyncResponse::rejected(error))),
            Event::Heartbeat { slot, .. } => {
                let loading = error == ErrorCode::CoordinatorLoadInProgress;
                let result = if loading { Ok(()) } else { Err(error) };
                (slot, Response::Heartbeat(result))
            }
            Event::Leave { slot, .. } => (slot, Response::Leave(Err(error))),
            Event::ConsumerHeartbeat { slot, .. } => (slot, Response::ConsumerHeartbeat(Err(error.into()))),
            Event::Share(event) => {
                let (slot, response) = event.rejected(error)?;
                (slot, Response::Share(response))
            }
            Event::CommitOffsets { slot, request } => {
                (slot, Response::CommitOffsets(OffsetsResponse::for_commit(&request, error)))
            }
            Event::CopyOffsets { slot, request } => {
                (slot, Response::CommitOffsets(OffsetsResponse::for_topics(&request.topics, error)))
            }
            Event::DeleteOffsets { slot, .. } => (slot, Response::DeleteOffsets(Err(error))),
            Event::DeleteGroup { slot, .. } => (slot, Response::DeleteGroup(Err(error))),
            Event::EndTransaction { slot, .. } => (slot, Response::EndTransaction(Err(error))),
            Event::Computed { .. }
            | Event::TopicsChanged(_)
            | Event::TopicsDeleted(_)
            | Event::Screened(_)
            | Event::Appended { .. }
            | Event::DeadlineReached => return None,
        })
    }
}
