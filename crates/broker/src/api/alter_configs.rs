//! AlterConfigs (key 33) for topics, brokers and groups: sets the settings in the request, and resets all others to their defaults.
//! Kafka 4 still supports it for clients without IncrementalAlterConfigs, such as kafkajs.

use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, alter_configs_request::AlterConfigsResource,
    alter_configs_response::AlterConfigsResourceResponse,
};
use kafka_protocol::protocol::StrBytes;
use norn_config::Config;
use norn_core::controller::Wanted;
use norn_node::{controller::Controller, security::authorizer::Authorizer};

use super::{
    Call,
    common::{
        admin::alter_resources::{Resource, alter_resources},
        request::strings::str_bytes,
    },
    error_code,
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: AlterConfigsRequest,
    controller: &Controller,
    authorizer: &Authorizer,
    config: &Config,
) -> Reply {
    let resource = |resource: &AlterConfigsResource| {
        let string = |text: &StrBytes| text.as_str().to_owned();
        let configs = resource.configs.iter();
        Resource {
            kind: resource.resource_type,
            name: string(&resource.resource_name),
            changes: Ok(Wanted::Exactly(
                configs.map(|config| (string(&config.name), config.value.as_ref().map(string))).collect(),
            )),
        }
    };
    let resources = request.resources.iter().map(resource).collect();
    let results =
        alter_resources(&call, controller, authorizer, config, None, resources, request.validate_only).await;
    let responses = request.resources.into_iter().zip(results).map(|(resource, result)| {
        AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_error_code(error_code(result.as_ref().err().map(|failure| failure.code)))
            .with_error_message(result.err().map(|failure| str_bytes(&failure.message)))
    });
    call.ready(&AlterConfigsResponse::default().with_responses(responses.collect()))
}
