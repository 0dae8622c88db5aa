//! Batches that contradict their producer's earlier ones or their topic's settings, or that have another codec than their topic.

use kafka_protocol::ResponseError::{self, *};
use kafka_protocol::messages::FetchRequest;
use uuid::Uuid;

use super::session::{CLUSTER, Session, Stop, ensure};
use crate::check::Content;
use crate::client::{
    ACKS_ALL, BatchSpec, COMPRESSION_TYPE, Compression, ErrorCodes, FetchLimits, Sequenced, decode_batches,
    encode_batch, produce_request,
};
use crate::workload::requests::{self, TIMEOUT_MS, TOPIC};

/// The age of an old record. It exceeds the sum of all clock jumps.
const AGE_MS: i64 = 5 * 3_600_000;

/// A batch of an idempotent producer, with one old record.
pub fn sequenced(id: i64, epoch: i16, base: i32) -> BatchSpec {
    BatchSpec { compression: Compression::Lz4, producer: Some(Sequenced { id, epoch, base }), ..plain() }
}

/// An uncompressed batch without a producer id, with one old record.
pub fn plain() -> BatchSpec {
    let record = BatchSpec::single(Content { client: 0, stream: 0, counter: 0 });
    BatchSpec { timestamp: record.timestamp - AGE_MS, ..record }
}

/// A Fetch that returns one batch of partition 0 without waiting, and its version.
pub fn fetch_one(topic: &str, offset: i64) -> (i16, FetchRequest) {
    let version = 12;
    let limits = FetchLimits { max_wait_ms: 0, min_bytes: 0, max_bytes: 1, partition_max_bytes: 1 };
    (version, requests::fetch(version, (topic, 0), Uuid::nil(), offset, limits))
}

/// Produces to partition 0. Returns the batch's offset.
pub async fn produce(
    session: &mut Session,
    expected: Option<ResponseError>,
    batch: BatchSpec,
) -> Result<i64, Stop> {
    produce_to(session, 0, expected, batch).await
}

/// Produces to the given partition. Returns the batch's offset.
pub async fn produce_to(
    session: &mut Session,
    partition: i32,
    expected: Option<ResponseError>,
    batch: BatchSpec,
) -> Result<i64, Stop> {
    let batches = vec![(partition, encode_batch(&batch))];
    let request = produce_request(9, ACKS_ALL, TIMEOUT_MS, (&session.name, Uuid::nil()), batches);
    let response = session.expect(expected, (9, request)).await?;
    Ok(response.responses[0].partition_responses[0].base_offset)
}

/// Produces a batch whose sequence number the leader of partition 0 cannot check. Any leader except the first may demand one
/// retry.
pub async fn produce_unchecked(session: &mut Session, batch: BatchSpec) -> Result<(), Stop> {
    let batches = vec![(0, encode_batch(&batch))];
    let request = produce_request(9, ACKS_ALL, TIMEOUT_MS, (&session.name, Uuid::nil()), batches);
    let response = session.call(9, &request).await?;
    let error = response.responses[0].partition_responses[0].error_code;
    if error == 0 {
        return Ok(());
    }
    ensure(error == NotLeaderOrFollower.code(), format!("an unknown producer got error {error}"))?;
    produce(session, None, batch).await?;

    session.cluster.forget(&session.name);
    session.cluster.leader(&session.name, 0).await;
    let epoch = session.cluster.leader_epoch(&session.name, 0);
    ensure(epoch != 0, "a partition's first leader has rejected an unknown producer")
}

/// Checks that sequence gaps, stale epochs, old timestamps and missing keys are rejected, and consume no offset.
pub async fn invalid(session: &mut Session) -> Result<(), Stop> {
    for (epoch, sequence, expected) in [
        (0, 0, Ok(0)),
        (0, 2, Err(OutOfOrderSequenceNumber)),
        (0, -2, Err(InvalidRecord)),
        (0, 1, Ok(1)),
        (0, 0, Ok(0)),
        (1, 2, Err(OutOfOrderSequenceNumber)),
        (1, 0, Ok(2)),
        (0, 1, Err(InvalidProducerEpoch)),
    ] {
        let offset = produce(session, expected.err(), sequenced(1, epoch, sequence)).await?;
        ensure(
            offset == expected.unwrap_or(-1),
            format!("sequence {sequence} of epoch {epoch} has the offset {offset}"),
        )?;
    }

    let name = session.name.clone();
    let next = || sequenced(1, 1, 1);
    session.set((TOPIC, &name), "cleanup.policy", Some("compact")).await?;

    // Among 20 records, some have no key.
    produce(session, Some(InvalidRecord), BatchSpec { count: 20, compression: Compression::None, ..next() })
        .await?;
    session.set((TOPIC, &name), "cleanup.policy", None).await?;
    session.set((TOPIC, &name), "message.timestamp.type", Some("CreateTime")).await?;
    session.set((TOPIC, &name), "message.timestamp.before.max.ms", Some("1000")).await?;
    produce(session, Some(InvalidTimestamp), next()).await?;
    session.set((TOPIC, &name), "message.timestamp.type", Some("LogAppendTime")).await?;
    ensure(produce(session, None, next()).await? == 3, "a rejected batch has used up an offset")
}

/// Checks that batches get the cluster's default codec, and later the topic's own. Their records stay the same, and a retry is
/// recognised although the codec has changed.
pub async fn recompression(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    let count = 3;
    let mut batch = BatchSpec { count, padding: 200, ..sequenced(1, 0, 0) };
    let mut offset = produce(session, None, batch).await?;
    for resource in [CLUSTER, (TOPIC, name.as_str())] {
        let wanted = *session.cluster.rng().pick(&Compression::ALL);
        session.set(resource, COMPRESSION_TYPE, Some(wanted.setting())).await?;
        let retried = produce(session, None, batch).await?;
        ensure(retried == offset, format!("the retry of offset {offset} has the offset {retried}"))?;

        for compression in Compression::ALL {
            let producer = Some(Sequenced { id: 1, epoch: 0, base: offset as i32 + count as i32 });
            batch = BatchSpec { compression, producer, ..batch };
            offset = produce(session, None, batch).await?;

            let (version, request) = fetch_one(&name, offset);
            let response = session.call(version, &request).await?;
            session.expect_code(None, response.first_error(), &request).await?;
            let bytes = response.responses[0].partitions[0].records.clone().unwrap_or_default();
            let found = Compression::of_batch(&bytes);
            let decoded = decode_batches(&bytes, offset);
            let intact = decoded.records.iter().filter(|record| record.odd.is_none()).count();
            ensure(
                found == Some(wanted) && intact == count as usize,
                format!(
                    "with the codec {wanted:?}, a batch in {compression:?} is read in {found:?} as {decoded:?}"
                ),
            )?;
        }
    }
    Ok(())
}
