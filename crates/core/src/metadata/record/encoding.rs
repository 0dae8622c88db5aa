//! The binary form of records: kind, version and length of each, and tagged fields (protobuf's wire format).
//!
//! A node rejects an unknown kind, version or field, and names it in the error. Skipping any of them would let its image differ
//! from the others'. One record has one encoding, so equal states have equal bytes.

use bytes::Bytes;
use prost::Message;
use prost::encoding::{decode_varint, encode_varint, encoded_len_varint};

use super::Record;
use super::fields::{self, Invalid};

/// The format of entries of the metadata log. Format 1 held commands, which were validated when they were applied.
const FORMAT: u16 = 2;

/// Records that take effect together: one entry of the metadata log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batch {
    pub records: Vec<Record>,
}

/// The reason why bytes cannot be decoded as records. If they are committed, the node halts with this message.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RecordError {
    #[error(
        "metadata of format {found}: this build reads format {FORMAT} only. Norn 0.1 wrote format 1: \
         start `norn serve` once as a single node, which migrates such a data directory, or keep using \
         the build that wrote it"
    )]
    EarlierFormat { found: u16 },
    #[error("metadata of format {found}, this node reads formats up to {FORMAT}: upgrade it")]
    LaterFormat { found: u16 },
    #[error("metadata record of unknown kind {kind}: upgrade this node")]
    UnknownKind { kind: u32 },
    #[error("{kind} of version {version}, this node reads versions up to {known}: upgrade it")]
    UnknownVersion { kind: &'static str, version: u32, known: u32 },
    #[error("{kind} has fields that this node does not know: upgrade it")]
    UnknownFields { kind: &'static str },
    #[error("{kind} cannot be read: {reason}")]
    Malformed { kind: &'static str, reason: String },
}

impl Batch {
    /// Encodes the format number, and then the records.
    pub fn encode(&self) -> Bytes {
        let mut out = Batch::begin();
        for record in &self.records {
            put_record(record, &mut out);
        }
        out.into()
    }

    /// The header of an encoded batch, to which records are then appended one by one.
    pub(crate) fn begin() -> Vec<u8> {
        FORMAT.to_be_bytes().to_vec()
    }

    /// Reads what [`Batch::encode`] wrote, here or on another node.
    pub fn decode(bytes: &[u8]) -> Result<Batch, RecordError> {
        Ok(Batch { records: records(bytes)? })
    }
}

/// The records behind a format number.
pub(in crate::metadata) fn records(bytes: &[u8]) -> Result<Vec<Record>, RecordError> {
    let Some((format, mut input)) = bytes.split_first_chunk() else {
        return Err(RecordError::Malformed { kind: "a batch", reason: "it has no format number".to_owned() });
    };
    match u16::from_be_bytes(*format) {
        FORMAT => {}
        found @ ..FORMAT => return Err(RecordError::EarlierFormat { found }),
        found => return Err(RecordError::LaterFormat { found }),
    }
    let mut records = vec![];
    while !input.is_empty() {
        records.push(take_record(&mut input)?);
    }
    Ok(records)
}

/// Appends a record to what [`Batch::begin`] began.
pub(crate) fn put_record(record: &Record, out: &mut Vec<u8>) {
    fields::put(record, out);
}

/// Appends kind, version, length and fields.
pub(super) fn put_fields(kind: u32, version: u32, fields: &impl Message, out: &mut Vec<u8>) {
    encode_varint(kind.into(), out);
    encode_varint(version.into(), out);
    encode_varint(fields.encoded_len() as u64, out);
    fields.encode_raw(out);
}

fn take_record(input: &mut &[u8]) -> Result<Record, RecordError> {
    let malformed = |reason: String| RecordError::Malformed { kind: "a record's header", reason };
    let mut number = || {
        let before = input.len();
        let number = decode_varint(input).map_err(|error| malformed(error.to_string()))?;
        if before - input.len() != encoded_len_varint(number) {
            return Err(malformed(format!("{number} is not encoded in its shortest form")));
        }
        u32::try_from(number).map_err(|_| malformed(format!("{number} is out of bounds")))
    };
    let kind = number()?;
    let version = number()?;
    let len = number()?;
    let Some((body, rest)) = input.split_at_checked(len as usize) else {
        return Err(malformed(format!("{} bytes are missing", len as usize - input.len())));
    };
    *input = rest;
    fields::take(kind, version, body)
}

/// The fields of a record of a version that this build knows, and no others.
pub(super) fn take_fields<F, T>(
    kind: &'static str,
    version: u32,
    known: u32,
    body: &[u8],
) -> Result<T, RecordError>
where
    F: Message + Default + TryInto<T, Error = Invalid>,
{
    if !(1..=known).contains(&version) {
        return Err(RecordError::UnknownVersion { kind, version, known });
    }
    let fields =
        F::decode(body).map_err(|error| RecordError::Malformed { kind, reason: error.to_string() })?;
    // If encoding the fields again gives other bytes, this build has not understood all of them.
    if fields.encode_to_vec() != body {
        return Err(RecordError::UnknownFields { kind });
    }
    fields.try_into().map_err(|Invalid(reason)| RecordError::Malformed { kind, reason })
}
