//! The object store, with the time and the randomness that all clusters share.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use norn_protocol::types::{LeaderEpoch, Offset};

use crate::{
    replica::histories::dice::Dice,
    tier::{Manifest, ObjectEntry, ObjectId, Prefix, newest_manifest},
};

/// The time between two checks of the store.
pub const INTERVAL: Duration = Duration::from_secs(1);

/// No two records have the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record {
    pub time_ms: i64,
    pub epoch: LeaderEpoch,
}

#[derive(PartialEq, Eq)]
pub enum Object {
    Empty,
    Nonce(u64),
    Manifest(Box<Manifest>),
    Records(Vec<Record>),
}

/// How the store answers one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Working,
    Full,
    Down,
}

pub struct Store {
    pub objects: BTreeMap<String, Object>,
    pub dice: Dice,
    pub now: Instant,
    /// The kinds of events that the history has reached.
    pub seen: BTreeSet<&'static str>,
    wall_ms: i64,
}

impl Store {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    pub fn new(seed: u64) -> Store {
        Store {
            objects: BTreeMap::new(),
            dice: Dice::new(seed),
            now: Instant::now(),
            seen: BTreeSet::new(),
            wall_ms: 0,
        }
    }

    pub fn next_ms(&mut self) -> i64 {
        self.wall_ms += 1;
        self.wall_ms
    }

    pub fn list(&self, folder: &str) -> Vec<String> {
        self.objects.range(format!("{folder}/")..format!("{folder}0")).map(|(name, _)| name.clone()).collect()
    }

    pub fn put_empty(&mut self, name: String) {
        self.objects.insert(name, Object::Empty);
    }

    pub fn put_manifest(&mut self, manifest: Manifest) {
        self.objects.insert(manifest.prefix.manifest(manifest.id), Object::Manifest(manifest.into()));
    }

    pub fn delete(&mut self, names: &[String]) {
        for name in names {
            if let Some(Object::Records(_)) = self.objects.remove(name) {
                self.seen.insert("deletion");
            }
        }
    }

    pub fn manifest(&self, prefix: &Prefix, id: ObjectId) -> Option<Manifest> {
        let Object::Manifest(manifest) = self.objects.get(&prefix.manifest(id))? else { return None };
        Some(Manifest::clone(manifest))
    }

    pub fn newest(&self, prefix: &Prefix) -> Option<Manifest> {
        self.manifest(prefix, newest_manifest(&self.list(&prefix.folder()))?)
    }

    pub fn record(&self, manifest: &Manifest, object: &ObjectEntry, offset: Offset) -> Option<Record> {
        let Object::Records(records) = self.objects.get(&manifest.name_of(object))? else { return None };
        Some(records[(offset.0 - object.first.0) as usize])
    }
}
