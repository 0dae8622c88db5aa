//! Rewrites batches for compaction and for mirrors. The records of a rewritten batch keep their offsets and their content.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::keys::{KeyReader, KeyedRecord};
use super::plain_reader::{PlainReader, PlainReaderError};
use super::{Batch, BatchHeader, CLIENT_BUFFER_MAX, HEADER_LEN, RecordError, TimestampType};
use crate::compression::Encoder;
use crate::types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Sequence};
use crate::wire::{WireError, put_varint, put_varlong};

/// The most bytes by which a rewrite may lengthen a batch. The producer may have compressed it at a higher level,
/// and memory holds the result.
const GROWTH_MAX: usize = 32 << 20;

/// Returns a batch without records and without a producer, which fills the offsets from `first` up to `next`.
///
/// # Panics
///
/// If the range is empty, or has more than 2^31 offsets.
pub fn empty_batch(first: Offset, next: Offset, epoch: LeaderEpoch) -> Batch {
    let last_offset_delta = i32::try_from(next.0 - first.0 - 1).ok().filter(|delta| *delta >= 0);
    let header = BatchHeader {
        base_offset: first,
        length: 0,
        leader_epoch: epoch,
        magic: BatchHeader::MAGIC,
        crc: 0,
        attributes: 0,
        last_offset_delta: last_offset_delta.expect("a batch spans 1 to 2^31 offsets"),
        base_timestamp: -1,
        max_timestamp: -1,
        producer_id: ProducerId::NONE,
        producer_epoch: ProducerEpoch::NONE,
        base_sequence: Sequence::NONE,
        record_count: 0,
    };
    assemble(header, vec![0; HEADER_LEN])
}

impl Batch {
    /// Returns the batch with the records that `keep` selects, in the same compression; `None` if there is none. Keys are hashed
    /// by `seed`.
    pub fn retain(
        &self,
        seed: u64,
        mut keep: impl FnMut(&KeyedRecord) -> bool,
    ) -> Result<Option<Batch>, RecordError> {
        let mut reader = KeyReader::new(self, seed)?;
        let mut copy = RecordCopy { batch: self, streams: None };
        // Adjacent records are copied together. Copying begins only once a record is removed.
        let mut run = 0..0;
        let mut count = 0;
        let mut latest = -1;
        while let Some(found) = reader.next_record()? {
            if keep(&found.record) {
                if run.end < found.bytes.start {
                    copy.add(run)?;
                    run = found.bytes.clone();
                }
                run.end = found.bytes.end;
                count += 1;
                latest = found.timestamp.max(latest);
            }
        }
        if count == 0 || count == self.header.record_count {
            return Ok((count > 0).then(|| self.clone()));
        }
        copy.add(run)?;

        let mut header = BatchHeader { record_count: count, ..self.header };
        if header.timestamp_type() == TimestampType::Creation {
            header.max_timestamp = latest;
        }
        Ok(Some(assemble(header, copy.finish()?)))
    }

    /// Returns the batch without its records and without the transactional flag. The header keeps the producer's epoch and
    /// sequence numbers.
    pub fn emptied(&self) -> Batch {
        let header = BatchHeader { attributes: 0, base_timestamp: -1, record_count: 0, ..self.header };
        assemble(header, vec![0; HEADER_LEN])
    }

    /// Returns the batch without the transactional flag. Unless `keeps_producer` is set, the producer id, epoch and sequence are
    /// removed too.
    pub fn detached(self, keeps_producer: bool) -> Batch {
        let mut header = self.header;
        header.clear_transactional();
        if !keeps_producer && header.producer_id.is_some() {
            header.producer_id = ProducerId::NONE;
            header.producer_epoch = ProducerEpoch::NONE;
            header.base_sequence = Sequence::NONE;
        }
        if header == self.header { self } else { assemble(header, self.bytes.to_vec()) }
    }

    /// Appends the batch to `out` without producer and transaction. Its base sequence, which then has no meaning, becomes `note`.
    pub fn write_detached(&self, note: i32, out: &mut Vec<u8>) {
        let producer_id = ProducerId::NONE;
        let producer_epoch = ProducerEpoch::NONE;
        let mut header =
            BatchHeader { producer_id, producer_epoch, base_sequence: Sequence(note), ..self.header };
        header.clear_transactional();
        header.crc = header.crc_with(&self.bytes[HEADER_LEN..]);
        out.extend_from_slice(&header.encode());
        out.extend_from_slice(&self.bytes[HEADER_LEN..]);
    }

    /// Returns the batch with `first` as its base offset, without the records before `first`. Returns `None` if no record
    /// remains.
    ///
    /// # Panics
    ///
    /// Panics if `first` is not one of the batch's offsets.
    pub fn starting_at(&self, first: Offset) -> Result<Option<Batch>, RecordError> {
        assert!(
            (self.header.base_offset..self.header.next_offset()).contains(&first),
            "the batch has this offset"
        );
        let Some(Batch { header, bytes }) = self.retain(0, |record| record.offset >= first)? else {
            return Ok(None);
        };
        let shift = (first.0 - header.base_offset.0) as i32;
        let mut plain = PlainReader::new(&header, &bytes, CLIENT_BUFFER_MAX)?;
        let mut encoder = Encoder::new(header.compression()?.into(), vec![0; HEADER_LEN])?;
        for index in 0..header.record_count {
            let (head, end) = shifted_head(&mut plain, shift).map_err(|error| error.at(index))?;
            encoder.write(&head)?;
            while plain.position() < end {
                let left = (end - plain.position()) as usize;
                encoder.write(plain.some(left).map_err(|error| error.at(index))?)?;
                if encoder.written() > self.bytes.len() + GROWTH_MAX {
                    return Err(RecordError::Unbuildable(header.record_count as usize, encoder.written()));
                }
            }
        }
        let last_offset_delta = header.last_offset_delta - shift;
        Ok(Some(assemble(BatchHeader { base_offset: first, last_offset_delta, ..header }, encoder.finish()?)))
    }
}

/// Reads a record up to its offset delta. Returns those fields with a delta that is lower by `shift`, and where the record ends.
fn shifted_head(plain: &mut PlainReader, shift: i32) -> Result<(BytesMut, u64), PlainReaderError> {
    let len = plain.length()?;
    let end = plain.position() + len;
    let mut fields = BytesMut::from(&[plain.byte()?][..]);
    put_varlong(&mut fields, plain.varlong()?);
    put_varint(&mut fields, plain.varint()?.saturating_sub(shift));
    let rest = end.checked_sub(plain.position()).ok_or(WireError::Truncated)?;
    let mut head = BytesMut::new();
    put_varint(&mut head, (fields.len() as u64 + rest) as i32);
    head.extend_from_slice(&fields);
    Ok((head, end))
}

/// Writes the header, with the right length and CRC, over the first bytes of a batch.
pub(super) fn assemble(mut header: BatchHeader, mut batch: Vec<u8>) -> Batch {
    let (fields, records) = batch.split_at_mut(HEADER_LEN);
    header.set_records_len(records.len() as i32);
    header.crc = header.crc_with(records);
    fields.copy_from_slice(&header.encode());
    Batch { header, bytes: Bytes::from(batch) }
}

/// Copies ranges of a batch's decompressed bytes, in rising order, into a new batch.
struct RecordCopy<'a> {
    batch: &'a Batch,
    /// The reader and the encoder, which are opened for the first range.
    streams: Option<(PlainReader, Encoder)>,
}

impl RecordCopy<'_> {
    fn add(&mut self, range: Range<u64>) -> Result<(), RecordError> {
        if range.is_empty() {
            return Ok(());
        }

        let Batch { header, bytes } = self.batch;
        let (plain, encoder) = match &mut self.streams {
            Some(streams) => streams,
            none => {
                let encoder = Encoder::new(header.compression()?.into(), vec![0; HEADER_LEN])?;
                none.insert((PlainReader::new(header, bytes, CLIENT_BUFFER_MAX)?, encoder))
            }
        };
        plain.skip(range.start - plain.position()).map_err(|error| error.at(0))?;
        while plain.position() < range.end {
            let left = (range.end - plain.position()) as usize;
            encoder.write(plain.some(left).map_err(|error| error.at(0))?)?;
            if encoder.written() > bytes.len() + GROWTH_MAX {
                return Err(RecordError::Unbuildable(header.record_count as usize, encoder.written()));
            }
        }
        Ok(())
    }

    /// Returns the compressed records, after space for a header.
    fn finish(self) -> Result<Vec<u8>, RecordError> {
        let Some((_, encoder)) = self.streams else { return Err(RecordError::Unbuildable(0, 0)) };
        let batch = encoder.finish()?;
        match i32::try_from(batch.len()) {
            Ok(_) => Ok(batch),
            Err(_) => Err(RecordError::Unbuildable(self.batch.header.record_count as usize, batch.len())),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{BatchOptions, Record, build_batch, decode_records, scan_keys};
    use crate::compression::Compression;

    fn batch(records: &[Record], options: BatchOptions) -> Batch {
        Batch::split_all(build_batch(records, options).unwrap()).unwrap().remove(0)
    }

    /// Keys of few different contents, some of them longer than a decompressed chunk.
    fn record() -> impl Strategy<Value = Record> {
        let key = (0..3_u8, prop_oneof![0..4_usize, Just(700), Just(3000)]);
        let key = prop::option::of(key.prop_map(|(byte, len)| Bytes::from(vec![byte; len])));
        let value = prop::option::of((0..40_usize).prop_map(|len| Bytes::from(vec![7; len])));
        (key, value, 0..1000_i64).prop_map(|(key, value, timestamp)| Record {
            key,
            value,
            timestamp,
            ..Record::default()
        })
    }

    fn any_batch() -> impl Strategy<Value = Batch> {
        (prop::collection::vec(record(), 1..12), 0..5_usize).prop_map(|(records, codec)| {
            let compression = Compression::ALL[codec];
            batch(&records, BatchOptions { base_offset: Offset(40), compression, ..BatchOptions::default() })
        })
    }

    proptest! {
        #![proptest_config(norn_test_size::config(64))]

        #[test]
        fn equal_keys_have_equal_hashes_in_every_compression(batch in any_batch(), seed: u64) {
            let mut scanned = Vec::new();
            scan_keys(&batch, seed, |record| scanned.push(*record)).unwrap();
            let expected = decode_records(&batch.bytes).unwrap().into_iter().map(|record| KeyedRecord {
                offset: record.offset,
                key: record.key.map(|key| twox_hash::XxHash3_128::oneshot_with_seed(seed, &key)),
                is_tombstone: record.value.is_none(),
            });
            prop_assert_eq!(scanned, expected.into_iter().collect::<Vec<_>>());
        }

        #[test]
        fn a_later_start_keeps_the_offsets_of_the_remaining_records(batch in any_batch(), skipped in 0..12_i64) {
            let first = Offset(40 + skipped).min(batch.header.last_offset());
            let mut expected = decode_records(&batch.bytes).unwrap();
            expected.retain(|record| record.offset >= first);
            let rest = batch.starting_at(first).unwrap().unwrap();
            prop_assert_eq!((rest.header.base_offset, rest.header.next_offset()), (first, batch.header.next_offset()));
            prop_assert_eq!(decode_records(&rest.bytes).unwrap(), expected);
        }

        #[test]
        fn rewrites_keep_the_selected_records_and_the_offset_range(mut batch in any_batch(), masks: [u16; 2]) {
            let original = batch.header;
            for mask in masks {
                let is_kept = |offset: Offset| mask >> (offset.0 - 40) & 1 == 1;
                let mut expected = decode_records(&batch.bytes).unwrap();
                expected.retain(|record| is_kept(record.offset));
                let Some(kept) = batch.retain(1, |record| is_kept(record.offset)).unwrap() else {
                    prop_assert!(expected.is_empty());
                    break;
                };
                batch = kept;
                prop_assert_eq!(BatchHeader::parse(&batch.bytes), Ok(batch.header));
                let max_timestamp = expected.iter().map(|record| record.timestamp).max();
                prop_assert_eq!(Some(batch.header.max_timestamp), max_timestamp);
                prop_assert_eq!(decode_records(&batch.bytes).unwrap(), expected);
                prop_assert_eq!(batch.header.next_offset(), original.next_offset());
                prop_assert_eq!(batch.header.compression(), original.compression());
            }
        }
    }

    #[test]
    fn headers_lose_their_transaction_and_keep_their_sequences() {
        let options = BatchOptions {
            compression: Compression::Lz4,
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(2),
            base_sequence: Sequence(10),
            transactional: true,
            ..BatchOptions::default()
        };
        let original = batch(&[Record::default(), Record::default()], options);
        for (changed, records, sequence) in [
            (original.emptied(), 0, 11),
            (original.clone().detached(true), 2, 11),
            (original.clone().detached(false), 2, -1),
        ] {
            assert_eq!(decode_records(&changed.bytes).unwrap().len(), records);
            assert_eq!(changed.header.last_sequence(), Sequence(sequence));
            assert_eq!(changed.header.next_offset(), Offset(2));
            assert!(!changed.header.is_transactional());
        }
    }

    #[test]
    fn an_empty_batch_spans_as_many_offsets_as_a_segment() {
        let next = Offset(5 + (1 << 31));
        let empty = empty_batch(Offset(5), next, LeaderEpoch(3));
        assert_eq!(Batch::split_all(empty.bytes.clone()).unwrap(), std::slice::from_ref(&empty));
        assert_eq!((empty.bytes.len(), empty.header.next_offset()), (HEADER_LEN, next));
    }
}
