//! Properties of the conversions between message sets (formats v0 and v1) and record batches.

use bytes::Bytes;
use norn_protocol::batch::message_set::{
    Format, Stop, down_convert, down_convert_memory, up_convert, up_convert_memory,
};
use norn_protocol::batch::{
    BatchHeader, CLIENT_BUFFER_MAX, decode_records, produced_batch, validate_records,
};

/// The limit on converted bytes, since a fuzzer finds highly compressed messages.
const BYTES_MAX: usize = 1 << 20;
const NOW: i64 = 1_700_000_000_000;

/// Takes the bytes for a producer's message set, and for stored batches. A converted set is a valid batch, which keeps
/// its records on the way to a consumer. What a consumer gets is a valid set.
pub fn message_set(input: &[u8]) {
    let input = Bytes::copy_from_slice(input);
    let _ = (up_convert_memory(&input), down_convert_memory(&input));
    if let Ok(batch) = up_convert(&input, NOW, BYTES_MAX, None) {
        assert_eq!(produced_batch(Some(batch.bytes.clone()), 2).as_ref(), Ok(&batch), "the header is valid");
        let validated = validate_records(&batch, None, CLIENT_BUFFER_MAX, |_| {});
        assert_eq!(validated, Some(Ok(batch.clone())), "the records are valid, and match the header");
        let fetched = down_convert(&batch.bytes, Format::V1, batch.header.base_offset, BYTES_MAX);
        assert!(matches!(fetched.stop, Stop::End | Stop::Full { .. }), "{:?}", fetched.stop);
        if let Stop::End = fetched.stop {
            let again = up_convert(&fetched.messages.into(), 0, 2 * BYTES_MAX, None)
                .expect("a consumer gets a valid set");
            assert_eq!(
                decode_records(&again.bytes).ok(),
                decode_records(&batch.bytes).ok(),
                "no record changes"
            );
        }
    }

    let Ok(header) = BatchHeader::parse(&input) else { return };
    let fetched = down_convert(&input, Format::V0, header.base_offset, BYTES_MAX);
    assert!(fetched.messages.len() <= BYTES_MAX, "the limit holds");
    let again = up_convert(&fetched.messages.into(), NOW, 2 * BYTES_MAX, None);
    assert_eq!(
        again.map_or(0, |batch| batch.header.record_count as u64),
        fetched.count,
        "all messages are valid"
    );
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use norn_protocol::batch::message_set::{Format, down_convert};
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use norn_protocol::compression::{Compression, compress};
    use norn_protocol::types::Offset;
    use proptest::prelude::*;

    use super::message_set;
    use crate::nearly::nearly;
    use crate::record_batch::tests::{batches, crc, with_crc};

    /// The messages of these values.
    fn messages(values: Vec<Vec<u8>>, format: Format) -> Vec<u8> {
        let record = |value: Vec<u8>| Record { value: Some(value.into()), ..Record::default() };
        let records: Vec<Record> = values.into_iter().map(record).collect();
        let batch: Bytes = build_batch(&records, BatchOptions::default()).unwrap();
        down_convert(&batch, format, Offset::ZERO, usize::MAX).messages
    }

    /// A wrapper with a correct CRC, so that the code behind that check is reached.
    fn wrapper(inner: &[u8], codec: Compression) -> Vec<u8> {
        let mut message = messages(vec![compress(codec, inner).unwrap().to_vec()], Format::V0);
        message[17] = codec.code();
        let crc = crc(0xedb8_8320, &message[16..]);
        message[12..16].copy_from_slice(&crc.to_be_bytes());
        message
    }

    fn sets() -> impl Strategy<Value = Vec<u8>> {
        let values = prop::collection::vec(prop::collection::vec(any::<u8>(), 0..60), 1..8);
        let format = prop::sample::select(vec![Format::V0, Format::V1]);
        (values, format).prop_map(|(values, format)| messages(values, format))
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_converted_or_give_an_error(
            random in prop::collection::vec(any::<u8>(), 0..300),
            nearly_a_set in nearly(sets()),
            codec in prop::sample::select(Compression::ALL.to_vec()),
            nearly_batches in nearly(batches()),
        ) {
            message_set(&random);
            message_set(&nearly_a_set);
            message_set(&wrapper(&nearly_a_set, codec));
            message_set(&with_crc(nearly_batches));
        }
    }
}
