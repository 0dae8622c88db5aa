//! Requests that follow a Produce on its connection, without waiting for its response.

use std::fmt::Debug;

use kafka_protocol::protocol::Request;
use uuid::Uuid;

use super::records::{fetch_one, plain};
use super::session::{Session, Stop, ensure};
use crate::check::TopicPartition;
use crate::client::{ACKS_ALL, ErrorCodes, encode_batch, produce_request};
use crate::workload::reading::LATEST;
use crate::workload::requests::{self, TIMEOUT_MS};

const PRODUCE_VERSION: i16 = 9;

/// Checks that ListOffsets, Fetch and DeleteRecords see the record of the Produce before them.
pub async fn in_order(session: &mut Session) -> Result<(), Stop> {
    let name = session.name.clone();
    let tp = TopicPartition::new(&name.as_str().into(), 0);
    let metadata = session.expect(None, (12, requests::metadata(&name))).await?;
    // These requests see only committed records. Kafka waits for the followers only with `acks=all`.
    let has_followers =
        metadata.topics[0].partitions.iter().any(|partition| partition.replica_nodes.len() > 1);
    let all_acks: &[i16] = if has_followers { &[ACKS_ALL] } else { &[0, 1, ACKS_ALL] };

    let mut end = 0;
    for &acks in all_acks {
        let listed = behind_produce(session, acks, (5, requests::list_offset(&tp, LATEST))).await?;
        let fetched = behind_produce(session, acks, fetch_one(&name, end)).await?;
        let deleted = behind_produce(session, acks, (1, requests::delete_records(&tp, LATEST))).await?;
        for (api, seen) in [
            ("ListOffsets", listed.topics[0].partitions[0].offset),
            ("Fetch", fetched.responses[0].partitions[0].high_watermark),
            ("DeleteRecords", deleted.topics[0].partitions[0].low_watermark),
        ] {
            end += 1;
            ensure(
                seen == end,
                format!("{api} after a Produce with acks={acks} saw the end offset {seen}, not {end}"),
            )?;
        }
    }
    Ok(())
}

/// Sends one record to partition 0, and the request at once after it. Both must succeed.
async fn behind_produce<R: Request<Response: ErrorCodes> + Debug + 'static>(
    session: &mut Session,
    acks: i16,
    versioned_request: (i16, R),
) -> Result<R::Response, Stop> {
    let (version, request) = versioned_request;
    let batches = vec![(0, encode_batch(&plain()))];
    let produce = produce_request(PRODUCE_VERSION, acks, TIMEOUT_MS, (&session.name, Uuid::nil()), batches);
    let connection = session.cluster.connect(session.address()).await?;
    let mut pending = None;
    if acks == 0 {
        connection.send_unanswered(PRODUCE_VERSION, &produce).await?;
    } else {
        pending = Some(connection.send_at(PRODUCE_VERSION, &produce).await?);
    }
    let following = connection.send_at(version, &request).await?;

    let mut produce_error = 0;
    if let Some(pending) = pending {
        produce_error = pending.response(session.cluster.deadline()).await?.0.first_error();
    }
    let (response, _) = following.response(session.cluster.deadline()).await?;
    session.expect_code(None, produce_error, &produce).await?;
    session.expect_code(None, response.first_error(), &request).await?;
    Ok(response)
}
