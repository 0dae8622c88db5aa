use bytes::{BufMut, Bytes};
use proptest::prelude::*;

use super::*;
use crate::batch::{
    Batch, BatchError, BatchOptions, Header, Record, build_batch, decode_records, produced_batch,
};
use crate::compression::{Compression, compress};
use crate::types::{LeaderEpoch, Offset};

const NOW: i64 = 1_700_000_000_000;
const OLD_CODECS: [Compression; 4] =
    [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4];

fn message(format: Format, attributes: u8, record: &Record) -> Vec<u8> {
    let mut body = vec![format as u8, attributes];
    if format == Format::V1 {
        body.put_i64(record.timestamp);
    }
    for field in [&record.key, &record.value] {
        body.put_i32(field.as_ref().map_or(-1, |bytes| bytes.len() as i32));
        body.put_slice(field.as_deref().unwrap_or_default());
    }
    let mut crc = flate2::Crc::new();
    crc.update(&body);
    let size = 4 + body.len() as i32;
    [&record.offset.0.to_be_bytes()[..], &size.to_be_bytes(), &crc.sum().to_be_bytes(), &body].concat()
}

fn wrapper(format: Format, codec: Compression, inner: &[u8]) -> Vec<u8> {
    let value = Some(compress(codec, inner).unwrap().freeze());
    message(format, codec.code(), &Record { value, ..Record::default() })
}

fn set(format: Format, codec: Compression, records: &[Record]) -> Vec<u8> {
    let plain: Vec<u8> = records.iter().flat_map(|record| message(format, 0, record)).collect();
    match codec {
        Compression::None => plain,
        codec => wrapper(format, codec, &plain),
    }
}

fn up(set: Vec<u8>, bytes_max: usize) -> Result<Batch, BatchError> {
    up_convert(&set.into(), NOW, bytes_max, None)
}

fn error_of(set: Vec<u8>) -> BatchError {
    match up(set, 1 << 20) {
        Err(error) => error,
        other => panic!("{other:?}"),
    }
}

fn record(offset: i64, value: &str) -> Record {
    Record {
        offset: Offset(offset),
        timestamp: NOW,
        value: Some(value.to_owned().into()),
        ..Record::default()
    }
}

fn stored(records: &[Record], options: BatchOptions) -> Vec<u8> {
    build_batch(records, BatchOptions { base_offset: records[0].offset, ..options }).unwrap().to_vec()
}

fn any_format() -> impl Strategy<Value = Format> {
    prop::sample::select(vec![Format::V0, Format::V1])
}

/// Records with offsets from 0. Some fields are longer than the chunks of the codecs.
fn any_records() -> impl Strategy<Value = Vec<Record>> {
    let field = || {
        let short = prop::collection::vec(any::<u8>(), 0..70).prop_map(Bytes::from);
        let long = (30_000..70_000_usize).prop_map(|len| Bytes::from(vec![len as u8; len]));
        prop::option::of(prop_oneof![60 => short, 1 => long])
    };
    prop::collection::vec((-1..2 * NOW, field(), field()), 1..12).prop_map(|all| {
        let record = |((timestamp, key, value), n)| Record {
            offset: Offset(n),
            timestamp,
            key,
            value,
            headers: vec![],
        };
        all.into_iter().zip(0..).map(record).collect()
    })
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn a_set_becomes_one_valid_batch_with_its_records(
        mut records in any_records(),
        format in any_format(),
        codec in prop::sample::select(OLD_CODECS.to_vec()),
        per_wrapper in 1..12_usize,
    ) {
        let sent: Vec<Record> = records.iter().map(|record| Record { offset: Offset(-7), ..record.clone() }).collect();
        let sent: Vec<u8> = sent.chunks(per_wrapper).flat_map(|some| set(format, codec, some)).collect();
        let batch = up(sent.clone(), 1 << 24).unwrap();
        prop_assert_eq!(&produced_batch(Some(batch.bytes.clone()), 2).unwrap(), &batch);
        prop_assert_eq!(batch.header.compression(), Ok(codec));
        if format == Format::V0 {
            for record in &mut records {
                record.timestamp = NOW;
            }
        }
        prop_assert_eq!(Some(batch.header.max_timestamp), records.iter().map(|record| record.timestamp).max());
        prop_assert_eq!(decode_records(&batch.bytes).unwrap(), records);
        prop_assert!(up(sent.clone(), batch.bytes.len()).is_ok());
        prop_assert!(matches!(up(sent, batch.bytes.len() - 1), Err(BatchError::TooLarge)));
    }

    #[test]
    fn a_flipped_bit_or_a_missing_end_of_a_message_is_detected(
        records in any_records(),
        format in any_format(),
        codec in prop::sample::select(OLD_CODECS.to_vec()),
        at in any::<prop::sample::Index>(),
        bit in 0..8,
    ) {
        let mut sent = set(format, codec, &records[..1]);
        prop_assert!(up(sent[..at.index(sent.len())].to_vec(), 1 << 24).is_err());
        // The offset is ignored.
        let at = 8 + at.index(sent.len() - 8);
        sent[at] ^= 1_u8 << bit;
        prop_assert!(up(sent, 1 << 24).is_err_and(|error| error != BatchError::TooLarge));
    }

    #[test]
    fn batches_become_the_messages_from_the_offset_on_that_fit(
        mut records in any_records(),
        format in any_format(),
        codec in prop::sample::select(Compression::ALL.to_vec()),
        per_batch in 1..12_usize,
        from in any::<prop::sample::Index>(),
        bytes_max in prop_oneof![0..1000_usize, Just(1_usize << 24)],
    ) {
        for record in records.iter_mut().step_by(2) {
            record.headers.push(Header { key: "name".into(), value: record.key.clone() });
        }

        let options = BatchOptions { compression: codec, ..BatchOptions::default() };
        let batches: Vec<u8> = records.chunks(per_batch).flat_map(|some| stored(some, options)).collect();
        let from = from.index(per_batch.min(records.len()));
        let converted = down_convert(&batches.into(), format, Offset(from as i64), bytes_max);
        let (taken, rest) = records[from..].split_at(converted.count as usize);
        prop_assert_eq!(&converted.messages, &set(format, Compression::None, taken));
        prop_assert!(converted.messages.len() <= bytes_max);
        prop_assert_eq!(converted.next, Offset((from + taken.len()) as i64));
        match (converted.stop, rest.first()) {
            (Stop::End, None) => {}
            (Stop::Full { offset, len }, Some(next)) => {
                prop_assert_eq!((offset, len), (next.offset, message(format, 0, next).len()));
                prop_assert!(converted.messages.len() + len > bytes_max);
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn nested_wrappers_empty_ones_and_zstd_are_rejected() {
    let inner = set(Format::V1, Compression::Gzip, &[record(0, "a")]);
    assert_eq!(error_of(wrapper(Format::V1, Compression::Gzip, &inner)), BatchError::BadRecord(0));
    assert_eq!(error_of(wrapper(Format::V1, Compression::Gzip, &[])), BatchError::BadRecord(0));
    assert_eq!(error_of(set(Format::V1, Compression::Zstd, &[record(0, "a")])), BatchError::ZstdTooEarly);
    assert_eq!(error_of(message(Format::V0, 1, &record(0, "not gzip at all"))), BatchError::NotOfCodec);
    assert_eq!(error_of(message(Format::V0, 7, &record(0, "a"))), BatchError::BadCompression(7));
}

#[test]
fn the_crc_of_a_message_in_a_wrapper_is_checked() {
    let mut inner = message(Format::V1, 0, &record(0, "a"));
    *inner.last_mut().unwrap() = b'b';
    let error = error_of(wrapper(Format::V1, Compression::Snappy, &inner));
    assert!(matches!(error, BatchError::CrcMismatch { .. }), "{error}");
}

#[test]
fn only_format_v0_may_have_a_wrong_checksum_in_its_lz4_header() {
    let with_wrong_checksum = |format| {
        let mut value = compress(Compression::Lz4, &message(format, 0, &record(0, "a"))).unwrap();
        value[6] ^= 1;
        message(format, Compression::Lz4.code(), &Record { value: Some(value.freeze()), ..Record::default() })
    };
    assert!(up(with_wrong_checksum(Format::V0), 1000).is_ok());
    assert_eq!(error_of(with_wrong_checksum(Format::V1)), BatchError::NotOfCodec);
}

#[test]
fn control_batches_and_an_incomplete_last_batch_give_no_messages() {
    let data = BatchOptions::default();
    let marker = stored(&[record(5, "commit")], BatchOptions { control: true, ..data });
    let next = stored(&[record(6, "a")], data);
    let last = stored(&[record(7, "b")], data);
    let alone = down_convert(&marker.clone().into(), Format::V1, Offset(5), 1000);
    assert!(matches!((alone.count, alone.next, alone.stop), (0, Offset(6), Stop::End)));
    let all = [&marker[..], &next, &last[..last.len() - 1]].concat();
    let converted = down_convert(&all.into(), Format::V1, Offset(5), 1000);
    assert_eq!(converted.messages, message(Format::V1, 0, &record(6, "a")));
    assert!(matches!((converted.next, converted.stop), (Offset(7), Stop::End)));
}

#[test]
fn a_corrupt_batch_is_never_converted() {
    let first = stored(&[record(0, "a")], BatchOptions::default());
    let second = stored(&[record(1, "b")], BatchOptions::default());
    // The base offset, the magic, and the value.
    for at in [7, 16, second.len() - 2] {
        let mut flipped = second.clone();
        flipped[at] ^= 2;
        let both = down_convert(&[&first[..], &flipped].concat().into(), Format::V0, Offset(0), 1000);
        assert!(matches!((both.count, both.next, both.stop), (1, Offset(1), Stop::Corrupt)), "{at}");
        let alone = down_convert(&flipped.into(), Format::V0, Offset(1), 1000);
        assert!(matches!((alone.count, alone.stop), (0, Stop::Corrupt)), "{at}");
    }
}

#[test]
fn the_append_time_of_a_batch_becomes_that_of_its_messages() {
    let batch = produced_batch(Some(stored(&[record(0, "a")], BatchOptions::default()).into()), 3).unwrap();
    let appended = batch.patched(Offset(9), LeaderEpoch(1), Some(NOW + 5)).concat();
    let converted = down_convert(&appended.into(), Format::V1, Offset(9), 1000);
    let expected = Record { timestamp: NOW + 5, ..record(9, "a") };
    assert_eq!(converted.messages, message(Format::V1, LOG_APPEND_TIME, &expected));
}
