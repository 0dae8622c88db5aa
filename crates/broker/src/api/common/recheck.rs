//! Checks the ACLs of a pending reply again when its turn comes.
//!
//! A request is authorized when it is read, but its reply only starts to work once those before it are made. Behind a long poll,
//! that is as late as its client likes.

use super::access::Grants;
use crate::server::{Reply, Response};

/// Gives a pending reply up, and closes its connection, if one of its `grants` has been revoked before its turn.
pub(in crate::api) fn at_its_turn(reply: Reply, grants: Option<Grants>) -> Reply {
    match (reply, grants) {
        (Reply::Pending(pending), Some(grants)) => Reply::Pending(Box::pin(async move {
            if !grants.hold().await {
                return Response::withheld("a request has lost its ACL while it waited behind others");
            }
            drop(grants);
            pending.await
        })),
        (reply, _) => reply,
    }
}
