//! The input and output of share groups, and their settings.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use norn_protocol::types::{ErrorCode, Offset, PartitionId, TopicId};

use super::assignor::Target;
use crate::group::{HeartbeatReply, JobId, NAME_LEN_MAX, Refusal, Slot};

/// The member epochs with which a client joins and leaves.
pub(super) const JOIN: i32 = 0;
pub(super) const LEAVE: i32 = -1;

/// A placeholder for the start offset in [`ShareEvent::add_partitions`]. No client can request it, and it is never stored.
pub(super) const KEEP_START: Offset = Offset(i64::MIN);

/// The maximum total size of one member's topic names, since the member's record must fit into `max.message.bytes`.
const SUBSCRIPTION_BYTES_MAX: usize = 512 << 10;

/// Settings of all share groups. Those that a group may override are in `GroupSettings`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareConfig {
    /// `group.share.max.size`
    pub members_max: usize,
    /// `group.share.initialize.retry.interval.ms`
    pub retry_pause_max: Duration,
    /// `share.coordinator.write.timeout.ms`
    pub write_timeout: Duration,
}

impl Default for ShareConfig {
    fn default() -> ShareConfig {
        ShareConfig {
            members_max: 200,
            retry_pause_max: Duration::from_secs(30),
            write_timeout: Duration::from_secs(5),
        }
    }
}

/// The partitions for which a change has failed.
pub type Failures = BTreeMap<PartitionId, ErrorCode>;

/// ShareGroupHeartbeat. The epoch 0 joins, and -1 leaves. `None` stands for an unchanged value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareHeartbeat {
    pub group_id: Arc<str>,
    pub member_id: Arc<str>,
    pub member_epoch: i32,
    pub rack_id: Option<Arc<str>>,
    pub client_id: Arc<str>,
    pub client_host: Arc<str>,
    pub topic_names: Option<BTreeSet<Arc<str>>>,
}

impl ShareHeartbeat {
    /// Checks the fields, with Kafka's messages.
    pub fn validate(&self) -> Result<(), Refusal> {
        let ShareHeartbeat {
            group_id,
            member_id,
            member_epoch,
            rack_id,
            client_id,
            client_host,
            topic_names,
        } = self;
        let mut names = [group_id, member_id, client_id, client_host].into_iter().chain(rack_id);
        let subscription_bytes: usize = topic_names.iter().flatten().map(|name| name.len() + 2).sum();
        let message = if member_id.trim().is_empty() {
            "MemberId can't be empty.".to_owned()
        } else if group_id.trim().is_empty() {
            "GroupId can't be empty.".to_owned()
        } else if rack_id.as_ref().is_some_and(|rack| rack.trim().is_empty()) {
            "RackId can't be empty.".to_owned()
        } else if *member_epoch < LEAVE {
            "MemberEpoch is invalid.".to_owned()
        } else if *member_epoch == JOIN && subscription_bytes == 0 {
            "SubscribedTopicNames must be set in first request.".to_owned()
        } else if names.any(|name| name.len() > NAME_LEN_MAX) {
            format!("An id may have at most {NAME_LEN_MAX} bytes.")
        } else if subscription_bytes > SUBSCRIPTION_BYTES_MAX {
            format!("SubscribedTopicNames may have at most {SUBSCRIPTION_BYTES_MAX} bytes.")
        } else {
            return Ok(());
        };
        Err(Refusal::new(ErrorCode::InvalidRequest, message))
    }
}

#[derive(Clone, Debug, PartialEq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case", prefix = "share-")]
pub enum ShareEvent {
    Heartbeat {
        slot: Slot,
        request: Box<ShareHeartbeat>,
    },
    /// Sets start offsets. Without one, the partition's leader chooses as for a new group. Creates a missing group.
    AlterOffsets {
        slot: Slot,
        group: Arc<str>,
        offsets: BTreeMap<PartitionId, Option<Offset>>,
    },
    DeleteOffsets {
        slot: Slot,
        group: Arc<str>,
        topics: BTreeSet<TopicId>,
    },
    /// The assignor's result.
    Assigned {
        group: Arc<str>,
        job: JobId,
        target: Arc<Target>,
    },
    /// The outcome of [`ShareAction::ChangeStates`]. A change that has failed may still take effect.
    StatesChanged {
        group: Arc<str>,
        job: JobId,
        failures: Failures,
    },
}

impl ShareEvent {
    /// Gives these partitions a state that starts at offset 0, unless they have one. Creates a missing group.
    pub fn add_partitions(slot: Slot, group: Arc<str>, partitions: &[PartitionId]) -> ShareEvent {
        let offsets = partitions.iter().map(|key| (*key, Some(KEEP_START))).collect();
        ShareEvent::AlterOffsets { slot, group, offsets }
    }

    pub fn group(&self) -> Option<&str> {
        match self {
            ShareEvent::Heartbeat { request, .. } => Some(&*request.group_id),
            ShareEvent::AlterOffsets { group, .. }
            | ShareEvent::DeleteOffsets { group, .. }
            | ShareEvent::Assigned { group, .. }
            | ShareEvent::StatesChanged { group, .. } => Some(&**group),
        }
    }

    /// The response with this error; `None` for events that are not requests.
    pub fn rejected(self, error: ErrorCode) -> Option<(Slot, ShareResponse)> {
        match self {
            ShareEvent::Heartbeat { slot, .. } => Some((slot, ShareResponse::Heartbeat(Err(error.into())))),
            ShareEvent::AlterOffsets { slot, .. } | ShareEvent::DeleteOffsets { slot, .. } => {
                Some((slot, ShareResponse::Offsets(Err(error.into()))))
            }
            ShareEvent::Assigned { .. } | ShareEvent::StatesChanged { .. } => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum ShareResponse {
    Heartbeat(Result<HeartbeatReply, Refusal>),
    /// The outcome of a change or a deletion of offsets. A topic without state has UNKNOWN_TOPIC_OR_PARTITION as
    /// the failure of its first partition.
    Offsets(Result<Failures, Refusal>),
}

impl ShareResponse {
    /// Turns the response into an error, since its records were not committed.
    pub fn failed(self, error: ErrorCode) -> ShareResponse {
        match self {
            ShareResponse::Heartbeat(_) => ShareResponse::Heartbeat(Err(error.into())),
            ShareResponse::Offsets(_) => ShareResponse::Offsets(Err(error.into())),
        }
    }
}

/// A change that a share coordinator makes to the state of one share-partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateChange {
    /// Creates the state with this start offset, if it is missing.
    Ensure(Option<Offset>),
    /// Replaces the state with one that has this start offset.
    Reset(Option<Offset>),
    Delete,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ShareAction {
    /// Ask the share coordinators for these changes, and report with [`ShareEvent::StatesChanged`]. Each such action directly
    /// follows the commit of a record of its group, whose log position fences earlier calls.
    ChangeStates { group: Arc<str>, job: JobId, changes: Vec<(PartitionId, StateChange)> },
    /// Tell the operator that the group subscribes to more partitions than its record can list.
    ReportOverflow { group: Arc<str> },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::group) enum ShareTimer {
    /// Retry the state changes that have failed.
    Retry,
}
