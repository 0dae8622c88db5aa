//! A leader's work on its partition's folder: it adopts newer manifests, preserves forks, deletes garbage and uploads.

use std::{ops::Range, time::Duration};

use norn_protocol::types::{LeaderEpoch, Offset};

use super::{
    site::Disk,
    store::{Object, Record, Store},
};
use crate::{
    metadata::{ConfigMap, Tier},
    tier::{
        Adoption, Amendments, Comparison, Delay, Description, Dropped, EpochStart, Manifest, ObjectEntry,
        ObjectId, Prefix, Revision, TierChange, Uploads, fork_id,
    },
};

pub struct Copier {
    epoch: LeaderEpoch,
    uploads: Uploads,
}

impl Copier {
    pub fn new(epoch: LeaderEpoch) -> Copier {
        Copier { epoch, uploads: Uploads::new(epoch) }
    }

    /// Sweeps, uploads, and puts the next manifest if one is due. Returns its commit.
    pub fn step(&mut self, disk: &mut Disk, store: &mut Store) -> Option<TierChange> {
        let mut base = read_base(disk, store);
        if self.epoch != disk.metadata.leader_epoch() {
            *self = Copier::new(disk.metadata.leader_epoch());
        }
        let tier = disk.metadata.tier();
        self.uploads.follow(&tier, disk.log.start);
        let mut amendments = Amendments::default();
        let rival = inspect(disk, store, &mut base, &mut amendments);
        if tier.manifest == Some(base.id) {
            sweep(store, &base);
        }

        if let Some(straddler) = base.straddler(&tier) {
            let offsets = straddler.first.max(tier.start)..tier.end;
            let records = read(&offsets, |offset| store.record(&base, straddler, offset));
            let shorter = self.put(store, &base.prefix, offsets, records);
            amendments.replace(&[*straddler], vec![shorter], &tier);
        }
        self.upload(disk, store);
        if self.uploads.is_empty() && amendments.is_empty() && rival.is_none() && !tier.is_trimmed {
            return None;
        }

        let revision = Revision::begin(&base, &self.uploads, &amendments, &tier, disk.log.start).unwrap();
        let nonce = store.dice.next();
        let id = match rival {
            Some(rival) => self.uploads.id_above(rival, nonce),
            None => self.uploads.next_id(nonce),
        };
        let description = Description::default().with_cluster(disk.metadata.store().id, ConfigMap::new());
        let (next, _) = revision.finish(id, description, &Delay::new(Duration::ZERO, None, store.next_ms()));
        let written = Tier::of(&next);
        store.put_manifest(next);
        if id.epoch > self.epoch {
            Some(TierChange::Found { newest: written, is_continued: true })
        } else {
            Some(TierChange::Manifest { base: tier.manifest, written })
        }
    }

    fn upload(&mut self, disk: &Disk, store: &mut Store) {
        let offsets = self.uploads.next_offset(&disk.metadata.tier(), disk.log.start)..disk.log.end;
        if offsets.is_empty() {
            return;
        }
        let records = read(&offsets, |offset| disk.local(offset));
        let numbered = (offsets.start.0..).zip(&records);
        let epochs = numbered
            .map(|(offset, record)| EpochStart { epoch: record.epoch, start: Offset(offset) })
            .collect();
        let object = self.put(store, &disk.metadata.prefix, offsets, records);
        self.uploads.add(object, epochs);
    }

    fn put(
        &mut self,
        store: &mut Store,
        prefix: &Prefix,
        offsets: Range<Offset>,
        records: Vec<Record>,
    ) -> ObjectEntry {
        let id = self.uploads.next_id(store.dice.next());
        let max_timestamp = records.last().unwrap().time_ms;
        store.objects.insert(prefix.records(id), Object::Records(records));
        ObjectEntry {
            id,
            origin: 0,
            first: offsets.start,
            next: offsets.end,
            bytes: 1,
            footer_bytes: 1,
            max_timestamp,
            copied_ms: 0,
        }
    }
}

fn read(offsets: &Range<Offset>, record: impl Fn(Offset) -> Option<Record>) -> Vec<Record> {
    (offsets.start.0..offsets.end.0)
        .map(|offset| record(Offset(offset)).expect("the record to upload exists"))
        .collect()
}

/// The manifest from which the next one is made. A clone may have deleted the committed one.
fn read_base(disk: &mut Disk, store: &mut Store) -> Manifest {
    let tier = disk.metadata.tier();
    let prefix = &disk.metadata.prefix;
    if let Some(manifest) = tier.manifest.and_then(|id| store.manifest(prefix, id)) {
        return manifest;
    }
    if tier.manifest.is_none() && tier.generation == 0 {
        return Manifest::empty(prefix);
    }
    if !tier.has_records() {
        return store.newest(prefix).unwrap_or_else(|| Manifest::empty(prefix));
    }

    if tier.start >= disk.log.start {
        let newest = Tier {
            start: tier.start,
            end: tier.start,
            manifest: tier.manifest,
            is_trimmed: true,
            ..Tier::default()
        };
        disk.metadata.commit(TierChange::Found { newest, is_continued: true });
    } else {
        find(disk, store);
    }
    assert_ne!(disk.metadata.tier(), tier, "the owner's manifest is lost");
    read_base(disk, store)
}

/// Commits the store's newest manifest, as far as the cluster has no other records.
pub fn find(disk: &mut Disk, store: &mut Store) {
    let tier = disk.metadata.tier();
    let newest = match read_newest(disk, store) {
        Some(manifest) if tier.is_outdated => {
            let adoption = Adoption::new(&tier, &manifest, disk.log.clone());
            let questions = adoption.questions().into_iter();
            let responses = questions.map(|offset| (offset, disk.compare(store, &manifest, offset)));
            adoption.decide(&responses.collect())
        }
        Some(manifest) if Some(manifest.id) > tier.manifest => manifest.tier_up_to(tier.end),
        _ if tier.is_outdated => tier,
        _ => return,
    };
    let last_epoch = disk.local(newest.end.plus(-1)).map(|record| record.epoch);
    let is_continued = newest.end <= tier.end || newest.is_continued_by(disk.log.end, last_epoch);
    disk.metadata.commit(TierChange::Found { newest, is_continued });
    if !is_continued {
        store.seen.insert("adoption");
        disk.log = newest.end..newest.end;
    }
    disk.log.start = disk.log.start.max(newest.start);
}

fn read_newest(disk: &Disk, store: &Store) -> Option<Manifest> {
    let tier = disk.metadata.tier();
    let prefix = &disk.metadata.prefix;
    let newest = store.newest(prefix).filter(|newest| Some(newest.id) >= tier.manifest)?;
    if Some(newest.id) == tier.manifest {
        return Some(newest);
    }
    let forks = forks_of(store, &newest);
    let own = forks.iter().filter(|fork| fork.is_fork_with(&tier));
    let Some(fork) = own.min_by_key(|fork| fork.id) else { return Some(newest) };
    let Some(mut displaced) = store.manifest(prefix, fork.id) else { return Some(newest) };
    displaced.trim(fork.start.min(newest.start));
    Some(displaced)
}

fn forks_of(store: &Store, manifest: &Manifest) -> Vec<Manifest> {
    let read = |topic_id| store.newest(&Prefix { topic_id, ..manifest.prefix.clone() });
    manifest.forks().into_iter().filter_map(read).collect()
}

/// Preserves the forks. Returns the manifest that the next one must outrank.
fn inspect(
    disk: &Disk,
    store: &mut Store,
    base: &mut Manifest,
    amendments: &mut Amendments,
) -> Option<ObjectId> {
    let tier = disk.metadata.tier();
    let rival = store.newest(&disk.metadata.prefix).filter(|rival| Some(rival.id) > tier.manifest);
    if let Some(rival) = &rival {
        amendments.preserve(fork(disk, store, base, rival), base);
        amendments.preserve(base.forked_in(rival), base);
    }
    if tier.manifest == Some(base.id) && base.end > tier.end {
        amendments.preserve(fork(disk, store, base, base), base);
    }
    rival.map(|rival| rival.id)
}

fn fork(disk: &Disk, store: &mut Store, own: &Manifest, other: &Manifest) -> Vec<Dropped> {
    let tier = disk.metadata.tier();
    let end = other.end;
    let last = if end > tier.end { disk.compare(store, other, end.plus(-1)) } else { Comparison::Same };
    let has_clones = disk.metadata.store().is_inherited;
    let Some(start) = own.fork_start(other, &tier, disk.log.clone(), last, has_clones) else { return vec![] };
    let fork = other.to_fork(fork_id(own.prefix.topic_id, store.dice.next()), start);
    let needed = own.needed_by(&fork, store.next_ms());
    store.put_manifest(fork);
    store.seen.insert("fork");
    needed
}

fn sweep(store: &mut Store, committed: &Manifest) {
    let kept: Vec<_> = forks_of(store, committed).iter().map(|fork| fork.id).collect();
    for prefix in committed.owned_prefixes() {
        let garbage = committed.garbage_among(store.list(&prefix.folder()), &kept);
        store.delete(&garbage);
    }
}
