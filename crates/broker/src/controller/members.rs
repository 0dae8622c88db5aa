//! Changes the members of the metadata quorum from any node: sends the change to the leader until it has an answer.

use norn_core::{
    controller::Failure,
    metadata::{Endpoint, FeatureLevel},
};
use norn_env::{
    clock::{self, Instant},
    select,
    task::wait,
};
use norn_protocol::{types::NodeId, ErrorCode};
use norn_quorum::{Change, Members};

use super::{
    request::{Remote, RETRY_PAUSE},
    Controller, RequestError,
};
use crate::rpc::{self, ChangeRequest};

impl Controller {
    /// Makes a node a voter, takes its vote, or ends its membership. Returns when no restart can undo that, and this node has
    /// applied it. May be repeated.
    ///
    /// # Errors
    /// [`RequestError::Failed`] with the reason, if the change is impossible or not safe now. A learner that has not caught up gives
    /// REQUEST_TIMED_OUT.
    pub async fn change_members(&self, change: Change, deadline: Instant) -> Result<(), RequestError> {
        let members = self.members_to_change(deadline).await?;
        let is_made = members.fulfil(change).map_err(rpc::failure_of)?;
        let Some(remote) = self.remote() else {
            let message =
                "This node has no port for other nodes: restart it with controller.quorum.voters.".to_owned();
            return if is_made {
                Ok(())
            } else {
                Err(Failure { code: ErrorCode::PolicyViolation, message }.into())
            };
        };
        loop {
            if let Some(outcome) = remote.ask_leader(change, deadline).await {
                outcome?;
                break;
            }
            if clock::now() >= deadline {
                return Err(RequestError::DeadlineExceeded);
            }
            wait(|| "the next attempt to change the quorum's members".into(), clock::sleep(RETRY_PAUSE))
                .await;
        }
        if change != Change::End(self.node().0 as u64) {
            self.current_image(deadline).await?;
        }
        Ok(())
    }

    /// The members with every change that was acknowledged before this call.
    ///
    /// # Errors
    /// Also if the feature level allows no change.
    pub async fn members_to_change(&self, deadline: Instant) -> Result<Members, RequestError> {
        let image = self.current_image(deadline).await?;
        image.require_level(FeatureLevel::NODE_CHANGES, "Changing the voters").map_err(Failure::from)?;
        Ok(self.members())
    }

    /// Where this node reaches a member of the quorum, which may be itself.
    pub fn peer_endpoint(&self, node: u64) -> Option<Endpoint> {
        self.remote()?.peers.endpoint_of(node)
    }
}

impl Remote {
    /// `None` if the outcome is unknown, and the change has to be repeated.
    async fn ask_leader(&self, change: Change, deadline: Instant) -> Option<Result<(), Failure>> {
        let mut status = self.status.clone();
        let leader = status.borrow().leader?;
        let (node, request) = (NodeId(leader as i32), ChangeRequest::from(change));
        let endpoint = self.peers.endpoint_of(leader)?;
        let call = async {
            match node == self.node {
                true => rpc::change_members(request, self.peers.clone(), deadline).await,
                false => self.clients.change_members(node, &endpoint, request, deadline).await,
            }
        };
        let answer = select! {
            answer = call => answer.ok()?,
            // The former leader may never answer.
            _ = status.wait_for(|status| status.leader.is_some_and(|now| now != leader)) => return None,
        };
        Some(answer.into_outcome())
    }
}
