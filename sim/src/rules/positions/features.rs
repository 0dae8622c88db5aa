//! Decides whether the features in a response to ApiVersions are those of a feature level. Clients choose their protocols by them.
//! This module performs no I/O.

use std::collections::BTreeMap;

use kafka_protocol::messages::ApiVersionsResponse;
use norn_core::metadata::FeatureLevel;

/// The first version of ApiVersions with features.
pub const SINCE: i16 = 3;
/// The first version that lists a supported feature which can be disabled (KAFKA-17011).
const OPTIONAL_SINCE: i16 = 4;

/// Whether the response finalizes exactly the features of `level`, and supports them.
pub fn are_those_of(level: FeatureLevel, response: &ApiVersionsResponse, version: i16) -> bool {
    let expected = BTreeMap::from([
        ("metadata.version", 25),
        ("norn.version", level.0 as i16),
        ("transaction.version", 2),
        ("group.version", 1),
        ("share.version", 1),
    ]);

    let supported = &response.supported_features;
    let has_support = if version >= OPTIONAL_SINCE {
        expected.iter().all(|(name, level)| {
            let feature = supported.iter().find(|feature| feature.name.as_str() == *name);
            feature.is_some_and(|feature| (feature.min_version..=feature.max_version).contains(level))
        })
    } else {
        !supported.is_empty() && supported.iter().all(|feature| feature.min_version > 0)
    };
    let finalized: BTreeMap<&str, i16> = response
        .finalized_features
        .iter()
        .map(|feature| (feature.name.as_str(), feature.max_version_level))
        .collect();
    has_support && finalized == expected && response.finalized_features_epoch == i64::from(level.0)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::api_versions_response::{FinalizedFeatureKey, SupportedFeatureKey};

    use super::*;

    #[test]
    fn a_response_fits_only_its_own_level_and_only_if_it_is_complete() {
        let mut response = ApiVersionsResponse::default().with_finalized_features_epoch(8);
        let features = [
            ("metadata.version", 25),
            ("norn.version", 8),
            ("transaction.version", 2),
            ("group.version", 1),
            ("share.version", 1),
        ];
        for (name, level) in features {
            response
                .finalized_features
                .push(FinalizedFeatureKey::default().with_name(name.into()).with_max_version_level(level));
            response
                .supported_features
                .push(SupportedFeatureKey::default().with_name(name.into()).with_max_version(level));
        }
        assert!(are_those_of(FeatureLevel::SAFEGUARDS, &response, OPTIONAL_SINCE));
        assert!(!are_those_of(FeatureLevel::HIGHEST, &response, OPTIONAL_SINCE));
        response.finalized_features.pop();
        assert!(!are_those_of(FeatureLevel::SAFEGUARDS, &response, OPTIONAL_SINCE));
    }
}
