//! Shared steps of the administrative APIs: creating topics, changing settings, calling the controller, and writing the audit log.

pub(in crate::api) mod acl_fields;
pub(in crate::api) mod alter_resources;
pub(in crate::api) mod change;
pub(in crate::api) mod item_results;
pub(in crate::api) mod loggers;
pub(in crate::api) mod quota_hosts;
pub(in crate::api) mod topics;
pub(in crate::api) mod voter_key;
