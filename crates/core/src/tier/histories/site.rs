//! One cluster: what it has on its disk, and its process.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use norn_protocol::types::Offset;

use super::{
    copier::Copier,
    keeper::Keeper,
    metadata::Metadata,
    store::{Access, Record, Store},
};
use crate::tier::{Comparison, Manifest, TierChange};

/// What all owners have deleted on purpose.
#[derive(Default)]
pub struct Trims {
    start_max: Offset,
    /// The times of the deleted records.
    records: BTreeSet<i64>,
}

/// All that a backup or a snapshot has.
#[derive(Clone)]
pub struct Disk {
    pub metadata: Metadata,
    /// The offsets of the local log.
    pub log: Range<Offset>,
    /// Each record that the cluster has acknowledged, or served as the owner. Only the checks read those below the local log.
    pub records: BTreeMap<Offset, Record>,
}

impl Disk {
    pub fn new(metadata: Metadata) -> Disk {
        let end = metadata.tier().end;
        Disk { metadata, log: end..end, records: BTreeMap::new() }
    }

    pub fn local(&self, offset: Offset) -> Option<Record> {
        self.log.contains(&offset).then(|| self.records[&offset])
    }

    pub fn compare(&self, store: &Store, other: &Manifest, offset: Offset) -> Comparison {
        let own = self.local(offset);
        let stored = other.witness_at(offset).and_then(|object| store.record(other, object, offset));
        match own.zip(stored) {
            Some((own, stored)) if own == stored => Comparison::Same,
            Some(_) => Comparison::Different,
            None => Comparison::Unknown {
                epoch: own.map(|own| own.epoch),
                newest_ms: own.map_or(i64::MAX, |own| own.time_ms),
            },
        }
    }

    pub fn append(&mut self, store: &mut Store) {
        let record = Record { time_ms: store.next_ms(), epoch: self.metadata.leader_epoch() };
        assert_eq!(self.records.insert(self.log.end, record), None, "an offset is assigned once");
        self.log.end = self.log.end.plus(1);
    }

    pub fn trim(&mut self, start: Offset, trims: &mut Trims) {
        self.metadata.commit(TierChange::Start(start));
        self.log.start = self.log.start.max(start);
        trims.start_max = trims.start_max.max(start);
        trims.records.extend(self.records.range(..start).map(|(_, record)| record.time_ms));
    }

    /// Reads the tier like a consumer.
    pub fn check(&mut self, store: &Store, trims: &Trims) {
        let tier = self.metadata.tier();
        assert!(tier.start <= trims.start_max, "records are hidden that nobody has deleted");
        assert!(self.log.start <= tier.end, "records are neither tiered nor local");
        if !tier.has_records() {
            return;
        }
        let manifest = store.manifest(&self.metadata.prefix, tier.manifest.unwrap());
        let manifest = manifest.expect("the owner's manifest exists");
        for offset in (tier.start.0..tier.end.0).map(Offset) {
            let stored =
                manifest.object_at(offset).and_then(|object| store.record(&manifest, object, offset));
            let stored = stored.expect("the owner's objects exist");
            let known = self.records.insert(offset, stored).unwrap_or(stored);
            // A backup cannot compare a record that neither its disk nor the store has any more.
            let is_deleted = offset < self.log.start && trims.records.contains(&known.time_ms);
            assert!(known == stored || is_deleted, "record {offset} has changed");
        }
    }
}

pub struct Process {
    pub keeper: Keeper,
    pub copier: Copier,
}

pub struct Site {
    pub disk: Disk,
    pub process: Option<Process>,
    pub access: Access,
    pub is_paused: bool,
}

impl Site {
    pub fn new(disk: Disk) -> Site {
        Site { disk, process: None, access: Access::Working, is_paused: false }
    }

    /// Starts the broker, unless it runs.
    pub fn start(&mut self, store: &mut Store) {
        self.is_paused = false;
        if self.process.is_none() {
            let metadata = &mut self.disk.metadata;
            let holder = store.dice.next();
            metadata.register(holder);
            let keeper = Keeper::new(holder, metadata.owner_epoch());
            self.process = Some(Process { keeper, copier: Copier::new(metadata.leader_epoch()) });
        }
    }

    pub fn is_owner(&self, store: &Store) -> bool {
        self.process.as_ref().is_some_and(|process| process.keeper.is_owner(store.now))
    }
}
