//! `norn.Quorum/ChangeMembers` hands an operator's change of the members to the leader of the quorum.

use std::sync::Arc;

use norn_core::controller::Failure;
use norn_env::clock::Instant;
use norn_protocol::ErrorCode;
use norn_quorum::{Change, ProposeError, Refusal};
use tonic::Status;
use tracing::info;

use crate::peers::PeerContext;

pub(super) const CHANGE_MEMBERS: &str = "/norn.Quorum/ChangeMembers";

const PROMOTE: u32 = 1;
const DEMOTE: u32 = 2;
const END: u32 = 3;

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ChangeRequest {
    #[prost(uint32, tag = "1")]
    kind: u32,
    #[prost(uint64, tag = "2")]
    node: u64,
}

/// The leader's decision. Without one, the call fails.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct ChangeResponse {
    /// Kafka's; 0 if the change is made.
    #[prost(int32, tag = "1")]
    error_code: i32,
    #[prost(string, tag = "2")]
    reason: String,
}

impl From<Change> for ChangeRequest {
    fn from(change: Change) -> ChangeRequest {
        match change {
            Change::Promote(node) => ChangeRequest { kind: PROMOTE, node },
            Change::Demote(node) => ChangeRequest { kind: DEMOTE, node },
            Change::End(node) => ChangeRequest { kind: END, node },
        }
    }
}

impl ChangeResponse {
    pub fn into_outcome(self) -> Result<(), Failure> {
        match ErrorCode::try_from_code(i16::try_from(self.error_code).unwrap_or(-1)) {
            Some(code) => Err(Failure { code, message: self.reason }),
            None => Ok(()),
        }
    }
}

/// A refusal as clients see it.
pub(crate) fn failure_of(refusal: Refusal) -> Failure {
    let code = match refusal {
        Refusal::Level => ErrorCode::UnsupportedVersion,
        Refusal::NotAMember { .. } => ErrorCode::BrokerIdNotRegistered,
        // Kafka's code for a new voter that lags.
        Refusal::Behind { .. } => ErrorCode::RequestTimedOut,
        Refusal::LastVoter { .. } | Refusal::NoMajority { .. } => ErrorCode::PolicyViolation,
    };
    Failure { code, message: refusal.to_string() }
}

/// Makes the change, if this node leads.
pub(crate) async fn change_members(
    asked: ChangeRequest,
    context: Arc<PeerContext>,
    deadline: Instant,
) -> Result<ChangeResponse, Status> {
    let node = asked.node;
    let (change, made) = match asked.kind {
        PROMOTE => (Change::Promote(node), "votes in"),
        DEMOTE => (Change::Demote(node), "has no vote in"),
        END => (Change::End(node), "has left"),
        kind => return Err(Status::invalid_argument(format!("no change of kind {kind}: upgrade this node"))),
    };
    match context.change_members(change, deadline).await {
        Ok(()) => {
            info!("node {node} {made} the metadata quorum, as an operator has asked");
            Ok(ChangeResponse::default())
        }
        Err(ProposeError::Refused(refusal)) => {
            let Failure { code, message } = failure_of(refusal);
            Ok(ChangeResponse { error_code: code.code().into(), reason: message })
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}
