//! Finds out whether the client of a delayed Produce still waits for its response.
//!
//! A client's close arrives only after all the requests that it has sent, and those may exceed the socket's buffer. But a closed
//! socket answers any byte with a TCP reset. So the first byte of the response, which is always 0, is sent early as a probe.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use norn_env::budget::Permit;
use norn_node::metrics::RequestTimer;

use super::replies::{QueuedReply, Reply, Response};

/// How long to wait for the TCP reset.
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(200);

/// Returns the probe: the first byte of the size prefix, which is 0 for any response below 16 MiB.
pub(super) fn first_byte(in_flight: Permit) -> QueuedReply {
    let reply = Reply::Ready(Response::bytes(Bytes::from_static(&[0])));
    QueuedReply {
        reply,
        may_poll_early: true,
        timer: RequestTimer::none(),
        _in_flight: in_flight,
        charge: None,
        unfinished: None,
        response: None,
    }
}

/// The reply without its [`first_byte`].
pub(super) fn rest_of(reply: Reply) -> Reply {
    let rest = |response: Response| {
        if response.size() < 1 << 24 {
            response.with_first_part(|bytes| bytes.slice(1..))
        } else {
            Response::broken("the response to a delayed Produce exceeds 16 MiB".to_owned())
        }
    };
    match reply {
        Reply::Ready(response) => Reply::Ready(rest(response)),
        Reply::Pending(pending) => Reply::Pending(pending.map(rest).boxed()),
        Reply::NoResponse(_) | Reply::Close(_) => reply,
    }
}
