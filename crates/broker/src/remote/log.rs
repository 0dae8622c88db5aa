//! The tiered part of one partition: finds the chunk with an offset, and reads ahead. Nothing here waits.
//!
//! A missing chunk needs its object's footer, and a missing footer needs the manifest. A reader asks again after each of these loads.

use std::sync::Arc;

use norn_core::tier::{Chunk, Prefix};
use norn_env::clock;
use norn_protocol::{types::Offset, ErrorCode};

use super::{
    cache::{RemoteCache, State},
    load::{Load, Object, Piece, Records, Value},
    table::{Key, Kind, Lookup, Source},
};
use crate::partition::{Partition, ReadySet, View};

/// The partitions of one request that wait for loads or for space. More would fill the cache with chunks that are evicted before their turn.
pub(crate) const WAITING_MAX: usize = 16;
/// The chunks of one request that reads ahead. A request for each would cost a store far more.
const RUN_CHUNKS: usize = 8;
/// Another run begins while a reader has fewer chunks ahead of it, so that it never waits for the store's latency.
const AHEAD_CHUNKS: usize = 16;
/// The tiered bytes for each byte of a manifest whose objects are half full.
const BYTES_PER_MANIFEST_BYTE: u64 = 256 << 10;

/// Whether only the object store has this offset.
pub(crate) fn is_remote(view: &View, offset: Offset) -> bool {
    (view.log_start..view.log.start).contains(&offset)
}

/// What happens if the cache lacks something.
#[derive(Clone, Copy)]
pub(crate) enum OnMiss<'a> {
    Nothing,
    Load,
    /// The entry is loaded, and then this slot is added to the set.
    Wake(&'a Arc<ReadySet>, u32),
}

/// A reader of the tiered records of one partition.
#[derive(Clone, Copy)]
pub(crate) struct RemoteLog<'a> {
    pub cache: &'a RemoteCache,
    pub partition: &'a Partition,
    pub view: &'a View,
}

impl RemoteLog<'_> {
    /// The chunk with `offset`; `None` if it is not loaded yet. Fails with CORRUPT_MESSAGE if it is lost or corrupt, and else with
    /// KAFKA_STORAGE_ERROR.
    pub fn records(&self, offset: Offset, on_miss: OnMiss<'_>) -> Result<Option<Arc<Records>>, ErrorCode> {
        let Some(Value::Chunk(records)) = self.get(Kind::Chunk, offset, on_miss)? else { return Ok(None) };
        norn_env::sometimes!("records are read from the tier");
        Ok(Some(records))
    }

    /// A reader has got the last batch of this chunk, and will probably go on.
    pub fn passed(&self, chunk: &Chunk) {
        self.cache.with_state(|state| {
            state.table.spend(self.key(Kind::Chunk, chunk.first, chunk.next), clock::now());
            let mut offset = chunk.next;
            for _ in 0..AHEAD_CHUNKS {
                match state.table.key_at(self.source(), Kind::Chunk, offset) {
                    Some(ahead) => offset = ahead.next,
                    None => return self.read_ahead(state, offset),
                }
            }
        });
    }

    fn read_ahead(&self, state: &mut State, offset: Offset) {
        let mut spare = self.cache.spare_bytes(state);
        if spare == 0 || !is_remote(self.view, offset) {
            return;
        }

        let Ok(Some(Value::Footer(object))) = self.find(state, Kind::Footer, offset, OnMiss::Load) else {
            return;
        };
        let Some(index) = object.footer.chunk_at(offset) else { return };
        let is_wanted = |chunk: &&Chunk| {
            let bytes = Piece::chunk(&object, **chunk).memory();
            let fits = bytes <= spare;
            spare = spare.saturating_sub(bytes);
            let is_missing = state.table.key_at(self.source(), Kind::Chunk, chunk.first).is_none();
            fits && is_missing && chunk.first < self.view.log.start
        };
        let count = object.footer.chunks[index..].iter().take(RUN_CHUNKS).take_while(is_wanted).count();
        let run = self.load_of_chunks(&object, &object.footer.chunks[index..index + count]);
        let _nobody_waits = self.cache.queue(state, run, offset);
    }

    /// The entry of this kind with `offset`, if it is loaded.
    pub(super) fn get(
        &self,
        kind: Kind,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<Option<Value>, ErrorCode> {
        self.cache.with_state(|state| self.find(state, kind, offset, on_miss))
    }

    fn find(
        &self,
        state: &mut State,
        kind: Kind,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<Option<Value>, ErrorCode> {
        let key = match state.table.get(self.source(), kind, offset, clock::now()) {
            Lookup::Loaded((value, _)) => return Ok(Some(value)),
            Lookup::Failed(error) => return Err(error),
            Lookup::Loading(key) => key,
            Lookup::Missing if matches!(on_miss, OnMiss::Nothing) => return Ok(None),
            Lookup::Missing => match self.load_of(state, kind, offset, on_miss)? {
                Some(load) => self.cache.queue(state, load, offset)?,
                None => return Ok(None),
            },
        };
        if let OnMiss::Wake(set, slot) = on_miss {
            state.table.watch(key, set, slot, clock::now());
        }
        Ok(None)
    }

    /// The load of a missing entry. `None` if the entry that says where it is must be loaded first.
    fn load_of(
        &self,
        state: &mut State,
        kind: Kind,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<Option<Load>, ErrorCode> {
        let index = match kind {
            // A follower may learn of its local start before its image has the commit.
            Kind::Manifest => {
                return self.load_of_manifest(offset).map(Some).ok_or(ErrorCode::KafkaStorageError)
            }
            Kind::Footer => self.find(state, Kind::Manifest, offset, on_miss)?,
            Kind::Chunk => self.find(state, Kind::Footer, offset, on_miss)?,
        };
        let next_stored = match index {
            Some(Value::Manifest(manifest)) => match manifest.objects_from(offset).first() {
                Some(entry) if entry.first <= offset => {
                    let piece = (self.key(kind, entry.first, entry.next), Piece::Footer(*entry));
                    return Ok(Some(self.load(manifest.name_of(entry), vec![piece])));
                }
                Some(entry) if manifest.start <= offset => entry.first,
                _ => return Err(ErrorCode::KafkaStorageError),
            },
            Some(Value::Footer(object)) => {
                match object.footer.chunks.iter().find(|chunk| offset < chunk.next) {
                    Some(chunk) if chunk.first <= offset => {
                        return Ok(Some(self.load_of_chunks(&object, &[*chunk])))
                    }
                    later => later.map_or(object.next, |chunk| chunk.first),
                }
            }
            Some(Value::Chunk(_)) | None => return Ok(None),
        };
        let topic = self.partition.topic();
        let index = self.partition.index();
        let cause = format!(
            "{topic}-{index} from offset {offset} up to {next_stored}: they were lost before their copy, so consumers must seek past them"
        );
        self.cache.report(state, cause);
        Err(ErrorCode::CorruptMessage)
    }

    fn load_of_manifest(&self, offset: Offset) -> Option<Load> {
        let tier = self.view.tier.filter(|tier| offset < tier.end)?;
        let Source { topic_id, partition, .. } = self.source();
        let name = Prefix { cluster: self.cache.cluster_id(), topic_id, partition }.manifest(tier.manifest?);
        let piece = Piece::Manifest { bytes: tier.bytes / BYTES_PER_MANIFEST_BYTE };
        Some(self.load(name, vec![(self.key(Kind::Manifest, Offset::ZERO, tier.end), piece)]))
    }

    fn load_of_chunks(&self, object: &Object, chunks: &[Chunk]) -> Load {
        let piece =
            |chunk: &Chunk| (self.key(Kind::Chunk, chunk.first, chunk.next), Piece::chunk(object, *chunk));
        self.load(object.name.clone(), chunks.iter().map(piece).collect())
    }

    fn load(&self, name: String, pieces: Vec<(Key, Piece)>) -> Load {
        Load { topic: self.partition.topic().clone(), name, pieces }
    }

    fn key(&self, kind: Kind, first: Offset, next: Offset) -> Key {
        Key { source: self.source(), kind, first, next }
    }

    fn source(&self) -> Source {
        let epoch = self.view.reads.following.map_or(self.view.epoch, |following| following.epoch);
        let generation = self.view.tier.map_or(0, |tier| tier.generation);
        Source { topic_id: self.partition.topic_id(), partition: self.partition.index(), epoch, generation }
    }
}
