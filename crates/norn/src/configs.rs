//! `norn topic config`, `norn group config` and `norn cluster config`: the settings that change without a restart.

use clap::Args;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use norn_core::{acl::Operation, metadata::TOPIC_CONFIGS};
use norn_protocol::StrBytes;
use serde_json::json;

use crate::client::{Client, ClientError, Connection, Grant, str_bytes};
use crate::columns::{Columns, Format};
use crate::output::{printable, warn};

/// `ConfigResource.Type`.
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const GROUP_RESOURCE: i8 = 32;
/// `AlterConfigOp.OpType`.
const SET: i8 = 0;
const DELETE: i8 = 1;

#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// Settings to change [default: list the settings that are set]
    #[arg(value_name = "KEY=VALUE", value_parser = key_value)]
    set: Vec<(String, String)>,
    /// Reset a setting to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Validate the changes on the broker without applying them
    #[arg(long)]
    dry_run: bool,
    /// Also list inherited and default values
    #[arg(long, conflicts_with_all = ["set", "unset"])]
    all: bool,
    /// Print the list as JSON
    #[arg(long, conflicts_with_all = ["set", "unset"])]
    json: bool,
}

/// The resource to which settings belong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    Broker(i32),
    /// The defaults of all brokers.
    Cluster,
}

/// A setting with the value that applies.
pub struct Setting {
    pub name: String,
    /// The value. `None` for a secret, and for a setting without a default.
    pub value: Option<String>,
    /// Where the value comes from.
    source: &'static str,
    /// Whether the setting is set on this resource itself, and not inherited.
    pub is_own: bool,
}

impl ConfigArgs {
    pub async fn run(&self, client: &mut Client, resource: Resource<'_>) -> Result<String, ClientError> {
        if self.set.is_empty() && self.unset.is_empty() {
            return self.list(client, resource).await;
        }

        let edit = |name: &str, operation: i8, value: Option<StrBytes>| {
            AlterableConfig::default()
                .with_name(str_bytes(name))
                .with_config_operation(operation)
                .with_value(value)
        };
        let mut edits: Vec<_> =
            self.set.iter().map(|(name, value)| edit(name, SET, Some(str_bytes(value)))).collect();
        edits.extend(self.unset.iter().map(|name| edit(name, DELETE, None)));

        let (kind, name) = resource.in_request();
        let altered = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configs(edits);
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![altered])
            .with_validate_only(self.dry_run);
        for result in resource.connection(client).await?.call(&request).await?.responses {
            let what = || format!("could not change the settings of {resource}");
            resource.grant(Operation::AlterConfigs).check(
                what,
                result.error_code,
                result.error_message.as_deref(),
            )?;
        }
        resource.warn_without_effect(&self.set);

        let names: Vec<_> =
            self.set.iter().map(|(name, _)| name).chain(&self.unset).map(String::as_str).collect();
        let verb = if self.dry_run { "would change" } else { "changed" };
        Ok(format!("{verb} {} of {resource}\n", names.join(", ")))
    }

    async fn list(&self, client: &mut Client, resource: Resource<'_>) -> Result<String, ClientError> {
        if self.all && resource == Resource::Cluster {
            let problem =
                "--all needs --broker ID, since each broker has its own configuration file".to_owned();
            return Err(ClientError::Unhealthy { problems: vec![problem] });
        }
        let mut settings = resource.settings(client).await?;
        settings.sort_by(|a, b| a.name.cmp(&b.name));
        let mut columns = Columns::new(&["SETTING", "VALUE", "SOURCE"]);
        for setting in settings.iter().filter(|setting| self.all || setting.is_own) {
            columns.values(json!([setting.name, setting.value, setting.source]));
        }
        Ok(Format { json: self.json }.table(&columns))
    }
}

impl<'a> Resource<'a> {
    /// Warns about settings that the broker accepts but that have no effect.
    pub fn warn_without_effect(self, set: &[(String, String)]) {
        let definition = |name: &str| match self {
            Resource::Topic(_) => TOPIC_CONFIGS.get(name).ok(),
            Resource::Broker(_) | Resource::Cluster => norn_config::setting(name),
            Resource::Group(_) => None,
        };
        for warning in set.iter().filter_map(|(name, value)| definition(name)?.warning_for(value)) {
            warn(&warning);
        }
    }

    /// Returns all settings of the resource.
    pub async fn settings(self, client: &mut Client) -> Result<Vec<Setting>, ClientError> {
        let (kind, name) = self.in_request();
        let requested = DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configuration_keys(None);
        let request = DescribeConfigsRequest::default().with_resources(vec![requested]);
        let mut settings = Vec::new();
        for result in self.connection(client).await?.call(&request).await?.results {
            let what = || format!("could not read the settings of {self}");
            self.grant(Operation::DescribeConfigs).check(
                what,
                result.error_code,
                result.error_message.as_deref(),
            )?;
            for config in result.configs {
                // `ConfigEntry.ConfigSource`.
                let (source, is_own) = match config.config_source {
                    1 => ("topic", true),
                    2 => ("broker", matches!(self, Resource::Broker(_))),
                    3 => ("cluster", self == Resource::Cluster),
                    4 => ("static", false),
                    8 => ("group", true),
                    _ => ("default", false),
                };
                let name = config.name.to_string();
                let value = config.value.map(|value| value.to_string());
                settings.push(Setting { name, value, source, is_own });
            }
        }
        Ok(settings)
    }

    fn in_request(self) -> (i8, StrBytes) {
        match self {
            Resource::Topic(name) => (TOPIC_RESOURCE, str_bytes(name)),
            Resource::Group(name) => (GROUP_RESOURCE, str_bytes(name)),
            Resource::Broker(id) => (BROKER_RESOURCE, StrBytes::from_string(id.to_string())),
            Resource::Cluster => (BROKER_RESOURCE, StrBytes::default()),
        }
    }

    /// Returns the connection for this resource's requests. A broker answers only for its own settings.
    async fn connection(self, client: &mut Client) -> Result<&mut Connection, ClientError> {
        let Resource::Broker(id) = self else { return client.any().await };
        client.brokers().await?;
        client.broker(id).await
    }

    fn grant(self, operation: Operation) -> Grant<'a> {
        match self {
            Resource::Topic(name) => Grant::topic(operation, name),
            Resource::Group(name) => Grant::group(operation, name),
            Resource::Broker(_) | Resource::Cluster => Grant::cluster(operation),
        }
    }
}

impl std::fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Resource::Topic(name) => write!(f, "topic {name}"),
            Resource::Group(name) => write!(f, "group {}", printable(name)),
            Resource::Broker(id) => write!(f, "broker {id}"),
            Resource::Cluster => f.write_str("the cluster"),
        }
    }
}

/// Parses an argument `KEY=VALUE`.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("use key=value, such as retention.ms=3600000")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_consists_of_key_and_value() {
        assert_eq!(key_value("retention.ms = 5"), Ok(("retention.ms".to_owned(), "5".to_owned())));
        assert!(key_value("retention.ms").is_err());
    }
}
