//! Reads the tiered part of one partition: finds the chunk that contains an offset, and reads ahead. No function here waits.
//!
//! Loading a chunk requires its object's footer, and loading a footer requires the catalog. A reader retries after each of
//! these loads. A small object requires only the catalog.

use std::{ops::Range, sync::Arc};

use norn_core::tier::{Chunk, Prefix};
use norn_env::clock;
use norn_protocol::{ErrorCode, types::Offset};

use super::{
    cache::RemoteCache,
    catalog::{Catalog, Place},
    load::{Job, Load},
    manifests::Committed,
    piece::{Object, Piece, Records, Value},
    state::State,
    table::{Key, Kind, Lookup, Source},
    waiters::{OpenRequest, Waiter},
};
use crate::partition::{Partition, ReadySet, View};

/// The maximum number of partitions per request that wait for loads or for memory. More would fill the cache with chunks that
/// are evicted before they are read.
pub const WAITING_MAX: usize = 16;
/// The number of chunks per read-ahead request. One request per chunk would be far more expensive.
const RUN_CHUNKS: usize = 8;
/// Read-ahead continues while fewer than this many chunks or small objects are ahead of a reader, so that the reader never
/// waits for the store.
const AHEAD_CHUNKS: usize = 16;

/// Whether only the object store has this offset.
pub fn is_remote(view: &View, offset: Offset) -> bool {
    (view.log_start..view.log.start).contains(&offset)
}

/// What to do on a cache miss.
#[derive(Clone, Copy)]
pub enum OnMiss<'a> {
    Nothing,
    Load,
    /// Load the entry, and then add this slot to the set.
    Wake(&'a Arc<ReadySet>, u32),
    /// Like `Wake`, but for a reader that waits only until this request is answered.
    WakeDuring(&'a Arc<ReadySet>, u32, &'a OpenRequest),
}

impl OnMiss<'_> {
    fn watch(self, state: &mut State, key: Key) {
        let waiter = match self {
            OnMiss::Nothing | OnMiss::Load => return,
            OnMiss::Wake(set, slot) => Waiter::new(set, slot),
            OnMiss::WakeDuring(set, slot, request) => Waiter::new(set, slot).during(request),
        };
        state.table.watch(key, waiter, clock::now());
    }
}

/// The result of a reader's lookup in the cache.
enum CacheLookup {
    Loaded(Value),
    /// The entry is being loaded, or this reader may not load it.
    Pending,
    NeedsLoad,
}

/// The location of an offset in the store.
pub(super) enum Located {
    /// In a small object.
    Whole(Place),
    /// In the chunk with this index.
    Chunk(Arc<Object>, usize),
    LostUpTo(Offset),
}

/// The store's content at an offset.
pub(super) enum Stored {
    Records(Arc<Records>),
    LostUpTo(Offset),
}

/// A reader of the tiered records of one partition.
#[derive(Clone, Copy)]
pub struct RemoteLog<'a> {
    pub cache: &'a RemoteCache,
    pub partition: &'a Partition,
    pub view: &'a View,
}

impl RemoteLog<'_> {
    /// Returns the chunk that contains `offset`, or `None` if it is not loaded yet. Fails with CORRUPT_MESSAGE if the chunk is
    /// lost or corrupt, and with KAFKA_STORAGE_ERROR for other errors.
    pub fn records(&self, offset: Offset, on_miss: OnMiss<'_>) -> Result<Option<Arc<Records>>, ErrorCode> {
        self.cache.with_state(|state| match self.stored(state, offset, on_miss)? {
            Some(Stored::Records(records)) => {
                norn_env::sometimes!("records are read from the tier");
                Ok(Some(records))
            }
            Some(Stored::LostUpTo(next)) => {
                self.report(state, offset..next, "they were lost before they could be uploaded");
                Err(ErrorCode::CorruptMessage)
            }
            None => Ok(None),
        })
    }

    /// Records that a reader has received the last batch of this chunk, and will probably continue with the next chunk.
    pub fn passed(&self, chunk: &Chunk) {
        self.cache.with_state(|state| {
            // The entry of a small object may have further chunks.
            let key = state.table.key_at(self.source(), Kind::Chunk, chunk.next.plus(-1));
            if let Some(key) = key.filter(|key| key.next == chunk.next) {
                state.table.spend(key, clock::now());
            }
            let _nobody_waits = self.read_ahead(state, chunk.next);
        });
    }

    fn read_ahead(&self, state: &mut State, mut offset: Offset) -> Result<(), ErrorCode> {
        let position = offset;
        let mut spare = self.cache.spare_bytes(state);
        let mut ahead = 0;
        while ahead < AHEAD_CHUNKS && spare > 0 && is_remote(self.view, offset) {
            if let Some(key) = state.table.key_at(self.source(), Kind::Chunk, offset) {
                offset = key.next;
                ahead += 1;
                continue;
            }
            let (place, candidates) = match self.locate(state, offset, OnMiss::Load)? {
                Some(Located::Whole(place)) => self.whole(place),
                Some(Located::Chunk(object, index)) => self.run_of(&object, index, RUN_CHUNKS),
                Some(Located::LostUpTo(_)) => break,
                // The next object need not wait for this one's footer.
                None => {
                    let Some(footer) = state.table.key_at(self.source(), Kind::Footer, offset) else { break };
                    offset = footer.next;
                    ahead += RUN_CHUNKS;
                    continue;
                }
            };

            let from = offset;
            let mut pieces = vec![];
            for (key, piece) in candidates {
                let bytes = piece.memory(&place);
                let is_present =
                    state.table.key_at(self.source(), Kind::Chunk, key.first.max(from)).is_some();
                if bytes > spare || is_present || key.first >= self.view.log.start {
                    break;
                }
                spare -= bytes;
                offset = key.next;
                pieces.push((key, piece));
            }
            if pieces.is_empty() {
                break;
            }
            debug_assert!(
                self.chunks_within(state, position, from) < AHEAD_CHUNKS,
                "read-ahead must stay within its limit of chunks"
            );
            ahead += pieces.len();
            self.load(state, Job::Pieces { place, pieces }, from, OnMiss::Load)?;
        }
        Ok(())
    }

    /// The number of adjacent chunks that the cache has from `start` up to `end`.
    fn chunks_within(&self, state: &State, start: Offset, end: Offset) -> usize {
        let key_at = |offset| state.table.key_at(self.source(), Kind::Chunk, offset);
        std::iter::successors(key_at(start), |key| key_at(key.next)).take_while(|key| key.next <= end).count()
    }

    /// The records at `offset`; `None` if they are not loaded yet.
    pub(super) fn stored(
        &self,
        state: &mut State,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<Option<Stored>, ErrorCode> {
        match self.look_up(state, Kind::Chunk, offset, on_miss)? {
            CacheLookup::Loaded(Value::Chunks { chunks, next }) => {
                let index = chunks.partition_point(|records| records.chunk.next <= offset);
                return Ok(Some(match chunks.get(index) {
                    Some(records) if records.chunk.first <= offset => Stored::Records(records.clone()),
                    later => Stored::LostUpTo(later.map_or(next, |records| records.chunk.first)),
                }));
            }
            CacheLookup::Loaded(_) => unreachable!("a cache entry has the same kind as its key"),
            CacheLookup::Pending => return Ok(None),
            CacheLookup::NeedsLoad => {}
        }

        let (place, pieces) = match self.locate(state, offset, on_miss)? {
            Some(Located::Whole(place)) => self.whole(place),
            Some(Located::Chunk(object, index)) => self.run_of(&object, index, 1),
            Some(Located::LostUpTo(next)) => return Ok(Some(Stored::LostUpTo(next))),
            None => return Ok(None),
        };
        self.load(state, Job::Pieces { place, pieces }, offset, on_miss)?;
        Ok(None)
    }

    /// Returns the location of `offset` in the store, or `None` if the catalog or the footer is not loaded yet.
    pub(super) fn locate(
        &self,
        state: &mut State,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<Option<Located>, ErrorCode> {
        match self.look_up(state, Kind::Footer, offset, on_miss)? {
            CacheLookup::Loaded(Value::Footer(object)) => {
                let index = object.chunks.partition_point(|(chunk, _)| chunk.next <= offset);
                let first =
                    object.chunks.get(index).map_or(object.place.offsets.end, |(chunk, _)| chunk.first);
                let located =
                    if first <= offset { Located::Chunk(object, index) } else { Located::LostUpTo(first) };
                return Ok(Some(located));
            }
            CacheLookup::Loaded(_) => unreachable!("a cache entry has the same kind as its key"),
            CacheLookup::Pending => return Ok(None),
            CacheLookup::NeedsLoad => {}
        }

        let Some(catalog) = self.catalog(state, offset, on_miss)? else { return Ok(None) };
        let Some(place) = catalog.place_at(offset) else {
            return self.end_of_gap(state, &catalog, offset).map(|next| Some(Located::LostUpTo(next)));
        };
        if place.entry.object_bytes() <= self.cache.whole_bytes_max {
            return Ok(Some(Located::Whole(place)));
        }
        let pieces = vec![(self.key(Kind::Footer, place.offsets.clone()), Piece::Footer)];
        self.load(state, Job::Pieces { place, pieces }, offset, on_miss)?;
        Ok(None)
    }

    /// Returns the first stored offset after `offset`, which no object contains. Fails unless the offsets in between are lost.
    fn end_of_gap(&self, state: &mut State, catalog: &Catalog, offset: Offset) -> Result<Offset, ErrorCode> {
        let manifest = &catalog.manifest;
        if offset < manifest.start && catalog.is_substitute() {
            self.report(state, offset..manifest.start, "the owner of the store has deleted them");
        }
        match manifest.objects_from(offset).first() {
            Some(later) if (manifest.start..later.first).contains(&offset) => Ok(later.first),
            _ => Err(ErrorCode::KafkaStorageError),
        }
    }

    /// Returns a catalog that covers `offset`, or `None` if it is not loaded yet.
    pub(super) fn catalog(
        &self,
        state: &mut State,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<Option<Arc<Catalog>>, ErrorCode> {
        match self.look_up(state, Kind::Manifest, offset, on_miss)? {
            CacheLookup::Loaded(Value::Manifest(catalog)) => return Ok(Some(catalog)),
            CacheLookup::Loaded(_) => unreachable!("a cache entry has the same kind as its key"),
            CacheLookup::Pending => return Ok(None),
            CacheLookup::NeedsLoad => {}
        }

        // A follower may learn its new local log start offset before its metadata image has the manifest's commit.
        let tier = self.view.tier.filter(|tier| offset < tier.end).ok_or(ErrorCode::KafkaStorageError)?;
        let key = self.key(Kind::Manifest, Offset::ZERO..tier.end);
        self.load(state, Job::Catalog { key, misses: vec![] }, offset, on_miss)?;
        Ok(None)
    }

    fn look_up(
        &self,
        state: &mut State,
        kind: Kind,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<CacheLookup, ErrorCode> {
        let committed = self.view.tier.and_then(|tier| tier.manifest);
        match state.table.get(self.source(), kind, offset, clock::now()) {
            Lookup::Loaded((value, _)) => Ok(CacheLookup::Loaded(value)),
            Lookup::Loading(key) => {
                on_miss.watch(state, key);
                Ok(CacheLookup::Pending)
            }
            // A later manifest may list a repaired object.
            Lookup::Failed(error, manifest) if committed <= Some(manifest) => Err(error),
            Lookup::Failed(..) | Lookup::Missing if matches!(on_miss, OnMiss::Nothing) => {
                Ok(CacheLookup::Pending)
            }
            Lookup::Failed(..) | Lookup::Missing => Ok(CacheLookup::NeedsLoad),
        }
    }

    fn whole(&self, place: Place) -> (Place, Vec<(Key, Piece)>) {
        let key = self.key(Kind::Chunk, place.offsets.clone());
        (place, vec![(key, Piece::Whole)])
    }

    /// Up to `count` chunks of an object, from `index` on.
    fn run_of(&self, object: &Object, index: usize, count: usize) -> (Place, Vec<(Key, Piece)>) {
        let mut pieces = vec![];
        for (chunk, aborted) in object.chunks.iter().skip(index).take(count) {
            let key = self.key(Kind::Chunk, object.place.offsets_of(chunk));
            pieces.push((key, Piece::Chunk(*chunk, aborted.clone())));
        }
        (object.place.clone(), pieces)
    }

    fn load(
        &self,
        state: &mut State,
        job: Job,
        offset: Offset,
        on_miss: OnMiss<'_>,
    ) -> Result<(), ErrorCode> {
        let tier = self.view.tier.ok_or(ErrorCode::KafkaStorageError)?;
        let manifest = tier.manifest.ok_or(ErrorCode::KafkaStorageError)?;
        let Source { topic_id, partition, .. } = self.source();
        let prefix = Prefix { cluster: self.cache.cluster_id(), topic_id, partition };
        let committed = Arc::new(Committed { topic: self.partition.topic().clone(), prefix, tier, manifest });
        let key = state.queue(Load { committed, job }, offset)?;
        on_miss.watch(state, key);
        Ok(())
    }

    fn report(&self, state: &mut State, offsets: Range<Offset>, cause: &str) {
        let topic = self.partition.topic();
        let index = self.partition.index();
        let Range { start, end } = offsets;
        let text = format!(
            "{topic}-{index} from offset {start} up to {end}: {cause}, so consumers must seek past them"
        );
        state.report(text, clock::now());
    }

    fn key(&self, kind: Kind, offsets: Range<Offset>) -> Key {
        Key { source: self.source(), kind, first: offsets.start, next: offsets.end }
    }

    fn source(&self) -> Source {
        let epoch = self.view.reads.following.map_or(self.view.epoch, |following| following.epoch);
        let generation = self.view.tier.map_or(0, |tier| tier.generation);
        Source { topic_id: self.partition.topic_id(), partition: self.partition.index(), epoch, generation }
    }
}
