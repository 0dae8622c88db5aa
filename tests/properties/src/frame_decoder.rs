//! Properties of frames and request headers from a socket.

use bytes::{Buf, BufMut, Bytes};
use norn_protocol::messages::{FetchRequest, ListOffsetsRequest, OffsetCommitRequest};
use norn_protocol::{ApiKey, batch::produced_batch, frame::FrameReader, request::RequestHead};

/// `socket.request.max.bytes` for the property: more than the input can contain, less than it can claim.
const FRAME_MAX: usize = 1 << 20;

/// The division of a stream into reads does not influence its frames, and each frame is a request or an error. The
/// first byte of `input` determines the size of the reads.
pub fn frame_decoder(input: &[u8]) {
    let Some((cut, stream)) = input.split_first() else { return };
    let whole = frames(stream, usize::MAX);
    assert_eq!(whole, frames(stream, 1 + usize::from(*cut)), "reads of {cut} bytes change what was sent");
    let mut rest = stream;
    for frame in &whole {
        assert_eq!(rest.get_i32() as usize, frame.len(), "a frame has the length that was sent");
        assert_eq!(&rest[..frame.len()], frame, "a frame has the bytes that were sent");
        rest = &rest[frame.len()..];
    }
    whole.into_iter().for_each(request);
}

/// The frames of `stream` up to its end or the first error, with reads of at most `most` bytes.
fn frames(mut stream: &[u8], most: usize) -> Vec<Bytes> {
    let mut reader = FrameReader::new(FRAME_MAX);
    let mut found = vec![];
    loop {
        match reader.next() {
            Ok(Some(frame)) => found.push(frame),
            Ok(None) if stream.is_empty() => return found,
            Ok(None) => {
                let buf = reader.buf();
                let room = buf.capacity() - buf.len();
                assert!(room > 0, "a read without room would look like the end of the stream");
                let (now, later) = stream.split_at(room.min(most).min(stream.len()));
                buf.put_slice(now);
                stream = later;
            }
            Err(_) => return found,
        }
    }
}

/// Decodes a frame like a broker, before the API's handler.
fn request(frame: Bytes) {
    let Ok(head) = RequestHead::parse(frame) else { return };
    let known = head.api().is_ok();
    // The old versions of these APIs are translated before they are decoded.
    match ApiKey::try_from(head.key) {
        Ok(ApiKey::Fetch) => drop(head.decode_body::<FetchRequest>()),
        Ok(ApiKey::ListOffsets) => drop(head.decode_body::<ListOffsetsRequest>()),
        Ok(ApiKey::OffsetCommit) => drop(head.decode_body::<OffsetCommitRequest>()),
        _ => {}
    }
    if known && head.key == ApiKey::Produce as i16 {
        let Ok(request) = head.decode_produce() else { return };
        for partition in request.topics.into_iter().flat_map(|topic| topic.partitions) {
            // Most frames give an error, but none may panic.
            let _ = produced_batch(partition.records, head.version);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::frame_decoder;
    use crate::nearly::nearly;

    /// A byte for the size of the reads, then frames with request headers.
    fn stream() -> impl Strategy<Value = Vec<u8>> {
        let body = prop::collection::vec(any::<u8>(), 0..200);
        let frame = (0..75_i16, 0..14_i16, body).prop_map(|(key, version, body)| {
            let header =
                [&key.to_be_bytes()[..], &version.to_be_bytes(), &7_i32.to_be_bytes(), &[0, 1, b'c', 0]]
                    .concat();
            let len = (header.len() + body.len()) as i32;
            [&len.to_be_bytes()[..], &header, &body].concat()
        });
        (any::<u8>(), prop::collection::vec(frame, 0..6))
            .prop_map(|(cut, frames)| [vec![cut], frames.concat()].concat())
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_stream_is_decoded_or_gives_an_error(
            random in prop::collection::vec(any::<u8>(), 0..400),
            nearly_right in nearly(stream()),
        ) {
            frame_decoder(&random);
            frame_decoder(&nearly_right);
        }
    }
}
