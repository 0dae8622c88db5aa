//! DescribeConfigs (key 32) for topics, groups, this broker and its loggers: each setting with its value, source, synonyms and documentation.

use std::collections::BTreeSet;

use kafka_protocol::messages::{
    DescribeConfigsRequest, DescribeConfigsResponse,
    describe_configs_request::DescribeConfigsResource,
    describe_configs_response::{
        DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
    },
};
use norn_config::{Config, Described, Overrides, describe};
use norn_core::{
    acl::Operation,
    metadata::{ConfigLayers, ConfigMap, ConfigSource, ConfigTable, GROUP_CONFIGS, SetAt, TOPIC_CONFIGS},
    throttle::{FOLLOWER_RATE, LEADER_RATE},
};
use norn_node::{budgets::Budgets, controller::Controller, effective_config::EffectiveConfig};
use norn_protocol::ErrorCode;

use super::{
    Call, Loggers,
    common::{
        admin::{
            alter_resources::{BROKER, BROKER_LOGGER, GROUP, TOPIC, acl_resource},
            loggers::check_broker,
        },
        authorization::access::failure,
        limits::listing::{Listing, RESPONSE_FULL, response_full_message},
        request::strings::str_bytes,
    },
};
use crate::server::Reply;

/// A type of resources (Kafka's `ConfigResource.Type`).
const CLIENT_METRICS: i8 = 16;
/// Kafka's `ConfigSource.DYNAMIC_BROKER_LOGGER_CONFIG`.
const LOGGER_SOURCE: i8 = 6;

pub(super) async fn handle(
    call: Call,
    request: DescribeConfigsRequest,
    controller: &Controller,
    config: &Config,
    effective_config: &EffectiveConfig,
    budgets: &Budgets,
    loggers: &Option<Loggers>,
) -> Reply {
    controller.refresh().await;
    let mut results = Listing::new(call.responder(), budgets);
    for resource in &request.resources {
        let result = || {
            DescribeConfigsResult::default()
                .with_resource_type(resource.resource_type)
                .with_resource_name(resource.resource_name.clone())
        };
        let described = async {
            let guarded = acl_resource(resource.resource_type, &resource.resource_name);
            let settings = match call.access.check(Operation::DescribeConfigs, guarded).await {
                Ok(()) => settings_of(controller, config, effective_config, resource),
                Err(error) => Err((error, failure(error).message)),
            };
            match settings {
                Ok(settings) => {
                    let keys = resource.configuration_keys.iter().flatten().map(|key| key.as_str());
                    let keys: BTreeSet<&str> = keys.collect();
                    let is_requested = |setting: &Described| {
                        if keys.is_empty() {
                            // As in Kafka, omit default throttle rates, so that tools do not mistake them for a leftover
                            // throttle.
                            setting.source != ConfigSource::Default
                                || ![LEADER_RATE, FOLLOWER_RATE].contains(&setting.name)
                        } else {
                            keys.contains(setting.name)
                        }
                    };
                    let requested = settings.into_iter().filter(is_requested);
                    let mut configs: Vec<_> =
                        requested.map(|setting| config_result(setting, &request, call.version)).collect();
                    if resource.resource_type == BROKER_LOGGER {
                        let levels = loggers
                            .iter()
                            .flat_map(Loggers::describe)
                            .filter(|(name, _)| keys.is_empty() || keys.contains(name.as_str()));
                        configs.extend(levels.map(|(name, level)| logger_result(&name, level)));
                    }
                    result().with_configs(configs)
                }
                Err((error, message)) => {
                    result().with_error_code(error.code()).with_error_message(Some(str_bytes(&message)))
                }
            }
        };
        let refusal =
            || result().with_error_code(RESPONSE_FULL.code()).with_error_message(response_full_message());
        results.add(described, refusal).await;
    }
    Reply::Ready(results.respond(DescribeConfigsResponse::default(), DescribeConfigsResponse::with_results))
}

fn settings_of(
    controller: &Controller,
    config: &Config,
    effective_config: &EffectiveConfig,
    resource: &DescribeConfigsResource,
) -> Result<Vec<Described>, (ErrorCode, String)> {
    let image = controller.image();
    let node = controller.node();
    let name = resource.resource_name.as_str();
    match resource.resource_type {
        TOPIC => {
            norn_protocol::topic::validate(name)
                .map_err(|error| (ErrorCode::InvalidTopicException, error.to_string()))?;
            let topic = image.topic_by_name(name).ok_or_else(|| {
                (ErrorCode::UnknownTopicOrPartition, format!("Topic {name} does not exist."))
            })?;
            let file = effective_config.applied_file(&image);
            let layers =
                ConfigLayers { file: &file, ..effective_config.topic_layers(&image, &topic.configs) };
            Ok(inheriting(&TOPIC_CONFIGS, &layers, ConfigSource::Topic))
        }
        GROUP if name.is_empty() => {
            Err((ErrorCode::InvalidRequest, "Group name must not be empty".to_owned()))
        }
        GROUP => {
            let none = ConfigMap::new();
            let layers = effective_config.topic_layers(&image, image.group_configs(name).unwrap_or(&none));
            Ok(inheriting(&GROUP_CONFIGS, &layers, ConfigSource::Group))
        }
        BROKER if name.is_empty() || name.parse() == Ok(node.0) => {
            let cluster = image.cluster_configs().clone();
            // An empty name requests the settings for all brokers, even if this broker overrides them.
            let own = if name.is_empty() { None } else { image.broker_configs(node) };
            let broker = own.cloned().unwrap_or_default();
            let mut settings = describe(config, &Overrides { cluster, broker }, config.threads().workers);
            if name.is_empty() {
                settings.retain(|setting| setting.source == ConfigSource::DynamicDefaultBroker);
                for setting in &mut settings {
                    setting.synonyms.retain(|set| set.source == ConfigSource::DynamicDefaultBroker);
                }
            }
            Ok(settings)
        }
        BROKER => {
            let message =
                format!("Unexpected broker id, expected {node} or empty string, but received {name}");
            Err((ErrorCode::InvalidRequest, message))
        }
        // The caller adds the loggers, which have no definitions.
        BROKER_LOGGER => {
            check_broker(name, node).map(|()| vec![]).map_err(|failure| (failure.code, failure.message))
        }
        // Norn has no client metrics settings, so the list is empty.
        CLIENT_METRICS => Ok(vec![]),
        other => Err((ErrorCode::InvalidRequest, format!("Unsupported resource type: {other}"))),
    }
}

/// The settings of a topic or group, which inherits from the broker. `own` is the source of its own values.
fn inheriting(table: &ConfigTable, layers: &ConfigLayers<'_>, own: ConfigSource) -> Vec<Described> {
    let with_source =
        |set: SetAt| if set.source == ConfigSource::Topic { SetAt { source: own, ..set } } else { set };
    let described = table.defs.iter().filter(|def| !def.hidden).map(|def| {
        let synonyms: Vec<SetAt> = layers.set_at(def).map(with_source).collect();
        Described {
            name: def.name,
            value: synonyms.first().map(|set| set.value.clone()),
            kind: def.kind,
            source: synonyms.first().map_or(ConfigSource::Default, |set| set.source),
            read_only: false,
            sensitive: synonyms.iter().any(|set| norn_core::metadata::mentions_secret(&set.value)),
            synonyms,
            doc: def.doc,
        }
    });
    described.collect()
}

fn logger_result(name: &str, level: &str) -> DescribeConfigsResourceResult {
    DescribeConfigsResourceResult::default()
        .with_name(str_bytes(name))
        .with_value(Some(str_bytes(level)))
        .with_config_source(LOGGER_SOURCE)
        .with_documentation(None)
}

fn config_result(
    setting: Described,
    request: &DescribeConfigsRequest,
    version: i16,
) -> DescribeConfigsResourceResult {
    let value = if setting.sensitive { None } else { setting.value };
    let synonyms = if request.include_synonyms { &setting.synonyms[..] } else { &[] };
    let synonyms = synonyms.iter().map(|set| {
        let value = if setting.sensitive { None } else { Some(str_bytes(&set.value)) };
        DescribeConfigsSynonym::default()
            .with_name(str_bytes(set.name))
            .with_value(value)
            .with_source(set.source.code())
    });
    let has_documentation = version >= 3 && request.include_documentation;
    let documentation = has_documentation.then(|| str_bytes(setting.doc));
    DescribeConfigsResourceResult::default()
        .with_name(str_bytes(setting.name))
        .with_value(value.as_deref().map(str_bytes))
        .with_read_only(setting.read_only)
        .with_config_source(setting.source.code())
        .with_is_sensitive(setting.sensitive)
        .with_synonyms(synonyms.collect())
        .with_config_type(setting.kind.code())
        .with_documentation(documentation)
}
