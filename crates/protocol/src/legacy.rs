//! The versions that clients before Kafka 0.11 use, and that the `kafka-protocol` crate lacks: Produce 0 to 2, Fetch
//! 0 to 3, ListOffsets 0 and OffsetCommit 1. Their bytes are translated to and from the crate's oldest version, so that
//! each API has one handler. Norn's own codecs, for Produce requests and Fetch responses, know these versions.
//!
//! [`crate::batch::message_set`] converts the records of these clients.

use bytes::{BufMut, Bytes, BytesMut};

use crate::ApiKey;
use crate::wire::{Reader, WireError};

/// Returns the version in which the crate decodes and encodes the messages of `version`.
pub(crate) const fn codec_version(key: ApiKey, version: i16) -> i16 {
    match (key, version) {
        (ApiKey::Produce, 0..=2) => 3,
        (ApiKey::Fetch, 0..=3) => 4,
        (ApiKey::ListOffsets, 0) => 1,
        (ApiKey::OffsetCommit, 1) => 2,
        _ => version,
    }
}

/// Translates the body of a request from an old `version` to its [`codec_version`].
pub(crate) fn request(key: ApiKey, version: i16, body: &Bytes) -> Result<Bytes, WireError> {
    let mut rewrite = Rewrite::new(body);
    match key {
        ApiKey::Produce => rewrite.out.put_i16(-1), // transactional_id: null
        ApiKey::Fetch => {
            rewrite.copy(4 + 4 + 4)?; // replica_id, max_wait_ms, min_bytes
            match version {
                ..=2 => rewrite.out.put_i32(i32::MAX), // max_bytes: no limit
                _ => rewrite.copy(4)?,
            }
            rewrite.out.put_i8(0); // isolation_level: read_uncommitted
        }
        ApiKey::ListOffsets => {
            rewrite.copy(4)?; // replica_id
            rewrite.partitions(|rewrite| {
                rewrite.copy(4 + 8)?; // partition_index, timestamp
                rewrite.skip(4) // max_num_offsets
            })?;
        }
        ApiKey::OffsetCommit => {
            rewrite.string()?; // group_id
            rewrite.copy(4)?; // generation_id
            rewrite.string()?; // member_id
            rewrite.out.put_i64(-1); // retention_time_ms: the broker's
            rewrite.partitions(|rewrite| {
                rewrite.copy(4 + 8)?; // partition_index, committed_offset
                rewrite.skip(8)?; // commit_timestamp
                rewrite.string() // committed_metadata
            })?;
        }
        _ => {}
    }
    rewrite.copy(rewrite.reader.remaining())?;
    Ok(rewrite.out.freeze())
}

/// Translates the body of a response from its [`codec_version`] to an old `version`.
pub(crate) fn response(key: ApiKey, version: i16, body: &Bytes) -> Result<Bytes, WireError> {
    let mut rewrite = Rewrite::new(body);
    match (key, version) {
        (ApiKey::Produce, 0 | 1) => {
            rewrite.partitions(|rewrite| {
                rewrite.copy(4 + 2 + 8)?; // index, error_code, base_offset
                rewrite.skip(8) // log_append_time_ms
            })?;
            if version == 1 {
                rewrite.copy(4)?; // throttle_time_ms
            }
        }
        (ApiKey::ListOffsets, _) => rewrite.partitions(|rewrite| {
            rewrite.copy(4 + 2)?; // partition_index, error_code
            rewrite.skip(8)?; // timestamp
            match rewrite.reader.i64()? {
                ..0 => rewrite.out.put_i32(0),
                offset => {
                    rewrite.out.put_i32(1);
                    rewrite.out.put_i64(offset);
                }
            }
            Ok(())
        })?,
        _ => return Ok(body.clone()),
    }
    Ok(rewrite.out.freeze())
}

/// Copies a message without tagged fields, field by field.
struct Rewrite<'a> {
    reader: Reader<'a>,
    out: BytesMut,
}

impl<'a> Rewrite<'a> {
    fn new(body: &'a Bytes) -> Self {
        Rewrite { reader: Reader::new(body), out: BytesMut::with_capacity(body.len() + 8) }
    }

    fn copy(&mut self, len: usize) -> Result<(), WireError> {
        self.out.put_slice(self.reader.take(len)?);
        Ok(())
    }

    fn skip(&mut self, len: usize) -> Result<(), WireError> {
        self.reader.take(len).map(drop)
    }

    fn string(&mut self) -> Result<(), WireError> {
        let len = self.reader.i16()?;
        self.out.put_i16(len);
        self.copy(len.max(0) as usize)
    }

    /// Copies the length of an array, and returns it.
    fn array(&mut self) -> Result<i32, WireError> {
        let len = self.reader.i32()?;
        self.out.put_i32(len);
        Ok(len)
    }

    /// Copies an array of topics, each with a name and an array of partitions, which `partition` translates.
    fn partitions(
        &mut self,
        partition: impl Fn(&mut Self) -> Result<(), WireError>,
    ) -> Result<(), WireError> {
        for _ in 0..self.array()? {
            self.string()?;
            for _ in 0..self.array()? {
                partition(self)?;
            }
        }
        Ok(())
    }
}
