//! One job of the cache's task: loading a catalog, or loading adjacent pieces of an object with one request.

use std::sync::Arc;

use bytes::Bytes;
use norn_env::task;

use super::{
    catalog::Place,
    error::LoadError,
    manifests::{CHECKED_HERE_MAX, Committed, Cost, ManifestReader, Miss},
    memory::Charge,
    piece::{Cached, ENTRY_BYTES, Piece, Value},
    table::Key,
};
use crate::objects::Objects;

pub(super) struct Load {
    pub committed: Arc<Committed>,
    pub job: Job,
}

pub(super) enum Job {
    /// Loads the catalog. If there are misses, the job searches for their replacements, and the key has no entry yet.
    Catalog {
        key: Key,
        misses: Vec<Miss>,
    },
    Pieces {
        place: Place,
        pieces: Vec<(Key, Piece)>,
    },
}

/// The result of a finished load.
pub(super) struct Outcome {
    pub committed: Arc<Committed>,
    pub cost: Cost,
    pub response: LoadResult,
}

/// The results of a [`Job`].
pub(super) enum LoadResult {
    Catalog { key: Key, result: Result<Cached, LoadError>, misses: Vec<Miss> },
    Pieces { place: Place, results: Vec<(Key, Result<Cached, LoadError>)> },
}

impl Load {
    /// Returns the key and the memory size of each entry.
    pub fn entries(&self) -> Vec<(Key, u64)> {
        match &self.job {
            Job::Catalog { key, .. } => vec![(*key, ENTRY_BYTES + self.committed.manifest_bytes())],
            Job::Pieces { place, pieces } => {
                pieces.iter().map(|(key, piece)| (*key, piece.memory(place))).collect()
            }
        }
    }

    pub fn memory(&self) -> u64 {
        self.entries().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Runs the load against the store. `charges` holds the memory for each entry.
    pub async fn run(self, objects: Objects, mut charges: Vec<Charge>) -> Outcome {
        let Load { committed, job } = self;
        let (cost, response) = match job {
            Job::Pieces { place, pieces } => read_pieces(&objects, place, pieces, charges).await,
            Job::Catalog { key, misses } => {
                let mut charge = charges.pop().expect("a catalog load has exactly one memory charge");
                let mut reader =
                    ManifestReader { objects: &objects, committed: &committed, cost: Cost::default() };
                let result = reader.catalog(&misses).await.map(|catalog| {
                    charge.raise_to(ENTRY_BYTES + catalog.memory());
                    (Value::Manifest(Arc::new(catalog)), Arc::new(charge))
                });
                (reader.cost, LoadResult::Catalog { key, result, misses })
            }
        };
        Outcome { committed, cost, response }
    }
}

async fn read_pieces(
    objects: &Objects,
    place: Place,
    pieces: Vec<(Key, Piece)>,
    charges: Vec<Charge>,
) -> (Cost, LoadResult) {
    let name = place.name();
    let ranges: Vec<_> = pieces.iter().map(|(_, piece)| piece.range(&place)).collect();
    let deadline = objects.deadline_for(ranges.iter().map(|range| range.end - range.start).sum());
    let parts = match objects.get_parts(&name, ranges, deadline).await {
        Ok(parts) => parts,
        Err(error) => {
            let results =
                pieces.iter().map(|(key, _)| (*key, Err(LoadError::Store(error.clone())))).collect();
            return (Cost { requests: 1, bytes: 0 }, LoadResult::Pieces { place, results });
        }
    };

    let bytes: usize = parts.iter().map(Bytes::len).sum();
    let check = move || {
        let all = pieces.into_iter().zip(parts).zip(charges);
        let results =
            all.map(|(((key, piece), part), charge)| (key, piece.decode(&place, part, charge))).collect();
        LoadResult::Pieces { place, results }
    };
    let response =
        if bytes > CHECKED_HERE_MAX { task::blocking("check an object", check).await } else { check() };
    (Cost { requests: 1, bytes: bytes as u64 }, response)
}
