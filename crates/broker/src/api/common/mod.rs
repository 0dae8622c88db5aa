//! Code that several handlers share: the request and its client, authorization, limits on requests and responses, and access to
//! partitions, coordinators and the controller.

pub(super) mod access;
pub(super) mod acl_fields;
pub(super) mod alter_resources;
pub(super) mod call;
pub(super) mod change;
pub(super) mod charged;
pub(super) mod client;
pub(super) mod context;
pub(super) mod group;
pub(super) mod item_results;
pub(super) mod large;
pub(super) mod listener_view;
pub(super) mod listing;
pub(super) mod loggers;
pub(super) mod new_leader;
pub(super) mod partition_lookup;
pub(super) mod recheck;
pub(super) mod repeats;
pub(super) mod replicas;
pub(super) mod rules;
pub(super) mod sessions;
pub(super) mod share;
pub(super) mod share_group;
pub(super) mod strings;
pub(super) mod topics;
pub(super) mod txn;
pub(super) mod voter_key;
pub(super) mod yielder;
