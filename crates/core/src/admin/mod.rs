//! Kafka's rules for admin requests that a node answers from its metadata image, without the controller. Pure.

mod features;
mod paging;
mod quotas;
mod resources;
mod scram;

pub use features::{check_updates, features, Feature, FeatureUpdate, NORN_VERSION};
pub use paging::{Pager, PARTITIONS_PER_PAGE_MAX};
pub use quotas::{check_quota_filter, QuotaFilterError};
pub use resources::{config_resource_types, ConfigResourceType};
pub use scram::{described_users, UserError};
