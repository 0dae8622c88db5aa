//! Asks leaders for the start and end offsets of partitions, and resolves a position to an offset.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use norn_core::acl::Operation;

use super::{Brokers, ByTopic, Client, ClientError, Grant, Leaders, Partition};
use crate::position::Position;

/// The timestamps in ListOffsets that request the end and the start.
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
const TIMEOUT_MS: i32 = 15_000;

/// An offset for each partition.
pub type Offsets = BTreeMap<Partition, i64>;

/// Kafka's isolation level, with its value in requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Isolation {
    ReadUncommitted = 0,
    /// A partition ends at its last stable offset.
    ReadCommitted = 1,
}

/// A position in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Located {
    pub start: i64,
    pub end: i64,
    /// The offset of the position. It lies outside of `start..=end` only if the position names such an offset.
    pub offset: i64,
}

impl Located {
    /// Returns `offset`, clamped to the partition's start and end offsets.
    pub fn nearest(&self, offset: i64) -> i64 {
        offset.min(self.end).max(self.start)
    }
}

/// The offsets that consumers can read in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The log start offset.
    pub start: i64,
    /// The last stable offset, at which `read_committed` consumers stop.
    pub stable: i64,
    /// The high watermark.
    pub end: i64,
}

/// The bounds of existing partitions, or `None` where the leader has not reported them.
pub type LogBounds = BTreeMap<Partition, Option<Bounds>>;

/// Reads the bounds of the partitions that exist, with three requests to each leader.
pub async fn bounds(
    brokers: &mut impl Brokers,
    leaders: &Leaders,
    mut partitions: BTreeSet<Partition>,
    errors: &mut Vec<ClientError>,
) -> LogBounds {
    partitions.retain(|partition| leaders.contains(partition));
    // The end comes first, so that records that arrive between the requests do not look like an open transaction.
    let (ends, end_error) = list(brokers, leaders, &partitions, LATEST, Isolation::ReadUncommitted).await;
    // A leader that has not answered gets no second chance to delay the result.
    let served: BTreeSet<Partition> = ends.keys().cloned().collect();
    let (starts, start_error) = list(brokers, leaders, &served, EARLIEST, Isolation::ReadUncommitted).await;
    let (stables, stable_error) = list(brokers, leaders, &served, LATEST, Isolation::ReadCommitted).await;
    errors.extend(end_error.or(start_error).or(stable_error));

    let bounds_of = |partition: &Partition| {
        let start = *starts.get(partition)?;
        let end = start.max(*ends.get(partition)?);
        let stable = stables.get(partition).map_or(end, |stable| (*stable).clamp(start, end));
        Some(Bounds { start, stable, end })
    };
    partitions.iter().map(|partition| (partition.clone(), bounds_of(partition))).collect()
}

/// Resolves a position in each partition.
pub async fn locate(
    client: &mut Client,
    partitions: &BTreeSet<Partition>,
    position: Position,
    isolation: Isolation,
) -> Result<BTreeMap<Partition, Located>, ClientError> {
    let leaders =
        Leaders::read(client, partitions.iter().map(|(topic, _)| topic.as_str()), Operation::Describe)
            .await?;
    let mut all = async |timestamp: i64| {
        let (offsets, error) = list(client, &leaders, partitions, timestamp, isolation).await;
        match error {
            Some(error) => Err(error),
            None => Ok(offsets),
        }
    };
    let starts = all(EARLIEST).await?;

    // Read the end offsets before the timestamp lookup, so that a record that arrives between the two requests is not skipped.
    let ends = all(LATEST).await?;
    let timed = match position {
        Position::Time(time) => all(time).await?,
        _ => Offsets::new(),
    };
    let located = |(partition, start): (Partition, i64)| {
        let end = start.max(*ends.get(&partition)?);
        let offset = match position {
            Position::Start => start,
            Position::BeforeEnd(count) => start.max(end - count),
            Position::Offset(offset) => offset,
            Position::Time(_) => {
                timed.get(&partition).filter(|found| **found >= 0).map_or(end, |found| end.min(*found))
            }
        };
        Some((partition, Located { start, end, offset }))
    };
    Ok(starts.into_iter().filter_map(located).collect())
}

/// Returns the offsets that ListOffsets reports for this timestamp. If a partition's lookup fails, also returns an error.
pub async fn list(
    brokers: &mut impl Brokers,
    leaders: &Leaders,
    partitions: &BTreeSet<Partition>,
    timestamp: i64,
    isolation: Isolation,
) -> (Offsets, Option<ClientError>) {
    let mut offsets = Offsets::new();
    let mut worst = None;
    let requested = ListOffsetsPartition::default().with_timestamp(timestamp);
    let items =
        partitions.iter().map(|partition| (partition, requested.clone().with_partition_index(partition.1)));
    let request = |topics: ByTopic<ListOffsetsPartition>| {
        let topics = topics
            .into_iter()
            .map(|(name, requested)| ListOffsetsTopic::default().with_name(name).with_partitions(requested));
        ListOffsetsRequest::default()
            .with_replica_id((-1).into())
            .with_isolation_level(isolation as i8)
            .with_timeout_ms(TIMEOUT_MS)
            .with_topics(topics.collect())
    };
    let led = leaders.split(items, &mut worst);
    let requests = led.into_iter().map(|(leader, topics)| (leader, request(topics))).collect();
    let responses = brokers.call_each(requests, &mut worst).await;
    for (_, response) in responses {
        for topic in response.topics {
            for found in topic.partitions {
                let name = topic.name.0.as_str();
                let index = found.partition_index;
                let what = || format!("could not read the offsets of {name}-{index}");
                match Grant::topic(Operation::Describe, name).check(what, found.error_code, None) {
                    Ok(()) => {
                        offsets.insert((name.to_owned(), index), found.offset);
                    }
                    Err(error) => error.keep_in(&mut worst),
                }
            }
        }
    }
    (offsets, worst)
}
