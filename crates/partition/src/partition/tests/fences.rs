//! Tests of input that belongs to another leader epoch, producer epoch or tier generation.

use norn_core::{
    controller::{MirrorRequest, MirrorStep, TierRequest},
    metadata::{self, Mirror, MirrorOptions, TIERED_SETTING, Tier},
    mirror::{Run, topics::TopicChange},
    replica::{self, Append, Body, EpochEnd, Event, Handover, LeaderCleaned, OpenId},
    txn::Verification,
};
use norn_env::budget::Budget;
use norn_node::rpc::{CallResult, Handler, ReadProducersRequest, ReadProducersResponse};
use tokio::sync::oneshot::error::TryRecvError;

use super::*;
use crate::partition::{
    cleanup::tiering::Tiering,
    leadership::status::Drain,
    mailbox::message::{LeaderQuestion, LeaderRequest, MirroredAppend, ReceivedAppend, TxnMembership},
    operations::{mirror::append_mirrored, producers::serve_leader_request, tier::seed_producers},
    write::append::append_verified,
};

const PAST: LeaderEpoch = LeaderEpoch(1);
const CURRENT: LeaderEpoch = LeaderEpoch(2);
const FUTURE: LeaderEpoch = LeaderEpoch(3);

const OTHER_NODE: NodeId = NodeId(2);
const OTHER_TOPIC: TopicId = TopicId(Uuid::from_u128(2));

/// The assignment after an election of its leader in `epoch`.
fn elected_in(assignment: &metadata::Partition, epoch: LeaderEpoch) -> Arc<metadata::Partition> {
    let mut elected = assignment.clone();
    elected.leader_epoch = epoch;
    elected.partition_epoch.0 += epoch.0;
    Arc::new(elected)
}

/// The assignment with [`OTHER_NODE`] as a follower that is in sync, and is the preferred leader.
fn with_follower(assignment: &metadata::Partition) -> metadata::Partition {
    let mut replicated = assignment.clone();
    replicated.replicas.insert(0, OTHER_NODE);
    replicated.directories.insert(0, Uuid::nil());
    replicated.isr.insert(OTHER_NODE);
    replicated
}

#[test]
fn a_leader_appends_mirrored_records_only_for_the_copier_of_its_epoch() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 0).await;
        create_mirrored_topic(&setup.state.context.controller, OTHER_TOPIC).await;
        setup.state.context.id.topic_id = OTHER_TOPIC;
        setup.state.context.was_mirrored = true;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(elected_in(&setup.assignment, CURRENT));

        let permit = Arc::new(Budget::new("copied records", 1).acquire(1).await);
        let mut copy = |epoch| {
            let (reply, response) = oneshot::channel();
            let run = Run { first: Offset::ZERO, records: 1, bytes: batch().bytes };
            let request = MirroredAppend { epoch, run, permit: permit.clone(), deadline: soon(), reply };
            (append_mirrored(&mut state, request), response)
        };

        let (write, response) = copy(PAST);
        assert!(write.is_none());
        assert_eq!(response.await.unwrap().unwrap_err().code(), ErrorCode::NotLeaderOrFollower);

        let (write, _response) = copy(CURRENT);
        assert!(write.is_some());
    });
}

async fn create_mirrored_topic(controller: &Controller, id: TopicId) {
    let mirror = Mirror {
        name: "m".to_owned(),
        id: Uuid::from_u128(1),
        source_cluster: "source".to_owned(),
        options: MirrorOptions { topics: "copied".to_owned(), ..MirrorOptions::default() },
        epoch: 0,
        was_promoted: false,
    };
    let name = "copied".to_owned();
    let topic =
        TopicChange::Create { name, id, source_id: id, partitions: 1, configs: ConfigMap::new(), at_ms: 0 };
    let step = MirrorStep::Topics(vec![topic]);
    let create_topic = MirrorRequest::Supervised { mirror: mirror.id, epoch: mirror.epoch, step };
    let create_mirror = MirrorRequest::Create { mirror: Box::new(mirror), replace: false };
    for request in [create_mirror, create_topic] {
        controller.request(Request::ChangeMirrors(request), soon()).await.unwrap();
    }
}

#[test]
fn a_coordinator_of_a_past_epoch_can_neither_append_nor_announce_itself() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 0).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        let announce = |state: &mut PartitionState, epoch, incarnation| {
            state.appender.announce(
                &state.context,
                &state.replica,
                epoch,
                CoordinatorIncarnation(incarnation),
            )
        };
        state.assign(elected_in(&setup.assignment, PAST));
        assert_eq!(announce(&mut state, PAST, 1), Ok(Offset::ZERO));

        // No newer coordinator has announced itself, so only the epoch shows that this one is stale.
        state.assign(elected_in(&setup.assignment, CURRENT));
        let origin = Origin::Coordinator { epoch: PAST, incarnation: CoordinatorIncarnation(1) };
        let (request, response) = produce(batch(), origin, soon());
        assert!(append(&mut state, vec![request]).is_none());
        assert_eq!(response.await.unwrap().unwrap_err().code(), ErrorCode::NotLeaderOrFollower);

        assert_eq!(announce(&mut state, PAST, 2), Err(ErrorCode::NotLeaderOrFollower));
        assert_eq!(announce(&mut state, CURRENT, 2), Ok(Offset::ZERO));
    });
}

#[test]
fn a_leader_responds_only_to_the_questions_for_its_epoch() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 0).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(elected_in(&setup.assignment, CURRENT));

        for (epoch, is_answered) in [(PAST, false), (CURRENT, true), (FUTURE, false)] {
            let (reply, response) = oneshot::channel();
            let question = LeaderQuestion::ProducersBefore { start: Offset::ZERO, reply };
            serve_leader_request(&mut setup.log, &mut state, LeaderRequest { epoch, question });
            assert_eq!(response.await.is_ok(), is_answered, "epoch {epoch}");
        }
    });
}

#[test]
fn a_drained_leader_does_not_confirm_the_handover_of_a_future_epoch() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 0).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(elected_in(&with_follower(&setup.assignment), CURRENT));

        for handover in [Handover::Preferred { until: soon() }, Handover::AnyInSync { until: soon() }] {
            state.step(Event::HandOver(handover));
            for (epoch, expected) in [(CURRENT, Ok(())), (FUTURE, Err(TryRecvError::Empty))] {
                let (reply, mut response) = oneshot::channel();
                state.leader_status.add_drain(Drain { handover, epoch, reply });
                state.leader_status.continue_drains(&state.replica);
                assert_eq!(response.try_recv(), expected, "{handover:?} in epoch {epoch}");
            }
        }
    });
}

#[test]
fn a_failed_verification_does_not_reject_the_batch_of_another_producer_epoch() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 0).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(setup.assignment);
        let (earlier, rejected) = produce_in_transaction(&state.context.id, ProducerEpoch(0));
        let (later, mut waiting) = produce_in_transaction(&state.context.id, ProducerEpoch(1));
        assert!(append(&mut state, vec![earlier, later]).is_none());

        // The verification fails, since this cluster has no transaction coordinator.
        state.verifications.answered().await;
        assert!(append_verified(&mut state).is_none());
        assert_eq!(rejected.await.unwrap().unwrap_err().code(), ErrorCode::InvalidProducerIdMapping);
        assert_eq!(waiting.try_recv().err(), Some(TryRecvError::Empty));
        assert!(state.verifications.is_asking(), "the later epoch needs its own verification");
    });
}

fn produce_in_transaction(log: &LogId, producer_epoch: ProducerEpoch) -> (Produce, ProduceReceiver) {
    let producer_id = ProducerId(7);
    let mut batch = batch();
    batch.header = BatchHeader {
        producer_id,
        producer_epoch,
        base_sequence: Sequence(0),
        attributes: 0x10,
        ..batch.header
    };
    let question = Verification {
        transactional_id: "x".into(),
        producer_id,
        producer_epoch,
        topic: log.topic.clone(),
        topic_id: log.topic_id,
        partition: PartitionIndex(log.partition),
        adds: false,
    };
    produce(batch, Origin::Transaction(Box::new(TxnMembership { question, verified: None })), soon())
}

/// A leader that sends its producer state in response to a request of any epoch.
struct LeaderWith(ProducerTable);

impl Handler<ReadProducersRequest> for LeaderWith {
    async fn handle(&self, _: ReadProducersRequest, _: clock::Instant) -> CallResult<ReadProducersRequest> {
        Ok(ReadProducersResponse { snapshot: self.0.encode() })
    }
}

#[test]
fn a_follower_takes_its_producer_state_only_from_the_leader_of_its_epoch() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 1).await;
        // Only calls to `NODE` are served in this process, so the follower is the other node.
        setup.state.context.node = OTHER_NODE;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(elected_in(&with_follower(&setup.assignment), CURRENT));

        let mut producers = ProducerTable::new();
        let header = BatchHeader {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(0),
            ..batch().header
        };
        producers.record(&header, Millis(0));
        let _service = state.context.controller.calls().serve(Arc::new(LeaderWith(producers)));

        let end = setup.log.end();
        let body = Body::Append(Append {
            prev: EpochEnd { epoch: LeaderEpoch(0), end },
            end,
            epochs: vec![],
            high_watermark: end,
            log_start: Offset::ZERO,
            cleaned: LeaderCleaned::NONE,
            others_disk_time: None,
        });
        for (leader_epoch, is_taken) in [(PAST, false), (CURRENT, true)] {
            let message = replica::Message { id: OpenId { leader_epoch, attempt: 0 }, body: body.clone() };
            let received = ReceivedAppend { from: NODE, message, batches: vec![], permit: None };
            assert_eq!(seed_producers(&mut setup.log, &mut state, &received).await, is_taken);
            assert_eq!(state.producers.len(), usize::from(is_taken));
        }
    });
}

#[test]
fn a_leader_deletes_tiered_records_from_its_disk_only_on_a_request_of_its_epoch() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 2).await;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(elected_in(&setup.assignment, CURRENT));
        state.tiering.follow(Some(Tier { end: Offset(2), ..Tier::default() }));

        for (epoch, expected) in [(PAST, None), (CURRENT, Some(Offset(1)))] {
            state.tiering.want_local_start(epoch, Offset(1));
            assert_eq!(state.tiering.next_local_start(&state.replica), expected);
        }
    });
}

#[test]
fn an_image_lowers_the_log_start_of_a_tier_only_in_a_new_generation() {
    let mut tiering = Tiering::default();
    let untrimmed = Tier { end: Offset(10), ..Tier::default() };
    tiering.follow(Some(untrimmed.starting_at(Offset(5))));

    tiering.follow(Some(untrimmed));
    assert_eq!(tiering.log_start(Offset(10)), Offset(5));

    tiering.follow(Some(Tier { generation: 1, ..untrimmed }));
    assert_eq!(tiering.log_start(Offset(10)), Offset::ZERO);
}

#[test]
fn a_leader_rejects_records_once_its_store_is_superseded_even_before_it_gets_the_new_tier() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 0).await;
        let controller = setup.state.context.controller.clone();
        let register = TierRequest::RegisterStore { id: Uuid::from_u128(1), replaces: None };
        controller.request(Request::Tier(register), soon()).await.unwrap();
        let configs = vec![(TIERED_SETTING.to_owned(), Some("true".to_owned()))];
        create_topic(&controller, "tiered", OTHER_TOPIC, configs).await;

        setup.state.context.id.topic_id = OTHER_TOPIC;
        let mut state = PartitionState::new(setup.state, &setup.log);
        state.assign(elected_in(&setup.assignment, CURRENT));
        state.tiering.follow(controller.image().topic(OTHER_TOPIC).unwrap().tier(PartitionIndex(0)));
        assert_eq!(state.leader_epoch(), Ok(CURRENT));

        let resign = TierRequest::Resign(controller.image().tier_owner().epoch);
        controller.request(Request::Tier(resign), soon()).await.unwrap();
        let (request, response) = produce(batch(), Origin::Client, soon());
        assert!(append(&mut state, vec![request]).is_none());
        assert_eq!(response.await.unwrap().unwrap_err().code(), ErrorCode::NotLeaderOrFollower);
    });
}
