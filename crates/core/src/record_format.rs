//! Decodes and encodes the primitive types of the records in Kafka's internal topics.
//!
//! Every read is checked, since another program may have written the log. Lengths are compared to the remaining bytes
//! before anything is allocated.

use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use thiserror::Error;
use uuid::Uuid;

/// The reason why a key or value cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    #[error("{need} bytes are needed, but only {have} are left")]
    Truncated { need: usize, have: usize },
    #[error("invalid length {0}")]
    NegativeLength(i32),
    #[error("null in a field that is not nullable")]
    Null,
    #[error("an unsigned varint of more than five bytes")]
    BadVarint,
    #[error("a string that is not UTF-8")]
    NotUtf8,
    #[error("transaction state {0}, which is not valid in a log")]
    UnknownState(i8),
    #[error("batches of a share-partition that overlap, or have an unknown state")]
    InvalidShareState,
    #[error("version {version} of {format}, which this node does not know")]
    UnknownVersion { format: &'static str, version: i16 },
}

/// A cursor over the bytes of one key or value.
pub(crate) struct Reader {
    bytes: Bytes,
}

impl Reader {
    pub(crate) fn new(bytes: &[u8]) -> Reader {
        Reader { bytes: Bytes::copy_from_slice(bytes) }
    }

    fn take(&mut self, len: usize) -> Result<Bytes, RecordError> {
        if self.bytes.len() < len {
            return Err(RecordError::Truncated { need: len, have: self.bytes.len() });
        }
        Ok(self.bytes.split_to(len))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let taken = self.take(N)?;
        let mut array = [0; N];
        array.copy_from_slice(&taken);
        Ok(array)
    }

    pub(crate) fn i8(&mut self) -> Result<i8, RecordError> {
        Ok(i8::from_be_bytes(self.array()?))
    }

    pub(crate) fn i16(&mut self) -> Result<i16, RecordError> {
        Ok(i16::from_be_bytes(self.array()?))
    }

    pub(crate) fn i32(&mut self) -> Result<i32, RecordError> {
        Ok(i32::from_be_bytes(self.array()?))
    }

    pub(crate) fn i64(&mut self) -> Result<i64, RecordError> {
        Ok(i64::from_be_bytes(self.array()?))
    }

    pub(crate) fn uuid(&mut self) -> Result<Uuid, RecordError> {
        Ok(Uuid::from_bytes(self.array()?))
    }

    fn unsigned_varint(&mut self) -> Result<u32, RecordError> {
        let mut value = 0u32;
        for shift in [0, 7, 14, 21, 28] {
            let [byte] = self.array()?;
            value |= u32::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
        }
        Err(RecordError::BadVarint)
    }

    /// The length in front of a string: an i16, or in a flexible version an unsigned varint of length + 1.
    fn string_len(&mut self, flexible: bool) -> Result<Option<usize>, RecordError> {
        if flexible {
            return Ok(self.unsigned_varint()?.checked_sub(1).map(|len| len as usize));
        }
        match self.i16()? {
            -1 => Ok(None),
            len => usize::try_from(len).map(Some).map_err(|_| RecordError::NegativeLength(len.into())),
        }
    }

    /// The length in front of bytes or an array: an i32, or in a flexible version as for a string.
    fn long_len(&mut self, flexible: bool) -> Result<usize, RecordError> {
        if flexible {
            return self.unsigned_varint()?.checked_sub(1).map(|len| len as usize).ok_or(RecordError::Null);
        }
        let len = self.i32()?;
        usize::try_from(len).map_err(|_| RecordError::NegativeLength(len))
    }

    pub(crate) fn nullable_string(&mut self, flexible: bool) -> Result<Option<Arc<str>>, RecordError> {
        let Some(len) = self.string_len(flexible)? else { return Ok(None) };
        let bytes = self.take(len)?;
        let text = std::str::from_utf8(&bytes).map_err(|_| RecordError::NotUtf8)?;
        Ok(Some(Arc::from(text)))
    }

    pub(crate) fn string(&mut self, flexible: bool) -> Result<Arc<str>, RecordError> {
        self.nullable_string(flexible)?.ok_or(RecordError::Null)
    }

    pub(crate) fn bytes(&mut self, flexible: bool) -> Result<Bytes, RecordError> {
        let len = self.long_len(flexible)?;
        // Copied, so that a subscription does not keep the whole record in memory.
        Ok(Bytes::copy_from_slice(&self.take(len)?))
    }

    /// The number of elements of an array. Each needs at least one byte.
    pub(crate) fn array_len(&mut self, flexible: bool) -> Result<usize, RecordError> {
        self.nullable_array_len(flexible)?.ok_or(if flexible {
            RecordError::Null
        } else {
            RecordError::NegativeLength(-1)
        })
    }

    pub(crate) fn nullable_array_len(&mut self, flexible: bool) -> Result<Option<usize>, RecordError> {
        match self.long_len(flexible) {
            Ok(len) if len > self.bytes.len() => {
                Err(RecordError::Truncated { need: len, have: self.bytes.len() })
            }
            Ok(len) => Ok(Some(len)),
            Err(RecordError::Null | RecordError::NegativeLength(-1)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Skips the tagged fields that end each structure of a flexible version.
    pub(crate) fn skip_tags(&mut self, flexible: bool) -> Result<(), RecordError> {
        self.tagged_uuid(flexible, u32::MAX).map(|_| ())
    }

    /// The UUID with tag `wanted` among the tagged fields of a flexible version. The others are skipped.
    pub(crate) fn tagged_uuid(
        &mut self,
        flexible: bool,
        wanted: u32,
    ) -> Result<Option<[u8; 16]>, RecordError> {
        let mut found = None;
        self.tags(flexible, |tag, field| {
            if tag == wanted {
                found = Some(field.array()?);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Passes each tagged field of a flexible version to `read`.
    pub(crate) fn tags(
        &mut self,
        flexible: bool,
        mut read: impl FnMut(u32, &mut Reader) -> Result<(), RecordError>,
    ) -> Result<(), RecordError> {
        if flexible {
            for _ in 0..self.unsigned_varint()? {
                let tag = self.unsigned_varint()?;
                let len = self.unsigned_varint()? as usize;
                read(tag, &mut Reader { bytes: self.take(len)? })?;
            }
        }
        Ok(())
    }
}

/// Builds one key or value.
pub(crate) struct Writer {
    bytes: BytesMut,
}

impl Writer {
    pub(crate) fn new(version: i16) -> Writer {
        let mut writer = Writer { bytes: BytesMut::with_capacity(64) };
        writer.i16(version);
        writer
    }

    /// The bytes of a tagged field.
    pub(crate) fn field(write: impl FnOnce(&mut Writer)) -> Vec<u8> {
        let mut writer = Writer { bytes: BytesMut::new() };
        write(&mut writer);
        writer.bytes.into()
    }

    pub(crate) fn uuid(&mut self, value: Uuid) {
        self.bytes.put_slice(value.as_bytes());
    }

    pub(crate) fn i8(&mut self, value: i8) {
        self.bytes.put_i8(value);
    }

    pub(crate) fn i16(&mut self, value: i16) {
        self.bytes.put_i16(value);
    }

    pub(crate) fn i32(&mut self, value: i32) {
        self.bytes.put_i32(value);
    }

    pub(crate) fn i64(&mut self, value: i64) {
        self.bytes.put_i64(value);
    }

    /// Writes a string of at most `i16::MAX` bytes. The coordinator has checked its strings against `NAME_LEN_MAX`
    /// when they arrived.
    pub(crate) fn string(&mut self, value: &str) {
        let len = i16::try_from(value.len()).expect("names are bounded when a request is validated");
        self.i16(len);
        self.bytes.put_slice(value.as_bytes());
    }

    pub(crate) fn nullable_string(&mut self, value: Option<&str>) {
        match value {
            Some(value) => self.string(value),
            None => self.i16(-1),
        }
    }

    /// Writes a string of a flexible version, which begins with its length + 1 as an unsigned varint.
    pub(crate) fn compact_string(&mut self, value: &str) {
        self.compact_bytes(value.as_bytes());
    }

    pub(crate) fn compact_nullable_string(&mut self, value: Option<&str>) {
        match value {
            Some(value) => self.compact_string(value),
            None => self.unsigned_varint(0),
        }
    }

    pub(crate) fn compact_bytes(&mut self, value: &[u8]) {
        let len = u32::try_from(value.len()).expect("a frame is shorter than 2 GiB");
        self.unsigned_varint(len + 1);
        self.bytes.put_slice(value);
    }

    fn unsigned_varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.bytes.put_u8((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.put_u8(value as u8);
    }

    /// Ends a structure of a flexible version with one tagged field.
    pub(crate) fn tagged_uuid(&mut self, tag: u32, value: &[u8; 16]) {
        self.tags(&[(tag, value.to_vec())]);
    }

    /// Ends a structure of a flexible version with these fields, whose tags ascend.
    pub(crate) fn tags(&mut self, fields: &[(u32, Vec<u8>)]) {
        self.unsigned_varint(fields.len() as u32);
        for (tag, value) in fields {
            self.unsigned_varint(*tag);
            self.unsigned_varint(value.len() as u32);
            self.bytes.put_slice(value);
        }
    }

    /// Writes the number of elements of an array of a flexible version.
    pub(crate) fn compact_array_len(&mut self, len: Option<usize>) {
        self.unsigned_varint(len.map_or(0, |len| len as u32 + 1));
    }

    pub(crate) fn byte_array(&mut self, value: &[u8]) {
        let len = i32::try_from(value.len()).expect("a frame is shorter than 2 GiB");
        self.i32(len);
        self.bytes.put_slice(value);
    }

    pub(crate) fn finish(self) -> Bytes {
        self.bytes.freeze()
    }
}
