//! What the cleaner reads from a disk: the records of batches, its checkpoint, and the names of segments.

use bytes::Bytes;
use norn_log::{CleanerCheckpoint, segment::SegmentName};
use norn_protocol::batch::{Batch, BatchHeader, KeyedRecord, scan_keys};

/// Any bytes are rejected, or read back as they were understood. A batch needs no valid CRC here, and the bits of that field select
/// the records that a rewrite keeps.
pub fn compaction(input: &[u8]) {
    if let Some(checkpoint) = CleanerCheckpoint::decode(input) {
        assert_eq!(CleanerCheckpoint::decode(&checkpoint.encode()), Some(checkpoint));
    }
    let text = String::from_utf8_lossy(input);
    if let Some(name) = SegmentName::parse(&text) {
        assert_eq!(name.file_name(".log"), text, "a segment has one name");
    }
    let Ok(header) = BatchHeader::parse(input) else { return };
    if let Some(bytes) = input.get(..header.total_len()) {
        rewrite(&Batch { header, bytes: Bytes::copy_from_slice(bytes) });
    }
}

fn rewrite(batch: &Batch) {
    let keeps = |record: &KeyedRecord| batch.header.crc >> (record.offset.0 % 32) & 1 == 1;
    let Ok(kept) = batch.retain(1, keeps) else { return };
    let mut expected = Vec::new();
    let mut found = Vec::new();
    scan_keys(batch, 1, |record| {
        if keeps(record) {
            expected.push(*record);
        }
    })
    .expect("it was rewritten");
    if let Some(kept) = kept {
        assert_eq!(BatchHeader::parse(&kept.bytes), Ok(kept.header));
        assert_eq!(kept.header.next_offset(), batch.header.next_offset(), "a batch keeps its offsets");
        scan_keys(&kept, 1, |record| found.push(*record)).expect("a rewritten batch is valid");
    }
    assert_eq!(found, expected, "a rewrite keeps the selected records");
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use norn_protocol::compression::Compression;
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    fn batches() -> impl Strategy<Value = Vec<u8>> {
        let field = || prop::option::of(prop::collection::vec(any::<u8>(), 0..9).prop_map(Bytes::from));
        let record = (field(), field()).prop_map(|(key, value)| Record { key, value, ..Record::default() });
        (prop::collection::vec(record, 1..6), 0..9_u8).prop_map(|(records, codec)| {
            let compression = Compression::from_code(codec).unwrap_or_default();
            build_batch(&records, BatchOptions { compression, ..BatchOptions::default() }).unwrap().to_vec()
        })
    }

    fn texts() -> impl Strategy<Value = Vec<u8>> {
        let checkpoint = "0\ncleaned 10 20\nreplicas 90 8 4\nremovable 3\npassed 5 1000\npassed 8 900\n";
        let name = "00000000000000000007-00000000000000000090.12.log";
        prop_oneof![Just(checkpoint.as_bytes().to_vec()), Just(name.as_bytes().to_vec())]
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_rejected_or_read_back(batch in nearly(batches()), text in nearly(texts())) {
            compaction(&batch);
            compaction(&text);
        }
    }
}
