//! The requests that change and describe the settings of topics, groups and brokers.

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::*;
use norn_clients::workload::requests::{self, APPEND, BROKER, DELETE, GROUP, SET, SUBTRACT, TOPIC};
use norn_core::metadata::{ConfigMap, Image};
use norn_protocol::ErrorCode::*;
use norn_protocol::types::NodeId;

use super::draw::{INTERNAL_TOPICS, UNKNOWN, UNKNOWN_NODE};
use super::{Api, Case, Draw, Expected, Needs, Object, distinct, has_repeats, is_legal_name, sorted, text};
use crate::faults::operator::requests::OWN_PREFIX;

/// The sources of values.
pub const OF_TOPIC: i8 = 1;
const OF_BROKER: i8 = 2;
const OF_ALL_BROKERS: i8 = 3;
const OF_GROUP: i8 = 8;

const POLICY: &str = "cleanup.policy";
/// A list that inherits no entries.
const LIST: &str = "leader.replication.throttled.replicas";

/// A setting, with values on both sides of its bounds.
struct Setting {
    kind: i8,
    name: &'static str,
    valid: &'static [&'static str],
    invalid: &'static [&'static str],
}

/// Settings of each type and each form of bounds. No valid value weakens a guarantee that the other checks rely on.
const SETTINGS: &[Setting] = &[
    Setting { kind: TOPIC, name: "retention.ms", valid: &["-1", "0", " 7 "], invalid: &["-2", "1.5", ""] },
    Setting {
        kind: TOPIC,
        name: "segment.bytes",
        valid: &["1048576", "2147483647"],
        invalid: &["1048575", "2147483648"],
    },
    Setting { kind: TOPIC, name: "compression.gzip.level", valid: &["-1", "1", "9"], invalid: &["0", "10"] },
    Setting {
        kind: TOPIC,
        name: "min.cleanable.dirty.ratio",
        valid: &["0", "1"],
        invalid: &["-0.1", "1.1", "NaN"],
    },
    Setting { kind: TOPIC, name: "min.insync.replicas", valid: &["1"], invalid: &["0"] },
    Setting { kind: TOPIC, name: "preallocate", valid: &["true", "false"], invalid: &["1"] },
    Setting { kind: TOPIC, name: "message.timestamp.type", valid: &["LogAppendTime"], invalid: &["Now"] },
    Setting {
        kind: TOPIC,
        name: POLICY,
        valid: &["delete", "compact", "compact,delete"],
        invalid: &["delete,x"],
    },
    Setting { kind: TOPIC, name: LIST, valid: &["0:1", "1:2", "0:1,0:2"], invalid: &[] },
    Setting { kind: GROUP, name: "share.isolation.level", valid: &["read_committed"], invalid: &["none"] },
    Setting {
        kind: GROUP,
        name: "share.auto.offset.reset",
        valid: &["earliest", "by_duration:PT1H"],
        invalid: &["by_duration:1", "none"],
    },
    Setting { kind: GROUP, name: "consumer.session.timeout.ms", valid: &[], invalid: &["1", "2147483647"] },
    Setting { kind: BROKER, name: "log.segment.delete.delay.ms", valid: &["0", "7"], invalid: &["-1", "x"] },
    Setting { kind: BROKER, name: "node.id", valid: &[], invalid: &["77"] },
];

/// The name and the value of a setting for this type of resource.
pub fn draw_setting(draw: &Draw, kind: i8) -> (&'static str, Option<&'static str>) {
    let fitting: Vec<&Setting> = SETTINGS.iter().filter(|setting| setting.kind == kind).collect();
    if fitting.is_empty() || draw.rng.chance(0.04) {
        return (UNKNOWN, Some("1"));
    }
    let setting = draw.one(&fitting);
    let is_invalid = setting.valid.is_empty() || (!setting.invalid.is_empty() && draw.rng.chance(0.25));
    let value = draw.one(if is_invalid { setting.invalid } else { setting.valid });
    (setting.name, draw.rng.chance(0.96).then_some(value))
}

pub fn is_valid(name: &str, value: Option<&str>) -> bool {
    SETTINGS
        .iter()
        .any(|setting| setting.name == name && setting.valid.iter().any(|valid| Some(*valid) == value))
}

/// Chooses the type and name of a resource. Only a request without effect may name a resource that the operator does not own.
fn draw_resource(draw: &Draw, is_harmless: bool) -> (i8, String) {
    match draw.rng.below(if is_harmless { 10 } else { 4 }) {
        0..=2 => (TOPIC, draw.own_topic()),
        3 => (GROUP, draw.mostly(&[format!("{}a", draw.prefix)], &[String::new()])),
        4..=6 => (TOPIC, draw.any_topic()),
        7 | 8 => (
            BROKER,
            draw.mostly(&[String::new(), draw.node.to_string()], &[UNKNOWN_NODE.to_string(), "x".to_owned()]),
        ),
        _ => (draw.one(&[0, 3]), UNKNOWN.to_owned()),
    }
}

/// The change of one resource, by either API.
struct Alteration<'a> {
    kind: i8,
    name: &'a str,
    edits: Vec<Edit<'a>>,
    /// Whether all other settings are removed.
    replaces: bool,
}

struct Edit<'a> {
    name: &'a str,
    operation: i8,
    value: Option<&'a str>,
}

impl Alteration<'_> {
    fn expected(&self, image: &Image) -> Expected {
        let name = self.name;
        let valid = Expected::valid();
        let mut expected = match self.kind {
            // The other settings of a topic of the clients may conflict with the new ones.
            TOPIC => valid
                .must(image.topic_by_name(name).is_none(), UnknownTopicOrPartition)
                .may_fail(!name.starts_with(OWN_PREFIX)),
            GROUP => valid.must(name.is_empty(), InvalidRequest),
            BROKER => {
                let is_known =
                    name.is_empty() || name.parse().is_ok_and(|node| image.broker(NodeId(node)).is_some());
                valid.must_fail(!is_known).may_fail(self.replaces)
            }
            _ => valid.must(true, InvalidRequest),
        };

        let invalid = if self.kind == BROKER { InvalidRequest } else { InvalidConfig };
        for edit in &self.edits {
            let deletes = edit.operation == DELETE;
            let expires =
                !deletes && edit.name == POLICY && edit.value.is_some_and(|value| value.contains("delete"));
            expected = expected
                .must(!(SET..=SUBTRACT).contains(&edit.operation), InvalidRequest)
                .must(!deletes && edit.value.is_none(), InvalidRequest)
                .must(!deletes && !is_valid(edit.name, edit.value), invalid)
                .must(edit.operation >= APPEND && edit.name != LIST, invalid)
                .must(expires && INTERNAL_TOPICS.contains(&name), PolicyViolation)
                .may(deletes && self.kind == BROKER, invalid);
        }
        expected.must(has_repeats(self.edits.iter().map(|edit| edit.name)), InvalidRequest)
    }

    fn apply(&self, case: &mut Case) {
        let name = self.name.to_owned();
        let object = if self.kind == TOPIC { Object::Topic(name) } else { Object::Group(name) };
        if self.replaces {
            case.facts.remove_settings(&object);
        }
        for edit in &self.edits {
            let edited = edit.applied_to(case.facts.get(&object, edit.name).unwrap_or_default());
            match edited {
                Some(value) => case.facts.set(&object, edit.name, value),
                None => case.facts.unset(&object, edit.name),
            }
        }
    }
}

impl Edit<'_> {
    fn applied_to(&self, present: &str) -> Option<String> {
        let value = self.value?.trim();
        let has = |list: &str, entry: &str| list.split(',').any(|other| other == entry);
        let mut entries: Vec<&str> = present.split_terminator(',').collect();
        match self.operation {
            SET => entries = vec![value],
            APPEND => entries.extend(value.split(',').filter(|entry| !has(present, entry))),
            SUBTRACT => entries.retain(|entry| !has(value, entry)),
            _ => return None,
        }
        Some(entries.join(","))
    }
}

fn check_alterations(all: &[Alteration<'_>], codes: Vec<i16>, validates: bool, case: &mut Case) {
    case.equal("the number of results", codes.len(), all.len());
    for (one, code) in all.iter().zip(codes) {
        let is_repeated =
            all.iter().filter(|other| other.kind == one.kind && other.name == one.name).count() > 1;
        let item = format!("the resource {:?} of type {}", one.name, one.kind);
        if case.expect(item, code, |image| one.expected(image).must(is_repeated, InvalidRequest))
            && !validates
        {
            one.apply(case);
        }
    }
}

/// Mostly one resource, since the operator has so few that several are often the same.
fn draw_resources(draw: &Draw, is_harmless: bool) -> Vec<(i8, String)> {
    (0..draw.one(&[1, 1, 2])).map(|_| draw_resource(draw, is_harmless)).collect()
}

impl Api for AlterConfigsRequest {
    const NEEDS: Needs = Needs::Change;

    fn draw(draw: &mut Draw) -> Option<Self> {
        use alter_configs_request::{AlterConfigsResource, AlterableConfig};
        let mut request = Self::default().with_validate_only(draw.rng.chance(0.4));
        for (kind, name) in draw_resources(draw, request.validate_only) {
            let configs = draw.some(|| {
                let (name, value) = draw_setting(draw, kind);
                AlterableConfig::default().with_name(text(name)).with_value(value.map(text))
            });
            request.resources.push(
                AlterConfigsResource::default()
                    .with_resource_type(kind)
                    .with_resource_name(text(&name))
                    .with_configs(configs),
            );
        }
        Some(request)
    }

    fn check(&self, response: &AlterConfigsResponse, case: &mut Case) {
        let mut all = vec![];
        for resource in &self.resources {
            let edits = resource.configs.iter().map(|config| Edit {
                name: &config.name,
                operation: SET,
                value: config.value.as_deref(),
            });
            all.push(Alteration {
                kind: resource.resource_type,
                name: &resource.resource_name,
                edits: edits.collect(),
                replaces: true,
            });
        }
        let codes = response.responses.iter().map(|result| result.error_code).collect();
        check_alterations(&all, codes, self.validate_only, case);
    }
}

impl Api for IncrementalAlterConfigsRequest {
    const NEEDS: Needs = Needs::Change;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let mut request = Self::default().with_validate_only(draw.rng.chance(0.4));
        for (kind, name) in draw_resources(draw, request.validate_only) {
            let edits = draw.some(|| {
                let edits_list = kind == TOPIC && draw.rng.chance(0.25);
                let (name, value) = if edits_list {
                    (LIST, Some(draw.one(&["0:1", "0:1,0:2"])))
                } else {
                    draw_setting(draw, kind)
                };
                let operation = match name {
                    LIST => draw.one(&[SET, DELETE, APPEND, APPEND, SUBTRACT]),
                    POLICY => SET,
                    _ => draw.mostly(&[SET, SET, SET, DELETE], &[APPEND, SUBTRACT, -1, 4]),
                };
                (operation, name, value)
            });
            request.resources.extend(requests::alter((kind, &name), &edits).resources);
        }
        Some(request)
    }

    fn check(&self, response: &IncrementalAlterConfigsResponse, case: &mut Case) {
        let mut all = vec![];
        for resource in &self.resources {
            let edits = resource.configs.iter().map(|config| Edit {
                name: &config.name,
                operation: config.config_operation,
                value: config.value.as_deref(),
            });
            all.push(Alteration {
                kind: resource.resource_type,
                name: &resource.resource_name,
                edits: edits.collect(),
                replaces: false,
            });
        }
        let codes = response.responses.iter().map(|result| result.error_code).collect();
        check_alterations(&all, codes, self.validate_only, case);
    }
}

/// A resource that is named twice gets one answer, with the settings that either selects.
fn merged(resources: &[DescribeConfigsResource]) -> Vec<DescribeConfigsResource> {
    let with_all_keys = |resource: &DescribeConfigsResource| {
        let repeats = resources.iter().filter(|other| {
            other.resource_type == resource.resource_type && other.resource_name == resource.resource_name
        });
        let selections: Option<Vec<_>> = repeats.map(|other| other.configuration_keys.clone()).collect();
        resource.clone().with_configuration_keys(selections.map(|keys| keys.concat()))
    };
    distinct(resources.iter().map(with_all_keys))
}

impl Api for DescribeConfigsRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let resources = draw.some(|| {
            let is_harmless = true;
            let (kind, name) = draw_resource(draw, is_harmless);
            let keys = draw.flag().then(|| draw.some(|| text(draw_setting(draw, kind).0)));
            DescribeConfigsResource::default()
                .with_resource_type(kind)
                .with_resource_name(text(&name))
                .with_configuration_keys(keys)
        });
        let request = Self::default().with_resources(resources).with_include_synonyms(draw.flag());
        Some(request.with_include_documentation(draw.version >= 3 && draw.is_odd()))
    }

    fn check(&self, response: &DescribeConfigsResponse, case: &mut Case) {
        let resources = merged(&self.resources);
        case.responds_to_each(
            response.results.iter().map(|result| (result.resource_type, &result.resource_name)),
            resources.iter().map(|requested| (requested.resource_type, &requested.resource_name)),
        );
        let own_id = case.node.to_string();
        for (requested, result) in resources.iter().zip(&response.results) {
            let name = requested.resource_name.as_str();
            // The broker may have no memory available for the response.
            let valid = || {
                Expected::valid()
                    .may(requested.configuration_keys.is_none() || resources.len() > 1, PolicyViolation)
            };
            let rule = |image: &Image| match requested.resource_type {
                TOPIC if !is_legal_name(name) => valid().must(true, InvalidTopicException),
                TOPIC => valid().must(image.topic_by_name(name).is_none(), UnknownTopicOrPartition),
                GROUP => valid().must(name.is_empty(), InvalidRequest),
                BROKER => valid().must(!name.is_empty() && name != own_id, InvalidRequest),
                _ => valid().must(true, InvalidRequest),
            };
            if case.expect(name, result.error_code, rule) {
                check_values(requested, result, case);
                check_form(self, result, case);
            }
        }
    }
}

/// The description has the requested settings, and the resource's own values are those of the metadata.
fn check_values(requested: &DescribeConfigsResource, result: &DescribeConfigsResult, case: &mut Case) {
    let name = requested.resource_name.as_str();
    let source = match requested.resource_type {
        TOPIC => OF_TOPIC,
        GROUP => OF_GROUP,
        _ if name.is_empty() => OF_ALL_BROKERS,
        _ => OF_BROKER,
    };
    let keys = requested.configuration_keys.as_ref();
    let is_requested = |setting: &str| keys.is_none_or(|keys| keys.iter().any(|key| key.as_str() == setting));
    if keys.is_some() && source != OF_ALL_BROKERS {
        let known = SETTINGS.iter().map(|setting| setting.name).filter(|setting| is_requested(setting));
        case.equal(
            "the settings",
            sorted(result.configs.iter().map(|config| config.name.as_str())),
            sorted(known),
        );
    }

    let own = result.configs.iter().filter(|config| config.config_source == source);
    let found: ConfigMap = own
        .map(|config| (config.name.to_string(), config.value.as_deref().unwrap_or_default().to_owned()))
        .collect();
    let node = case.node;
    case.agree(&format!("the settings set directly on {name:?}"), found, |image| {
        let stored = match source {
            OF_TOPIC => image.topic_by_name(name).map(|topic| &topic.configs),
            OF_GROUP => image.group_configs(name),
            OF_BROKER => image.broker_configs(node),
            _ => Some(image.cluster_configs()),
        };
        let mut stored = stored.cloned().unwrap_or_default();
        stored.retain(|setting, _| is_requested(setting) && !setting.starts_with("internal."));
        stored
    });
}

/// Synonyms and documentation come only on request, and secrets never.
fn check_form(request: &DescribeConfigsRequest, result: &DescribeConfigsResult, case: &mut Case) {
    for config in &result.configs {
        let name = config.name.as_str();
        let is_documented = config.documentation.as_ref().is_some_and(|text| !text.is_empty());
        case.equal(
            "whether a setting is documented",
            (name, is_documented),
            (name, request.include_documentation),
        );
        if config.is_sensitive {
            case.equal("whether a secret is shown", (name, config.value.is_some()), (name, false));
        }
        let first = config.synonyms.first().map(|synonym| (synonym.source, &synonym.value));
        if !request.include_synonyms || result.resource_type != BROKER {
            let effective = request.include_synonyms.then_some((config.config_source, &config.value));
            case.equal("the first synonym", (name, first), (name, effective));
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::TOPIC_CONFIGS;

    use super::*;

    #[test]
    fn the_values_for_topics_lie_on_their_sides_of_the_bounds() {
        for setting in SETTINGS.iter().filter(|setting| setting.kind == TOPIC) {
            let definition = TOPIC_CONFIGS.get(setting.name).unwrap();
            assert!(setting.valid.iter().all(|value| definition.check(value).is_ok()), "{}", setting.name);
            assert!(setting.invalid.iter().all(|value| definition.check(value).is_err()), "{}", setting.name);
        }
    }

    #[test]
    fn an_edit_sets_deletes_extends_or_shortens_a_list() {
        let edited = |operation| Edit { name: LIST, operation, value: Some("b,c") }.applied_to("a,b");
        assert_eq!(
            [SET, APPEND, SUBTRACT].map(|operation| edited(operation).unwrap()),
            ["b,c", "a,b,c", "a"]
        );
        assert_eq!(edited(DELETE), None);
    }
}
