//! AddRaftVoter (key 80, KIP-853): promotes a learner of the metadata quorum to a voter. The request's listeners are ignored,
//! because the node has already reported its own address.
//!
//! The response always waits for the commit. Kafka's controllers clear `ack_when_committed` because they cannot fetch during
//! their own request (KIP-1186). Norn's nodes do not have that limitation.

use std::sync::Arc;

use kafka_protocol::messages::{AddRaftVoterRequest, AddRaftVoterResponse};
use norn_core::controller::Failure;
use norn_env::clock::Instant;
use norn_node::controller::Controller;
use norn_protocol::ErrorCode;

use super::{
    Call,
    common::{admin::voter_key::VoterKey, request::strings::str_bytes},
};
use crate::{
    nodes::{self, Meter},
    server::Reply,
};

pub(super) async fn handle(
    call: Call,
    request: AddRaftVoterRequest,
    controller: &Controller,
    meter: &Arc<Meter>,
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
    let meter = meter.clone();
    let deadline = call.deadline(request.timeout_ms);
    let change = super::Change::new(&call.client, format_args!("give node {} a vote", request.voter_id));
    Reply::Pending(Box::pin(async move {
        let failure = change.end_with(add(&controller, &meter, key, deadline).await).err();
        let response = AddRaftVoterResponse::default()
            .with_error_code(super::error_code(failure.as_ref().map(|failure| failure.code)))
            .with_error_message(failure.map(|failure| str_bytes(&failure.message)));
        responder.respond(&response)
    }))
}

async fn add(
    controller: &Controller,
    meter: &Meter,
    key: Result<VoterKey, Failure>,
    deadline: Instant,
) -> Result<(), Failure> {
    let key = key?;
    let members = controller.members_to_change(deadline).await?;
    let node = key.node;
    if members.voting_nodes().contains(&node) {
        return Err(Failure {
            code: ErrorCode::DuplicateVoter,
            message: format!("Node {node} is already a voter."),
        });
    }

    let learner = members.of_node(node).max();
    if learner.is_some_and(|learner| !key.names(learner, &members, &controller.image())) {
        let message =
            format!("Node {node} replicates the metadata log with a data directory other than {key}.");
        return Err(Failure { code: ErrorCode::InvalidVoterKey, message });
    }
    nodes::promote(controller, meter, node, deadline).await
}
