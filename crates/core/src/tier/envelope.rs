//! The envelope of footers and manifests: a magic number and a version, big-endian fields, and then the length and the CRC-32C of
//! all that. The length comes last, so that a footer can be found from the end of its object.

use bytes::{Buf, BufMut, Bytes, TryGetError};
use norn_protocol::types::{LeaderEpoch, Offset};

use super::name::ObjectId;

const VERSION: u16 = 1;
/// The highest valid offset. A restored log continues at a stored offset, and its appends must not overflow.
const OFFSET_MAX: i64 = 1 << 62;

/// The reason why bytes are not a valid object of the expected kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("it is truncated")]
    Truncated,
    #[error("its checksum is wrong")]
    Checksum,
    #[error("it has format version {0}, which needs a later release")]
    Version(u16),
    #[error("it has an invalid {0}")]
    Invalid(&'static str),
}

impl From<TryGetError> for FormatError {
    fn from(_: TryGetError) -> Self {
        FormatError::Truncated
    }
}

pub(super) fn require(is_valid: bool, what: &'static str) -> Result<(), FormatError> {
    if is_valid { Ok(()) } else { Err(FormatError::Invalid(what)) }
}

pub(super) fn seal(magic: &[u8; 4], put_fields: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    seal_as(magic, VERSION, put_fields)
}

pub(super) fn seal_as(magic: &[u8; 4], version: u16, put_fields: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = magic.to_vec();
    out.put_u16(version);
    put_fields(&mut out);
    out.put_u32(out.len() as u32 + 8);
    out.put_u32(crc32c::crc32c(&out));
    out.into()
}

/// The fields within the bytes of [`seal`].
pub(super) fn open<'a>(magic: &[u8; 4], bytes: &'a [u8]) -> Result<&'a [u8], FormatError> {
    open_up_to(magic, VERSION, bytes).map(|(_, fields)| fields)
}

/// The version and the fields within the bytes of [`seal_as`].
pub(super) fn open_up_to<'a>(
    magic: &[u8; 4],
    newest: u16,
    bytes: &'a [u8],
) -> Result<(u16, &'a [u8]), FormatError> {
    let (covered, crc) = bytes.split_last_chunk::<4>().ok_or(FormatError::Truncated)?;
    let (content, len) = covered.split_last_chunk::<4>().ok_or(FormatError::Truncated)?;
    if crc32c::crc32c(covered) != u32::from_be_bytes(*crc) {
        return Err(FormatError::Checksum);
    }
    require(u32::from_be_bytes(*len) as usize == bytes.len(), "length")?;
    let mut fields = content.strip_prefix(magic).ok_or(FormatError::Invalid("magic"))?;
    match fields.try_get_u16()? {
        version if (VERSION..=newest).contains(&version) => Ok((version, fields)),
        other => Err(FormatError::Version(other)),
    }
}

pub(super) fn put_list<T>(
    out: &mut Vec<u8>,
    items: impl ExactSizeIterator<Item = T>,
    put: impl Fn(&mut Vec<u8>, T),
) {
    out.put_u32(items.len() as u32);
    for item in items {
        put(out, item);
    }
}

/// Reads a list. It grows only with the items that are present, whatever its count claims.
pub(super) fn get_list<T>(
    fields: &mut &[u8],
    mut get: impl FnMut(&mut &[u8]) -> Result<T, FormatError>,
) -> Result<Vec<T>, FormatError> {
    let mut items = vec![];
    for _ in 0..fields.try_get_u32()? {
        items.push(get(fields)?);
    }
    items.shrink_to_fit();
    Ok(items)
}

pub(super) fn put_text(out: &mut Vec<u8>, text: &str) {
    out.put_u32(text.len() as u32);
    out.put_slice(text.as_bytes());
}

pub(super) fn get_text(fields: &mut &[u8]) -> Result<String, FormatError> {
    let len = fields.try_get_u32()? as usize;
    let text = fields.split_off(..len).ok_or(FormatError::Truncated)?;
    String::from_utf8(text.to_vec()).map_err(|_| FormatError::Invalid("text"))
}

pub(super) fn get_offset(fields: &mut &[u8]) -> Result<Offset, FormatError> {
    let offset = fields.try_get_i64()?;
    require((0..=OFFSET_MAX).contains(&offset), "offset").map(|()| Offset(offset))
}

pub(super) fn put_id(out: &mut Vec<u8>, id: ObjectId) {
    out.put_u64(id.sequence);
    out.put_i32(id.epoch.0);
    out.put_u64(id.nonce);
}

pub(super) fn get_id(fields: &mut &[u8]) -> Result<ObjectId, FormatError> {
    let sequence = fields.try_get_u64()?;
    let epoch = LeaderEpoch(fields.try_get_i32()?);
    Ok(ObjectId { sequence, epoch, nonce: fields.try_get_u64()? })
}
