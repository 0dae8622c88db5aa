//! Handles requests with very many elements: rejects excessive ones, and keeps the others from delaying other clients.

use std::{future::poll_fn, task::Poll};

use futures::FutureExt;
use kafka_protocol::messages::ApiKey;
use norn_env::task;
use norn_protocol::{
    layout::{self, Size},
    request::{RequestError, RequestHead},
};

use crate::server::Reply;

/// The number of elements that a handler processes in about a millisecond. A request with more counts as large.
const ELEMENTS_AT_ONCE: usize = 4096;

/// The higher threshold for Produce and Fetch. They are frequent also with thousands of partitions, and their handlers yield often.
const PARTITIONS_AT_ONCE: usize = 32_768;

/// The body length at which counting a request's elements may take a millisecond.
const BYTES_AT_ONCE: usize = 128 << 10;

/// The number of handler steps that share one handoff of the executor's tasks to another thread. Most steps end in a yield, which
/// is unnecessary while another thread runs the other tasks. On a busy machine, each handoff may start a thread.
const STEPS_AT_ONCE: usize = 32;

/// Checks that a request's cost is in proportion to its length. Returns its counts, or the reason to close its connection.
pub(in crate::api) fn admit(key: ApiKey, head: &RequestHead) -> Result<Size, String> {
    // A Produce body consists mostly of records, which the measurement skips.
    let is_long = key != ApiKey::Produce && head.body.len() > BYTES_AT_ONCE;
    let size = task::compute(is_long, || layout::measure(key, head.version, &head.body));
    let size = match size {
        Ok(size) => size,
        // The decoder reports the error, and may name its cause more precisely.
        Err(_) if head.body.len() <= Size::HARMLESS_BYTES => Size::default(),
        Err(error) => {
            return Err(
                RequestError::Body { key, version: head.version, reason: error.to_string() }.to_string()
            );
        }
    };
    size.admit().map_err(|excess| format!("a {key:?} request is refused, since {excess}"))?;
    Ok(size)
}

/// Returns whether a request has too many elements to be handled on the executor's thread.
pub(in crate::api) fn is_large(key: ApiKey, size: &Size) -> bool {
    match key {
        ApiKey::Produce | ApiKey::Fetch => size.elements > PARTITIONS_AT_ONCE,
        _ => size.elements > ELEMENTS_AT_ONCE,
    }
}

/// Runs a handler. If its request is large, another thread serves all other tasks during each step of the handler and of its
/// pending response. Decoding and encoding cannot yield.
pub(in crate::api) async fn handle(
    key: ApiKey,
    is_large: bool,
    handler: impl Future<Output = Reply> + Unpin,
) -> Reply {
    if !is_large {
        return handler.await;
    }
    match computed(handler).await {
        Reply::Pending(response) if has_short_steps(key) => Reply::Pending(response),
        Reply::Pending(response) => Reply::Pending(Box::pin(computed(response))),
        Reply::NoResponse(done) => Reply::NoResponse(Box::pin(computed(done))),
        reply @ (Reply::Ready(_) | Reply::Close(_)) => reply,
    }
}

/// Returns whether this API's pending response waits for another task after each entry. A thread handoff would cost more than
/// such a step, and on a busy machine thousands of handoffs start more and more threads.
fn has_short_steps(key: ApiKey) -> bool {
    matches!(
        key,
        ApiKey::DescribeGroups
            | ApiKey::ConsumerGroupDescribe
            | ApiKey::ShareGroupDescribe
            | ApiKey::DescribeTransactions
            | ApiKey::OffsetFetch
            | ApiKey::ShareFetch
            | ApiKey::DescribeShareGroupOffsets
            | ApiKey::WriteTxnMarkers
    )
}

fn computed<F: Future + Unpin>(mut future: F) -> impl Future<Output = F::Output> {
    poll_fn(move |context| {
        let mut steps = (0..STEPS_AT_ONCE).map(|_| future.poll_unpin(context));
        task::compute(true, || steps.find(Poll::is_ready).unwrap_or(Poll::Pending))
    })
}
