//! The features that this build supports, and updates of their levels (KIP-584): Kafka's `FeatureControlManager`.

use std::collections::BTreeMap;

use norn_protocol::types::NodeId;

use crate::metadata::FeatureLevel;

/// A feature and its levels.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Feature {
    pub name: &'static str,
    /// The lowest level that this build supports.
    pub min: i16,
    /// The highest level that this build supports.
    pub max: i16,
    /// The level that the cluster has finalized.
    pub level: i16,
}

const METADATA_VERSION: &str = "metadata.version";

/// The name of the cluster's [`FeatureLevel`] for Kafka's tools.
pub const NORN_VERSION: &str = "norn.version";

/// The features of a node that supports levels up to `highest`, in a cluster at `level`. `metadata.version` is always that of
/// Kafka 4.0, so that clients use current APIs and expect nothing newer.
pub fn features(highest: FeatureLevel, level: FeatureLevel) -> Vec<Feature> {
    let [min, max, level] = [FeatureLevel::FIRST, highest, level].map(|level| level.0 as i16);
    vec![
        Feature { name: METADATA_VERSION, min: 7, max: 25, level: 25 },
        Feature { name: NORN_VERSION, min, max, level },
        // Clients use the second version of the transaction protocol (KIP-890).
        Feature { name: "transaction.version", min: 0, max: 2, level: 2 },
        Feature { name: "group.version", min: 0, max: 1, level: 1 },
        Feature { name: "share.version", min: 0, max: 1, level: 1 },
    ]
}

/// One update of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FeatureUpdate {
    pub level: i16,
    /// `FeatureUpdate.UpgradeType`: 1 upgrade, 2 safe downgrade, 3 unsafe downgrade.
    pub upgrade_type: i8,
}

const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

/// Checks updates of feature levels against the `features` of this node. No level may fall. The error is Kafka's message for the
/// first invalid update (INVALID_UPDATE_VERSION).
pub fn check_updates(
    node: NodeId,
    features: &[Feature],
    updates: &BTreeMap<&str, FeatureUpdate>,
) -> Result<(), String> {
    for (name, update) in updates {
        check(node, features, name, *update)?;
    }
    Ok(())
}

fn check(node: NodeId, features: &[Feature], name: &str, update: FeatureUpdate) -> Result<(), String> {
    let FeatureUpdate { level, upgrade_type } = update;
    let feature = features.iter().find(|feature| feature.name == name);
    let reason = if !(UPGRADE..=UNSAFE_DOWNGRADE).contains(&upgrade_type) {
        "The controller does not support the given upgrade type.".to_owned()
    } else if level < 0 {
        "A feature version cannot be less than 0.".to_owned()
    } else {
        match feature {
            // An absent feature has level 0.
            None if level == 0 => format!("Feature {name} not found."),
            None => format!("Local controller {node} does not support this feature."),
            Some(Feature { min, max, .. }) if !(*min..=*max).contains(&level) => {
                format!("Local controller {node} only supports versions {min}-{max}")
            }
            Some(feature) if level < feature.level && upgrade_type == UPGRADE => {
                "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe \
                 downgrade."
                    .to_owned()
            }
            Some(feature) if level < feature.level => return Err(downgrade(feature, level, upgrade_type)),
            Some(_) => return Ok(()),
        }
    };
    Err(format!("Invalid update version {level} for feature {name}. {reason}"))
}

/// Rejects a downgrade: this build cannot write the metadata of older levels.
fn downgrade(feature: &Feature, level: i16, upgrade_type: i8) -> String {
    let reason = match upgrade_type {
        SAFE_DOWNGRADE => {
            "Refusing to perform the requested downgrade because it might delete metadata information."
        }
        _ => "Unsafe metadata downgrade is not supported in this version.",
    };
    format!("Unsupported {} downgrade from {} to {level}. {reason}", feature.name, feature.level)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_one(name: &str, level: i16, upgrade_type: i8) -> Result<(), String> {
        let features = features(FeatureLevel(3), FeatureLevel(2));
        check_updates(NodeId(1), &features, &BTreeMap::from([(name, FeatureUpdate { level, upgrade_type })]))
    }

    #[test]
    fn only_the_level_that_there_is_can_be_requested() {
        for upgrade_type in [UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE] {
            assert_eq!(check_one(METADATA_VERSION, 25, upgrade_type), Ok(()));
        }

        let rejected = |level, upgrade_type| check_one(METADATA_VERSION, level, upgrade_type).unwrap_err();
        let prefix = "Invalid update version";
        assert_eq!(
            rejected(26, UPGRADE),
            format!(
                "{prefix} 26 for feature metadata.version. Local controller 1 only supports versions 7-25"
            )
        );
        assert_eq!(
            rejected(-1, UPGRADE),
            format!("{prefix} -1 for feature metadata.version. A feature version cannot be less than 0.")
        );
        assert!(
            rejected(20, UPGRADE)
                .contains("without setting the upgrade type to either safe or unsafe downgrade.")
        );
        assert_eq!(
            rejected(20, SAFE_DOWNGRADE),
            "Unsupported metadata.version downgrade from 25 to 20. Refusing to perform the requested downgrade because \
             it might delete metadata information."
        );
        assert!(
            rejected(20, UNSAFE_DOWNGRADE)
                .ends_with("Unsafe metadata downgrade is not supported in this version.")
        );
        assert!(rejected(25, 0).ends_with("The controller does not support the given upgrade type."));
    }

    #[test]
    fn the_level_of_norn_may_rise_as_far_as_this_node_supports() {
        let is_valid = |level| {
            [UPGRADE, SAFE_DOWNGRADE, UNSAFE_DOWNGRADE]
                .map(|kind| check_one(NORN_VERSION, level, kind).is_ok())
        };
        assert_eq!([0, 1, 2, 3, 4].map(is_valid), [[false; 3], [false; 3], [true; 3], [true; 3], [false; 3]]);
    }

    #[test]
    fn a_feature_that_is_not_there_is_rejected() {
        assert_eq!(
            check_one("flying", 1, UPGRADE).unwrap_err(),
            "Invalid update version 1 for feature flying. Local controller 1 does not support this feature."
        );
        assert_eq!(
            check_one("flying", 0, UPGRADE).unwrap_err(),
            "Invalid update version 0 for feature flying. Feature flying not found."
        );
    }
}
