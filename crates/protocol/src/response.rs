//! Encodes responses: size, header and body in one buffer. The API's version determines the header's version.
//! ApiVersions always uses the oldest one, since its client does not yet know the broker (KIP-511).

mod entries;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::Encodable;
use thiserror::Error;

pub use self::entries::Entries;
use crate::{ApiKey, legacy};

const SIZE_LEN: usize = 4;

/// A message cannot be encoded in the requested version: a field is set that the version lacks, or a string is too
/// long. This is a bug of the caller, unless the message exceeds the limit of [`encode_within`].
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("cannot encode {key:?} version {version}: {reason}")]
pub struct EncodeError {
    /// The API.
    pub key: ApiKey,
    /// The version.
    pub version: i16,
    /// The codec's error.
    pub reason: String,
}

/// Encodes a response with its size prefix.
pub fn encode(
    correlation: i32,
    key: ApiKey,
    version: i16,
    body: &impl Encodable,
) -> Result<Bytes, EncodeError> {
    encode_within(correlation, key, version, body, usize::MAX)
}

/// Like [`encode`], but fails without reserving any memory if the body has more than `bytes_max`.
pub fn encode_within(
    correlation: i32,
    key: ApiKey,
    version: i16,
    body: &impl Encodable,
    bytes_max: usize,
) -> Result<Bytes, EncodeError> {
    let failed = |reason: String| EncodeError { key, version, reason };
    let codec_version = legacy::codec_version(key, version);
    let body_len = body.compute_size(codec_version).map_err(|error| failed(error.to_string()))?;
    if body_len > bytes_max {
        return Err(failed(format!(
            "it has {body_len} bytes, and the limit is {bytes_max}: request less at once"
        )));
    }

    let mut buf = start(correlation, key, version, body_len);
    let body_at = buf.len();
    body.encode(&mut buf, codec_version).map_err(|error| failed(error.to_string()))?;
    if codec_version != version {
        let old = legacy::response(key, version, &buf.split_off(body_at).freeze());
        buf.extend_from_slice(&old.map_err(|error| failed(error.to_string()))?);
    }

    let size = i32::try_from(buf.len() - SIZE_LEN).map_err(|_| failed("larger than a frame".to_owned()))?;
    buf[..SIZE_LEN].copy_from_slice(&size.to_be_bytes());
    Ok(buf.freeze())
}

/// Creates a buffer with capacity for a body, and writes an empty size and the response header.
fn start(correlation: i32, key: ApiKey, version: i16, body_len: usize) -> BytesMut {
    let mut buf = BytesMut::with_capacity(SIZE_LEN + 5 + body_len);
    buf.put_i32(0);
    buf.put_i32(correlation);
    if key.response_header_version(version) >= 1 {
        buf.put_u8(0); // no tagged fields
    }
    buf
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
    use kafka_protocol::messages::{
        ApiVersionsRequest, ApiVersionsResponse, MetadataRequest, MetadataResponse,
    };

    use super::*;
    use crate::client;

    #[test]
    fn a_response_is_read_back_by_the_client() {
        for version in 0..=13 {
            let topic = MetadataResponseTopic::default().with_name(Some(client::topic_name("t")));
            let body = MetadataResponse::default().with_topics(vec![topic]);
            let bytes = encode(5, ApiKey::Metadata, version, &body).unwrap();
            assert_eq!(bytes[..4], (bytes.len() as i32 - 4).to_be_bytes());
            let frame = bytes.slice(4..);
            let (correlation, read) = client::decode_response::<MetadataRequest>(version, frame).unwrap();
            assert_eq!((correlation, read.topics.len()), (5, 1), "{version}");
        }
    }

    #[test]
    fn api_versions_has_the_oldest_header_in_every_version() {
        for version in 0..=4 {
            let bytes = encode(1, ApiKey::ApiVersions, version, &ApiVersionsResponse::default()).unwrap();
            assert_eq!(bytes[8..10], [0, 0], "the error code follows the correlation id");
            client::decode_response::<ApiVersionsRequest>(version, bytes.slice(4..)).unwrap();
        }
    }

    #[test]
    fn a_body_beyond_the_limit_is_an_error() {
        let within =
            |bytes_max| encode_within(1, ApiKey::Metadata, 0, &MetadataResponse::default(), bytes_max);
        assert!(within(8).is_ok());
        assert!(within(7).unwrap_err().reason.contains("the limit is 7"));
    }

    #[test]
    fn a_field_that_the_version_lacks_is_an_error() {
        let topic = client::topic_name(&"x".repeat(40_000));
        let topic = MetadataResponseTopic::default().with_name(Some(topic));
        let body = MetadataResponse::default().with_topics(vec![topic]);
        let error = encode(1, ApiKey::Metadata, 1, &body).unwrap_err();
        assert_eq!((error.key, error.version), (ApiKey::Metadata, 1));
        assert!(error.reason.contains("too long"), "{error}");
        assert!(encode(1, ApiKey::Metadata, 14, &MetadataResponse::default()).is_err());
    }
}
