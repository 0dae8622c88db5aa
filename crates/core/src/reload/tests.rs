use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::batch::{Batch, BatchOptions, Records, build_batch};
use norn_protocol::types::{
    LeaderEpoch, Offset, PartitionIndex, ProducerEpoch, ProducerId, Sequence, TopicId,
};

use super::*;
use crate::group::share::ShareRecord;
use crate::group::{ConsumerRecord, GroupEpoch, GroupValue, MemberValue, OffsetValue};
use crate::producer::ProducerTable;
use crate::share_state::{Fence, Progress, ShareKey, Snapshot, Stored, Version};
use crate::{Millis, group, share_state, txn};

fn some_instant() -> Instant {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    Instant::now()
}

fn first_record(batch: Bytes) -> Logged {
    let header = Batch::split_all(batch.clone()).unwrap()[0].header;
    (header, Records::of(batch, 1 << 20).unwrap().next().unwrap().unwrap())
}

fn logged(producer: Option<i64>, encoded: (Bytes, Option<Bytes>)) -> Logged {
    let (key, value) = encoded;
    let options = producer.map_or(BatchOptions::default(), |id| BatchOptions {
        producer_id: ProducerId(id),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(0),
        transactional: true,
        ..BatchOptions::default()
    });
    first_record(build_batch(&[Record { key: Some(key), value, ..Record::default() }], options).unwrap())
}

fn marker(producer: i64, is_commit: bool) -> Logged {
    let producer_id = ProducerId(producer);
    let producer_epoch = ProducerEpoch(0);
    first_record(
        EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch: LeaderEpoch(0) }
            .batch(0)
            .bytes,
    )
}

fn keyed(producer: Option<i64>, key: &'static str, value: Option<&'static str>) -> Logged {
    logged(producer, (key.into(), value.map(Bytes::from)))
}

/// Each log gives the state that it is compared with, and no other one.
fn assert_distinct<C: Reload>(logs: &[Vec<Logged>], load: impl Fn(&[Logged], Instant) -> C) {
    let now = some_instant();
    for (at, log) in logs.iter().enumerate() {
        let live = load(log, now);
        let agrees = |other: &usize| live.compare_with_log(&logs[*other], now).is_ok();
        assert_eq!((0..logs.len()).filter(agrees).collect::<Vec<_>>(), [at]);
    }
}

#[test]
fn compaction_keeps_the_last_record_of_a_key_and_the_tombstones_of_older_ones() {
    let log = [("a", Some("1")), ("b", Some("2")), ("a", Some("3")), ("b", None), ("a", Some("4"))];
    let log = log.map(|(key, value)| keyed(None, key, value));
    assert_eq!(compacted(&log, 0..4), log[4..]);
    assert_eq!(compacted(&log, 2..5), [0, 1, 3, 4].map(|at| log[at].clone()));
}

#[test]
fn compaction_resolves_the_transactions_before_the_first_open_one() {
    let of = |producer, value| keyed(Some(producer), "a", Some(value));
    let log =
        [of(1, "1"), of(2, "2"), marker(1, true), marker(2, false), of(1, "3"), keyed(None, "a", Some("4"))];
    let left = compacted(&log, 0..6);
    assert_eq!((left[0].0.is_transactional(), &left[0].1), (false, &log[0].1));
    assert_eq!(left[1..], log[4..]);
}

#[test]
fn a_group_coordinator_differs_from_a_log_with_other_groups_or_offsets() {
    let group = || Arc::from("g");
    let offset = |offset| {
        let offset = Offset(offset);
        let leader_epoch = LeaderEpoch::NONE;
        let metadata = "".into();
        let committed_at = Millis(0);
        let topic_id = TopicId::NONE;
        let value =
            Some(OffsetValue { offset, leader_epoch, metadata, committed_at, expires_at: None, topic_id });
        group::Record::Offset { group: group(), topic: "t".into(), partition: PartitionIndex(0), value }
    };
    let classic = |generation, assignment: &'static str| {
        let member = MemberValue {
            member_id: "m".into(),
            instance_id: None,
            client_id: "c".into(),
            client_host: "h".into(),
            rebalance_timeout_ms: 1,
            session_timeout_ms: 1,
            subscription: Bytes::new(),
            assignment: assignment.into(),
        };
        let protocol_type = "p".into();
        let protocol = Some("p".into());
        let leader = Some("m".into());
        let value = GroupValue {
            protocol_type,
            generation,
            protocol,
            leader,
            state_since: None,
            members: vec![member],
        };
        group::Record::Group { group: group(), value: Some(value) }
    };
    let epoch = |epoch| ConsumerRecord::Epoch(Some(GroupEpoch { epoch, metadata_hash: 0 }));
    let consumer = |number| group::Record::Consumer { group: group(), record: epoch(number) };
    let share = |epoch| group::Record::Share { group: group(), record: ShareRecord::Epoch(Some((epoch, 0))) };
    let records = [offset(1), offset(2), classic(1, "a"), classic(1, "b"), classic(2, "a")];
    let records = records.into_iter().chain([consumer(5), consumer(6), share(5), share(6)]);
    let mut logs: Vec<_> = records.map(|record| vec![logged(None, record.encode())]).collect();
    logs.extend([vec![], vec![logged(Some(1), offset(1).encode())]]);
    assert_distinct(&logs, |log, now| {
        let mut loader = group::Loader::new(group::GroupConfig::default());
        replay(log, |header, record| loader.replay(header, record)).unwrap();
        loader.finish_loading(now, Millis(0))
    });
}

#[test]
fn a_transaction_coordinator_differs_from_a_log_with_another_state() {
    let log = |epoch, state| {
        let value = txn::Transaction {
            producer: txn::Producer { id: ProducerId(1), epoch: ProducerEpoch(epoch) },
            previous: None,
            next_id: None,
            timeout_ms: 1,
            state,
            partitions: Arc::default(),
            updated_at: Millis(0),
            started_at: Millis(0),
            is_version_2: false,
            aborts: txn::Aborts::NONE,
        };
        vec![logged(None, txn::Record { id: "id".into(), value: Some(value) }.encode())]
    };
    let load = |log: &[Logged], now| {
        let mut loader = txn::Loader::new(txn::TxnConfig::default(), LeaderEpoch(0));
        replay(log, |header, record| loader.replay(header, record)).unwrap();
        loader.finish_loading(now, Millis(0))
    };
    use txn::State::*;
    assert_distinct(
        &[vec![], log(0, Ongoing), log(1, Ongoing), log(0, PrepareAbort), log(0, CompleteCommit)],
        load,
    );
    // The record of a completion may follow later.
    let now = some_instant();
    assert_eq!(load(&log(0, CompleteCommit), now).compare_with_log(&log(0, PrepareCommit), now), Ok(()));
}

#[test]
fn a_share_coordinator_differs_from_a_log_with_another_start_offset() {
    let log = |start| {
        let progress = Progress { start_offset: Some(Offset(start)), batches: vec![] };
        let version = Version { state_epoch: 0, snapshot_epoch: 0 };
        let snapshot = Snapshot { version, leader_epoch: LeaderEpoch(0), progress };
        let value = Some(Arc::new(Stored { snapshot, fence: Fence::default(), written_at: Millis(0) }));
        let key = ShareKey { group: "g".into(), topic_id: TopicId::NONE, partition: PartitionIndex(0) };
        vec![logged(None, share_state::Record { key, value }.encode())]
    };
    assert_distinct(&[vec![], log(1), log(2)], |log, now| {
        let mut loader = share_state::Loader::default();
        replay(log, |header, record| loader.replay(header, record)).unwrap();
        loader.finish_loading(now)
    });
}

/// The producers after the records of `log` from offset `from` on.
fn producers(log: &[Logged], from: i64) -> ProducerTable {
    let mut table = ProducerTable::new();
    for (offset, (header, record)) in (0..).zip(log).skip(from as usize) {
        let header = BatchHeader { base_offset: Offset(offset), ..*header };
        match EndMarker::of_record(&header, record) {
            Some(marker) => table.record_marker(&header, &marker, Millis(0)),
            None => table.record(&header, Millis(0)),
        }
    }
    table
}

#[test]
fn producers_differ_from_a_replay_with_other_batches_or_outcomes() {
    let of = |producer| keyed(Some(producer), "a", None);
    let logs =
        [vec![], vec![of(1)], vec![of(2)], vec![of(1), marker(1, true)], vec![of(1), marker(1, false)]];
    for (at, log) in logs.iter().enumerate() {
        let agrees = |other: &usize| {
            producers(log, 0).compare_with_replay(&producers(&logs[*other], 0), Offset(0), Offset(0)).is_ok()
        };
        assert_eq!((0..logs.len()).filter(agrees).collect::<Vec<_>>(), [at]);
    }
}

#[test]
fn producers_may_know_deleted_batches_and_lack_expired_ones() {
    let of = |producer| keyed(Some(producer), "a", None);
    let log = [of(1), of(2), of(1), marker(2, false), marker(1, false), of(3), of(3)];
    let mut live = producers(&log, 0);
    for from in 0..8 {
        assert_eq!(live.compare_with_replay(&producers(&log, from), Offset(from), Offset(0)), Ok(()));
    }
    live.expire(Millis(9), 1);
    let agrees = |expired| live.compare_with_replay(&producers(&log, 0), Offset(0), Offset(expired)).is_ok();
    assert_eq!([4, 5].map(agrees), [false, true]);
}
