//! What faults need to know of a client's request. Pure.

use super::members::Member;
use super::spec::{Api, Producers};

#[derive(Clone, Debug, Default)]
pub struct ObservedRequest {
    pub node: i32,
    pub client: String,
    /// `None` for a request that no fault counts.
    pub api: Option<Api>,
    pub content: Content,
    /// The first process of `--app`, if the request comes from that application.
    pub app_pid: Option<i32>,
}

#[derive(Clone, Debug, Default)]
pub enum Content {
    #[default]
    Other,
    Records {
        /// The name or the id of the request's first topic.
        first_topic: String,
        acks: i16,
        is_idempotent: bool,
        transactional_id: Option<String>,
    },
    Commit {
        group: String,
        member_id: String,
    },
    /// The sender takes part in its group.
    Membership(Member),
    /// The sender joins or leaves.
    MembershipChange {
        group: String,
        /// Only a JoinGroup has one.
        session_timeout_ms: Option<i32>,
    },
    TransactionEnd {
        transactional_id: String,
    },
}

impl ObservedRequest {
    pub fn acks(&self) -> Option<i16> {
        match self.content {
            Content::Records { acks, .. } => Some(acks),
            _ => None,
        }
    }

    /// The transactional id of the request's records.
    pub fn transactional_id(&self) -> Option<&str> {
        match &self.content {
            Content::Records { transactional_id, .. } => transactional_id.as_deref(),
            _ => None,
        }
    }

    /// The group in which the sender takes part, or for which it commits.
    pub fn group(&self) -> Option<&str> {
        match &self.content {
            Content::Membership(Member { group, .. }) | Content::Commit { group, .. } => Some(group),
            _ => None,
        }
    }

    pub fn is_from_any(&self, producers: Producers) -> bool {
        match producers {
            Producers::NotIdempotent => matches!(self.content, Content::Records { is_idempotent: false, .. }),
            Producers::AcksOne => self.acks() == Some(1),
        }
    }

    pub fn is_from(&self, member: &Member) -> bool {
        match &self.content {
            Content::Membership(sender) => sender == member,
            Content::Commit { group, member_id } => *group == member.group && *member_id == member.id,
            _ => self.api == Some(Api::Fetch) && self.client == member.client,
        }
    }
}
