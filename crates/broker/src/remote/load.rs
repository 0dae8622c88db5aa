//! One request to the store, and the checks of its answer. Nothing unchecked enters the cache.

use std::{ops::Range, sync::Arc};

use bytes::Bytes;
use norn_core::{
    producer::Aborted,
    tier::{Chunk, Footer, FormatError, Manifest, ObjectEntry, MANIFEST_BYTES_MAX},
};
use norn_env::{
    clock::Instant,
    objects::{ObjectStore, StoreError},
    task,
};
use norn_protocol::types::Offset;

use super::{memory::Charge, table::Key};

/// From this size on, a thread for blocking work checks an answer.
const CHECKED_HERE_MAX: usize = 64 << 10;
/// The memory of an entry beside its content, and that of each aborted transaction.
const ENTRY_BYTES: u64 = 512;
const TRANSACTION_BYTES: u64 = 32;
/// A slice keeps its whole chunk in memory, so a part below this fraction of it is copied.
const SLICED_FRACTION_MIN: usize = 8;

/// An object with records, without its batches.
pub(super) struct Object {
    pub name: String,
    /// The offset after its last one.
    pub next: Offset,
    pub footer: Footer,
}

/// A verified chunk.
pub(crate) struct Records {
    pub chunk: Chunk,
    pub batches: Bytes,
    /// The aborted transactions that overlap the chunk. They are evicted with it, so no reader gets one without the other.
    pub aborted: Aborted,
}

impl Records {
    /// Some of the batches, for a response.
    pub fn part(&self, range: Range<usize>) -> Bytes {
        if range.len() * SLICED_FRACTION_MIN < self.batches.len() {
            Bytes::copy_from_slice(&self.batches[range])
        } else {
            self.batches.slice(range)
        }
    }
}

#[derive(Clone)]
pub(super) enum Value {
    Manifest(Arc<Manifest>),
    Footer(Arc<Object>),
    Chunk(Arc<Records>),
}

/// What one entry is made of.
pub(super) enum Piece {
    /// A manifest, whose length is only a guess.
    Manifest {
        bytes: u64,
    },
    Footer(ObjectEntry),
    Chunk(Chunk, Aborted),
}

impl Piece {
    pub fn chunk(object: &Object, chunk: Chunk) -> Piece {
        let mut aborted = Aborted::default();
        for transaction in object.footer.aborted.overlapping(chunk.first, chunk.next) {
            aborted.add(*transaction);
        }
        Piece::Chunk(chunk, aborted)
    }

    /// The piece's bytes in the object; `None` for all.
    fn range(&self) -> Option<Range<u64>> {
        match self {
            Piece::Manifest { .. } => None,
            Piece::Footer(entry) => Some(entry.footer_range()),
            Piece::Chunk(chunk, _) => Some(chunk.range()),
        }
    }

    pub fn memory(&self) -> u64 {
        let content = match self {
            Piece::Manifest { bytes } => *bytes,
            Piece::Footer(entry) => entry.footer_bytes.into(),
            Piece::Chunk(chunk, aborted) => u64::from(chunk.len) + aborted.len() as u64 * TRANSACTION_BYTES,
        };
        ENTRY_BYTES + content
    }

    fn decode(self, name: &str, bytes: &Bytes, charge: &Arc<Charge>) -> Result<Value, FormatError> {
        Ok(match self {
            Piece::Manifest { .. } => {
                let manifest = Manifest::decode(bytes)?;
                if manifest.prefix.manifest(manifest.id) != name {
                    return Err(FormatError::Invalid("name"));
                }
                Value::Manifest(Arc::new(manifest))
            }
            Piece::Footer(entry) => {
                let footer = Footer::decode(bytes, &entry)?;
                Value::Footer(Arc::new(Object { name: name.to_owned(), next: entry.next, footer }))
            }
            Piece::Chunk(chunk, aborted) => {
                chunk.verify(bytes)?;
                Value::Chunk(Arc::new(Records {
                    chunk,
                    batches: charge.clone().attach(bytes.clone()),
                    aborted,
                }))
            }
        })
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error(transparent)]
    Store(StoreError),
    #[error("the object {name:?} cannot be used: {cause}; `norn tier verify` checks all objects")]
    Invalid { name: String, cause: FormatError, checksum: u32 },
}

/// A manifest, a footer, or adjacent chunks.
pub(super) struct Load {
    pub topic: Arc<str>,
    pub name: String,
    pub pieces: Vec<(Key, Piece)>,
}

/// A value with its memory.
pub(super) type Cached = (Value, Arc<Charge>);

/// The end of a load.
pub(super) struct Outcome {
    pub topic: Arc<str>,
    /// The bytes that the store has sent.
    pub bytes: u64,
    pub entries: Vec<(Key, Result<Cached, LoadError>)>,
}

impl Load {
    pub fn memory(&self) -> u64 {
        self.pieces.iter().map(|(_, piece)| piece.memory()).sum()
    }

    /// Loads the pieces from the store. `charges` has the memory of each piece.
    pub async fn run(self, store: ObjectStore, charges: Vec<Charge>, deadline: Instant) -> Outcome {
        let Load { topic, name, pieces } = self;
        let ranges: Option<Vec<Range<u64>>> = pieces.iter().map(|(_, piece)| piece.range()).collect();
        let answer = match ranges {
            Some(ranges) => store.get_parts(&name, ranges, deadline).await,
            None => store.get_whole(&name, MANIFEST_BYTES_MAX, deadline).await.map(|whole| vec![whole]),
        };
        let parts = match answer {
            Ok(parts) => parts,
            Err(error) => {
                let entries =
                    pieces.iter().map(|(key, _)| (*key, Err(LoadError::Store(error.clone())))).collect();
                return Outcome { topic, bytes: 0, entries };
            }
        };
        let bytes: usize = parts.iter().map(Bytes::len).sum();
        let check = move || {
            let all = pieces.into_iter().zip(parts).zip(charges);
            all.map(|(((key, piece), part), charge)| (key, checked(&name, piece, &part, charge)))
                .collect::<Vec<_>>()
        };
        let entries =
            if bytes > CHECKED_HERE_MAX { task::blocking("check an object", check).await } else { check() };
        Outcome { topic, bytes: bytes as u64, entries }
    }
}

fn checked(name: &str, piece: Piece, bytes: &Bytes, mut charge: Charge) -> Result<Cached, LoadError> {
    charge.raise_to(ENTRY_BYTES + bytes.len() as u64);
    let charge = Arc::new(charge);
    match piece.decode(name, bytes, &charge) {
        Ok(value) => Ok((value, charge)),
        Err(cause) => {
            Err(LoadError::Invalid { name: name.to_owned(), cause, checksum: crc32c::crc32c(bytes) })
        }
    }
}
