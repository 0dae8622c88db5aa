//! Tests of a partition with a real log, and a controller in its own quorum.

mod fences;
mod hanging_disk;
mod races;
mod shards;
mod views;

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use norn_config::{BROKER_CONFIGS, effective_edits};
use norn_core::{
    Millis,
    controller::{ControllerConfig, CreatableTopic, Registration, Request},
    metadata::{ConfigLayers, ConfigMap, FeatureRange, TopicConfig},
    producer::{Predecessor, ProduceError, ProducerTable, Verdict},
};
use norn_env::{
    clock::{self, Duration},
    disk::Disk,
    task,
};
use norn_log::{
    LogId,
    dir::{DirConfig, LogDir},
};
use norn_node::{
    controller::{self, Controller, ControllerSetup, MetadataMachine, PublishedMetadata},
    metrics::Metrics,
    rpc::Calls,
};
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchHeader, BatchOptions, EndMarker, Record, build_batch},
    types::{LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, TopicId},
};
use norn_quorum::QuorumConfig;
use tokio::sync::{mpsc, oneshot, watch};
use uuid::Uuid;

use super::{
    Acks, Partition, PartitionService, PartitionTable,
    actor::{Actor, ActorSetup, events::serve_during, log_state::LogOrder},
    context::PartitionContext,
    mailbox::{
        control::{ControlMailbox, StopReason},
        inbox::{Inbox, Messages},
        message::{CoordinatorIncarnation, Message, Origin, Produce, Produced},
    },
    operations::orders::execute_orders,
    producers::replay::forget_aborted,
    read::view::{PublishedView, View},
    settings::{ReplicaLimits, log_config},
    shard::{Shards, stop::PartitionExit},
    state::{PartitionState, StateSetup},
    write::{
        append::{append, assign_offsets},
        appender::Write,
        log_write::LogWrite,
    },
};
use crate::{
    data_dirs::{DirHealth, FreeSpace},
    replication::Links,
};

const NODE: NodeId = NodeId(1);

fn soon() -> clock::Instant {
    clock::now() + Duration::from_secs(60)
}

/// Starts a controller, and creates a topic with this id, whose only partition this node leads.
async fn controller(dir: &LogDir, id: TopicId) -> Controller {
    let (machine, PublishedMetadata { image, state }) =
        MetadataMachine::new(norn_core::metadata::FeatureLevel::HIGHEST);
    let config = QuorumConfig::new(NODE.0 as u64, dir.meta().directory_id);
    let (quorum, task) = norn_quorum::start(config, dir.disk().clone(), machine).await.unwrap();
    let mut status = quorum.status();
    status.wait_for(|status| status.leader.is_some()).await.unwrap();

    let config = ControllerConfig {
        node: NODE,
        num_partitions: 1,
        default_replication_factor: 1,
        caps_default_replicas: false,
        change_internal_topics: false,
        // This test sends no heartbeats.
        broker_session_timeout: Duration::from_secs(86_400),
        broker_silence_timeout: Duration::from_secs(86_400),
        static_configs: ConfigMap::new(),
        broker_configs: &BROKER_CONFIGS,
        effective_edits,
    };
    let incarnation = Uuid::from_u128(1);
    let reports = mpsc::channel(8);
    let quorum_of_controller = quorum.clone();
    let (sender, controller_task) = controller::start(ControllerSetup {
        config,
        incarnation,
        quorum: quorum_of_controller,
        state,
        reports,
        remote: None,
    });
    let form = Request::FormCluster { cluster_id: "c".to_owned(), feature_level: 8 };
    sender.request(None, form, soon()).await.unwrap();

    let features = FeatureRange { min: 1, max: 8 };
    let registration = Registration { node: NODE, incarnation, features, ..Registration::default() };
    let calls = Calls::new(NODE, incarnation, None);
    let controller = Controller::register(quorum, sender, calls, image, registration).await.unwrap();
    let serve = Request::UnfenceBroker { node: NODE, broker_epoch: controller.broker_epoch() };
    controller.request(serve, soon()).await.unwrap();

    create_topic(&controller, "t", id, vec![]).await;
    // The tasks end with the test's runtime.
    std::mem::forget((task, controller_task));
    controller
}

async fn create_topic(
    controller: &Controller,
    name: &str,
    id: TopicId,
    configs: Vec<(String, Option<String>)>,
) {
    let name = name.to_owned();
    let topic =
        CreatableTopic { name, id, partitions: 1, replication_factor: 1, assignments: vec![], configs };
    let create = Request::CreateTopics { topics: vec![topic], validate_only: false, protect_internal: false };
    controller.request(create, soon()).await.unwrap();
}

fn config() -> TopicConfig {
    let none = ConfigMap::new();
    let layers = ConfigLayers { topic: &none, broker: &none, cluster: &none, file: &none };
    TopicConfig { retention_bytes: Some(1), segment_bytes: 100, ..TopicConfig::resolve(&layers).unwrap() }
}

fn batch() -> Batch {
    let record = Record { value: Some(Bytes::from(vec![7; 200])), ..Record::default() };
    let bytes = build_batch(&[record], BatchOptions::default()).unwrap();
    Batch::split_all(bytes).unwrap().remove(0)
}

/// The senders of a partition.
struct Senders {
    partition: Partition,
    queue: Arc<Inbox>,
    control: Arc<ControlMailbox>,
    published: Arc<PublishedView>,
    retention: watch::Sender<Duration>,
    _dir: task::Handle<norn_log::dir::DirExit>,
}

/// The setup of a partition whose log contains this number of batches.
async fn set_up(root: &std::path::Path, batches: usize) -> (ActorSetup, Senders) {
    let (dir, _dir) = LogDir::open(Disk::open(root).unwrap(), DirConfig::default()).await.unwrap();
    let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId(Uuid::from_u128(1)) };
    let controller = controller(&dir, id.topic_id).await;
    let config = Arc::new(config());
    let (mut log, _) = dir.open_log(id.clone(), log_config(&config), false, &mut |_| {}).await.unwrap();
    for _ in 0..batches {
        let at = log.end();
        log.append(&[(batch(), at)], LeaderEpoch(0), None).await.unwrap();
    }
    log.sync().await.unwrap();

    let rules = norn_core::record_rules::RecordRules::of(&norn_core::metadata::TopicConfig::default());
    let published = Arc::new(PublishedView::new(View::before_start(&log, rules)));
    let queue = Arc::new(Inbox::default());
    let retention = watch::Sender::new(Duration::MAX);
    let assignment =
        controller.image().topic(id.topic_id).unwrap().partition(PartitionIndex(0)).unwrap().clone();
    let control = Arc::new(ControlMailbox::default());
    let partition = Partition::new(&id, 0, control.clone(), queue.clone(), published.clone());
    let context = PartitionContext {
        was_mirrored: false,
        id,
        node: NODE,
        config,
        controller,
        shared_status: Arc::default(),
        metrics: Metrics::new(&[]),
        free_space: FreeSpace::new(0),
        links: Links::default(),
        cleaner: super::CleanerInbox::default(),
        suspected: Arc::default(),
        limits: ReplicaLimits {
            stall: Duration::from_secs(10),
            lag: Duration::from_secs(30),
            slow_factor: 10,
            is_rack_aware: false,
        },
    };
    let state = StateSetup {
        context,
        producers: ProducerTable::new(),
        control: control.clone(),
        queue: Messages::new(queue.clone()),
        published: published.clone(),
        dir_health: DirHealth::new(String::new(), 0, Metrics::new(&[])),
    };
    let setup = ActorSetup {
        log,
        dir: super::disk::shared_dir::SharedDir::new(dir),
        retention: retention.subscribe(),
        assignment,
        tier: None,
        corrupt: Default::default(),
        hidden: Default::default(),
        is_incomplete: false,
        state,
    };
    (setup, Senders { partition, queue, control, published, retention, _dir })
}

/// Starts the task. Returns when the partition leads and its records are committed.
async fn start(root: &std::path::Path, batches: usize) -> (Senders, Shards) {
    let (setup, senders) = set_up(root, batches).await;
    let end = setup.log.end();
    let mut shards = Shards::spawn(1, &senders.retention);
    shards.start(Box::new(setup));
    while senders.published.view().unavailable.is_some() || senders.published.view().high_watermark < end {
        clock::sleep(Duration::from_millis(1)).await;
    }
    (senders, shards)
}

impl Senders {
    async fn close(self, mut shards: Shards) {
        self.control.stop(StopReason::Shutdown);
        let (_, exit) = clock::timeout_at(soon(), shards.next_exit()).await.unwrap().unwrap();
        assert!(matches!(exit, PartitionExit::Closed(_)), "{exit:?}");
    }
}

type ProduceReceiver = oneshot::Receiver<Result<Produced, ProduceError>>;

fn produce(batch: Batch, origin: Origin, deadline: clock::Instant) -> (Produce, ProduceReceiver) {
    let (reply, response) = oneshot::channel();
    (
        Produce {
            batch,
            acks: Acks::All,
            deadline,
            origin,
            predecessor: Predecessor::Unknown,
            digests: None,
            reply,
        },
        response,
    )
}

#[test]
fn appends_of_a_coordinator_are_rejected_after_a_newer_one_has_announced_itself() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (senders, shards) = start(root.path(), 0).await;
        let epoch = senders.published.view().epoch;
        let announce = |incarnation| senders.partition.announce(epoch, incarnation);
        let append = |incarnation| {
            let (produce, response) = produce(batch(), Origin::Coordinator { epoch, incarnation }, soon());
            senders.queue.try_send(Message::Produce(Box::new(produce))).unwrap();
            async move { response.await.unwrap().map(|produced| produced.base_offset).map_err(ProduceError::code) }
        };
        let first = CoordinatorIncarnation(1);
        let second = CoordinatorIncarnation(2);
        let unknown = append(first).await;
        assert_eq!(unknown, Err(ErrorCode::NotLeaderOrFollower), "the coordinator has not announced itself");
        assert_eq!(announce(first).await.unwrap(), Ok(Offset(0)));
        assert_eq!(append(first).await, Ok(Offset(0)));

        // A queued append of the first coordinator is below the end that the second one gets, or rejected.
        let queued = append(first);
        let end = announce(second);
        let queued = queued.await;
        let end = end.await.unwrap().unwrap();
        assert!(queued == Err(ErrorCode::NotLeaderOrFollower) || queued.unwrap() < end);
        assert_eq!(append(first).await, Err(ErrorCode::NotLeaderOrFollower));
        assert_eq!(append(second).await, Ok(end));
        assert_eq!(announce(first).await.unwrap(), Err(ErrorCode::NotLeaderOrFollower));
        senders.close(shards).await;
    });
}

#[test]
fn during_a_write_that_hangs_control_messages_and_deadlines_are_handled() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, senders) = set_up(root.path(), 2).await;
        let ActorSetup { log, assignment, state, .. } = setup;
        let mut state = PartitionState::new(state, &log);
        state.assign(assignment.clone());
        let epoch = assignment.leader_epoch;
        let in_50_ms = clock::now() + Duration::from_millis(50);
        let mut responses = vec![];
        let mut write = Write::new(&state.context.config, 0, 2);
        for deadline in [in_50_ms, soon()] {
            let (produce, response) = produce(batch(), Origin::Client, deadline);
            assign_offsets(&mut state, produce, &mut write);
            responses.push(response);
        }

        let Ok([timed_out, mut waiting]) = <[ProduceReceiver; 2]>::try_from(responses) else {
            unreachable!()
        };
        let served = async {
            let end = senders.partition.announce(epoch, CoordinatorIncarnation(1)).await.unwrap();
            assert_eq!(end, Ok(Offset(4)), "the end includes the write in progress");
            assert_eq!(timed_out.await.unwrap().unwrap_err().code(), ErrorCode::RequestTimedOut);

            // The start offset of a new leader epoch is unknown until the write ends.
            let mut next = (*assignment).clone();
            next.leader_epoch = LeaderEpoch(epoch.0 + 1);
            next.partition_epoch.0 += 1;
            senders.control.assign(Arc::new(next.clone()), None);
            clock::sleep(Duration::from_millis(20)).await;
            assert_eq!(senders.published.view().epoch, epoch);
            assert!(waiting.try_recv().is_err(), "the former epoch continues");
            next.leader = None;
            next.leader_epoch.0 += 1;
            next.partition_epoch.0 += 1;
            senders.control.assign(Arc::new(next), None);
            assert_eq!(waiting.await.unwrap().unwrap_err().code(), ErrorCode::NotLeaderOrFollower);
        };
        norn_env::select! {
            _ = serve_during(&mut state, std::future::pending::<()>()) => panic!("the write has not ended"),
            served = clock::timeout_at(soon(), served) => served.unwrap(),
        }
    });
}

#[test]
fn retention_is_enforced_while_the_queue_is_full() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (senders, shards) = start(root.path(), 5).await;
        assert_eq!(senders.published.view().log_start, Offset(0));
        senders.retention.send_replace(Duration::MAX);

        // The task may handle the first message before it checks retention.
        let mut starts = vec![];
        let delete = || {
            let (reply, start) = oneshot::channel();
            senders.queue.try_send(Message::DeleteRecords { before: Offset(0), reply }).ok().map(|()| start)
        };
        while let Some(start) = delete() {
            starts.push(start);
        }

        let start = starts.swap_remove(1).await.unwrap().unwrap();
        assert!(start > Offset(0), "retention waited for the queue");
        senders.close(shards).await;
    });
}

#[test]
fn a_failed_log_frees_the_memory_of_written_records_without_a_sync() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (senders, shards) = start(root.path(), 0).await;
        // A directory with the name of the log's next segment makes the second append fail.
        let disk = Disk::open(root.path()).unwrap();
        disk.create_dir_all("t-0/00000000000000000001.log").await.unwrap();
        let bytes: Arc<[u8]> = Arc::from(&batch().bytes[..]);
        let append = || {
            let batch = Batch { bytes: Bytes::from_owner(bytes.clone()), ..batch() };
            let (produce, response) = produce(batch, Origin::Client, soon());
            senders.queue.try_send(Message::Produce(Box::new(produce))).unwrap();
            response
        };

        // The task takes both from the queue together. The second fails before the first is submitted to a sync.
        let [_first, second] = [append(), append()];
        assert_eq!(second.await.unwrap().unwrap_err().code(), ErrorCode::KafkaStorageError);
        let deadline = soon();
        while Arc::strong_count(&bytes) > 1 {
            assert!(clock::now() < deadline, "the records are still in memory");
            clock::sleep(Duration::from_millis(1)).await;
        }
        senders.close(shards).await;
    });
}

#[test]
fn a_truncation_rolls_the_states_of_producers_back_to_the_remaining_records() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (setup, _senders) = set_up(root.path(), 0).await;
        let Actor { log: Some(mut log), mut state, dir: _open, .. } = Actor::new(setup) else {
            unreachable!()
        };
        let sequenced = |sequence| {
            let producer_id = ProducerId(7);
            let producer_epoch = ProducerEpoch(0);
            let options = BatchOptions {
                producer_id,
                producer_epoch,
                base_sequence: Sequence(sequence),
                ..BatchOptions::default()
            };
            Batch::split_all(build_batch(&[Record::default()], options).unwrap()).unwrap().remove(0)
        };

        // More batches than a state remembers are truncated, so only the log can tell which one is the last.
        let requests =
            (0..10).map(|sequence| produce(sequenced(sequence), Origin::Client, soon()).0).collect();
        let write = LogWrite::Leader(append(&mut state, requests).unwrap());
        log = write.begin(log, &mut state).await.finish(&mut state);
        assert_eq!(log.end(), Offset(10));
        let truncation = LogOrder::Truncate { end: Offset(3), high_watermark: Offset::ZERO, lost: 0 };
        execute_orders(&mut log, &mut state, truncation).await;
        assert_eq!(log.end(), Offset(3));

        let verdict = |sequence| state.producers.check(&sequenced(sequence).header, Offset(3));
        assert!(matches!(verdict(2), Verdict::Duplicate { first: Offset(2), .. }), "{:?}", verdict(2));
        assert_eq!(verdict(3), Verdict::New);
        assert_eq!(verdict(9), Verdict::Rejected(ProduceError::OutOfOrder));
    });
}

#[test]
fn a_truncation_to_a_log_start_within_a_batch_empties_the_log_there() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 0).await;
        let records = [Record::default(), Record::default()];
        let batch =
            Batch::split_all(build_batch(&records, BatchOptions::default()).unwrap()).unwrap().remove(0);
        setup.log.append(&[(batch, Offset::ZERO)], LeaderEpoch(0), None).await.unwrap();
        setup.log.sync().await.unwrap();
        let start = setup.log.delete_before(Offset(1)).await.unwrap();
        let Actor { log: Some(mut log), mut state, dir: _open, .. } = Actor::new(setup) else {
            unreachable!()
        };
        let truncation = LogOrder::Truncate { end: start, high_watermark: start, lost: 0 };
        execute_orders(&mut log, &mut state, truncation).await;
        assert!(!state.availability.is_offline());
        assert_eq!((log.start(), log.end()), (start, start));
    });
}

#[test]
fn an_aborted_transaction_is_known_until_its_segment_is_removed() {
    norn_env::testing::run(|| async {
        let root = tempfile::tempdir().unwrap();
        let (mut setup, _senders) = set_up(root.path(), 0).await;
        let log = &mut setup.log;
        let mut producers = ProducerTable::new();
        let marker = EndMarker {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(0),
            is_commit: false,
            coordinator_epoch: LeaderEpoch(0),
        };
        let header = marker.batch(0).header;
        producers.record(&BatchHeader { base_offset: Offset(0), attributes: 0x10, ..header }, Millis(0));
        producers.record_marker(&BatchHeader { base_offset: Offset(1), ..header }, &marker, Millis(0));

        // Only the offsets of the log matter. Each of these batches fills a segment.
        let records = vec![Record { value: Some(Bytes::from(vec![7; 200])), ..Record::default() }; 3];
        let long =
            Batch::split_all(build_batch(&records, BatchOptions::default()).unwrap()).unwrap().remove(0);
        log.append(&[(long, Offset(0))], LeaderEpoch(0), None).await.unwrap();
        log.append(&[(batch(), Offset(3))], LeaderEpoch(0), None).await.unwrap();
        log.sync().await.unwrap();
        for (start, known) in [(2, 1), (3, 0)] {
            log.delete_before(Offset(start)).await.unwrap();
            forget_aborted(&mut producers, log);
            assert_eq!(producers.transactions().aborted().len(), known, "from {start}");
        }
    });
}
