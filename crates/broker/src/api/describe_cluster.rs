//! DescribeCluster (key 60): the brokers with their endpoints for the client's listener.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, DescribeClusterResponse,
    describe_cluster_response::DescribeClusterBroker,
};
use norn_core::{
    acl::{Operation, Resource},
    health::Visibility,
};
use norn_node::controller::Controller;
use norn_protocol::ErrorCode;

use super::{
    Call,
    common::{authorization::access::failure, request::strings::str_bytes},
};
use crate::{CONTROLLERS_TAG, HEALTH_ISSUES_TAG, health::Problems, server::Reply};

/// Endpoint types. Only brokers can be described, as controllers have no listener for clients.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

pub(super) async fn handle(
    call: Call,
    request: DescribeClusterRequest,
    controller: &Controller,
    problems: &Problems,
    cluster_id: &str,
) -> Reply {
    if call.version >= 1 && request.endpoint_type != BROKERS {
        let (error, message) = match request.endpoint_type {
            CONTROLLERS => (
                ErrorCode::MismatchedEndpointType,
                "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER"
                    .to_owned(),
            ),
            other => (ErrorCode::UnsupportedEndpointType, format!("Unsupported endpoint type {other}")),
        };
        let response = DescribeClusterResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(str_bytes(&message)))
            .with_endpoint_type(BROKERS);
        return call.ready(&response);
    }

    // As in Kafka, every client may list the brokers. Health issues need a permission, because they contain topic names and
    // paths.
    if request.unknown_tagged_fields.contains_key(&HEALTH_ISSUES_TAG)
        && let Err(error) = call.access.check(Operation::Describe, Resource::CLUSTER).await
    {
        let response = DescribeClusterResponse::default().with_error_code(error.code());
        return call.ready(&response.with_error_message(Some(str_bytes(&failure(error).message))));
    }

    let image = controller.image();
    let included = image.brokers().filter(|broker| !broker.fenced || request.include_fenced_brokers);
    let brokers = included.filter_map(|broker| {
        let endpoint = broker.endpoints.get(&*call.client.listener)?;
        let response = DescribeClusterBroker::default()
            .with_broker_id(BrokerId(broker.node.0))
            .with_host(str_bytes(&endpoint.host))
            .with_port(i32::from(endpoint.port))
            .with_rack(broker.rack.as_deref().map(str_bytes))
            .with_is_fenced(broker.fenced);
        Some(response)
    });
    call.ready(
        &DescribeClusterResponse::default()
            .with_endpoint_type(BROKERS)
            .with_cluster_id(str_bytes(cluster_id))
            .with_controller_id(BrokerId(controller.node().0))
            .with_brokers(brokers.collect())
            .with_unknown_tagged_fields(health_fields(&request, controller, problems))
            .with_cluster_authorized_operations(
                call.access.operations(request.include_cluster_authorized_operations, Resource::CLUSTER),
            ),
    )
}

/// Returns the known health issues and the list of dedicated controllers as tagged fields, if the request asks for them. The
/// response itself says which brokers are fenced.
fn health_fields(
    request: &DescribeClusterRequest,
    controller: &Controller,
    problems: &Problems,
) -> BTreeMap<i32, Bytes> {
    let Some(scope) = request.unknown_tagged_fields.get(&HEALTH_ISSUES_TAG) else { return BTreeMap::new() };
    let mut issues = problems.all();
    issues.retain(|issue| match issue.subject.visibility() {
        Visibility::Node => true,
        Visibility::Cluster => scope.is_empty(),
        Visibility::HttpOnly => false,
    });
    let lines: Vec<_> = issues.iter().map(|issue| issue.text.replace(char::is_control, " ")).collect();

    let image = controller.image();
    let controllers = image.registrations().filter(|node| !node.is_broker());
    let controllers: Vec<_> = controllers
        .filter_map(|controller| Some((controller.node.0, controller.rpc.as_ref()?, controller.fenced)))
        .collect();
    let controllers = serde_json::to_vec(&controllers).expect("numbers and strings always serialize to JSON");
    BTreeMap::from([(HEALTH_ISSUES_TAG, lines.join("\n").into()), (CONTROLLERS_TAG, controllers.into())])
}
