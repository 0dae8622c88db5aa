//! Properties of record batches from producers, from disks, and from the group coordinator's partition.

use std::ops::ControlFlow;

use bytes::Bytes;
use norn_protocol::batch::{
    Batch, BatchIter, DECOMPRESSED_MAX, EndMarker, Recompression, decode_records, produced_batch,
    records_crc, scan_records, validate_records, verify_crc,
};
use norn_protocol::compression::Compression;
use norn_protocol::types::{LeaderEpoch, Offset};

/// The newest version of Produce.
const PRODUCE: i16 = 13;

/// The limit on decompressed bytes, since a fuzzer finds highly compressed batches.
const UNPACKED: u64 = 16 << 20;

/// Splitting batches loses no byte. An accepted batch keeps its records when it gets its offset, and contains as many
/// records as its header says. A scan and a full decoding give the same results.
pub fn record_batch(input: &[u8]) {
    let cut: Vec<&[u8]> = BatchIter::new(input).map_while(|batch| Some(batch.ok()?.1)).collect();
    let cut_len = cut.iter().map(|batch| batch.len()).sum::<usize>();
    assert_eq!(cut.concat(), input[..cut_len], "batches lie one after the other");
    for batch in cut {
        let _ = verify_crc(batch);
    }

    let bytes = Bytes::copy_from_slice(input);
    if let Ok(batches) = Batch::split_all(bytes.clone()) {
        batches.iter().for_each(check_records);
    }
    if let Ok(batch) = produced_batch(Some(bytes), PRODUCE) {
        assert!(batch.header.record_count > 0, "a producer's batch has records");
        assert!(!batch.header.is_control(), "a producer sends no control batch");
        if let Some(Ok(batch)) = validate_records(&batch, None, UNPACKED, |_| {}) {
            validated(&batch);
            recompressed(&batch);
        }
    }
}

/// A valid batch has the same records in another codec.
fn recompressed(batch: &Batch) {
    let compression = Compression::ALL[batch.header.crc as usize % Compression::ALL.len()];
    let target = Recompression { codec: compression.into(), len_max: usize::MAX };
    let Some(Ok(stored)) = validate_records(batch, Some(target), UNPACKED, |_| {}) else {
        panic!("a valid batch can be recompressed")
    };
    let crc = |batch| records_crc(0, batch, UNPACKED).expect("a valid batch decompresses");
    assert_eq!(crc(&stored), crc(batch), "recompression keeps the records");
}

/// A consumer can decode a validated batch completely.
fn validated(batch: &Batch) {
    assert_eq!(verify_crc(&batch.bytes), Ok(()), "the CRC is that of what the header says now");
    let mut latest = -1;
    let scanned = scan_records(&batch.header, &batch.bytes, UNPACKED, |record| {
        assert_eq!(record.offset_delta, record.index, "records are numbered from 0");
        latest = latest.max(record.timestamp);
        ControlFlow::Continue(())
    });
    assert!(scanned.is_ok(), "what was read once is read again");
    assert_eq!(batch.header.max_timestamp, latest, "the header tells the largest timestamp");
}

fn check_records(batch: &Batch) {
    assert_eq!(verify_crc(&batch.bytes), Ok(()), "an accepted batch has been checked");
    let moved = batch.patched(Offset(17), LeaderEpoch(3), None).concat();
    assert_eq!(moved.len(), batch.bytes.len(), "an offset costs no bytes");
    assert_eq!(verify_crc(&moved), Ok(()), "offset and epoch are not under the CRC");
    if let Some(marker) = EndMarker::of_batch(&batch.header, &batch.bytes) {
        let built = marker.batch(0);
        assert_eq!(
            EndMarker::of_batch(&built.header, &built.bytes),
            Some(marker),
            "a marker is written as it is read"
        );
    }

    let Ok(mut records) = decode_records(&batch.bytes) else { return };
    let mut scanned = Vec::new();
    let scan = scan_records(&batch.header, &batch.bytes, DECOMPRESSED_MAX, |record| {
        scanned.push((batch.header.base_offset.plus(i64::from(record.offset_delta)), record.has_key));
        ControlFlow::Continue(())
    });
    let decoded: Vec<_> = records.iter().map(|record| (record.offset, record.key.is_some())).collect();
    assert!(scan.is_ok() && scanned == decoded, "a scan shows what a decoder reads");
    assert_eq!(
        records.len() as i64,
        i64::from(batch.header.record_count),
        "as many records as the header says"
    );
    for (record, offset) in records.iter_mut().zip(17..) {
        record.offset = Offset(offset);
    }
    assert_eq!(decode_records(&moved).ok(), Some(records), "an offset changes nothing but the offset");
}

#[cfg(test)]
pub(crate) mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use norn_protocol::compression::Compression;
    use proptest::prelude::*;

    use super::record_batch;
    use crate::nearly::nearly;

    pub fn batches() -> impl Strategy<Value = Vec<u8>> {
        let codecs =
            [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];
        let values = prop::collection::vec(prop::collection::vec(any::<u8>(), 0..60), 1..8);
        let batch = (values, prop::sample::select(codecs.to_vec())).prop_map(|(values, compression)| {
            let record = |value: Vec<u8>| Record { value: Some(value.into()), ..Record::default() };
            let records: Vec<Record> = values.into_iter().map(record).collect();
            build_batch(&records, BatchOptions { compression, ..BatchOptions::default() }).unwrap().to_vec()
        });
        prop::collection::vec(batch, 1..3).prop_map(|batches| batches.concat())
    }

    /// Corrects the CRC of the first batch, so that the code behind that check is reached.
    pub fn with_crc(mut bytes: Vec<u8>) -> Vec<u8> {
        let len = bytes.get(8..12).map_or(0, |len| i32::from_be_bytes([len[0], len[1], len[2], len[3]]));
        let end = (12 + len.max(0) as usize).min(bytes.len());
        if end > 21 {
            let crc = crc(0x82f6_3b78, &bytes[21..end]);
            bytes[17..21].copy_from_slice(&crc.to_be_bytes());
        }
        bytes
    }

    /// Computes the CRC of this polynomial bit by bit, without the code under test.
    pub fn crc(polynomial: u32, bytes: &[u8]) -> u32 {
        let step = |crc: u32| if crc & 1 == 1 { (crc >> 1) ^ polynomial } else { crc >> 1 };
        !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), |crc, _| step(crc)))
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_batches_or_give_an_error(
            random in prop::collection::vec(any::<u8>(), 0..300),
            nearly_right in nearly(batches()),
        ) {
            record_batch(&random);
            record_batch(&nearly_right);
            record_batch(&with_crc(nearly_right));
        }
    }
}
