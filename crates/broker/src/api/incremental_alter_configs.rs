//! IncrementalAlterConfigs (key 44, KIP-339) for topics, brokers, groups and loggers: changes only the settings in the request.

use kafka_protocol::messages::{
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    incremental_alter_configs_request::AlterConfigsResource,
    incremental_alter_configs_response::AlterConfigsResourceResponse,
};
use norn_config::Config;
use norn_core::controller::{ConfigEdit, ConfigOp, Failure, Wanted};
use norn_node::{controller::Controller, security::authorizer::Authorizer};

use super::{
    Call, Loggers,
    common::{
        admin::alter_resources::{Resource, alter_resources},
        request::strings::str_bytes,
    },
    error_code,
};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: IncrementalAlterConfigsRequest,
    controller: &Controller,
    authorizer: &Authorizer,
    config: &Config,
    loggers: &Option<Loggers>,
) -> Reply {
    let resource = |resource: &AlterConfigsResource| Resource {
        kind: resource.resource_type,
        name: resource.resource_name.as_str().to_owned(),
        changes: edits(resource).map(Wanted::Edited),
    };
    let resources = request.resources.iter().map(resource).collect();
    let results = alter_resources(
        &call,
        controller,
        authorizer,
        config,
        loggers.as_ref(),
        resources,
        request.validate_only,
    )
    .await;
    let responses = request.resources.into_iter().zip(results).map(|(resource, result)| {
        AlterConfigsResourceResponse::default()
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_error_code(error_code(result.as_ref().err().map(|failure| failure.code)))
            .with_error_message(result.err().map(|failure| str_bytes(&failure.message)))
    });
    call.ready(&IncrementalAlterConfigsResponse::default().with_responses(responses.collect()))
}

fn edits(resource: &AlterConfigsResource) -> Result<Vec<ConfigEdit>, Failure> {
    let edit = |config: &kafka_protocol::messages::incremental_alter_configs_request::AlterableConfig| {
        let op = ConfigOp::try_from(config.config_operation).map_err(|code| {
            let operation = config.config_operation;
            let message =
                format!("Unknown operation type {operation} in config entry {}", config.name.as_str());
            Failure { code, message }
        })?;
        let value = config.value.as_ref().map(|value| value.as_str().to_owned());
        Ok(ConfigEdit { name: config.name.as_str().to_owned(), op, value })
    };
    resource.configs.iter().map(edit).collect()
}
