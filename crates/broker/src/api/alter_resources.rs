//! Changes the settings of topics and brokers, for IncrementalAlterConfigs and AlterConfigs.

use std::collections::BTreeSet;

use norn_core::controller::{ConfigTarget, Failure, Request, ResourceEdits, Wanted};
use norn_protocol::{types::NodeId, ErrorCode};

use super::{
    item_results::{duplicates, ItemResults},
    Call, Yielder, REQUEST_TIMEOUT,
};
use crate::controller::Controller;

/// Resource types of Kafka's `ConfigResource.Type`.
pub(super) const TOPIC: i8 = 2;
pub(super) const BROKER: i8 = 4;

/// The changes for one topic or broker.
pub(super) struct Resource {
    /// [`TOPIC`], [`BROKER`], or a type that is not supported.
    pub kind: i8,
    pub name: String,
    pub changes: Result<Wanted, Failure>,
}

/// Applies the changes of each resource completely or not at all, or only validates them. Returns one result for each, in
/// their order.
pub(super) async fn alter_resources(
    call: &Call,
    controller: &Controller,
    resources: Vec<Resource>,
    validate_only: bool,
) -> Vec<Result<(), Failure>> {
    let key = |resource: &Resource| (resource.kind, resource.name.clone());
    let duplicates: BTreeSet<(i8, String)> = duplicates(resources.iter().map(key));
    let mut checked: Vec<Result<i8, Failure>> = Vec::with_capacity(resources.len());
    let mut edits = vec![];
    let mut yielder = Yielder::default();
    for resource in resources {
        yielder.tick().await;
        checked.push(if duplicates.contains(&key(&resource)) {
            let message = "Each resource must appear at most once.".to_owned();
            Err(Failure { code: ErrorCode::InvalidRequest, message })
        } else {
            let kind = resource.kind;
            resource.into_edits().map(|resource_edits| {
                edits.push(resource_edits);
                kind
            })
        });
    }
    if edits.is_empty() {
        return checked.into_iter().map(|checked| checked.map(drop)).collect();
    }
    let request = Request::AlterConfigs { resources: edits, validate_only };
    let response = controller.request(request, call.received + REQUEST_TIMEOUT).await;
    let mut results = ItemResults::from(response);
    let mut result = |kind| results.next().map_err(|failure: Failure| of_resource(kind, failure));
    checked.into_iter().map(|checked| checked.and_then(&mut result)).collect()
}

/// Kafka answers an invalid setting of a broker with another code than one of a topic (KAFKA-13609).
fn of_resource(kind: i8, failure: Failure) -> Failure {
    match (kind, failure.code) {
        (BROKER, ErrorCode::InvalidConfig) => Failure { code: ErrorCode::InvalidRequest, ..failure },
        _ => failure,
    }
}

impl Resource {
    fn into_edits(self) -> Result<ResourceEdits, Failure> {
        let wanted = self.changes?;
        let target = match (self.kind, self.name.as_str()) {
            (TOPIC, _) => ConfigTarget::Topic(self.name),
            (BROKER, "") => ConfigTarget::ClusterDefault,
            (BROKER, name) => ConfigTarget::Broker(NodeId(name.parse().map_err(|_| Failure {
                code: ErrorCode::InvalidRequest,
                message: format!("Node id must be an integer, but it is: {name}"),
            })?)),
            (other, _) => {
                let message = format!("Unsupported resource type: {other}");
                return Err(Failure { code: ErrorCode::InvalidRequest, message });
            }
        };
        Ok(ResourceEdits { target, wanted })
    }
}
