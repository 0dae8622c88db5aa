//! ApiVersions (key 18): the supported APIs with their versions, and the finalized features. A request in an unsupported
//! version gets the same list in the format of version 0 (KIP-511).

use kafka_protocol::messages::{
    ApiKey, ApiVersionsRequest, ApiVersionsResponse,
    api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey},
};
use kafka_protocol::protocol::StrBytes;
use norn_config::Config;
use norn_core::admin::{Feature, features};
use norn_node::controller::Controller;
use norn_protocol::{ErrorCode, versions};

use super::{Call, HANDLED, Responder};
use crate::server::Reply;

pub(super) async fn handle(
    call: Call,
    request: ApiVersionsRequest,
    controller: &Controller,
    config: &Config,
) -> Reply {
    if call.version >= 3
        && !(is_name(&request.client_software_name) && is_name(&request.client_software_version))
    {
        return call.ready(&ApiVersionsResponse::default().with_error_code(ErrorCode::InvalidRequest.code()));
    }
    let mut response = supported();
    if call.version >= 3 {
        call.client.note_software(&request.client_software_name);
        let level = controller.image().feature_level();
        add_features(&mut response, &features(config.feature_level_max, level), call.version);
        // Clients keep the features with the highest epoch, and the level only rises.
        response.finalized_features_epoch = level.0.into();
    }
    call.ready(&response)
}

/// The response to an ApiVersions request in an unsupported version.
pub(super) fn unsupported_version(correlation: i32) -> Reply {
    let body = supported().with_error_code(ErrorCode::UnsupportedVersion.code());
    let responder = Responder { key: ApiKey::ApiVersions, version: 0, correlation, bytes_max: usize::MAX };
    Reply::Ready(responder.respond(&body))
}

/// Returns the supported APIs. As in Kafka, all listeners advertise the same list, including APIs that they reject, because tools
/// infer a broker's release from it.
fn supported() -> ApiVersionsResponse {
    let keys = HANDLED.iter().filter_map(|key| versions::range(*key)).map(|range| {
        ApiVersion::default()
            .with_api_key(range.key as i16)
            .with_min_version(range.min)
            .with_max_version(range.max)
    });
    ApiVersionsResponse::default().with_api_keys(keys.collect())
}

fn add_features(response: &mut ApiVersionsResponse, features: &[Feature], version: i16) {
    // Clients before version 4 fail on a feature that can be disabled (KAFKA-17011).
    let supported = features.iter().filter(|feature| feature.min > 0 || version >= 4).map(
        |&Feature { name, min, max, .. }| {
            let name = StrBytes::from_static_str(name);
            SupportedFeatureKey::default().with_name(name).with_min_version(min).with_max_version(max)
        },
    );
    let finalized =
        features.iter().filter(|feature| feature.level > 0).map(|&Feature { name, level, .. }| {
            let name = StrBytes::from_static_str(name);
            FinalizedFeatureKey::default()
                .with_name(name)
                .with_min_version_level(level)
                .with_max_version_level(level)
        });
    response.supported_features = supported.collect();
    response.finalized_features = finalized.collect();
}

/// Kafka's rule for the names of client software: letters and digits, and between them also dots and dashes.
fn is_name(text: &str) -> bool {
    let inside = |c: char| c.is_ascii_alphanumeric() || c == '.' || c == '-';
    let edge = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    edge(text.chars().next()) && edge(text.chars().last()) && text.chars().all(inside)
}
