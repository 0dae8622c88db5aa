//! Estimates the memory that a request keeps until its response is encoded, and charges it before the request is decoded.
//!
//! The estimate covers the decoded request, the handler's copies and the entries of the response. A handler that learns the length
//! of its response only later uses a [`Reservation`](norn_node::budgets::Reservation).

use kafka_protocol::messages::ApiKey;
use norn_env::{clock, select};
use norn_node::{budgets::Charge, controller::Controller};
use norn_protocol::layout::Size;

use crate::{
    api::{Client, Context, FrameMemory},
    server::MEMORY_TIMEOUT,
};

/// The memory for each element of a request, such as a partition index.
const ELEMENT_BYTES: usize = 320;
/// The additional memory for each entry, which has a name or nested fields, and may get an error message.
const ENTRY_BYTES: usize = 512;
/// The memory for each partition of a Produce, without its records.
const PRODUCED_PARTITION_BYTES: usize = 512;
/// The memory for each partition of a Fetch or a ShareFetch, which needs a subscription even without a session.
const FETCHED_PARTITION_BYTES: usize = 1024;
/// The memory for each item of the metadata that a response may list.
const LISTED_ITEM_BYTES: usize = 256;

/// Charges a request to its connection, or waits for shared memory. An error is the reason to close the connection.
pub(in crate::api) async fn charge(
    key: ApiKey,
    size: &Size,
    frame: &FrameMemory,
    client: &Client,
    ctx: &Context,
) -> Result<Charge, String> {
    let bytes = request_bytes(key, size) + listed_items(key, &ctx.controller) * LISTED_ITEM_BYTES;
    if let Some(charge) = client.memory.try_charge(bytes) {
        return Ok(charge);
    }

    let bytes_max = ctx.budgets.request_bytes_max();
    if bytes as u64 > bytes_max {
        return Err(format!(
            "a {key:?} request is refused, since it needs about {bytes} bytes, and one request may use a quarter \
             of this node's memory ({bytes_max} bytes): split it, or add memory"
        ));
    }

    let holds_records = key == ApiKey::Produce && matches!(frame, FrameMemory::Buffer);
    let budget = ctx.budgets.decoded().budget(bytes, holds_records);
    // Boxed, so that the futures of all connections stay small.
    let charging =
        Box::pin(clock::timeout_at(clock::now() + MEMORY_TIMEOUT, client.memory.charge(bytes, budget)));
    let mut stopping = ctx.stopping.clone();
    select! {
        charged = charging => charged.map_err(|_| {
            let name = budget.name();
            format!("no memory for a {key:?} request within {MEMORY_TIMEOUT:?}: {name} is exhausted (queued.max.request.bytes)")
        }),
        () = stopping.signaled() => Err("the broker is shutting down, and a request is waiting for memory".to_owned()),
    }
}

/// Returns whether a request stays charged while its response is pending. A JoinGroup does not, because its contents have become
/// part of its group. It waits for the other members, who could not join if it kept the memory that their requests need.
pub(in crate::api) fn lasts_until_response(key: ApiKey) -> bool {
    key != ApiKey::JoinGroup
}

/// The memory that follows from the request's own contents.
fn request_bytes(key: ApiKey, size: &Size) -> usize {
    let Size { bytes, opaque_bytes, elements, entries, name_bytes } = *size;
    // Decoded strings are slices that keep the whole frame, and responses repeat them. Records are charged to their log directory.
    match key {
        ApiKey::Produce => 2 * (bytes - opaque_bytes) + elements * PRODUCED_PARTITION_BYTES,
        ApiKey::Fetch | ApiKey::ShareFetch => 2 * bytes + elements * FETCHED_PARTITION_BYTES,
        _ => 2 * bytes + name_bytes + elements * ELEMENT_BYTES + entries * ENTRY_BYTES,
    }
}

/// The most items of the metadata that a short request can ask for.
fn listed_items(key: ApiKey, controller: &Controller) -> usize {
    match key {
        ApiKey::DescribeAcls | ApiKey::DeleteAcls => controller.image().acls().len(),
        ApiKey::DescribeClientQuotas => controller.image().quotas().len(),
        ApiKey::DescribeUserScramCredentials => controller.image().users().count(),
        ApiKey::DescribeLogDirs => controller.image().replicas_on(controller.node()).all,
        ApiKey::ListConfigResources => {
            let image = controller.image();
            let groups = image.configured_groups().len();
            image.topic_count() + groups
        }
        _ => 0,
    }
}
