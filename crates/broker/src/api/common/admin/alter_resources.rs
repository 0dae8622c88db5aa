//! Changes the settings of topics, brokers, groups and loggers, for IncrementalAlterConfigs and AlterConfigs.

use std::collections::BTreeSet;

use norn_config::Config;
use norn_core::{
    acl::{self, MODE_SETTING, Operation},
    controller::{ConfigOp, ConfigTarget, Failure, Request, ResourceEdits, Wanted, check_group_change},
};
use norn_node::{controller::Controller, security::authorizer::Authorizer};
use norn_protocol::{ErrorCode, types::NodeId};

use super::{
    acl_fields::no_authorizer,
    change::{end_next, word},
    item_results::{ItemResults, duplicates},
    loggers::check_broker,
};
use crate::api::{
    Call, Change, Loggers, REQUEST_TIMEOUT, Yielder,
    common::authorization::access::{Need, failure},
};

/// Resource types of Kafka's `ConfigResource.Type`.
pub(in crate::api) const TOPIC: i8 = 2;
pub(in crate::api) const BROKER: i8 = 4;
pub(in crate::api) const BROKER_LOGGER: i8 = 8;
pub(in crate::api) const GROUP: i8 = 32;

/// Returns the ACL resource that guards the settings of this resource type and name.
pub(in crate::api) fn acl_resource(kind: i8, name: &str) -> acl::Resource<'_> {
    match kind {
        TOPIC => acl::Resource::topic(name),
        GROUP => acl::Resource::group(name),
        _ => acl::Resource::CLUSTER,
    }
}

/// The changes for one topic, broker or group.
pub(in crate::api) struct Resource {
    /// [`TOPIC`], [`BROKER`], [`BROKER_LOGGER`], [`GROUP`], or a type that is not supported.
    pub kind: i8,
    pub name: String,
    pub changes: Result<Wanted, Failure>,
}

/// Applies the changes of each resource completely or not at all, or only validates them. Returns one result for each, in
/// their order.
pub(in crate::api) async fn alter_resources(
    call: &Call,
    controller: &Controller,
    authorizer: &Authorizer,
    config: &Config,
    loggers: Option<&Loggers>,
    resources: Vec<Resource>,
    validate_only: bool,
) -> Vec<Result<(), Failure>> {
    if resources.iter().any(|resource| resource.kind == GROUP) {
        controller.refresh().await;
    }

    let key = |resource: &Resource| (resource.kind, resource.name.clone());
    let duplicates: BTreeSet<(i8, String)> = duplicates(resources.iter().map(key));
    let mut checked: Vec<Result<(i8, Option<String>), Failure>> = Vec::with_capacity(resources.len());
    let mut edits = vec![];
    let mut changes = vec![];
    let mut yielder = Yielder::default();
    let mut probed = None;
    for resource in resources {
        yielder.tick().await;
        checked.push(if duplicates.contains(&key(&resource)) {
            let message = "Each resource must appear at most once.".to_owned();
            Err(Failure { code: ErrorCode::InvalidRequest, message })
        } else if let Err(denial) = resource.authorize(call, authorizer).await {
            Err(denial)
        } else if let Err(failure) = resource.probe_store(call, controller, &mut probed).await {
            Err(failure)
        } else if resource.kind == BROKER_LOGGER {
            resource
                .alter_loggers(call, controller.node(), loggers, validate_only)
                .map(|()| (BROKER_LOGGER, None))
        } else {
            let kind = resource.kind;
            let mode_change = resource.mode_change();
            resource.into_edits(controller, config).map(|resource_edits| {
                if !validate_only {
                    changes.push(change(call, &resource_edits));
                }
                edits.push(without_startup_values(resource_edits, config));
                (kind, mode_change)
            })
        });
    }
    if edits.is_empty() {
        return checked.into_iter().map(|checked| checked.map(drop)).collect();
    }

    let request = Request::AlterConfigs { resources: edits, validate_only };
    let response = controller.request(request, call.received + REQUEST_TIMEOUT).await;
    let mut results = ItemResults::from(response);
    let mut changes = changes.into_iter();
    let mut result = |(kind, mode_change): (i8, Option<String>)| {
        // Logger changes are local, and do not involve the controller.
        if kind == BROKER_LOGGER {
            return Ok(());
        }
        let result: Result<(), Failure> = end_next(&mut changes, results.next());
        if !validate_only && let Some(what) = mode_change {
            call.audit_change(&authorizer.audit, result.as_ref().err(), &what);
        }
        result.map_err(|failure| failure_for_resource(kind, failure))
    };
    checked.into_iter().map(|checked| checked.and_then(&mut result)).collect()
}

/// Removes the edits that repeat a value with which this broker was started. The controller would reject them, since it cannot
/// compare them with a broker's file.
fn without_startup_values(mut resource: ResourceEdits, config: &Config) -> ResourceEdits {
    if resource.target != ConfigTarget::Broker(NodeId(config.node_id)) {
        return resource;
    }
    let repeats =
        |name: &str, value: Option<&str>| value.is_some_and(|value| config.has_startup_value(name, value));
    match &mut resource.wanted {
        Wanted::Edited(edits) => {
            edits.retain(|edit| edit.op != ConfigOp::Set || !repeats(&edit.name, edit.value.as_deref()))
        }
        Wanted::Exactly(all) => all.retain(|(name, value)| !repeats(name, value.as_deref())),
    }
    resource
}

fn change(call: &Call, resource: &ResourceEdits) -> Change {
    let ResourceEdits { target, wanted } = resource;
    let target = match target {
        ConfigTarget::Topic(name) => format!("topic {}", word(name)),
        ConfigTarget::Group(name) => format!("group {}", word(name)),
        ConfigTarget::Broker(node) => format!("broker {node}"),
        ConfigTarget::ClusterDefault => "all brokers".to_owned(),
    };
    let verb = if matches!(wanted, Wanted::Edited(_)) { "alter" } else { "replace" };
    let mut change = Change::new(&call.client, format_args!("{verb} the settings of {target}"));
    match wanted {
        Wanted::Exactly(all) => {
            for (name, value) in all {
                change.add_setting("set", name, value.as_deref());
            }
        }
        Wanted::Edited(edits) => {
            for edit in edits {
                let verb = match edit.op {
                    ConfigOp::Set | ConfigOp::Delete => "set",
                    ConfigOp::Append => "append",
                    ConfigOp::Subtract => "subtract",
                };
                let value = if edit.op == ConfigOp::Delete { None } else { edit.value.as_deref() };
                change.add_setting(verb, &edit.name, value);
            }
        }
    }
    change
}

/// Maps a failure to Kafka's error code, which differs between invalid broker settings and invalid topic settings (KAFKA-13609).
fn failure_for_resource(kind: i8, failure: Failure) -> Failure {
    match (kind, failure.code) {
        (BROKER, ErrorCode::InvalidConfig) => Failure { code: ErrorCode::InvalidRequest, ..failure },
        _ => failure,
    }
}

impl Resource {
    /// Authorizes the changes. The authorizer's mode decides whether ACLs apply, so changing it needs the permission to change ACLs.
    async fn authorize(&self, call: &Call, authorizer: &Authorizer) -> Result<(), Failure> {
        let need = Need::new(Operation::AlterConfigs, acl_resource(self.kind, &self.name));
        if self.mode_change().is_none() {
            return call.access.require(need).await.map_err(failure);
        }
        if !authorizer.is_on() {
            return Err(no_authorizer());
        }
        call.access.require(need.strict()).await.map_err(failure)?;
        call.access
            .require(Need::new(Operation::Alter, acl::Resource::CLUSTER).strict())
            .await
            .map_err(failure)
    }

    /// Probes the object store if the changes enable tiering for a topic. `probed` caches the result for the request's other
    /// resources.
    async fn probe_store(
        &self,
        call: &Call,
        controller: &Controller,
        probed: &mut Option<Result<(), Failure>>,
    ) -> Result<(), Failure> {
        let enables = match &self.changes {
            Ok(Wanted::Edited(edits)) => edits.iter().any(|edit| {
                edit.op == ConfigOp::Set && norn_tier::enables_tiering(&edit.name, edit.value.as_deref())
            }),
            Ok(Wanted::Exactly(all)) => {
                all.iter().any(|(name, value)| norn_tier::enables_tiering(name, value.as_deref()))
            }
            Err(_) => false,
        };
        if self.kind != TOPIC
            || !enables
            || controller.image().topic_by_name(&self.name).is_some_and(|topic| topic.is_tiered())
        {
            return Ok(());
        }
        let result = match probed.take() {
            Some(known) => known,
            None => norn_tier::probe_store(controller, call.received + REQUEST_TIMEOUT).await,
        };
        probed.insert(result).clone()?;
        norn_tier::probe_folder(controller, &self.name, call.received + REQUEST_TIMEOUT).await
    }

    /// Describes the change to the authorizer mode, if any, for the audit log.
    fn mode_change(&self) -> Option<String> {
        if self.kind != BROKER {
            return None;
        }
        let value = match self.changes.as_ref().ok()? {
            Wanted::Edited(edits) => {
                let edit = edits.iter().find(|edit| edit.name == MODE_SETTING)?;
                if edit.op == ConfigOp::Delete { None } else { edit.value.as_ref() }
            }
            Wanted::Exactly(all) => all.iter().find(|(name, _)| name == MODE_SETTING)?.1.as_ref(),
        };
        Some(
            value.map_or_else(
                || format!("deleted {MODE_SETTING}"),
                |value| format!("set {MODE_SETTING}={value}"),
            ),
        )
    }

    fn alter_loggers(
        self,
        call: &Call,
        node: NodeId,
        loggers: Option<&Loggers>,
        validate_only: bool,
    ) -> Result<(), Failure> {
        check_broker(&self.name, node)?;
        let message = match (self.changes?, loggers) {
            (Wanted::Edited(edits), Some(loggers)) => return loggers.alter(call, &edits, validate_only),
            (Wanted::Edited(_), None) => "The program that embeds this broker sets the log levels.",
            (Wanted::Exactly(_), _) => "Only IncrementalAlterConfigs changes log levels.",
        };
        Err(Failure { code: ErrorCode::InvalidRequest, message: message.to_owned() })
    }

    fn into_edits(self, controller: &Controller, config: &Config) -> Result<ResourceEdits, Failure> {
        let wanted = self.changes?;
        let target = match (self.kind, self.name.as_str()) {
            (TOPIC, _) => ConfigTarget::Topic(self.name),
            (BROKER, "") => ConfigTarget::ClusterDefault,
            (BROKER, name) => ConfigTarget::Broker(NodeId(name.parse().map_err(|_| Failure {
                code: ErrorCode::InvalidRequest,
                message: format!("Node id must be an integer, but it is: {name}"),
            })?)),
            (GROUP, "") => {
                let message = "Default group resources are not allowed.".to_owned();
                return Err(Failure { code: ErrorCode::InvalidRequest, message });
            }
            (GROUP, group) => {
                check_group_change(&config.group_protocols.defaults, &controller.image(), group, &wanted)?;
                ConfigTarget::Group(self.name)
            }
            (other, _) => {
                let message = format!("Unsupported resource type: {other}");
                return Err(Failure { code: ErrorCode::InvalidRequest, message });
            }
        };
        Ok(ResourceEdits { target, wanted })
    }
}
