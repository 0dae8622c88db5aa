//! Rechecks the ACLs of a pending reply when it reaches the head of its connection's queue.
//!
//! A request is authorized when it is read, but its pending reply only starts to run once the earlier responses are complete.
//! Behind a long poll, the client can delay that arbitrarily.

use super::access::Grants;
use crate::server::{Reply, Response};

/// Wraps a pending reply so that it is dropped, and its connection closed, if one of its `grants` is revoked before it starts to
/// run.
pub(in crate::api) fn at_its_turn(reply: Reply, grants: Option<Grants>) -> Reply {
    match (reply, grants) {
        (Reply::Pending(pending), Some(grants)) => Reply::Pending(Box::pin(async move {
            if !grants.hold().await {
                return Response::withheld(
                    "a request's ACL permission was revoked while it waited behind earlier requests",
                );
            }
            drop(grants);
            pending.await
        })),
        (reply, _) => reply,
    }
}
