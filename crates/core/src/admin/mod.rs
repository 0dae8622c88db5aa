//! Kafka's rules for admin requests that a node answers from its metadata image, without the controller. Pure.

mod features;
mod paging;
mod quotas;
mod resources;
mod scram;

pub use features::{Feature, FeatureUpdate, NORN_VERSION, check_updates, features};
pub use paging::Pager;
pub use quotas::{QuotaFilterError, check_quota_filter};
pub use resources::{ConfigResourceType, config_resource_types};
pub use scram::{UserError, described_users};
