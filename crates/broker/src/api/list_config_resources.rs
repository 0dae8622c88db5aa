//! ListConfigResources (key 74, KIP-1142): the resources with settings. Those are topics, brokers, their loggers, and groups; Norn has no
//! settings of client metrics.

use kafka_protocol::messages::{
    ListConfigResourcesRequest, ListConfigResourcesResponse, list_config_resources_response::ConfigResource,
};
use norn_core::admin::{ConfigResourceType, config_resource_types};
use norn_node::controller::Controller;

use super::{Call, Yielder, common::request::strings::str_bytes};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: ListConfigResourcesRequest,
    controller: &Controller,
) -> Reply {
    let kinds = match config_resource_types(call.version, &request.resource_types) {
        Ok(kinds) => kinds,
        Err(error) => {
            return call.ready(&ListConfigResourcesResponse::default().with_error_code(error.code()));
        }
    };
    controller.refresh().await;

    let image = controller.image();
    let mut resources = vec![];
    let mut yielder = Yielder::default();
    for kind in kinds {
        let resource = |name: &str| {
            ConfigResource::default().with_resource_name(str_bytes(name)).with_resource_type(kind.code())
        };
        match kind {
            ConfigResourceType::Topic => {
                for topic in image.topics_by_name() {
                    yielder.tick().await;
                    resources.push(resource(&topic.name));
                }
            }
            ConfigResourceType::Broker | ConfigResourceType::BrokerLogger => {
                let alive = image.brokers().filter(|broker| !broker.fenced);
                resources.extend(alive.map(|broker| resource(&broker.node.to_string())));
            }
            ConfigResourceType::Group => {
                for group in image.configured_groups() {
                    yielder.tick().await;
                    resources.push(resource(group));
                }
            }
            ConfigResourceType::ClientMetrics => {}
        }
    }
    call.ready(&ListConfigResourcesResponse::default().with_config_resources(resources))
}
