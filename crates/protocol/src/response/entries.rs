//! Encodes the main array of a response entry by entry. The structures of the `kafka-protocol` crate take several times the memory
//! of their encoding, so a long response never exists in that form.

use std::marker::PhantomData;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::Encodable;

use super::{EncodeError, SIZE_LEN, encode};
use crate::{ApiKey, wire::put_uvarint};

/// The buffers grow with the response from the minimum size to the maximum. A full buffer is never copied.
const PART_BYTES_MIN: usize = 512;
const PART_BYTES_MAX: usize = 256 << 10;

/// The encoded entries of one response, in a version that the crate encodes.
pub struct Entries<T> {
    key: ApiKey,
    version: i16,
    full_parts: Vec<Bytes>,
    last_part: BytesMut,
    count: u32,
    bytes: usize,
    /// The first error of the codec, which fails the whole response.
    error: Option<String>,
    entry: PhantomData<fn(T)>,
}

impl<T: Encodable + Default> Entries<T> {
    /// Creates an empty array.
    pub fn new(key: ApiKey, version: i16) -> Self {
        let full_parts = vec![];
        let last_part = BytesMut::new();
        Entries { key, version, full_parts, last_part, count: 0, bytes: 0, error: None, entry: PhantomData }
    }

    /// Returns the length of all entries.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends an entry, unless all entries would then exceed `bytes_max`. Returns whether there was space.
    pub fn push_within(&mut self, entry: &T, bytes_max: usize) -> bool {
        // Ignore a size error here, because the encoding below reports the same error.
        let len = entry.compute_size(self.version).unwrap_or(0);
        if self.bytes + len > bytes_max {
            return false;
        }
        if self.last_part.capacity() - self.last_part.len() < len {
            let next = BytesMut::with_capacity(len.max(self.bytes.clamp(PART_BYTES_MIN, PART_BYTES_MAX)));
            let full = std::mem::replace(&mut self.last_part, next);
            if !full.is_empty() {
                self.full_parts.push(full.freeze());
            }
        }
        if let Err(error) = entry.encode(&mut self.last_part, self.version) {
            self.error.get_or_insert_with(|| error.to_string());
        }
        self.count += 1;
        self.bytes += len;
        true
    }

    /// Returns the parts of the response, beginning with its size prefix. `envelope` has all other fields, and `with_entries`
    /// sets the array.
    pub fn finish<R: Encodable>(
        self,
        correlation: i32,
        envelope: R,
        with_entries: fn(R, Vec<T>) -> R,
    ) -> Result<Vec<Bytes>, EncodeError> {
        let Entries { key, version, .. } = self;
        let failed = |reason: String| EncodeError { key, version, reason };
        if let Some(reason) = self.error {
            return Err(failed(reason));
        }
        // Encode the response without entries and with one entry. The first byte that differs is the last byte
        // of the array's length.
        let envelope = with_entries(envelope, vec![]);
        let empty = encode(correlation, key, version, &envelope)?;
        let single = encode(correlation, key, version, &with_entries(envelope, vec![T::default()]))?;
        let last = (SIZE_LEN..empty.len()).find(|at| single.get(*at) != empty.get(*at));
        let end = last.ok_or_else(|| failed("this version lacks the array".to_owned()))? + 1;

        let mut head = BytesMut::from(&empty[..end]);
        if key.request_header_version(version) >= 2 {
            head.truncate(end - 1);
            put_uvarint(&mut head, self.count + 1);
        } else {
            head.truncate(end - 4);
            head.put_u32(self.count);
        }
        let tail = empty.slice(end..);
        let frame_len = head.len() + self.bytes + tail.len();
        let size = i32::try_from(frame_len - SIZE_LEN);
        let size = size.map_err(|_| failed("larger than a frame".to_owned()))?;
        head[..SIZE_LEN].copy_from_slice(&size.to_be_bytes());
        let parts = [head.freeze()].into_iter().chain(self.full_parts).chain([self.last_part.freeze(), tail]);
        Ok(parts.filter(|part| !part.is_empty()).collect())
    }
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::{MetadataResponse, metadata_response::MetadataResponseTopic};

    use super::*;
    use crate::client::topic_name;

    fn topic(name_len: usize) -> MetadataResponseTopic {
        MetadataResponseTopic::default().with_name(Some(topic_name(&"t".repeat(name_len))))
    }

    #[test]
    fn the_parts_are_the_bytes_of_the_whole_response() {
        for version in 0..=13 {
            for count in [0, 1, 126, 127, 1000] {
                let topics: Vec<_> = (0..count).map(topic).collect();
                let mut entries = Entries::new(ApiKey::Metadata, version);
                assert!(topics.iter().all(|topic| entries.push_within(topic, usize::MAX)));
                let parts = entries.finish(7, MetadataResponse::default(), MetadataResponse::with_topics);
                let whole =
                    encode(7, ApiKey::Metadata, version, &MetadataResponse::default().with_topics(topics));
                assert_eq!(parts.unwrap().concat(), whole.unwrap(), "{count} in version {version}");
            }
        }
    }

    #[test]
    fn an_entry_without_space_is_left_out_and_a_shorter_one_still_fits() {
        let mut entries = Entries::new(ApiKey::Metadata, 0);
        let fits = [100, 100, 10].map(|name_len| entries.push_within(&topic(name_len), 150));
        assert_eq!((fits, entries.bytes()), ([true, false, true], 108 + 18));
    }

    #[test]
    fn an_entry_that_cannot_be_encoded_fails_the_response() {
        let mut entries = Entries::new(ApiKey::Metadata, 1);
        entries.push_within(&topic(40_000), usize::MAX);
        assert!(entries.finish(1, MetadataResponse::default(), MetadataResponse::with_topics).is_err());
    }
}
