//! The feature levels that this node supports.

use norn_config::Config;
use norn_core::metadata::{FeatureLevel, FeatureRange, Image};
use norn_quorum::bootstrap::ProtocolVersions;
use tracing::info;

/// The tagged field of an UpdateFeatures request that lists dead nodes whose builds are ignored. Each node id takes four bytes.
pub const EXEMPT_TAG: i32 = 0x4E4F_524F;

/// The state of a node whose cluster is below [`FeatureLevel::LOWEST_SERVED`], and the ways out of it.
pub const AWAITING_UPGRADE: &str = "waiting for feature level 8, below which this build serves no clients: once every node runs version 0.6 or later, run \
     `norn cluster upgrade --to 8`, with `--exempt ID` for a dead node. Or restart this node with its former build";

const _: () = assert!(FeatureLevel::LOWEST_SERVED.0 == 8);
const _: () = assert!(ProtocolVersions::OF_THIS_BUILD.max == FeatureLevel::HIGHEST.0);

/// Returns the levels that this node advertises in its registration.
pub fn supported(config: &Config) -> FeatureRange {
    let highest = config.feature_level_max;
    let is_newer = highest == FeatureLevel::HIGHEST
        && norn_env::buggify!("a newer build supports the next feature level", 0.5);
    FeatureLevel(highest.0 + u16::from(is_newer)).and_below()
}

/// Returns the versions that this node advertises in a Hello before it knows its cluster's level.
pub fn protocol(config: &Config) -> ProtocolVersions {
    let FeatureRange { min, max } = supported(config);
    ProtocolVersions { min, max }
}

/// Tells the operator if the cluster's level is below that of this build.
pub fn log_pending_upgrade(config: &Config, image: &Image) {
    let level = image.feature_level();
    let highest = config.feature_level_max;
    if level >= FeatureLevel::LOWEST_SERVED && level < highest {
        info!(
            "the cluster is at feature level {level}, and this build supports {highest}: `norn cluster upgrade` raises it, after \
             which no node can return to an older build"
        );
    }
}
