//! UpdateFeatures (key 57, KIP-584). Only `norn.version` can change, and only upwards.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{
    UpdateFeaturesRequest, UpdateFeaturesResponse, update_features_request::FeatureUpdateKey,
    update_features_response::UpdatableFeatureResult,
};
use norn_config::Config;
use norn_core::{
    admin::{FeatureUpdate, NORN_VERSION, check_updates, features},
    controller::{Failure, Upgrade},
    metadata::FeatureLevel,
};
use norn_env::clock::Instant;
use norn_node::{controller::Controller, levels::EXEMPT_TAG};
use norn_protocol::{ErrorCode, types::NodeId};
use tracing::info;

use super::{
    Call, Change, Client,
    common::{admin::change::end_next, request::strings::str_bytes},
};
use crate::server::Reply;

/// From this version on, the response has one result for all features.
const WITHOUT_RESULTS_SINCE: i16 = 2;

pub(super) async fn handle(
    call: Call,
    request: UpdateFeaturesRequest,
    controller: &Controller,
    config: &Config,
) -> Reply {
    let responder = call.responder();
    let deadline = call.deadline_of_replicas(request.timeout_ms);
    let client = call.client.clone();
    let controller = controller.clone();
    let highest = config.feature_level_max;
    Reply::Pending(Box::pin(async move {
        let response = UpdateFeaturesResponse::default().with_error_message(None);
        let outcome = update(&client, &request, &controller, highest, deadline).await;
        let response = match outcome {
            Ok(()) if responder.version < WITHOUT_RESULTS_SINCE => {
                let result = |update: &FeatureUpdateKey| {
                    UpdatableFeatureResult::default()
                        .with_feature(update.feature.clone())
                        .with_error_message(None)
                };
                response.with_results(request.feature_updates.iter().map(result).collect())
            }
            Ok(()) => response,
            Err(Failure { code, message }) => {
                let message = match code {
                    ErrorCode::InvalidUpdateVersion => {
                        format!(
                            "The update failed for all features since the following feature had an error: {message}"
                        )
                    }
                    _ => message,
                };
                response.with_error_code(code.code()).with_error_message(Some(str_bytes(&message)))
            }
        };
        responder.respond(&response)
    }))
}

async fn update(
    client: &Arc<Client>,
    request: &UpdateFeaturesRequest,
    controller: &Controller,
    highest: FeatureLevel,
    deadline: Instant,
) -> Result<(), Failure> {
    // If a feature has several updates, the last one counts.
    let updates: BTreeMap<&str, FeatureUpdate> = request
        .feature_updates
        .iter()
        .map(|update| {
            let change = FeatureUpdate { level: update.max_version_level, upgrade_type: update.upgrade_type };
            (update.feature.as_str(), change)
        })
        .collect();
    let wanted = updates.get(NORN_VERSION).map(|update| update.level);
    let image = match wanted {
        Some(_) => controller.current_image(deadline).await?,
        None => controller.image(),
    };
    let current = image.feature_level();
    let invalid = |message| Failure { code: ErrorCode::InvalidUpdateVersion, message };
    check_updates(controller.node(), &features(highest, current), &updates).map_err(invalid)?;

    let Some(level) = wanted.map(i16::unsigned_abs).filter(|level| *level > current.0) else { return Ok(()) };
    let members = controller.members();
    let voters = members
        .voters()
        .filter_map(|raft_id| members.node_id(raft_id))
        .map(|node| NodeId(node as i32))
        .collect();
    let upgrade = Upgrade { level, voters, exempt: exempt(request)?, validate_only: request.validate_only };

    // The controller checks this too, but here the error gets the wording of Kafka.
    let checked = upgrade.check(&image);
    checked.map_err(|error| {
        invalid(format!("Invalid update version {level} for feature {NORN_VERSION}. {error}"))
    })?;
    let change = (!request.validate_only)
        .then(|| Change::new(client, format_args!("raise the feature level to {level}")));
    let raised = controller.upgrade(upgrade, deadline).await;
    end_next(&mut change.into_iter(), raised.map_err(Failure::from))?;
    if !request.validate_only {
        info!("raised the cluster's feature level from {current} to {level}");
    }
    Ok(())
}

/// Returns the dead nodes that the request exempts from having to support the new feature level.
fn exempt(request: &UpdateFeaturesRequest) -> Result<BTreeSet<NodeId>, Failure> {
    let field = request.unknown_tagged_fields.get(&EXEMPT_TAG).map_or(&[][..], |field| &field[..]);
    let nodes = field.chunks(4).map(|id| Some(NodeId(i32::from_be_bytes(id.try_into().ok()?))));
    nodes.collect::<Option<_>>().ok_or_else(|| Failure {
        code: ErrorCode::InvalidRequest,
        message: "The ids of exempt nodes must have four bytes each.".to_owned(),
    })
}
