//! The fields of format 1: without tags or padding, lengths and counts as `u32`, big-endian unless stated.

use uuid::Uuid;

use super::Corrupt;

const TRUNCATED: Corrupt = Corrupt("it ends in the middle of a field");

/// The bytes that are not read yet.
pub(super) struct Reader<'a>(pub &'a [u8]);

impl<'a> Reader<'a> {
    /// The fields of a value that has a version before it and a CRC after it.
    pub fn sealed(bytes: &'a [u8], version: u16) -> Result<Reader<'a>, Corrupt> {
        let (body, _crc) = bytes.split_last_chunk::<4>().ok_or(TRUNCATED)?;
        let mut reader = Reader(body);
        reader.version(version)?;
        Ok(reader)
    }

    pub fn version(&mut self, expected: u16) -> Result<(), Corrupt> {
        if self.u16()? == expected {
            Ok(())
        } else {
            Err(Corrupt("it has a version that format 1 did not have"))
        }
    }

    /// Fails if bytes are left.
    pub fn end(&self) -> Result<(), Corrupt> {
        if self.0.is_empty() { Ok(()) } else { Err(Corrupt("it has trailing bytes")) }
    }

    pub fn bytes(&mut self, len: usize) -> Result<&'a [u8], Corrupt> {
        let (head, rest) = self.0.split_at_checked(len).ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(head)
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(TRUNCATED)?;
        self.0 = rest;
        Ok(*head)
    }

    pub fn u8(&mut self) -> Result<u8, Corrupt> {
        self.array().map(u8::from_be_bytes)
    }

    pub fn u16(&mut self) -> Result<u16, Corrupt> {
        self.array().map(u16::from_be_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Corrupt> {
        self.array().map(u64::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, Corrupt> {
        self.array().map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, Corrupt> {
        self.array().map(i64::from_be_bytes)
    }

    pub fn uuid(&mut self) -> Result<Uuid, Corrupt> {
        self.array().map(Uuid::from_bytes)
    }

    pub fn bool(&mut self) -> Result<bool, Corrupt> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Corrupt("a boolean is neither 0 nor 1")),
        }
    }

    pub fn text(&mut self, len: usize) -> Result<String, Corrupt> {
        let text =
            std::str::from_utf8(self.bytes(len)?).map_err(|_| Corrupt("a string is not valid UTF-8"))?;
        Ok(text.to_owned())
    }

    pub fn string(&mut self) -> Result<String, Corrupt> {
        let len = u32::from_be_bytes(self.array()?);
        self.text(len as usize)
    }

    pub fn option<T>(
        &mut self,
        value: impl FnOnce(&mut Self) -> Result<T, Corrupt>,
    ) -> Result<Option<T>, Corrupt> {
        if self.bool()? { value(self).map(Some) } else { Ok(None) }
    }

    /// Reads a count and that number of items. Each item takes at least one byte, so the input size bounds the allocation.
    pub fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, Corrupt>,
    ) -> Result<Vec<T>, Corrupt> {
        let count = u32::from_be_bytes(self.array()?);
        (0..count).map(|_| item(self)).collect()
    }
}
