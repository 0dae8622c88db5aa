//! UpdateFeatures (key 57, KIP-584). `norn_core::admin` accepts only the current levels, so a valid request changes nothing.

use std::collections::BTreeMap;

use kafka_protocol::messages::{
    update_features_request::FeatureUpdateKey, update_features_response::UpdatableFeatureResult,
    UpdateFeaturesRequest, UpdateFeaturesResponse,
};
use norn_core::admin::{check_updates, FeatureUpdate};
use norn_protocol::ErrorCode;

use super::{strings::str_bytes, Call};
use crate::{controller::Controller, server::Reply};

/// From this version on, the response has one result for all features.
const WITHOUT_RESULTS_SINCE: i16 = 2;

pub(super) async fn handle(call: Call, request: UpdateFeaturesRequest, controller: &Controller) -> Reply {
    // If a feature has several updates, the last one counts.
    let updates: BTreeMap<&str, FeatureUpdate> = request
        .feature_updates
        .iter()
        .map(|update| {
            let change = FeatureUpdate { level: update.max_version_level, upgrade_type: update.upgrade_type };
            (update.feature.as_str(), change)
        })
        .collect();
    let response = UpdateFeaturesResponse::default();
    call.ready(&match check_updates(controller.node(), &updates) {
        Ok(()) if call.version < WITHOUT_RESULTS_SINCE => {
            let result = |update: &FeatureUpdateKey| {
                UpdatableFeatureResult::default()
                    .with_feature(update.feature.clone())
                    .with_error_message(None)
            };
            response
                .with_results(request.feature_updates.iter().map(result).collect())
                .with_error_message(None)
        }
        Ok(()) => response.with_error_message(None),
        Err(reason) => {
            let message = format!(
                "The update failed for all features since the following feature had an error: {reason}"
            );
            response
                .with_error_code(ErrorCode::InvalidUpdateVersion.code())
                .with_error_message(Some(str_bytes(&message)))
        }
    })
}
