//! The errors of a round, a probe, or one of their steps. Each message is meant for the operator.

use norn_core::acl::InvalidAcl;
use norn_core::controller::Failure;
use norn_core::mirror::definition::MirrorError;
use norn_node::controller::RequestError;
use norn_protocol::types::NodeId;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum RoundError {
    /// A request to the source got no response. The client's errors cannot be cloned, so this holds their explanation.
    #[error("{explanation}")]
    Source { explanation: String },
    #[error("at the address that the source advertises for broker {broker}: {cause}")]
    Advertised { broker: NodeId, cause: Box<RoundError> },
    #[error("the source has not answered all requests within {seconds} s")]
    SlowProbe { seconds: u64 },
    #[error("the comparison with the source timed out")]
    SlowRound,
    #[error("the mirror's definition has changed")]
    Redefined,
    #[error(transparent)]
    Definition(#[from] MirrorError),
    #[error("another cluster answers at the address of one of the source's brokers")]
    ForeignBroker,
    /// The mirror's user lacks a grant at the source.
    #[error("{denial}")]
    Denied { denial: String },
    #[error("the source is older than Kafka 2.5")]
    OldSource,
    #[error("broker {broker} of the source is older than Kafka 2.5")]
    OldBroker { broker: NodeId },
    #[error("the source reports no cluster id")]
    NoClusterId,
    #[error("the source lists {count} brokers, and a mirror needs 1 to {max}")]
    BrokerCount { count: usize, max: usize },
    #[error("the source's brokers report different clusters")]
    ClusterDisputed,
    #[error("topic {topic} has just changed at the source")]
    TopicChanged { topic: String },
    #[error("the controller has not answered all topic change requests")]
    ChangesUnanswered,
    #[error(transparent)]
    Controller(#[from] Failure),
    #[error("the source is another cluster now: its id changed from {expected} to {seen}")]
    SourceReplaced { expected: String, seen: String },
    #[error("the source's brokers disagree about topic {topic}")]
    TopicDisputed { topic: String },
    #[error("the source's response omits group {group}")]
    GroupOmitted { group: String },
    #[error("the offsets of the groups take more than {max} bytes: narrow --groups")]
    OffsetsTooLarge { max: usize },
    #[error("the source has no authorizer, and so no ACLs: omit --acls")]
    NoAuthorizer,
    #[error("the source does not list its ACLs")]
    AclsUnlisted,
    #[error("the source's brokers disagree about its ACLs")]
    AclsDisputed,
    #[error("the source has an ACL of an unknown kind: remove it there, or omit --acls")]
    UnknownAcl,
    #[error("the source has an ACL that is invalid here: {0}")]
    InvalidAcl(InvalidAcl),
    #[error("the source's ACLs take more than {max} bytes")]
    AclsTooLarge { max: usize },
}

impl From<RequestError> for RoundError {
    fn from(error: RequestError) -> RoundError {
        RoundError::Controller(error.into())
    }
}
