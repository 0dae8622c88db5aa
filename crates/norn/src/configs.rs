//! `norn topic config`, `norn group config` and `norn cluster config`: the settings that change without a restart.

use std::collections::BTreeMap;

use clap::Args;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use norn_core::{acl::Operation, metadata::TOPIC_CONFIGS};
use norn_protocol::StrBytes;
use serde_json::json;

use crate::client::{Client, ClientError, Connection, Grant, str_bytes};
use crate::columns::Columns;
use crate::output::{note, printable, warn};
use crate::preview::Preview;
use crate::retention::{self, Retention};
use crate::units;

/// `ConfigResource.Type`.
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;
const LOGGER_RESOURCE: i8 = 8;
const GROUP_RESOURCE: i8 = 32;
/// `AlterConfigOp.OpType`.
const SET: i8 = 0;
const DELETE: i8 = 1;
/// The number of topics that one request describes. A broker limits the size of a response.
const TOPICS_PER_REQUEST: usize = 500;

#[derive(Debug, Args)]
pub struct ConfigArgs {
    /// Settings to change; durations and sizes may have units, such as 3d and 1GB [default: list the settings that are set]
    #[arg(value_name = "KEY=VALUE", value_parser = key_value)]
    set: Vec<(String, String)>,
    /// Reset a setting to its default; may be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Also list inherited and default values
    #[arg(long, conflicts_with_all = ["set", "unset"])]
    all: bool,
    #[command(flatten)]
    preview: Preview,
}

/// The resource to which settings belong.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Resource<'a> {
    Topic(&'a str),
    Group(&'a str),
    Broker(i32),
    /// The log levels of a broker.
    Loggers(i32),
    /// The defaults of all brokers.
    Cluster,
}

/// Where a value is set, in falling precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Topic,
    Group,
    Logger,
    Broker,
    Cluster,
    Static,
    Default,
}

/// A setting with the value that applies.
pub struct Setting {
    pub name: String,
    /// The value. `None` for a secret, and for a setting without a default.
    pub value: Option<String>,
    source: Source,
    /// Whether the setting is set on this resource itself, and not inherited.
    pub is_own: bool,
    /// The values of all sources, in falling precedence (KIP-226). Empty unless the setting was requested by its name.
    synonyms: Vec<(Source, String)>,
}

/// The new values of settings. `None` resets a setting.
pub struct Edits<'a>(Vec<(&'a str, Option<&'a str>)>);

impl<'a> Edits<'a> {
    pub fn new(set: &'a [(String, String)], unset: &'a [String]) -> Edits<'a> {
        let set = set.iter().map(|(name, value)| (name.as_str(), Some(value.as_str())));
        Edits(set.chain(unset.iter().map(|name| (name.as_str(), None))).collect())
    }

    pub fn one(name: &'a str, value: Option<&'a str>) -> Edits<'a> {
        Edits(vec![(name, value)])
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the edit of this setting, if there is one.
    pub fn get(&self, name: &str) -> Option<Option<&'a str>> {
        self.0.iter().find(|(edited, _)| *edited == name).map(|(_, value)| *value)
    }

    fn names(&self) -> Vec<&'a str> {
        self.0.iter().map(|(name, _)| *name).collect()
    }
}

impl ConfigArgs {
    pub async fn run(&self, client: &mut Client, resource: Resource<'_>) -> Result<String, ClientError> {
        let edits = Edits::new(&self.set, &self.unset);
        if edits.is_empty() {
            return self.list(client, resource).await;
        }

        let report = resource.change(client, &edits, self.preview).await?;
        resource.warn_without_effect(&self.set);
        Ok(report)
    }

    async fn list(&self, client: &mut Client, resource: Resource<'_>) -> Result<String, ClientError> {
        if self.all && resource == Resource::Cluster {
            let problem =
                "--all needs --broker ID, since each broker has its own configuration file".to_owned();
            return Err(ClientError::Unhealthy { problems: vec![problem] });
        }
        let mut settings = resource.settings(client).await?;
        settings.sort_by(|a, b| a.name.cmp(&b.name));

        // JSON omits the inherited retention, because scripts copy the listed settings to other topics.
        let format = self.preview.format;
        let shows_retention = matches!(resource, Resource::Topic(_)) && !format.json;
        let mut columns = Columns::new(&["SETTING", "VALUE", "SOURCE"]);
        for setting in &settings {
            if self.all || setting.is_own || (shows_retention && retention::is_decided_by(setting)) {
                columns.values(json!([setting.name, setting.value, setting.source.name()]));
            }
        }
        if shows_retention {
            note(&format!("retention: {}", Retention::of(&settings)));
        }
        Ok(format.table(&columns))
    }
}

impl Source {
    /// Converts a `ConfigEntry.ConfigSource`.
    fn from_code(code: i8) -> Source {
        match code {
            1 => Source::Topic,
            2 => Source::Broker,
            3 => Source::Cluster,
            4 => Source::Static,
            6 => Source::Logger,
            8 => Source::Group,
            _ => Source::Default,
        }
    }

    fn name(self) -> &'static str {
        match self {
            Source::Topic => "topic",
            Source::Group => "group",
            Source::Logger => "logger",
            Source::Broker => "broker",
            Source::Cluster => "cluster",
            Source::Static => "static",
            Source::Default => "default",
        }
    }
}

impl Setting {
    /// Returns the value that applies once `resource` has the value `edit`, or has no value of its own.
    pub fn value_after<'a>(&'a self, resource: Resource<'_>, edit: Option<&'a str>) -> Option<&'a str> {
        let edited = resource.source();
        let overriding = self.synonyms.iter().find(|(source, _)| *source < edited);
        let inherited = self.synonyms.iter().find(|(source, _)| *source > edited);
        let value = |synonym: &'a (Source, String)| synonym.1.as_str();
        overriding.map(value).or(edit).or(inherited.map(value))
    }
}

impl<'a> Resource<'a> {
    /// Warns about settings that the broker accepts but that have no effect.
    pub fn warn_without_effect(self, set: &[(String, String)]) {
        let definition = |name: &str| match self {
            Resource::Topic(_) => TOPIC_CONFIGS.get(name).ok(),
            Resource::Broker(_) | Resource::Cluster => norn_config::setting(name),
            Resource::Group(_) | Resource::Loggers(_) => None,
        };
        for warning in set.iter().filter_map(|(name, value)| definition(name)?.warning_for(value)) {
            warn(&warning);
        }
    }

    /// Changes settings, and returns the report. A dry run also shows the records that a new retention would delete.
    pub async fn change(
        self,
        client: &mut Client,
        edits: &Edits<'_>,
        preview: Preview,
    ) -> Result<String, ClientError> {
        let names = edits.names();
        let summary = format!("{} {} of {self}\n", preview.verb("change", "changed"), names.join(", "));
        if !preview.dry_run && !preview.format.json {
            self.alter(client, edits, false).await?;
            return Ok(summary);
        }

        // The error of the change comes first, because it names the permission that allows reading too.
        let before = self.describe(client, Some(&names)).await;
        self.alter(client, edits, preview.dry_run).await?;
        let before = before?;
        let mut columns = Columns::new(&["SETTING", "FROM", "TO"]);
        for (name, edit) in &edits.0 {
            let setting = before.iter().find(|setting| setting.name == *name);
            let from = setting.and_then(|setting| setting.value.as_deref());
            let to = setting.map_or(*edit, |setting| setting.value_after(self, *edit));
            columns.values(json!([name, from, to]));
        }

        let mut object = json!({ "changes": columns.to_json() });
        let mut text = format!("{columns}{summary}");
        if preview.dry_run
            && let Some(deletions) = retention::preview(client, self, edits).await?
        {
            object["deletions"] = deletions.to_json();
            text += &deletions.to_string();
        }
        Ok(preview.report(|| object, || text))
    }

    /// Sends the edits to the broker.
    pub async fn alter(
        self,
        client: &mut Client,
        edits: &Edits<'_>,
        validate_only: bool,
    ) -> Result<(), ClientError> {
        let configs = edits.0.iter().map(|(name, value)| {
            AlterableConfig::default()
                .with_name(str_bytes(name))
                .with_config_operation(if value.is_some() { SET } else { DELETE })
                .with_value(value.map(str_bytes))
        });
        let (kind, name) = self.in_request();
        let altered = AlterConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configs(configs.collect());
        let request = IncrementalAlterConfigsRequest::default()
            .with_resources(vec![altered])
            .with_validate_only(validate_only);
        for result in self.connection(client).await?.call(&request).await?.responses {
            let what = || format!("could not change the settings of {self}");
            self.grant(Operation::AlterConfigs).check(
                what,
                result.error_code,
                result.error_message.as_deref(),
            )?;
        }
        Ok(())
    }

    /// Returns all settings of the resource.
    pub async fn settings(self, client: &mut Client) -> Result<Vec<Setting>, ClientError> {
        self.describe(client, None).await
    }

    async fn describe(self, client: &mut Client, keys: Option<&[&str]>) -> Result<Vec<Setting>, ClientError> {
        let request = describe_request([self], keys);
        let mut settings = Vec::new();
        for result in self.connection(client).await?.call(&request).await?.results {
            settings.extend(self.decode(result)?);
        }
        Ok(settings)
    }

    fn decode(self, result: DescribeConfigsResult) -> Result<Vec<Setting>, ClientError> {
        let what = || format!("could not read the settings of {self}");
        self.grant(Operation::DescribeConfigs).check(
            what,
            result.error_code,
            result.error_message.as_deref(),
        )?;

        let mut settings = Vec::new();
        for config in result.configs {
            let source = Source::from_code(config.config_source);
            let synonyms = config.synonyms.iter().filter_map(|synonym| {
                Some((Source::from_code(synonym.source), synonym.value.as_ref()?.to_string()))
            });
            settings.push(Setting {
                name: config.name.to_string(),
                value: config.value.as_ref().map(|value| value.to_string()),
                source,
                is_own: source == self.source(),
                synonyms: synonyms.collect(),
            });
        }
        Ok(settings)
    }

    fn source(self) -> Source {
        match self {
            Resource::Topic(_) => Source::Topic,
            Resource::Group(_) => Source::Group,
            Resource::Broker(_) => Source::Broker,
            Resource::Loggers(_) => Source::Logger,
            Resource::Cluster => Source::Cluster,
        }
    }

    fn in_request(self) -> (i8, StrBytes) {
        match self {
            Resource::Topic(name) => (TOPIC_RESOURCE, str_bytes(name)),
            Resource::Group(name) => (GROUP_RESOURCE, str_bytes(name)),
            Resource::Broker(id) => (BROKER_RESOURCE, StrBytes::from_string(id.to_string())),
            Resource::Loggers(id) => (LOGGER_RESOURCE, StrBytes::from_string(id.to_string())),
            Resource::Cluster => (BROKER_RESOURCE, StrBytes::default()),
        }
    }

    /// Returns the connection for this resource's requests. A broker answers only for its own settings.
    async fn connection(self, client: &mut Client) -> Result<&mut Connection, ClientError> {
        let (Resource::Broker(id) | Resource::Loggers(id)) = self else { return client.any().await };
        client.brokers().await?;
        client.broker(id).await
    }

    fn grant(self, operation: Operation) -> Grant<'a> {
        match self {
            Resource::Topic(name) => Grant::topic(operation, name),
            Resource::Group(name) => Grant::group(operation, name),
            Resource::Broker(_) | Resource::Loggers(_) | Resource::Cluster => Grant::cluster(operation),
        }
    }
}

impl std::fmt::Display for Resource<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Resource::Topic(name) => write!(f, "topic {name}"),
            Resource::Group(name) => write!(f, "group {}", printable(name)),
            Resource::Broker(id) => write!(f, "broker {id}"),
            Resource::Loggers(id) => write!(f, "the loggers of broker {id}"),
            Resource::Cluster => f.write_str("the cluster"),
        }
    }
}

/// Returns the settings with these keys, or all settings, of each topic.
pub async fn of_topics(
    client: &mut Client,
    names: &[&str],
    keys: Option<&[&str]>,
) -> Result<BTreeMap<String, Result<Vec<Setting>, ClientError>>, ClientError> {
    let mut topics = BTreeMap::new();
    for names in names.chunks(TOPICS_PER_REQUEST) {
        let request = describe_request(names.iter().map(|name| Resource::Topic(name)), keys);
        for result in client.call(&request).await?.results {
            let name = result.resource_name.to_string();
            let settings = Resource::Topic(&name).decode(result);
            topics.insert(name, settings);
        }
    }
    Ok(topics)
}

fn describe_request<'a>(
    resources: impl IntoIterator<Item = Resource<'a>>,
    keys: Option<&[&str]>,
) -> DescribeConfigsRequest {
    let keys: Option<Vec<StrBytes>> = keys.map(|keys| keys.iter().map(|key| str_bytes(key)).collect());
    let resources = resources.into_iter().map(|resource| {
        let (kind, name) = resource.in_request();
        DescribeConfigsResource::default()
            .with_resource_type(kind)
            .with_resource_name(name)
            .with_configuration_keys(keys.clone())
    });
    DescribeConfigsRequest::default()
        .with_resources(resources.collect())
        .with_include_synonyms(keys.is_some())
}

/// Parses an argument `KEY=VALUE`, and converts a value with a unit.
pub fn key_value(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("use key=value, such as retention.ms=3d")?;
    let value = units::plain_value(key.trim(), value.trim()).map_err(|error| error.to_string())?;
    Ok((key.trim().to_owned(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_consists_of_key_and_value() {
        assert_eq!(key_value("retention.ms = 5s"), Ok(("retention.ms".to_owned(), "5000".to_owned())));
        assert!(key_value("retention.ms").is_err());
    }

    #[test]
    fn an_edit_replaces_only_the_value_of_its_own_source() {
        let synonyms = [(Source::Topic, "1"), (Source::Cluster, "2"), (Source::Default, "3")];
        let mut setting = Setting {
            name: "retention.ms".to_owned(),
            value: Some("1".to_owned()),
            source: Source::Topic,
            is_own: true,
            synonyms: synonyms.map(|(source, value)| (source, value.to_owned())).into(),
        };
        assert_eq!(setting.value_after(Resource::Topic("t"), Some("9")), Some("9"));
        assert_eq!(setting.value_after(Resource::Topic("t"), None), Some("2"));
        assert_eq!(setting.value_after(Resource::Cluster, Some("9")), Some("1"));

        setting.synonyms.remove(0);
        assert_eq!(setting.value_after(Resource::Cluster, Some("9")), Some("9"));
        assert_eq!(setting.value_after(Resource::Cluster, None), Some("3"));
    }
}
