//! Connections: an acceptor for each listener, and a task for each connection, which reads requests and sends the responses
//! in the same order. Nothing here knows topics or groups: [`api::dispatch`](crate::api::dispatch) calls the handlers.

mod acceptor;
mod admission;
mod connection;
mod connection_limits;
mod credential;
pub(crate) mod listeners;
mod login;
mod probe;
mod replies;
mod requests;

pub(crate) use acceptor::{run_all, Acceptor};
pub(crate) use connection_limits::ConnectionLimits;
pub(crate) use replies::{Reply, Response};
