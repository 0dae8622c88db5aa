//! Finds the partitions that a request names and their leaders, and remembers those of a fetch session.

pub(in crate::api) mod listener_view;
pub(in crate::api) mod lookup;
pub(in crate::api) mod new_leader;
pub(in crate::api) mod replicas;
pub(in crate::api) mod sessions;
pub(in crate::api) mod unacknowledged;
