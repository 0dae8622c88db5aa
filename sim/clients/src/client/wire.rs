//! Frames of requests and responses. `kafka-protocol` encodes their headers and bodies.

use bytes::{Buf, Bytes, BytesMut};
use kafka_protocol::messages::{GroupId, RequestHeader, ResponseHeader, TopicName};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};

use super::legacy;

/// The length of a frame's size, and of a correlation id.
const INT_LEN: usize = 4;
/// The maximum response size. As in a real client, a larger response closes the connection.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// The initial capacity of a frame buffer. Most frames are smaller.
const FRAME_BYTES: usize = 512;

/// Converts a string to the type that `kafka-protocol` uses.
pub fn text(text: &str) -> StrBytes {
    StrBytes::from_string(text.to_owned())
}

pub fn topic_name(name: &str) -> TopicName {
    text(name).into()
}

pub fn group_id(name: &str) -> GroupId {
    text(name).into()
}

/// Encodes a request with its size.
pub fn encode_request<R: Request>(
    correlation: i32,
    version: i16,
    client: &str,
    request: &R,
) -> Result<Bytes, String> {
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(text(client)));
    let mut frame = BytesMut::with_capacity(FRAME_BYTES);
    frame.resize(INT_LEN, 0);
    header.encode(&mut frame, R::header_version(version)).map_err(|error| error.to_string())?;

    let body_at = frame.len();
    request.encode(&mut frame, version.max(R::VERSIONS.min)).map_err(|error| error.to_string())?;
    if version < R::VERSIONS.min {
        let body = legacy::request(R::KEY, version, frame.split_off(body_at).freeze())?;
        frame.extend_from_slice(&body);
    }

    let size = (frame.len() - INT_LEN) as u32;
    frame[..INT_LEN].copy_from_slice(&size.to_be_bytes());
    Ok(frame.freeze())
}

/// Removes the first response from the received bytes, and returns it with its correlation id; `None` while it is incomplete.
pub fn next_frame(received: &mut BytesMut) -> Result<Option<(i32, Bytes)>, String> {
    let Some(size) = received.first_chunk().map(|size| u32::from_be_bytes(*size) as usize) else {
        return Ok(None);
    };
    if !(INT_LEN..=RESPONSE_BYTES_MAX).contains(&size) {
        return Err(format!("a response of {size} bytes"));
    }
    if received.len() < INT_LEN + size {
        received.reserve(INT_LEN + size - received.len());
        return Ok(None);
    }
    received.advance(INT_LEN);
    let correlation = (&received[..]).get_i32();
    Ok(Some((correlation, received.split_to(size).freeze())))
}

/// Decodes the response to a request of this version. Fails if the frame has trailing bytes.
pub fn decode_response<R: Request>(version: i16, mut frame: Bytes) -> Result<R::Response, String> {
    ResponseHeader::decode(&mut frame, R::Response::header_version(version))
        .map_err(|error| error.to_string())?;
    if version < R::VERSIONS.min {
        frame = legacy::response(R::KEY, version, frame)?;
    }
    let response =
        R::Response::decode(&mut frame, version.max(R::VERSIONS.min)).map_err(|error| error.to_string())?;
    match frame.len() {
        0 => Ok(response),
        left => Err(format!("{left} bytes follow the response")),
    }
}
