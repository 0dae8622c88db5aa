//! UnregisterBroker (key 64, KIP-631). Unlike Kafka, Norn rejects the request if the broker has replicas or is a voter, and also
//! removes the broker from the metadata quorum.

use kafka_protocol::messages::{UnregisterBrokerRequest, UnregisterBrokerResponse};
use norn_node::controller::Controller;
use norn_protocol::types::NodeId;

use super::{Call, Change, REQUEST_TIMEOUT, common::request::strings::str_bytes};
use crate::{nodes, server::Reply};

pub(super) async fn handle(call: Call, request: UnregisterBrokerRequest, controller: &Controller) -> Reply {
    let responder = call.responder();
    let controller = controller.clone();
    let deadline = call.received + REQUEST_TIMEOUT;
    let node = NodeId(request.broker_id.0);
    let change = Change::new(&call.client, format_args!("unregister broker {node}"));
    Reply::Pending(Box::pin(async move {
        let failure = change.end_with(nodes::unregister(&controller, node, deadline).await).err();
        let response = UnregisterBrokerResponse::default()
            .with_error_code(failure.as_ref().map_or(0, |failure| failure.code.code()))
            .with_error_message(failure.map(|failure| str_bytes(&failure.message)));
        responder.respond(&response)
    }))
}
