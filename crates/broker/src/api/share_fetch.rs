//! ShareFetch (key 78, KIP-932): takes a member's acknowledgements, and locks further records for it.
//!
//! Records are acquired only after the acknowledgements are stored, so that their lock timeouts do not run while the response
//! waits for that write.

use std::sync::Arc;

use kafka_protocol::messages::{ShareFetchRequest, share_fetch_request::FetchPartition};
use norn_config::Config;
use norn_coordinators::share::{Shares, Want};
use norn_core::controller::Failure;
use norn_env::{
    clock::{self, Duration, Instant},
    disk::File,
};
use norn_node::security::quotas::Account;
use norn_protocol::{
    fetch::Part,
    fetch::share::{AcquiredRecords, ShareFetchResponse, SharedPartition},
    types::{PartitionId, PartitionIndex, TopicId},
};

use super::{
    Call, Replicas, Responder, Yielder,
    common::{
        partitions::sessions::Lease,
        share::{
            acknowledge::{PartitionAcks, acknowledge_all, parse},
            acquire::LongPoll,
            invariants,
            request::{ShareRequest, invalid},
            results::{PartitionResult, PartitionResults, Unconfirmed},
            session::{Session, ShareSessions},
            sessions::{self, FINAL_EPOCH, INITIAL_EPOCH},
        },
    },
};
use crate::server::{Reply, Response};

/// The maximum delay before a new session is rejected. The delay slows down share consumers, which retry immediately.
const REJECTION_PAUSE: Duration = Duration::from_millis(500);

/// The maximum number of nonexistent partitions in one request, which occur after a topic is deleted. Each takes six bytes in the
/// request, but more than a kilobyte in its session and response.
const UNKNOWN_PARTITIONS_MAX: usize = 20_000;

/// The values of `share.acquire.mode` (KIP-1206).
const BATCH_OPTIMIZED: i8 = 0;
const RECORD_LIMIT: i8 = 1;

struct Fetch {
    request: ShareRequest,
    epoch: i32,
    added: Vec<PartitionId>,
    forgotten: Vec<PartitionId>,
    want: Want,
    deadline: Instant,
    quota: Option<Account>,
}

pub(super) async fn handle(
    call: Call,
    body: ShareFetchRequest,
    replicas: &Arc<Replicas>,
    shares: &Arc<Shares>,
    sessions: &Arc<ShareSessions>,
    config: &Config,
) -> Reply {
    let responder = call.responder();
    let request = match ShareRequest::new(&call, &body.group_id, &body.member_id, replicas, shares, sessions)
    {
        Ok(request) => request,
        Err(failure) => return Reply::Ready(encode(responder, failed(failure))),
    };
    let mut added = vec![];
    let mut acks = vec![];
    let mut yielder = Yielder::default();
    for topic in &body.topics {
        for partition in &topic.partitions {
            yielder.tick().await;
            let id = PartitionId::new(TopicId(topic.topic_id), PartitionIndex(partition.partition_index));
            added.push(id);
            acks.extend(acks_of(id, partition, body.is_renew_ack));
        }
    }
    if let Err(failure) = check_modes(&body).and_then(|()| check_unknown(&added, replicas)) {
        return Reply::Ready(encode(responder, failed(failure)));
    }

    let forgotten = body.forgotten_topics_data.iter();
    let forgotten = forgotten.flat_map(|topic| {
        topic.partitions.iter().map(|index| PartitionId::new(TopicId(topic.topic_id), PartitionIndex(*index)))
    });
    let requested_min = body.min_bytes.max(0) as u64;
    let requested_max = body.max_bytes.max(0) as u64;
    let bytes_max = requested_max.min(config.network.fetch_max_bytes as u64);
    let want = Want {
        records_max: body.max_records.max(0) as usize,
        is_record_limit: body.share_acquire_mode == RECORD_LIMIT,
        batch_size: if body.batch_size > 0 { body.batch_size as usize } else { usize::MAX },
        bytes_max,
        bytes_min: requested_min.min(bytes_max),
        at_least_one_batch: true,
        may_load: true,
        settings: request.settings,
        received: call.received,
    };
    let fetch = Fetch {
        request,
        epoch: body.share_session_epoch,
        added,
        forgotten: forgotten.collect(),
        want,
        deadline: call.deadline_of_poll(body.max_wait_ms),
        quota: call.quota.clone(),
    };
    Reply::Pending(Box::pin(async move {
        let body = fetch.run(acks).await.unwrap_or_else(failed);
        let shortage = has_tiered_records(&body).then(|| fetch.request.replicas.remote.shortage());
        let record_bytes: u64 = record_parts(&body).map(Part::len).sum();
        encode(responder, body).with_record_bytes(record_bytes).yielding_to(shortage)
    }))
}

/// Whether the response has tiered records. Only those are in memory; all other records of share groups are file ranges.
fn has_tiered_records(body: &ShareFetchResponse<File>) -> bool {
    record_parts(body).any(|part| matches!(part, Part::Bytes(_)))
}

fn record_parts(body: &ShareFetchResponse<File>) -> impl Iterator<Item = &Part<File>> {
    let partitions = body.topics.iter().flat_map(|(_, partitions)| partitions);
    partitions.flat_map(|partition| &partition.records)
}

fn check_modes(body: &ShareFetchRequest) -> Result<(), Failure> {
    let mode = body.share_acquire_mode;
    if ![BATCH_OPTIMIZED, RECORD_LIMIT].contains(&mode) {
        return Err(invalid(format!(
            "{mode} is not a valid acquire mode: use 0 (batch_optimized) or 1 (record_limit)."
        )));
    }
    // A renewal must not wait for records, because the renewed locks would expire meanwhile (KIP-1222).
    if body.is_renew_ack && [body.max_wait_ms, body.min_bytes, body.max_bytes, body.max_records] != [0; 4] {
        return Err(invalid("With IsRenewAck, set MaxWaitMs, MinBytes, MaxBytes and MaxRecords to 0."));
    }
    Ok(())
}

fn check_unknown(partitions: &[PartitionId], replicas: &Replicas) -> Result<(), Failure> {
    if partitions.len() <= UNKNOWN_PARTITIONS_MAX {
        return Ok(());
    }
    let image = replicas.controller.image();
    match partitions.iter().filter(|id| image.partition(**id).is_none()).count() {
        ..=UNKNOWN_PARTITIONS_MAX => Ok(()),
        count => Err(invalid(format!(
            "{count} partitions of the request do not exist; at most {UNKNOWN_PARTITIONS_MAX} unknown \
             partitions are allowed."
        ))),
    }
}

fn acks_of(id: PartitionId, partition: &FetchPartition, is_renew_ack: bool) -> Option<PartitionAcks> {
    let batches = &partition.acknowledgement_batches;
    let fields = batches
        .iter()
        .map(|batch| (batch.first_offset, batch.last_offset, batch.acknowledge_types.as_slice()));
    if batches.is_empty() {
        return None;
    }
    Some((id, parse(fields, is_renew_ack)))
}

impl Fetch {
    async fn run(&self, acks: Vec<PartitionAcks>) -> Result<ShareFetchResponse<File>, Failure> {
        let request = &self.request;
        let mut responses = PartitionResults::default();
        let mut session = self.session(!acks.is_empty()).await?;
        acknowledge_all(request, &mut session, acks, &mut responses).await;
        if self.epoch == FINAL_EPOCH {
            session.close();
        } else if let Err(failure) = self.update(&mut session, &mut responses).await {
            session.close();
            return Err(self.rejected(failure).await);
        } else {
            let poll = LongPoll::new(request, &mut responses, &session, self.want, self.deadline);
            poll.run(&mut session, self.quota.as_ref()).await;
        }

        let (topics, endpoints) = responses.finish(request);
        if cfg!(debug_assertions) {
            invariants::check_deliveries(&self.want, &topics);
        }
        for (id, partitions) in &topics {
            for (index, _) in partitions.iter().filter(|(_, response)| response.error.is_some()) {
                request.replicas.metrics.fetch_failed();
                if let Ok(partition) = request.replicas.table().resolve(None, *id, *index) {
                    partition.traffic().fetch_failed();
                }
            }
        }
        let partition = |(index, response): (i32, PartitionResult)| shared_partition(index, response);
        Ok(ShareFetchResponse {
            error: None,
            lock_timeout_ms: request.lock_timeout_ms(),
            topics: topics
                .into_iter()
                .map(|(id, all)| (id, all.into_iter().map(partition).collect()))
                .collect(),
            endpoints,
        })
    }

    async fn session(&self, has_acks: bool) -> Result<Lease<Session>, Failure> {
        match self.epoch {
            INITIAL_EPOCH if has_acks => {
                Err(invalid("A request that opens a share session cannot acknowledge records."))
            }
            INITIAL_EPOCH => match sessions::open(&self.request) {
                Ok(session) => Ok(session),
                Err(failure) => Err(self.rejected(failure).await),
            },
            epoch => sessions::take(&self.request, epoch).await,
        }
    }

    /// Counts and delays the rejection of a session that exceeds a limit.
    async fn rejected(&self, failure: Failure) -> Failure {
        self.request.replicas.metrics.share.rejected_sessions.inc();
        clock::idle_until(self.deadline.min(self.want.received + REJECTION_PAUSE)).await;
        failure
    }

    /// Applies the added and forgotten partitions to the session. A client adds and forgets a partition in the same request if it
    /// only has acknowledgements for it. An error ends the session.
    async fn update(&self, session: &mut Session, responses: &mut PartitionResults) -> Result<(), Failure> {
        let mut yielder = Yielder::default();
        for id in &self.added {
            yielder.tick().await;
            session.add(*id, &self.request.sessions)?;
            // The first response lists every partition. Later responses list only those with something to report.
            if self.epoch == INITIAL_EPOCH {
                responses.entry(*id);
            }
        }
        for id in &self.forgotten {
            yielder.tick().await;
            session.forget(*id);
        }
        session.remove_forgotten(clock::now());
        Ok(())
    }
}

fn shared_partition(
    index: i32,
    PartitionResult { unconfirmed, error, delivery, leader }: PartitionResult,
) -> SharedPartition<File> {
    let acquired = delivery.acquired.into_iter().map(|(offsets, delivery_count)| AcquiredRecords {
        first: offsets.start,
        last: offsets.end.plus(-1),
        delivery_count,
    });
    SharedPartition {
        index: index.into(),
        error,
        acknowledge_error: unconfirmed.map(Unconfirmed::code),
        acknowledge_message: unconfirmed.and_then(Unconfirmed::message),
        leader,
        records: delivery.batches,
        acquired: acquired.collect(),
    }
}

fn failed(failure: Failure) -> ShareFetchResponse<File> {
    let Failure { code, message } = failure;
    ShareFetchResponse { error: Some((code, message)), lock_timeout_ms: 0, topics: vec![], endpoints: vec![] }
}

fn encode(responder: Responder, body: ShareFetchResponse<File>) -> Response {
    match body.encode(responder.correlation, responder.version) {
        Ok(parts) => Response::parts(parts),
        Err(error) => Response::broken(error.to_string()),
    }
}
