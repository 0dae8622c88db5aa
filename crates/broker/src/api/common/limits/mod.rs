//! Bounds the memory and the time that one request can take, and applies client quotas.

pub(in crate::api) mod charged;
pub(in crate::api) mod footprint;
pub(in crate::api) mod large;
pub(in crate::api) mod listing;
pub(in crate::api) mod repeats;
pub(in crate::api) mod yielder;
