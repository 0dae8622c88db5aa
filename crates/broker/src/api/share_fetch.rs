//! ShareFetch (key 78, KIP-932): takes a member's acknowledgements, and locks further records for it.
//!
//! The records are acquired after the acknowledgements are stored, so that no lock runs while the response waits for those.

use std::sync::Arc;

use kafka_protocol::messages::{share_fetch_request::FetchPartition, ShareFetchRequest};
use norn_core::{controller::Failure, share::Acks};
use norn_env::{
    clock::{self, Duration, Instant},
    disk::File,
};
use norn_protocol::{
    fetch::share::{AcquiredRecords, ShareFetchResponse, SharedPartition},
    types::TopicId,
};

use super::{
    sessions::Lease,
    share::{
        acknowledge::{acknowledge_all, PartitionAcks},
        acquire::LongPoll,
        answers::{Answer, Answers, Unconfirmed},
        request::{invalid, ShareRequest},
        session::{PartitionId, Session, ShareSessions},
        sessions::{self, FINAL_EPOCH, INITIAL_EPOCH},
    },
    Call, Replicas, Responder, Yielder,
};
use crate::{
    config::Config,
    security::quotas::Account,
    server::{Reply, Response},
    share::{Shares, Want},
};

/// How long the rejection of a new session waits at most. Share consumers ask again at once.
const REJECTION_PAUSE: Duration = Duration::from_millis(500);

/// The partitions of one request that do not exist, as after the deletion of a topic. Each takes six bytes of the request, and more than
/// a kilobyte in its session and response.
const UNKNOWN_PARTITIONS_MAX: usize = 20_000;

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
    let request =
        match ShareRequest::new(&call, (&body.group_id, &body.member_id), replicas, shares, sessions) {
            Ok(request) => request,
            Err(failure) => return Reply::Ready(encode(responder, failed(failure))),
        };
    let (mut added, mut acks, mut yielder) = (vec![], vec![], Yielder::default());
    for topic in &body.topics {
        for partition in &topic.partitions {
            yielder.tick().await;
            let id = (TopicId(topic.topic_id), partition.partition_index);
            added.push(id);
            acks.extend(acks_of(id, partition));
        }
    }
    if let Err(failure) = check_unknown(&added, replicas) {
        return Reply::Ready(encode(responder, failed(failure)));
    }
    let forgotten = body.forgotten_topics_data.iter();
    let forgotten =
        forgotten.flat_map(|topic| topic.partitions.iter().map(|index| (TopicId(topic.topic_id), *index)));
    let bytes_max = (body.max_bytes.max(0) as u64).min(config.network.fetch_max_bytes as u64);
    let want = Want {
        records_max: body.max_records.max(0) as usize,
        batch_size: if body.batch_size > 0 { body.batch_size as usize } else { usize::MAX },
        bytes_max,
        bytes_min: (body.min_bytes.max(0) as u64).min(bytes_max),
        at_least_one_batch: true,
        settings: shares.settings(&replicas.controller.image(), &request.id.group),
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
    Reply::Pending(Box::pin(async move { encode(responder, fetch.run(acks).await.unwrap_or_else(failed)) }))
}

fn check_unknown(partitions: &[PartitionId], replicas: &Replicas) -> Result<(), Failure> {
    if partitions.len() <= UNKNOWN_PARTITIONS_MAX {
        return Ok(());
    }
    let image = replicas.controller.image();
    let is_unknown = |(id, index): &&PartitionId| {
        image.topic(*id).and_then(|topic| topic.partition((*index).into())).is_none()
    };
    match partitions.iter().filter(is_unknown).count() {
        ..=UNKNOWN_PARTITIONS_MAX => Ok(()),
        count => Err(invalid(format!(
            "{count} partitions of the request do not exist, and the most is {UNKNOWN_PARTITIONS_MAX}."
        ))),
    }
}

fn acks_of(id: PartitionId, partition: &FetchPartition) -> Option<PartitionAcks> {
    let batches = &partition.acknowledgement_batches;
    let fields = batches.iter().map(|it| (it.first_offset, it.last_offset, it.acknowledge_types.as_slice()));
    (!batches.is_empty()).then(|| (id, Acks::parse(fields)))
}

impl Fetch {
    async fn run(&self, acks: Vec<PartitionAcks>) -> Result<ShareFetchResponse<File>, Failure> {
        let (request, mut answers) = (&self.request, Answers::default());
        let mut session = self.session(!acks.is_empty()).await?;
        acknowledge_all(request, &session, acks, &mut answers).await;
        if self.epoch == FINAL_EPOCH {
            session.close();
        } else if let Err(failure) = self.update(&mut session, &mut answers).await {
            session.close();
            return Err(self.rejected(failure).await);
        } else {
            let poll = LongPoll::new(request, &mut answers, &session, self.want, self.deadline);
            poll.run(&mut session, self.quota.as_ref()).await;
        }
        let (topics, endpoints) = answers.finish(request);
        let partition = |(index, answer): (i32, Answer)| {
            if answer.error.is_some() {
                request.replicas.metrics.fetch_failed();
            }
            shared_partition(index, answer)
        };
        let lock_timeout = self.want.settings.share_record_lock_duration;
        Ok(ShareFetchResponse {
            error: None,
            lock_timeout_ms: i32::try_from(lock_timeout.as_millis()).unwrap_or(i32::MAX),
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
        clock::sleep_until(self.deadline.min(self.want.received + REJECTION_PAUSE)).await;
        failure
    }

    /// A client adds and forgets a partition in one request if it only has acknowledgements for it. An error ends the session.
    async fn update(&self, session: &mut Session, answers: &mut Answers) -> Result<(), Failure> {
        let mut yielder = Yielder::default();
        for id in &self.added {
            yielder.tick().await;
            session.add(*id, &self.request.shares.session_partitions)?;
            // The first response names each partition, and later ones only those with news.
            if self.epoch == INITIAL_EPOCH {
                answers.of(*id);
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
    Answer { unconfirmed, error, delivery, leader }: Answer,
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

fn failed(Failure { code, message }: Failure) -> ShareFetchResponse<File> {
    ShareFetchResponse { error: Some((code, message)), lock_timeout_ms: 0, topics: vec![], endpoints: vec![] }
}

fn encode(responder: Responder, body: ShareFetchResponse<File>) -> Response {
    match body.encode(responder.correlation, responder.version) {
        Ok(parts) => Response::parts(parts),
        Err(error) => Response::broken(error.to_string()),
    }
}
