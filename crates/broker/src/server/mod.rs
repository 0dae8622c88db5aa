//! Connections: an acceptor for each listener, and a task for each connection, which reads requests and sends the responses
//! in the same order. Nothing here knows topics or groups: [`api::dispatch`](crate::api::dispatch) calls the handlers.

mod acceptor;
mod admission;
mod connection;
mod credential;
mod login;
mod probe;
mod replies;
mod requests;
mod response;
mod write_buffer;

pub(crate) use acceptor::{listen, run_all};
pub(crate) use replies::{Reply, Response};
