//! Passes over random logs, complete and interrupted, compared with the records that were written.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_protocol::batch::{Batch, BatchOptions, EndMarker, Record, build_batch, decode_records};
use norn_protocol::compression::Compression;
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use proptest::prelude::*;

use super::*;
use crate::producer::{Aborted, AbortedTransaction, BATCHES_KEPT};

/// Producers 0 and 1 are transactional, and 2 is idempotent.
const TRANSACTIONAL: i64 = 2;

#[derive(Clone, Debug)]
enum Write {
    /// Keys, and whether they are deleted. The keys have the form of those of markers.
    Data {
        producer: i64,
        records: Vec<(u8, bool)>,
        codec: usize,
    },
    End {
        producer: i64,
        is_commit: bool,
    },
    Election,
}

fn write() -> impl Strategy<Value = Write> {
    let records = prop::collection::vec((0..6_u8, prop::bool::weighted(0.25)), 1..5);
    let codec = prop_oneof![12 => Just(0), 1 => 1..5_usize];
    prop_oneof![
        8 => (-1..3_i64, records, codec).prop_map(|(producer, records, codec)| Write::Data { producer, records, codec }),
        3 => (0..TRANSACTIONAL, any::<bool>()).prop_map(|(producer, is_commit)| Write::End { producer, is_commit }),
        1 => Just(Write::Election),
    ]
}

#[derive(Clone, Default)]
struct Log {
    batches: Vec<Batch>,
    aborted: Aborted,
    cleaned: Offset,
}

impl Log {
    /// A log whose transactions have all ended.
    fn new(writes: Vec<Write>) -> Log {
        let mut log = Log::default();
        let mut epoch = LeaderEpoch(0);
        let mut open = BTreeMap::new();
        let ends = (0..TRANSACTIONAL).map(|producer| Write::End { producer, is_commit: producer == 0 });
        for write in writes.into_iter().chain(ends) {
            let at = log.end();
            let batch = match write {
                Write::Data { producer, records, codec } => {
                    open.entry(producer).or_insert(at);
                    data(at, producer, &records, Compression::ALL[codec])
                }
                Write::End { producer, is_commit } => {
                    let producer_id = ProducerId(producer);
                    let producer_epoch = ProducerEpoch(0);
                    let begun = open.remove(&producer);
                    let aborted_from = if is_commit { None } else { begun };
                    if let Some(first) = aborted_from {
                        log.aborted.add(AbortedTransaction {
                            producer_id,
                            first,
                            marker: at,
                            last_stable: Offset::ZERO,
                        });
                    }
                    EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch: LeaderEpoch(0) }
                        .batch(0)
                }
                Write::Election => {
                    epoch.0 += 1;
                    continue;
                }
            };
            log.batches.extend(Batch::split_all(batch.patched(at, epoch, None).concat().into()).unwrap());
        }
        log
    }

    fn end(&self) -> Offset {
        self.batches.last().map_or(Offset::ZERO, |last| last.header.next_offset())
    }

    /// What a consumer with `read_committed` gets.
    fn records(&self) -> Vec<Record> {
        let is_read = |batch: &&Batch| {
            let header = batch.header;
            let is_aborted = header.is_transactional()
                && self.aborted.by_producer().contains(header.producer_id, header.base_offset);
            !(header.is_control() || is_aborted)
        };
        self.batches.iter().filter(is_read).flat_map(|batch| decode_records(&batch.bytes).unwrap()).collect()
    }

    /// The last record of each key that is not deleted.
    fn table(&self) -> Vec<Record> {
        let last: BTreeMap<_, _> =
            self.records().into_iter().map(|record| (record.key.clone(), record)).collect();
        last.into_values().filter(|record| record.value.is_some()).collect()
    }

    /// The offsets and sequences of a producer's last data batches or markers.
    fn last_batches(&self, producer: ProducerId, is_control: bool, count: usize) -> Vec<(Offset, Sequence)> {
        let headers = self.batches.iter().rev().map(|batch| batch.header);
        let own =
            headers.filter(|header| header.producer_id == producer && header.is_control() == is_control);
        own.map(|header| (header.base_offset, header.last_sequence())).take(count).collect()
    }

    /// Runs a pass with the highest horizon. It is interrupted after `count` batches, unless the log has no more.
    fn pass(&mut self, map_bytes: usize, live: &BTreeSet<ProducerId>, count: usize) {
        let dirty = self.cleaned..self.end();
        let map = KeyMap::new(dirty.clone(), map_bytes, 0.9);
        let mut mapper = Mapper::new(dirty, map, count as u64, live.iter().copied(), self.aborted.clone());
        mapper.visit(&self.batches).unwrap();
        let end = mapper.end();
        let mut filter = Filter::new(mapper, self.cleaned);
        assert!(end > self.cleaned || end == self.end(), "each pass makes progress");

        let rest = self.batches.split_off(count.min(self.batches.len()));
        self.batches = filter.clean(std::mem::take(&mut self.batches)).unwrap();
        self.batches.extend(filter.end_segment());
        if rest.is_empty() {
            self.cleaned = end;
        }
        self.batches.extend(rest);
    }

    /// The leader epoch of each offset. The batches must have no gaps.
    fn epochs(&self) -> Vec<LeaderEpoch> {
        let mut epochs = Vec::new();
        for Batch { header, .. } in &self.batches {
            assert_eq!(header.base_offset.0, epochs.len() as i64);
            epochs.resize(header.next_offset().0 as usize, header.leader_epoch);
        }
        epochs
    }
}

fn data(at: Offset, producer: i64, records: &[(u8, bool)], compression: Compression) -> Batch {
    let records: Vec<_> = records
        .iter()
        .map(|(key, is_deleted)| Record {
            key: Some(Bytes::from(vec![0, 0, 0, *key])),
            value: (!is_deleted).then(|| Bytes::from(at.to_string())),
            ..Record::default()
        })
        .collect();
    let options = BatchOptions {
        compression,
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        base_sequence: Sequence(at.0 as i32),
        transactional: (0..TRANSACTIONAL).contains(&producer),
        ..BatchOptions::default()
    };
    Batch::split_all(build_batch(&records, options).unwrap()).unwrap().remove(0)
}

proptest! {
    #![proptest_config(norn_test_size::config(96))]

    #[test]
    fn passes_keep_the_table_and_the_producers_and_end_with_nothing_else(
        writes in prop::collection::vec(write(), 0..40),
        passes in prop::collection::vec((0..200_usize, 0..60_usize), 0..6),
        live in prop::collection::btree_set((0..3_i64).prop_map(ProducerId), 0..3),
    ) {
        let written = Log::new(writes);
        let mut log = written.clone();
        let records = written.records();
        for (map_bytes, count) in passes.into_iter().chain([(1000, usize::MAX); 2]) {
            log.pass(map_bytes, &live, count);
            prop_assert_eq!(log.table(), written.table());
            prop_assert_eq!(log.epochs(), written.epochs());
            prop_assert!(log.records().iter().all(|record| records.contains(record)));
            for id in &live {
                prop_assert_eq!(log.last_batches(*id, false, BATCHES_KEPT), written.last_batches(*id, false, BATCHES_KEPT));
                prop_assert_eq!(log.last_batches(*id, true, 1), written.last_batches(*id, true, 1));
            }
        }
        log.aborted = Aborted::default();
        prop_assert_eq!(log.records().len(), written.table().len());

        let headers: Vec<_> = log.batches.iter().map(|batch| batch.header).collect();
        prop_assert!(headers.iter().all(|header| header.is_control() || !header.is_transactional()));
        prop_assert!(headers.iter().all(|header| !header.producer_id.is_some() || live.contains(&header.producer_id)));
        prop_assert!(live.iter().all(|id| log.last_batches(*id, true, 2).len() < 2));
        let is_gap = |at: usize| headers[at].is_empty() && !headers[at].producer_id.is_some();
        for at in (1..headers.len()).filter(|at| is_gap(at - 1) && is_gap(*at)) {
            prop_assert_ne!(headers[at - 1].leader_epoch, headers[at].leader_epoch);
        }
    }
}

#[test]
fn tombstones_and_markers_stay_from_the_horizon_on() {
    let delete = |key| Write::Data { producer: -1, records: vec![(key, true)], codec: 0 };
    let log = Log::new(vec![delete(0), delete(1)]);
    for (horizon, first_removable) in [(0, Some(0)), (1, Some(1)), (3, Some(3)), (4, None)] {
        let dirty = log.end()..log.end();
        let mapper = Mapper::new(dirty.clone(), KeyMap::new(dirty, 0, 0.9), 0, [], Aborted::default());
        let mut filter = Filter::new(mapper, Offset(horizon));
        filter.clean(log.batches.clone()).unwrap();
        let Filtered { records_removed, first_removable: found, .. } = filter.filtered();
        assert_eq!((records_removed, found), (horizon as u64, first_removable.map(Offset)));
    }
}
