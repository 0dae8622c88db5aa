//! What the source of a mirror sends: responses, and the batches in them.

use bytes::Bytes;
use norn_core::metadata::TOPIC_CONFIGS;
use norn_core::mirror::translation::SourceSettings;
use norn_core::mirror::{Fetched, MARKER_PRODUCER, Position, convert};
use norn_protocol::batch::{Batch, BatchError, BatchHeader, verify_crc};
use norn_protocol::client::decode_checked;
use norn_protocol::messages as m;
use norn_protocol::types::{LeaderEpoch, Offset, ProducerId};

const CRC: std::ops::Range<usize> = 17..21;

/// The first byte is a version, and a mirror's end. The others are rejected or decoded as each response. As batches they are rejected,
/// or become valid ones that continue the mirror's log.
pub fn mirror_source(input: &[u8]) {
    let Some((first, rest)) = input.split_first() else { return };
    let version = i16::from(first % 16);
    let frame = Bytes::copy_from_slice(rest);
    drop(decode_checked::<m::FetchRequest>(version, frame.clone()));
    drop(decode_checked::<m::ListOffsetsRequest>(version, frame.clone()));
    drop(decode_checked::<m::MetadataRequest>(version, frame.clone()));
    drop(decode_checked::<m::OffsetFetchRequest>(version, frame.clone()));
    drop(decode_checked::<m::FindCoordinatorRequest>(version, frame.clone()));
    drop(decode_checked::<m::DescribeGroupsRequest>(version, frame.clone()));
    drop(decode_checked::<m::ListGroupsRequest>(version, frame.clone()));
    drop(decode_checked::<m::SaslHandshakeRequest>(version, frame.clone()));
    drop(decode_checked::<m::ApiVersionsRequest>(version, frame.clone()));
    drop(decode_checked::<m::OffsetForLeaderEpochRequest>(version, frame.clone()));
    drop(decode_checked::<m::DescribeAclsRequest>(version, frame.clone()));
    drop(decode_checked::<m::DescribeConfigsRequest>(version, frame.clone()));
    drop(decode_checked::<m::SaslAuthenticateRequest>(version, frame.clone()));
    drop(decode_checked::<m::DescribeClientQuotasRequest>(version, frame.clone()));
    drop(decode_checked::<m::DescribeUserScramCredentialsRequest>(version, frame.clone()));
    drop(decode_checked::<m::DescribeClusterRequest>(version, frame.clone()));
    drop(decode_checked::<m::ConsumerGroupDescribeRequest>(version, frame.clone()));
    drop(decode_checked::<m::DescribeShareGroupOffsetsRequest>(version, frame.clone()));

    translate_as_each_setting(&String::from_utf8_lossy(rest));

    let mut end = Offset(version.into());
    let fetched = Fetched {
        records: with_crcs(rest.to_vec()),
        aborted: vec![(ProducerId(1), Offset(2))],
        last_stable: Offset(i64::MAX),
        leader_epoch: LeaderEpoch(9),
    };
    let Ok(converted) = convert(Position { end, epoch: LeaderEpoch::NONE }, &fetched) else { return };
    for run in converted.runs {
        assert_eq!(run.first, end);
        for Batch { header, .. } in Batch::split_all(run.bytes).expect("converted batches are valid") {
            assert_eq!(std::mem::replace(&mut end, header.next_offset()), header.base_offset);
            assert_eq!(
                header.producer_id,
                if header.is_control() { MARKER_PRODUCER } else { ProducerId::NONE }
            );
        }
    }
    assert_eq!(converted.next.end, end);
}

/// The translation itself asserts that its values are valid.
fn translate_as_each_setting(value: &str) {
    let names = TOPIC_CONFIGS.defs.iter().map(|def| def.name).chain(["message.format.version"]);
    assert!(SourceSettings::translate(3, names.map(|name| (name, value, true))).is_some());
}

/// A source can give any bytes the right CRC, which a fuzzer cannot.
fn with_crcs(mut batches: Vec<u8>) -> Bytes {
    let mut at = 0;
    while let Ok(header) = BatchHeader::parse(batches.get(at..).unwrap_or_default()) {
        if let Err(BatchError::CrcMismatch { actual, .. }) = verify_crc(&batches[at..]) {
            batches[at..][CRC].copy_from_slice(&actual.to_be_bytes());
        }
        at += header.total_len();
    }
    batches.into()
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use norn_protocol::compression::Compression;
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    fn batches() -> impl Strategy<Value = Vec<u8>> {
        (0..3_u8, 0..9_u8, any::<bool>()).prop_map(|(end, codec, transactional)| {
            let compression = Compression::from_code(codec).unwrap_or_default();
            let producer_id = ProducerId(1);
            let options = BatchOptions { compression, producer_id, transactional, ..BatchOptions::default() };
            let records = vec![Record::default(); 3];
            let batch =
                |base| build_batch(&records, BatchOptions { base_offset: Offset(base), ..options }).unwrap();
            [Bytes::from(vec![end]), batch(0), batch(3), batch(20)].concat()
        })
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_rejected_or_continue_the_log(batches in nearly(batches()), lengths in nearly(prop::collection::vec(0..3_u8, 0..60))) {
            mirror_source(&batches);
            mirror_source(&lengths);
        }
    }
}
