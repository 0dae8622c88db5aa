//! RemoveRaftVoter (key 81, KIP-853): demotes a voter of the metadata quorum to a learner.

use kafka_protocol::messages::{RemoveRaftVoterRequest, RemoveRaftVoterResponse};
use norn_core::controller::Failure;
use norn_env::clock::Instant;
use norn_node::controller::Controller;
use norn_protocol::ErrorCode;
use norn_quorum::Change;

use super::{
    Call, REQUEST_TIMEOUT,
    common::{admin::voter_key::VoterKey, request::strings::str_bytes},
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: RemoveRaftVoterRequest,
    controller: &Controller,
    cluster_id: &str,
) -> Reply {
    let key = VoterKey::new(
        request.voter_id,
        request.voter_directory_id,
        request.cluster_id.as_deref(),
        cluster_id,
    );
    let responder = call.responder();
    let controller = controller.clone();
    let deadline = call.received + REQUEST_TIMEOUT;
    let change = super::Change::new(&call.client, format_args!("take the vote of node {}", request.voter_id));
    Reply::Pending(Box::pin(async move {
        let failure = change.end_with(remove(&controller, key, deadline).await).err();
        let response = RemoveRaftVoterResponse::default()
            .with_error_code(super::error_code(failure.as_ref().map(|failure| failure.code)))
            .with_error_message(failure.map(|failure| str_bytes(&failure.message)));
        responder.respond(&response)
    }))
}

async fn remove(
    controller: &Controller,
    key: Result<VoterKey, Failure>,
    deadline: Instant,
) -> Result<(), Failure> {
    let key = key?;
    let members = controller.members_to_change(deadline).await?;
    let node = key.node;
    if !members.voters().any(|voter| key.names(voter, &members, &controller.image())) {
        let message = format!(
            "Node {node} is not a voter with the data directory {key}. The voters are {:?}.",
            members.voting_nodes()
        );
        return Err(Failure { code: ErrorCode::VoterNotFound, message });
    }
    Ok(controller.change_members(Change::Demote(node), deadline).await?)
}
