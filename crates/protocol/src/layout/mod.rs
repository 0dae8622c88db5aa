//! Checks a request's structure before the `kafka-protocol` crate decodes it. That crate reserves memory for an array
//! by its claimed length, which it limits only to one element for each remaining byte. So a request can claim a hundred
//! times its length, and a failed reservation aborts the process. No error handling can prevent that afterwards.
//!
//! `requests.rs` contains the structure of each request as a table. [`check`] parses a body by that table and
//! compares each length with the remaining bytes. A body that passes contains as many elements as it claims.
//!
//! Apart from these reservations the crate's decoders are safe: they check each read, nesting is limited by the
//! schema, and negative lengths are errors. They also check nulls and UTF-8 strings. For the strings that they reject
//! there is `utf8.rs`.
//!
//! `responses.rs` has the same for the responses that a node gets from the source of a mirror.

mod admin;
mod groups;
mod requests;
mod responses;
mod size;
mod transactions;
mod unsupported;
mod utf8;

use bytes::Bytes;

pub use self::size::{Excess, Size};
pub(crate) use self::utf8::with_utf8;
use crate::ApiKey;
use crate::wire::{Reader, WireError};

/// The most array elements and unknown tagged fields in a request. An element may be one byte encoded but takes a few
/// hundred bytes decoded, and again in the response. The limit bounds the memory for a frame of
/// `socket.request.max.bytes`, and is far above what any client requests.
pub const ELEMENTS_MAX: usize = 1 << 18;

/// The type of a field, as far as it determines the encoded length.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// A fixed number of bytes.
    Fixed(usize),
    /// A string: 16-bit length, or compact.
    Str,
    /// Bytes: 32-bit length, or compact.
    Bytes,
    /// An array of strings or numbers.
    List(&'static Kind),
    /// A structure, with tagged fields at its end in flexible versions.
    Struct(&'static [Field]),
    /// A byte that is 1 before a structure, and -1 for null.
    Nullable(&'static [Field]),
    /// An array of structures.
    Structs(&'static [Field]),
}

/// A field, with the versions that contain it.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// The field's type.
    pub kind: Kind,
    /// The first version with this field.
    pub from: i16,
    /// The last version with this field.
    pub to: i16,
    /// The tag, if it is a tagged field.
    pub tag: Option<u32>,
}

impl Field {
    /// Returns whether this version contains the field.
    pub fn is_in(&self, version: i16) -> bool {
        (self.from..=self.to).contains(&version)
    }
}

/// Returns the structure of an API's requests, for the APIs of [`crate::versions::TABLE`].
pub fn request(key: ApiKey) -> Option<&'static [Field]> {
    let mut all = [requests::TABLE, admin::TABLE, transactions::TABLE, groups::TABLE, unsupported::TABLE]
        .into_iter()
        .flatten();
    all.find(|(api, _)| *api == key).map(|(_, fields)| *fields)
}

/// Checks that `body` starts with a valid request of this API and version. Fails for an API without a layout, unless
/// the body is empty.
///
/// Trailing bytes are ignored, as in Kafka: from version 9 on, librdkafka appends three zero bytes when it requests
/// the metadata of all topics.
pub fn check(key: ApiKey, version: i16, body: &Bytes) -> Result<(), WireError> {
    measure(key, version, body).map(drop)
}

/// Like [`check`], and returns what the request contains.
pub fn measure(key: ApiKey, version: i16, body: &Bytes) -> Result<Size, WireError> {
    let size = Size { bytes: body.len(), ..Size::default() };
    let Some(fields) = request(key) else { return Reader::new(body).finish().map(|()| size) };
    let flexible = key.request_header_version(version) >= 2;
    let mut checker =
        Checker { reader: Reader::new(body), version, flexible, size, enclosing_bytes: 0, memory_left: None };
    checker.structure(fields).map(|()| checker.size)
}

/// Returns the structure of an API's responses, for the APIs that a mirror uses.
pub fn response(key: ApiKey) -> Option<&'static [Field]> {
    responses::TABLE.iter().find(|(api, _)| *api == key).map(|(_, fields)| *fields)
}

/// Checks that `body` is a valid response of this API and version, which takes at most [`RESPONSE_MEMORY_MAX`] once it is decoded.
/// Fails for an API without a layout, unless the body is empty.
pub fn check_response(key: ApiKey, version: i16, body: &Bytes) -> Result<(), WireError> {
    let Some(fields) = response(key) else { return Reader::new(body).finish() };
    let flexible = key.request_header_version(version) >= 2;
    let size = Size::default();
    let memory_left = Some(RESPONSE_MEMORY_MAX);
    let mut checker =
        Checker { reader: Reader::new(body), version, flexible, size, enclosing_bytes: 0, memory_left };
    checker.structure(fields)?;
    checker.reader.finish()
}

/// The most memory for a decoded response, beside its frame. That is the metadata of about 200,000 partitions.
pub const RESPONSE_MEMORY_MAX: usize = 64 << 20;
/// The estimated upper bounds on memory: for an average decoded field, and for a node of the map that holds unknown tagged
/// fields.
const FIELD_MEMORY: usize = 32;
const TAG_MEMORY: usize = 512;

/// The number of leading strings in a structure that may identify it, such as a transactional id and a group id.
const NAMING_STRINGS: usize = 2;

struct Checker<'a> {
    reader: Reader<'a>,
    version: i16,
    flexible: bool,
    size: Size,
    /// The length of the names of all structures around the current position.
    enclosing_bytes: usize,
    /// Bounds a response in place of [`ELEMENTS_MAX`]: the metadata of a large cluster has more elements, but most are numbers.
    memory_left: Option<usize>,
}

impl Checker<'_> {
    fn structure(&mut self, fields: &'static [Field]) -> Result<(), WireError> {
        let outer_bytes = self.enclosing_bytes;
        let mut strings = 0;
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                let start = self.reader.position();
                self.value(field.kind)?;
                if matches!(field.kind, Kind::Str) && strings < NAMING_STRINGS {
                    strings += 1;
                    self.enclosing_bytes += self.reader.position() - start;
                }
            }
        }
        self.enclosing_bytes = outer_bytes;
        if self.flexible {
            self.tags(fields)?;
        }
        Ok(())
    }

    fn tags(&mut self, fields: &'static [Field]) -> Result<(), WireError> {
        for _ in 0..self.reader.uvarint()? {
            self.count(1, TAG_MEMORY)?;
            self.size.entries += 1;
            let tag = self.reader.uvarint()?;
            let size = self.reader.uvarint()? as usize;
            match fields.iter().find(|field| field.tag == Some(tag)) {
                None => {
                    self.reader.take(size)?;
                }
                Some(field) => {
                    let end = self.reader.position().saturating_add(size);
                    if !field.is_in(self.version) {
                        return Err(WireError::BadTag);
                    }
                    self.value(field.kind)?;
                    if self.reader.position() != end {
                        return Err(WireError::BadTag);
                    }
                }
            }
        }
        Ok(())
    }

    fn value(&mut self, kind: Kind) -> Result<(), WireError> {
        match kind {
            Kind::Fixed(len) => self.reader.take(len).map(drop),
            Kind::Str => {
                let len = self.reader.string_len(self.flexible)?;
                self.reader.take(len.unwrap_or(0)).map(drop)
            }
            Kind::Bytes => {
                let len = self.reader.long_len(self.flexible)?.unwrap_or(0);
                self.reader.take(len)?;
                self.size.opaque_bytes += len;
                Ok(())
            }
            Kind::List(element) => {
                for _ in 0..self.array(*element)? {
                    self.value(*element)?;
                }
                Ok(())
            }
            Kind::Struct(fields) => self.structure(fields),
            Kind::Nullable(fields) => match self.reader.take(1)? {
                [1] => self.structure(fields),
                // The crate reads every other value as null.
                _ => Ok(()),
            },
            Kind::Structs(fields) => {
                for _ in 0..self.array(Kind::Struct(fields))? {
                    self.structure(fields)?;
                }
                Ok(())
            }
        }
    }

    /// Reads the length of an array. Each element takes at least one byte.
    fn array(&mut self, element: Kind) -> Result<usize, WireError> {
        let len = self.reader.long_len(self.flexible)?.unwrap_or(0);
        if len > self.reader.remaining() {
            return Err(WireError::Truncated);
        }
        let memory = match element {
            Kind::Fixed(len) => len,
            Kind::Struct(fields) => (fields.len() + 1) * FIELD_MEMORY,
            _ => FIELD_MEMORY,
        };
        self.count(len, memory)?;
        self.size.add(element, len, self.enclosing_bytes);
        Ok(len)
    }

    fn count(&mut self, elements: usize, memory_each: usize) -> Result<(), WireError> {
        if let Some(left) = &mut self.memory_left {
            *left =
                left.checked_sub(elements.saturating_mul(memory_each)).ok_or(WireError::TooManyElements)?;
            return Ok(());
        }
        self.size.elements += elements;
        if self.size.elements > ELEMENTS_MAX {
            return Err(WireError::TooManyElements);
        }
        Ok(())
    }
}
