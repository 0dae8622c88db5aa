//! Changes the members of the metadata quorum from any node: sends the change to the leader until it has a response.

use norn_core::{controller::Failure, metadata::Endpoint};
use norn_env::{
    clock::{self, Instant},
    stall::{Awaited, Retries},
    task::wait,
};
use norn_protocol::{ErrorCode, types::NodeId};
use norn_quorum::{Change, Members, ProposeError, Refusal};
use tonic::Status;
use tracing::info;

use super::{
    Controller, RequestError,
    request::{RETRY_PAUSE, Remote},
};
use crate::rpc::{CallResult, ChangeRequest, ChangeResponse, Handler};

impl Controller {
    /// Promotes a node to voter, demotes it, or ends its membership. Returns when the change is durable and this node has
    /// applied it. The call is idempotent.
    ///
    /// # Errors
    /// [`RequestError::Failed`] with the reason, if the change is impossible or not safe now. A learner that has not caught up gives
    /// REQUEST_TIMED_OUT.
    pub async fn change_members(&self, change: Change, deadline: Instant) -> Result<(), RequestError> {
        let members = self.members_to_change(deadline).await?;
        let is_made = members.fulfil(change).map_err(failure_of)?;
        let Some(remote) = self.remote() else {
            let message =
                "This node has no listener for other nodes: restart it with controller.quorum.voters."
                    .to_owned();
            return if is_made {
                Ok(())
            } else {
                Err(Failure { code: ErrorCode::PolicyViolation, message }.into())
            };
        };
        let mut retries = Retries::begin("change the quorum's members", Awaited::Anything);
        loop {
            if let Some(outcome) = remote.ask_leader(change, deadline).await {
                outcome?;
                break;
            }
            if clock::now() >= deadline {
                return Err(RequestError::DeadlineExceeded);
            }
            wait(|| "the next attempt to change the quorum's members".into(), retries.pause(RETRY_PAUSE))
                .await;
        }
        if change != Change::End(self.node().0 as u64) {
            self.current_image(deadline).await?;
        }
        Ok(())
    }

    /// The members with every change that was acknowledged before this call.
    pub async fn members_to_change(&self, deadline: Instant) -> Result<Members, RequestError> {
        self.current_image(deadline).await?;
        Ok(self.members())
    }

    /// Where this node reaches a member of the quorum, which may be itself.
    pub fn peer_endpoint(&self, node: u64) -> Option<Endpoint> {
        self.remote()?.peers.endpoint_of(node)
    }
}

impl Remote {
    /// Asks the quorum's leader for the change. Returns `None` if the outcome is unknown and the change must be retried.
    async fn ask_leader(&self, change: Change, deadline: Instant) -> Option<Result<(), Failure>> {
        let leader = NodeId(self.status.borrow().leader? as i32);
        Some(self.call_leader(leader, ChangeRequest::from(change), deadline).await?.ok()?.into_outcome())
    }
}

/// Makes the change, if this node leads.
impl Handler<ChangeRequest> for Remote {
    async fn handle(&self, request: ChangeRequest, deadline: Instant) -> CallResult<ChangeRequest> {
        let unknown = || {
            Status::invalid_argument(format!(
                "unknown membership change kind {}: upgrade this node",
                request.kind
            ))
        };
        let change = request.change().ok_or_else(unknown)?;
        let (node, made) = match change {
            Change::Promote(node) => (node, "is now a voter in"),
            Change::Demote(node) => (node, "is now a non-voter in"),
            Change::End(node) => (node, "has left"),
        };
        match self.peers.change_members(change, deadline).await {
            Ok(()) => {
                info!("node {node} {made} the metadata quorum, at an operator's request");
                Ok(ChangeResponse::default())
            }
            Err(ProposeError::Refused(refusal)) => {
                let Failure { code, message } = failure_of(refusal);
                Ok(ChangeResponse { error_code: code.code().into(), reason: message })
            }
            Err(error) => Err(Status::unavailable(error.to_string())),
        }
    }
}

/// Converts the quorum's refusal to the error that clients see.
fn failure_of(refusal: Refusal) -> Failure {
    let code = match refusal {
        Refusal::Level => ErrorCode::UnsupportedVersion,
        Refusal::NotAMember { .. } => ErrorCode::BrokerIdNotRegistered,
        // Kafka's code for a new voter that lags.
        Refusal::Behind { .. } => ErrorCode::RequestTimedOut,
        Refusal::LastVoter { .. } | Refusal::NoMajority { .. } => ErrorCode::PolicyViolation,
    };
    Failure { code, message: refusal.to_string() }
}
