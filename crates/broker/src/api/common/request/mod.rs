//! The inputs of a handler: the request, the client that sent it, and the components that serve it.

pub(in crate::api) mod call;
pub(in crate::api) mod client;
pub(in crate::api) mod context;
pub(in crate::api) mod strings;
