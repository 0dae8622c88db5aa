//! The golden bytes of each method's requests and responses. [`norn_golden`] explains how to add a sample.
//!
//! Fields of one type differ in some sample, so that swapped tags show.

use std::{collections::BTreeSet, fmt::Debug};

use bytes::Bytes;
use norn_core::{
    nodes::{InternalFactors, InternalSettings, Space, UsageReport},
    share_state::{
        DeliveryState, Fence, Progress, Request, ShareKey, Snapshot, StateBatch, StateError, Version,
    },
    txn::{Marker, TxnCoordinatorState, Verification},
};
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset, PartitionId, PartitionIndex, ProducerEpoch, ProducerId, TopicId},
};
use norn_quorum::Change;
use uuid::Uuid;

use super::{FROM, MISDIRECTED, Method, TO_CLUSTER, TO_NODE, methods::*, server::caller_of};
use norn_golden::Golden;

const TOPIC: TopicId = TopicId(Uuid::from_u128(0x70));

struct Samples {
    golden: Golden,
    paths: BTreeSet<&'static str>,
}

impl Samples {
    fn add<M>(
        &mut self,
        requests: impl IntoIterator<Item = M>,
        responses: impl IntoIterator<Item = M::Response>,
    ) where
        M: Method + PartialEq + Debug,
        M::Response: PartialEq + Debug,
    {
        self.paths.insert(M::PATH);
        for request in requests {
            self.golden.message(&format!("{}:request", M::PATH), &request);
        }
        for response in responses {
            self.golden.message(&format!("{}:response", M::PATH), &response);
        }
    }
}

fn topic() -> Vec<u8> {
    TOPIC.0.as_bytes().to_vec()
}

fn partitions() -> Vec<PartitionValue> {
    vec![PartitionValue::new(PartitionId::new(TOPIC, PartitionIndex(1)), 2)]
}

#[test]
fn each_method_keeps_its_encoding() {
    let mut samples = Samples { golden: Golden::open("rpc"), paths: BTreeSet::new() };
    add_cluster_calls(&mut samples);
    add_inspection_calls(&mut samples);
    add_replica_calls(&mut samples);
    add_tier_calls(&mut samples);
    add_share_calls(&mut samples);
    add_transaction_calls(&mut samples);

    for route in all() {
        assert!(samples.paths.contains(route.path), "no sample: {}", route.path);
    }
    samples.golden.check();
}

#[test]
fn headers_keep_their_names_and_values() {
    assert_eq!([TO_NODE, TO_CLUSTER, FROM], ["norn-node-id", "norn-cluster-id", "norn-caller"]);
    assert_eq!(MISDIRECTED, tonic::Code::FailedPrecondition);
    let mut headers = http::HeaderMap::new();
    headers.insert(FROM, "1/00000000-0000-0000-0000-000000000002".parse().unwrap());
    assert_eq!(caller_of(&headers), Some((1, Uuid::from_u128(2))));
}

fn add_cluster_calls(samples: &mut Samples) {
    samples.add([AwaitLeadersRequest { topics: vec![topic()], applied: 1 }], [()]);
    samples.add(
        [Change::Promote(4), Change::Demote(5), Change::End(6)].map(ChangeRequest::from),
        [ChangeResponse { error_code: 1, reason: "no".to_owned() }],
    );
    samples.add(
        [ForwardRequest { request: Bytes::from_static(b"{}") }],
        [
            ForwardResponse { response: Some(Bytes::from_static(b"\x0a\x00")), applied: 1 },
            ForwardResponse::default(),
        ],
    );
    samples.add([LogEndRequest {}], [LogEndResponse { directory: vec![1; 16], last: 2 }]);
    samples.add([MirrorCall { json: b"{}".to_vec() }], [MirrorCall { json: b"[]".to_vec() }]);

    let usage = UsageReport {
        space: Some(Space { total: 4, free: 3 }),
        logs: [(PartitionId::new(TOPIC, PartitionIndex(1)), 2)].into(),
        bootstraps_alone: true,
        internal: InternalFactors::default(),
    };
    let settings = InternalSettings { topic: "t".to_owned(), factor: Some(2), adapts_min_isr: true };
    let with_settings = UsageReport { internal: InternalFactors(vec![settings]), ..UsageReport::default() };
    for report in [&usage, &with_settings] {
        assert_eq!(UsageResponse::new(report.clone()).into_report(), *report);
    }
    samples.add([UsageRequest {}], [UsageResponse::new(usage), UsageResponse::new(with_settings)]);
}

fn add_inspection_calls(samples: &mut Samples) {
    samples.add(
        [InspectRequest { frame: Bytes::from_static(b"request") }],
        [
            InspectResponse { frame: Bytes::from_static(b"response"), refusal: String::new() },
            InspectResponse { frame: Bytes::new(), refusal: "no".to_owned() },
        ],
    );
    let traffic = TopicTraffic { topic: "t".to_owned(), records_in: 1, bytes_in: 2, bytes_out: 3 };
    samples.add([TrafficRequest {}], [TrafficResponse { topics: vec![traffic] }]);
}

fn add_replica_calls(samples: &mut Samples) {
    samples.add(
        [CommittedEnds { partitions: partitions(), epochs: vec![] }],
        [CommittedEnds { partitions: partitions(), epochs: vec![3] }],
    );
    samples.add([DrainRequest { leaders: partitions() }], [DrainResponse { drained: vec![true, false] }]);
    samples.add(
        [HighWatermarks { partitions: partitions(), log_starts: vec![] }],
        [HighWatermarks { partitions: partitions(), log_starts: vec![3] }],
    );
    samples.add(
        [ReadProducersRequest { topic: topic(), partition: 1, leader_epoch: 2, before: 3 }],
        [ReadProducersResponse { snapshot: Bytes::from_static(b"producers") }],
    );
    samples.add(
        [
            ReadRecordsRequest {
                topic: topic(),
                partition: 1,
                offset: 2,
                cleaned: 3,
                leader_epoch: Some(4),
                everywhere: 0,
            },
            ReadRecordsRequest { everywhere: 5, ..Default::default() },
        ],
        [
            ReadRecordsResponse {
                batches: Bytes::from_static(b"batches"),
                sparse_end: 5,
                ..Default::default()
            },
            ReadRecordsResponse { is_cleaning: true, sparse_end: 6, ..Default::default() },
            ReadRecordsResponse { is_less_cleaned: true, sparse_end: 7, ..Default::default() },
            ReadRecordsResponse { is_deleted: true, sparse_end: 8, ..Default::default() },
        ],
    );
}

fn add_tier_calls(samples: &mut Samples) {
    samples.add(
        [FlushTiersRequest { partitions: partitions() }],
        [FlushTiersResponse { partitions: partitions(), log_ends: vec![3] }],
    );
    samples.add(
        [ProbeStoreRequest { store: vec![1; 16], tries_all: true, topic: topic() }],
        [ProbeStoreResponse { code: 1, message: "no".to_owned() }],
    );
    let offsets = vec![RestoredOffset { partition: 1, offset: 2, metadata: "note".to_owned() }];
    samples.add(
        [RestoreOffsetsRequest { group: "jobs".to_owned(), is_share: true, topic: topic(), offsets }],
        [RestoreOffsetsResponse { set: 1, code: 2 }],
    );
    samples.add(
        [StoreStatusRequest {}],
        [
            StoreStatusResponse { accepts_records: true, is_member: false },
            StoreStatusResponse { accepts_records: true, is_member: true },
        ],
    );
}

fn add_share_calls(samples: &mut Samples) {
    let key = ShareKey { group: "jobs".into(), topic_id: TOPIC, partition: PartitionIndex(1) };
    let fence = Fence { log: TopicId(Uuid::from_u128(2)), epoch: LeaderEpoch(3), offset: Offset(4) };
    let batch = |state| StateBatch { first: Offset(5), last: Offset(6), state, delivery_count: 7 };
    let progress = Progress { start_offset: Some(Offset(8)), batches: DeliveryState::ALL.map(batch).into() };
    let version = Version { state_epoch: 9, snapshot_epoch: 10 };
    let leader_epoch = LeaderEpoch(11);
    let requests = [
        Request::Read,
        Request::Summarize,
        Request::Write { replaces: version, leader_epoch, progress: progress.clone() },
        Request::Initialize { fence, start_offset: Some(Offset(12)) },
        Request::Ensure { fence, start_offset: Some(Offset(13)) },
        Request::Delete { fence },
    ];
    let snapshots = vec![Ok(None), Ok(Some(Snapshot { version, leader_epoch, progress }))];
    samples.add(
        requests.map(|request| ShareCall::new(vec![(key.clone(), request)])),
        [ShareCallResponse::new(snapshots), ShareCallResponse::new(StateError::ALL.map(Err).into())],
    );
}

fn add_transaction_calls(samples: &mut Samples) {
    let verification = Verification {
        transactional_id: "payments".into(),
        producer_id: ProducerId(1),
        producer_epoch: ProducerEpoch(2),
        topic: "orders".into(),
        topic_id: TOPIC,
        partition: PartitionIndex(3),
        adds: true,
    };
    let marker = Marker {
        producer_id: ProducerId(1),
        producer_epoch: ProducerEpoch(2),
        is_commit: true,
        coordinator_epoch: LeaderEpoch(3),
        prepare_offset: Offset(4),
    };
    let target = Target { topic_id: topic(), partition: 5, leader_epoch: 6 };
    let search = FindOpen {
        producer_id: 1,
        topic: "orders".to_owned(),
        partition: 2,
        coordinators: vec![3, 4],
        abort_epoch: Some(5),
    };
    let questions = [
        Question::Verify(Verify::new(&verification)),
        Question::WriteMarkers(WriteMarkers::new(marker, vec![target.clone()])),
        Question::FindOpen(search),
        Question::ActiveFrom(target),
    ];

    let mut response = TxnCallResponse::new([None, Some(ErrorCode::NotCoordinator)]);
    response.coordinator_epoch = 1;
    response.active_from = Some(2);
    let open = TxnCoordinatorState {
        is_open: true,
        epoch: Some(ProducerEpoch(1)),
        ..TxnCoordinatorState::default()
    };
    let aborted = TxnCoordinatorState {
        has_own_epoch: true,
        aborted_until: Some(ProducerEpoch(2)),
        begun_until: Some(ProducerEpoch(3)),
        ..TxnCoordinatorState::default()
    };
    samples.add(
        questions.map(|question| TxnCall { question: Some(question) }),
        [response, TxnCallResponse::from_search(Ok(open)), TxnCallResponse::from_search(Ok(aborted))],
    );
}
