//! The frames of Norn's private API, which its own commands use on the client port. Their headers are those of Kafka's APIs without
//! tagged fields, and their bodies are JSON. ApiVersions does not list the key.

use bytes::{BufMut, Bytes, BytesMut};

use crate::request::{RequestError, RequestHead};
use crate::wire::{Reader, WireError};

/// The API key of Norn's own requests. It lies far above Kafka's keys, and those that its distributions add.
pub const KEY: i16 = 30_000;
const VERSION: i16 = 0;

/// A tagged field of an entry of DeleteTopics, with the name of a topic whose deletion is only to be validated. It makes the whole
/// request a dry run. The entry has neither a name nor an id, so a broker that does not know the field rejects it, and deletes nothing.
pub const VALIDATE_DELETION_TAG: i32 = 0x4E4F_5251;

/// Returns whether a request frame belongs to this API.
pub fn is_request(frame: &[u8]) -> bool {
    frame.starts_with(&KEY.to_be_bytes())
}

/// Decodes the header of a request frame of this API.
pub fn parse_request(frame: &Bytes) -> Result<RequestHead, RequestError> {
    let mut reader = Reader::new(frame);
    let key = reader.i16().map_err(RequestError::Header)?;
    let version = reader.i16().map_err(RequestError::Header)?;
    if (key, version) != (KEY, VERSION) {
        return Err(RequestError::UnknownApi { key, version });
    }
    let correlation = reader.i32().map_err(RequestError::Header)?;
    let client_id = reader.string(false).map_err(RequestError::Header)?;
    Ok(RequestHead { key, version, correlation, client_id, body: frame.slice(reader.position()..) })
}

/// Encodes a request with its size prefix, and without a client id.
pub fn encode_request(correlation: i32, body: &[u8]) -> Bytes {
    framed(&[&KEY.to_be_bytes(), &VERSION.to_be_bytes(), &correlation.to_be_bytes(), &[0xff, 0xff], body])
}

/// Encodes a response with its size prefix.
pub fn encode_response(correlation: i32, body: &[u8]) -> Bytes {
    framed(&[&correlation.to_be_bytes(), body])
}

/// Returns the correlation id and the body of a response frame.
pub fn parse_response(frame: &Bytes) -> Result<(i32, Bytes), WireError> {
    let mut reader = Reader::new(frame);
    let correlation = reader.i32()?;
    Ok((correlation, frame.slice(reader.position()..)))
}

fn framed(parts: &[&[u8]]) -> Bytes {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let mut frame = BytesMut::with_capacity(4 + len);
    frame.put_i32(
        i32::try_from(len).expect("the metadata size limit keeps a message far below the maximum frame size"),
    );
    for part in parts {
        frame.put_slice(part);
    }
    frame.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_read_back_and_a_truncated_header_is_an_error() {
        let request = encode_request(7, b"{}");
        assert_eq!(request[..], *b"\0\0\0\x0c\x75\x30\0\0\0\0\0\x07\xff\xff{}");
        let frame = request.slice(4..);
        let head = parse_request(&frame).unwrap();
        assert!(is_request(&frame));
        assert_eq!((head.correlation, &head.body[..]), (7, &b"{}"[..]));
        for len in 0..10 {
            assert!(parse_request(&frame.slice(..len)).is_err(), "{len}");
        }
        assert_eq!(parse_response(&encode_response(7, b"[]").slice(4..)), Ok((7, Bytes::from("[]"))));
    }

    #[test]
    fn another_version_is_unknown() {
        let frame = Bytes::from_static(b"\x75\x30\0\x01\0\0\0\x07\xff\xff{}");
        assert_eq!(parse_request(&frame), Err(RequestError::UnknownApi { key: KEY, version: 1 }));
    }
}
