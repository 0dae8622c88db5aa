use bytes::Bytes;
use norn_protocol::batch::{
    Batch, BatchOptions, EndMarker, Record, build_batch, decode_records, empty_batch,
};
use norn_protocol::compression::Compression;
use norn_protocol::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use proptest::prelude::*;

use super::convert::*;

const START: Position = Position { end: Offset::ZERO, epoch: LeaderEpoch::NONE };

/// A source's log, with what its consumers read.
#[derive(Debug, Default)]
struct Source {
    batches: Vec<Batch>,
    /// The producer, first offset and marker of each aborted transaction.
    aborted: Vec<(ProducerId, Offset, Offset)>,
    committed: Vec<Record>,
    open: [Vec<Record>; 2],
    end: Offset,
    epoch: LeaderEpoch,
}

impl Source {
    fn append(&mut self, batch: Batch) -> Vec<Record> {
        let bytes = Bytes::from(batch.patched(self.end, self.epoch, None).concat());
        self.batches.extend(Batch::split_all(bytes.clone()).unwrap());
        self.end = self.batches.last().unwrap().header.next_offset();
        decode_records(&bytes).unwrap()
    }

    /// The producers 0 and 1 are transactional.
    fn produce(&mut self, producer: usize, count: usize) {
        let value = Some(Bytes::from(self.end.to_string()));
        let options = BatchOptions {
            compression: if count == 3 { Compression::Snappy } else { Compression::None },
            producer_id: ProducerId(producer as i64),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(0),
            transactional: producer < 2,
            ..BatchOptions::default()
        };
        let built =
            build_batch(&vec![Record { timestamp: self.end.0, value, ..Record::default() }; count], options);
        let records = self.append(Batch::split_all(built.unwrap()).unwrap().remove(0));
        self.open.get_mut(producer).unwrap_or(&mut self.committed).extend(records);
    }

    fn end_transaction(&mut self, producer: usize, is_commit: bool) {
        let producer_id = ProducerId(producer as i64);
        let records = std::mem::take(&mut self.open[producer]);
        if is_commit {
            self.committed.extend(records);
        } else {
            self.aborted.extend(records.first().map(|first| (producer_id, first.offset, self.end)));
        }
        let producer_epoch = ProducerEpoch(0);
        let coordinator_epoch = LeaderEpoch(77);
        self.append(EndMarker { producer_id, producer_epoch, is_commit, coordinator_epoch }.batch(5));
    }

    /// As Kafka does, it sends one whole batch and ends within a later one.
    fn fetch(&self, offset: Offset, bytes: usize) -> Fetched {
        let rest = self.batches.iter().filter(|batch| batch.header.next_offset() > offset);
        let rest: Vec<_> = rest.map(|batch| batch.bytes.clone()).collect();
        let mut records = rest.concat();
        records.truncate(bytes.max(rest[0].len()));
        let aborted = self.aborted.iter().filter(|(.., marker)| *marker >= offset);
        let aborted = aborted.map(|(producer, first, _)| (*producer, *first)).collect();
        Fetched { records: records.into(), aborted, last_stable: self.end, leader_epoch: self.epoch }
    }

    /// The records of a mirror that begins at `start`.
    fn copy(&self, start: Offset, bytes: usize) -> Vec<Record> {
        let mut at = START;
        let mut records = vec![];
        while at.end < self.end {
            let converted =
                if at.end < start { skip_to(at, start) } else { convert(at, &self.fetch(at.end, bytes)) };
            let Converted { runs, next } = converted.unwrap();
            assert!(next.end > at.end, "each fetch advances");
            for batch in runs.iter().flat_map(Run::batches) {
                assert_eq!(batch.header.base_offset, at.end);
                assert_eq!(batch.header.is_transactional(), batch.header.is_control());
                assert_eq!(batch.header.producer_id.is_some(), batch.header.is_control());
                let decoded = decode_records(&batch.bytes).unwrap();
                if !batch.header.is_control() {
                    records.extend(decoded);
                }
                at = Position { end: batch.header.next_offset(), epoch: source_epoch(&batch) };
                let original =
                    self.batches.iter().find(|batch| batch.header.next_offset() == at.end && at.end > start);
                assert_eq!(
                    at.epoch,
                    original.map_or(LeaderEpoch::NONE, |original| original.header.leader_epoch)
                );
            }
            assert_eq!(at, next, "a new leader finds the position in the log");
        }
        records
    }
}

fn source() -> impl Strategy<Value = Source> {
    prop::collection::vec((0..10, 0..3_usize, 1..5_usize), 0..25).prop_map(|steps| {
        let mut source = Source::default();
        for (kind, producer, count) in steps {
            match kind {
                0 => source.end = source.end.plus([count as i64, 1 << 31, 11 << 31][producer]),
                1 => source.epoch.0 += 1,
                2 => drop(source.append(empty_batch(Offset::ZERO, Offset(count as i64), LeaderEpoch::NONE))),
                3 | 4 => source.end_transaction(producer % 2, kind == 3),
                _ => source.produce(producer, count),
            }
        }
        source.end_transaction(0, true);
        source.end_transaction(1, false);
        source.committed.sort_by_key(|record| record.offset);
        source
    })
}

proptest! {
    #![proptest_config(norn_test_size::config(128))]

    #[test]
    fn a_mirror_has_the_committed_records_however_the_responses_end(source in source(), start in 0..6_i64, bytes in 0..600_usize) {
        let expected: Vec<_> = source.committed.iter().filter(|record| record.offset.0 >= start).cloned().collect();
        prop_assert_eq!(source.copy(Offset(start), bytes), expected);
    }
}

/// Converts three batches of two records each, after a change of their bytes. The change gets the length of one batch.
fn changed(last_stable: i64, change: impl FnOnce(&mut [u8], usize)) -> Result<i64, ConvertError> {
    let mut source = Source::default();
    for _ in 0..3 {
        source.produce(2, 2);
    }
    let fetched = source.fetch(Offset::ZERO, usize::MAX);
    let mut records = fetched.records.to_vec();
    change(&mut records, source.batches[0].bytes.len());
    let fetched = Fetched { records: records.into(), last_stable: Offset(last_stable), ..fetched };
    convert(START, &fetched).map(|converted| converted.next.end.0)
}

#[test]
fn copying_stops_before_a_corrupt_batch_and_at_the_last_stable_offset() {
    assert!(matches!(changed(6, |bytes, len| bytes[len - 1] ^= 1), Err(ConvertError::Corrupt(_))));
    assert!(matches!(changed(6, |bytes, len| bytes[2 * len - 1] ^= 1), Ok(2)));
    assert!(matches!(changed(4, |_, _| ()), Ok(4)));
}

#[test]
fn a_flipped_bit_outside_the_crc_is_neither_a_gap_nor_an_old_format() {
    assert!(matches!(changed(99, |bytes, len| bytes[len + 7] ^= 16), Err(ConvertError::Misplaced(_))));
    assert!(matches!(changed(6, |bytes, len| bytes[2 * len + 7] ^= 16), Err(ConvertError::Misplaced(_))));
    assert!(matches!(changed(6, |bytes, _| bytes[16] ^= 2), Err(ConvertError::Corrupt(_))));
    assert!(matches!(changed(i64::MAX, |bytes, _| bytes[0] ^= 64), Err(ConvertError::OffsetTooHigh(_))));
}

/// `tests/blackbox/mirrors/test_mirror_kafka.py` records these from Apache Kafka 4.3, with what librdkafka reads there.
#[test]
fn the_logs_of_kafka_give_the_records_that_its_consumers_read() {
    use base64::Engine;

    #[derive(serde::Deserialize)]
    struct Recorded {
        batches: String,
        aborted: Vec<(ProducerId, Offset, Offset)>,
        records: Vec<(Offset, i64, Option<String>, Option<String>)>,
    }

    for line in include_str!("kafka_logs.jsonl").lines() {
        let Recorded { batches, aborted, records } = serde_json::from_str(line).unwrap();
        let batches =
            Batch::split_all(base64::prelude::BASE64_STANDARD.decode(batches).unwrap().into()).unwrap();
        let last = batches.last().unwrap().header;
        let source = Source {
            batches,
            aborted,
            end: last.next_offset(),
            epoch: last.leader_epoch,
            ..Source::default()
        };
        let text = |bytes: Option<Bytes>| bytes.map(|bytes| String::from_utf8(bytes.to_vec()).unwrap());
        for bytes in [0, 300, usize::MAX] {
            let copied = source.copy(Offset::ZERO, bytes).into_iter();
            assert_eq!(
                copied
                    .map(|record| (record.offset, record.timestamp, text(record.key), text(record.value)))
                    .collect::<Vec<_>>(),
                records
            );
        }
    }
}

#[test]
fn a_batch_keeps_only_an_epoch_between_that_of_the_position_and_that_of_the_leader() {
    for (written, kept) in [(2, -1), (3, 3), (5, 5), (6, -1)] {
        let mut source = Source { epoch: LeaderEpoch(written), ..Source::default() };
        source.produce(2, 1);
        let fetched = Fetched { leader_epoch: LeaderEpoch(5), ..source.fetch(Offset::ZERO, usize::MAX) };
        let converted = convert(Position { epoch: LeaderEpoch(3), ..START }, &fetched).unwrap();
        assert_eq!(converted.next.epoch, LeaderEpoch(kept));
    }
}

#[test]
fn only_a_position_without_an_epoch_may_lie_within_a_batch() {
    let mut source = Source::default();
    source.produce(2, 2);
    let fetched = source.fetch(Offset(1), usize::MAX);
    let convert_after = |epoch| convert(Position { end: Offset(1), epoch }, &fetched);
    assert_eq!(convert_after(LeaderEpoch::NONE).unwrap().next.end, Offset(2));
    assert!(matches!(convert_after(LeaderEpoch(0)), Err(ConvertError::Misplaced(_))));
}
