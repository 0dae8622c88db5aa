//! One exchange with a broker of the source: a check of some partitions' positions, or a fetch from them. It runs as a task of its own,
//! so that brokers do not wait for each other, and several cores convert their records.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{
    FetchRequest, FetchResponse,
    fetch_request::{FetchPartition, FetchTopic},
    fetch_response::PartitionData,
};
use norn_client::{ClientError, Connection, Connector, Grant};
use norn_core::{
    acl::Operation,
    metadata::Mirror,
    mirror::{ConvertError, Converted, Fetched, Position, SourceLog, convert},
};
use norn_env::{
    budget::{Budget, Permit},
    clock, task,
};
use norn_protocol::{
    client::topic_name,
    types::{LeaderEpoch, Offset, PartitionId, ProducerId},
};

use super::{
    check::check,
    leaders::{self, Original},
    pace::FetchSize,
};
use crate::source::require_cluster;

const READ_COMMITTED: i8 = 1;
/// The cap on the throttle time that the source reports. The source's broker enforces its quota anyway.
const THROTTLE_MS_MAX: i32 = 30_000;
/// A larger response is converted in a way that does not block other tasks.
const LONG_BYTES: usize = 256 << 10;

/// One partition of an exchange.
#[derive(Clone)]
pub(super) struct RequestedPartition {
    pub id: PartitionId,
    pub original: Original,
    pub leader_epoch: LeaderEpoch,
    pub at: Position,
}

/// A broker's response for one partition.
pub(super) enum SourceResponse {
    Log {
        log: SourceLog,
        has_epochs: bool,
    },
    Records {
        start: Offset,
        last_stable: Offset,
        high_watermark: Offset,
        converted: Result<Converted, ConvertError>,
    },
    /// The response has no data for the partition, for example because of a quota.
    Nothing,
    Failed(ClientError),
}

pub(super) struct Exchange {
    pub mirror: Arc<Mirror>,
    pub address: String,
    pub connector: Arc<Connector>,
    pub connection: Option<Connection>,
    pub budget: Budget,
    /// The limits of the fetch, or `None` if the exchange is a check.
    pub fetch: Option<FetchSize>,
}

pub(super) struct Exchanged {
    pub connection: Connection,
    /// The responses, in the order of the requested partitions.
    pub responses: Vec<SourceResponse>,
    /// The memory permit for the size of a fetch's response.
    pub permit: Permit,
}

impl Exchange {
    pub async fn run(self, requested: &[RequestedPartition]) -> Result<Exchanged, ClientError> {
        let Exchange { mirror, address, connector, connection, budget, fetch } = self;
        let mut connection = match connection {
            Some(connection) => connection,
            None => Box::pin(open(&address, &connector, &mirror)).await?,
        };
        let Some(size) = fetch else {
            let responses = Box::pin(check(&mut connection, requested)).await?;
            return Ok(Exchanged { connection, responses, permit: budget.acquire_beyond(0) });
        };
        let (response, permit) = connection.fetch(&fetch_request(requested, size), &budget).await?;
        ClientError::check(|| format!("{address} rejected a fetch"), response.error_code, None)?;
        connection.throttle(response.throttle_time_ms.min(THROTTLE_MS_MAX));

        let responses = convert_all(requested, response, permit.amount() as usize);
        if let Some(delay) = norn_env::fail_point!("mirror append is late") {
            clock::idle_for(delay).await;
        }
        Ok(Exchanged { connection, responses, permit })
    }
}

/// Connects to a broker and checks its cluster id, because another cluster may have taken over the address since the metadata
/// named it.
async fn open(address: &str, connector: &Arc<Connector>, mirror: &Mirror) -> Result<Connection, ClientError> {
    let mut connection = Connection::open(address, connector).await?;
    let request = leaders::request([]);
    require_cluster(&connection.call(&request).await?, &mirror.source_cluster)?;
    Ok(connection)
}

pub(super) fn accept(requested: &RequestedPartition, code: i16) -> Result<(), ClientError> {
    Grant::topic(Operation::Read, &requested.original.topic).check(
        || "its leader at the source".to_owned(),
        code,
        None,
    )
}

/// Builds a Fetch request. A broker fills its response in request order, so the request keeps the order of `requested`.
fn fetch_request(requested: &[RequestedPartition], size: FetchSize) -> FetchRequest {
    let partition = |requested: &RequestedPartition| {
        FetchPartition::default()
            .with_partition(requested.original.index)
            .with_current_leader_epoch(requested.leader_epoch.0)
            .with_fetch_offset(requested.at.end.0)
            .with_partition_max_bytes(size.partition_bytes as i32)
    };
    let topics = requested.chunk_by(|one, next| one.id.topic == next.id.topic).map(|same| {
        FetchTopic::default()
            .with_topic(topic_name(&same[0].original.topic))
            .with_topic_id(same[0].original.topic_id.0)
            .with_partitions(same.iter().map(partition).collect())
    });
    FetchRequest::default()
        .with_isolation_level(READ_COMMITTED)
        .with_min_bytes(1)
        .with_max_bytes(size.bytes as i32)
        .with_max_wait_ms(size.wait.as_millis() as i32)
        .with_topics(topics.collect())
}

fn convert_all(
    requested: &[RequestedPartition],
    response: FetchResponse,
    bytes: usize,
) -> Vec<SourceResponse> {
    let names: BTreeMap<_, _> = requested
        .iter()
        .map(|requested| (requested.original.topic_id.0, &*requested.original.topic))
        .collect();
    let mut sent: BTreeMap<(&str, i32), &PartitionData> = BTreeMap::new();
    for topic in &response.responses {
        let by_id = if topic.topic_id.is_nil() { None } else { names.get(&topic.topic_id).copied() };
        let name = by_id.unwrap_or(topic.topic.as_str());
        sent.extend(topic.partitions.iter().map(|data| ((name, data.partition_index), data)));
    }

    // Gaps and a split batch can make the result larger than the response. The partitions that exceed the response's size are
    // fetched again.
    let mut space = bytes;
    let responses = requested.iter().map(|requested| {
        if space == 0 {
            return SourceResponse::Nothing;
        }
        let data = sent.get(&(&*requested.original.topic, requested.original.index));
        let reply = data.map_or(SourceResponse::Nothing, |data| convert_one(requested, data));
        if let SourceResponse::Records { converted: Ok(converted), .. } = &reply {
            space = space.saturating_sub(converted.runs.iter().map(|run| run.bytes.len()).sum());
        }
        reply
    });
    task::compute(bytes > LONG_BYTES, || responses.collect())
}

fn convert_one(requested: &RequestedPartition, data: &PartitionData) -> SourceResponse {
    if let Err(error) = accept(requested, data.error_code) {
        return SourceResponse::Failed(error);
    }

    // A service without transactions may name no last stable offset.
    let stable = if data.last_stable_offset < 0 { data.high_watermark } else { data.last_stable_offset };
    let [start, last_stable, high_watermark] =
        [data.log_start_offset, stable, data.high_watermark].map(|offset| Offset(offset.max(0)));
    let aborted = data.aborted_transactions.iter().flatten();
    let fetched = Fetched {
        records: data.records.clone().unwrap_or_default(),
        aborted: aborted
            .map(|transaction| (ProducerId(transaction.producer_id.0), Offset(transaction.first_offset)))
            .collect(),
        last_stable,
        leader_epoch: requested.leader_epoch,
    };
    let may_decompress = requested.at.epoch == LeaderEpoch::NONE && !fetched.records.is_empty();
    let converted = task::compute(may_decompress, || convert(requested.at, &fetched));
    // A start offset above the offset being read is contradictory, and must not cause records to be deleted.
    let start = if start <= requested.at.end { start } else { Offset::ZERO };
    SourceResponse::Records { start, last_stable, high_watermark, converted }
}
