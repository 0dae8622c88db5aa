//! Replaces malformed UTF-8 in a request's strings by U+FFFD, as Java's decoder does in Kafka. The `kafka-protocol`
//! crate rejects such strings. This is only called for a body that the crate has rejected.

use bytes::{BufMut, Bytes, BytesMut};

use super::{Field, Kind};
use crate::ApiKey;
use crate::wire::{Reader, WireError, lossy, put_uvarint};

/// The most bytes by which replacements may extend a request: each replaces one byte by three. A client whose host
/// name or metadata has another encoding needs far less.
const GROWTH_MAX: usize = 1 << 20;

/// Returns the request with valid UTF-8 strings. Returns `None` if all are valid, or if replacements would exceed a limit. `body`
/// has passed [`super::check`].
pub(crate) fn with_utf8(key: ApiKey, version: i16, body: &Bytes) -> Option<Bytes> {
    let flexible = key.request_header_version(version) >= 2;
    let out = BytesMut::with_capacity(body.len());
    let mut rewrite = Rewrite { reader: Reader::new(body), body, version, flexible, out, grown: None };
    rewrite.structure(super::request(key)?).ok()?;
    rewrite.grown.map(|_| rewrite.out.freeze())
}

struct Rewrite<'a> {
    reader: Reader<'a>,
    body: &'a Bytes,
    version: i16,
    flexible: bool,
    out: BytesMut,
    /// Number of additional bytes; `None` until a string has been replaced.
    grown: Option<usize>,
}

impl Rewrite<'_> {
    fn structure(&mut self, fields: &'static [Field]) -> Result<(), WireError> {
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                self.value(field.kind)?;
            }
        }
        if self.flexible {
            self.tags(fields)?;
        }
        Ok(())
    }

    fn tags(&mut self, fields: &'static [Field]) -> Result<(), WireError> {
        let count = self.reader.uvarint()?;
        put_uvarint(&mut self.out, count);
        for _ in 0..count {
            let tag = self.reader.uvarint()?;
            let size = self.reader.uvarint()? as usize;
            put_uvarint(&mut self.out, tag);
            // The content is written to a buffer of its own first, since its size may change.
            let outer = std::mem::take(&mut self.out);
            let content = match fields.iter().find(|field| field.tag == Some(tag)) {
                None => self.copy(|reader| reader.take(size).map(drop)),
                Some(field) => self.value(field.kind),
            };
            let inner = std::mem::replace(&mut self.out, outer);
            content?;
            put_uvarint(&mut self.out, u32::try_from(inner.len()).map_err(|_| WireError::BadTag)?);
            self.out.put_slice(&inner);
        }
        Ok(())
    }

    fn value(&mut self, kind: Kind) -> Result<(), WireError> {
        let flexible = self.flexible;
        match kind {
            Kind::Fixed(len) => self.copy(|reader| reader.take(len).map(drop)),
            Kind::Str => self.string(),
            Kind::Bytes => self.copy(|reader| {
                let len = reader.long_len(flexible)?;
                reader.take(len.unwrap_or(0)).map(drop)
            }),
            Kind::List(element) => {
                for _ in 0..self.array()? {
                    self.value(*element)?;
                }
                Ok(())
            }
            Kind::Struct(fields) => self.structure(fields),
            Kind::Nullable(fields) => {
                let mut present = false;
                self.copy(|reader| {
                    present = reader.take(1)? == [1];
                    Ok(())
                })?;
                if present { self.structure(fields) } else { Ok(()) }
            }
            Kind::Structs(fields) => {
                for _ in 0..self.array()? {
                    self.structure(fields)?;
                }
                Ok(())
            }
        }
    }

    fn string(&mut self) -> Result<(), WireError> {
        let start = self.reader.position();
        let len = self.reader.string_len(self.flexible)?.unwrap_or(0);
        let bytes = self.reader.take(len)?;
        if std::str::from_utf8(bytes).is_ok() {
            self.out.put_slice(&self.body[start..self.reader.position()]);
            return Ok(());
        }

        let text = lossy(bytes)?;
        let grown = self.grown.unwrap_or(0) + text.len().saturating_sub(len);
        if grown > GROWTH_MAX {
            return Err(WireError::BadUtf8);
        }
        self.grown = Some(grown);
        match i16::try_from(text.len()) {
            Ok(len) if !self.flexible => self.out.put_i16(len),
            _ => put_uvarint(&mut self.out, text.len() as u32 + 1),
        }
        self.out.put_slice(text.as_bytes());
        Ok(())
    }

    fn array(&mut self) -> Result<usize, WireError> {
        let flexible = self.flexible;
        let mut len = 0;
        self.copy(|reader| {
            len = reader.long_len(flexible)?.unwrap_or(0);
            Ok(())
        })?;
        Ok(len)
    }

    /// Copies the bytes that `read` consumes.
    fn copy(&mut self, read: impl FnOnce(&mut Reader<'_>) -> Result<(), WireError>) -> Result<(), WireError> {
        let start = self.reader.position();
        read(&mut self.reader)?;
        self.out.put_slice(&self.body[start..self.reader.position()]);
        Ok(())
    }
}
