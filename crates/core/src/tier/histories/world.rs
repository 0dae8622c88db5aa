//! The acts of operators and the failures of the store, with the checks after each step.

use norn_protocol::types::TopicId;
use uuid::Uuid;

use super::{
    copier::find,
    metadata::Metadata,
    site::{Disk, Process, Site, Trims},
    store::{Access, INTERVAL, Store},
};
use crate::{
    metadata::Tier,
    tier::{
        CONFIRMED_INTERVALS, LeaseState, Prefix, SILENT_CHECKS, closed_name, marker_name, reopened_name,
        taken_name,
    },
};

/// The original and its clones.
const SITES_MAX: usize = 3;

pub struct World {
    pub store: Store,
    sites: Vec<Site>,
    /// The leases that crashed processes have sent.
    late_puts: Vec<String>,
    trims: Trims,
    is_taken_over: bool,
}

fn prefix(cluster: &str, topic: u128) -> Prefix {
    Prefix { cluster: cluster.into(), topic_id: TopicId(Uuid::from_u128(topic)), partition: 0 }
}

impl World {
    pub fn new(seed: u64) -> World {
        let mut world = World {
            store: Store::new(seed),
            sites: vec![],
            late_puts: vec![],
            trims: Trims::default(),
            is_taken_over: false,
        };
        world.add_cluster(Metadata::new(prefix("original", 7), Tier::default()));
        world.pass_time();
        world
    }

    fn add_cluster(&mut self, metadata: Metadata) {
        self.store.put_empty(marker_name(&metadata.folder));
        let mut site = Site::new(Disk::new(metadata));
        site.start(&mut self.store);
        self.sites.push(site);
    }

    pub fn act(&mut self) {
        let index = self.store.dice.index(self.sites.len());
        match self.store.dice.below(50) {
            0..=1 if !self.is_taken_over => self.take_over(),
            2..=5 => self.reclaim(index),
            6..=15 if self.sites.len() < SITES_MAX => {
                self.sites.push(Site::new(self.sites[index].disk.clone()))
            }
            16..=27 => self.fail_over(index),
            _ => self.disturb(index),
        }
        self.pass_time();
    }

    /// Silences all other clusters, and starts this one again.
    fn fail_over(&mut self, index: usize) {
        for other in 0..self.sites.len() {
            match self.store.dice.below(3) {
                0 => self.stop(other, LeaseState::Released),
                1 => self.stop(other, LeaseState::Held),
                _ => self.sites[other].access = Access::Full,
            }
        }
        self.stop(index, LeaseState::Held);
        self.sites[index].access = Access::Working;
        self.sites[index].start(&mut self.store);
        self.outlast_silence();
    }

    /// Starts a snapshot of the only cluster, which must stay the owner.
    pub fn drill(&mut self) {
        let mut clone = Site::new(self.sites[0].disk.clone());
        clone.start(&mut self.store);
        let epoch = clone.disk.metadata.owner_epoch();
        self.sites.push(clone);
        self.outlast_silence();
        let original = &self.sites[0].disk.metadata;
        assert!(
            original.owner_epoch() == epoch && !original.store().is_superseded,
            "a drill has deposed the owner"
        );
        assert!(self.sites[1].disk.metadata.store().is_superseded, "a clone resigns beside its original");
    }

    fn outlast_silence(&mut self) {
        for _ in 0..2 * SILENT_CHECKS {
            self.round();
        }
    }

    /// Lets something happen to a cluster that needs no other one.
    pub fn disturb(&mut self, index: usize) {
        let site = &mut self.sites[index];
        let metadata = &site.disk.metadata;
        match self.store.dice.below(14) {
            0 => self.stop(index, LeaseState::Released),
            1 => self.stop(index, LeaseState::Held),
            2 => site.is_paused = true,
            3 => site.access = Access::Full,
            4 => site.access = Access::Down,
            5 if site.is_owner(&self.store) => {
                let expired = [marker_name(&metadata.folder), metadata.owner_epoch().name(&metadata.folder)];
                self.store.delete(&expired);
            }
            _ => {
                site.access = Access::Working;
                site.start(&mut self.store);
            }
        }
    }

    /// A clean stop releases the lease, and a crash leaves a renewal on its way.
    fn stop(&mut self, index: usize, state: LeaseState) {
        let site = &mut self.sites[index];
        let lease = site.process.take().and_then(|process| process.keeper.last_lease(state));
        if site.access == Access::Working {
            self.late_puts.extend(lease.map(|lease| lease.name(&site.disk.metadata.folder)));
        }
    }

    fn take_over(&mut self) {
        let Metadata { prefix: source, folder, .. } = &self.sites[0].disk.metadata;
        let Some(newest) = self.store.newest(source) else { return };
        // The command refuses while the old cluster renews its leases.
        self.store.now += CONFIRMED_INTERVALS * INTERVAL;
        self.store.put_empty(taken_name(&source.cluster, source.topic_id));
        self.store.put_empty(closed_name(folder));
        self.store.delete(&[marker_name(folder)]);

        let restored = newest.restored(prefix("successor", 8), true);
        self.add_cluster(Metadata::new(restored.prefix.clone(), Tier::of(&restored)));
        self.store.put_manifest(restored);
        self.store.seen.insert("take-over");
        self.is_taken_over = true;
        if self.store.dice.one_in(2) {
            self.reclaim(0);
        }
    }

    fn reclaim(&mut self, index: usize) {
        let Site { disk, process: Some(process), .. } = &mut self.sites[index] else { return };
        let folder = &disk.metadata.folder;
        self.store.put_empty(marker_name(folder));
        if self.store.objects.remove(&closed_name(folder)).is_some() {
            let nonce = self.store.dice.next();
            self.store.put_empty(reopened_name(folder, nonce));
            self.store.seen.insert("reopening");
        }
        process.keeper.watch.forget_clone();
    }

    /// Lets a moment pass, or about the time of a wait for silence.
    pub fn pass_time(&mut self) {
        let rounds = if self.store.dice.one_in(3) { 20 } else { self.store.dice.below(3) };
        for _ in 0..rounds {
            self.round();
        }
    }

    fn round(&mut self) {
        self.store.now += INTERVAL;
        if self.store.dice.one_in(2) {
            self.deliver_late_puts();
        }
        for _ in 0..2 * self.sites.len() {
            let index = self.store.dice.index(self.sites.len());
            let Site { disk, process: Some(process), access, is_paused: false } = &mut self.sites[index]
            else {
                continue;
            };
            // A new owner makes several checks at once.
            let is_hasty = !process.keeper.is_owner(self.store.now) && self.store.dice.one_in(6);
            for _ in 0..if is_hasty { 6 } else { 1 } {
                process.keeper.step(&mut disk.metadata, &mut self.store, *access);
            }
            self.check_owners(index);
            if self.store.dice.one_in(6) {
                self.serve(index);
                self.copy(index);
            }
        }
    }

    fn deliver_late_puts(&mut self) {
        for name in self.late_puts.drain(..) {
            self.store.put_empty(name);
        }
    }

    fn check_owners(&self, index: usize) {
        let folder = &self.sites[index].disk.metadata.folder;
        let owners = self
            .sites
            .iter()
            .filter(|site| site.disk.metadata.folder == *folder && site.is_owner(&self.store));
        assert!(owners.count() <= 1, "two clusters own one folder");
        let is_closed = self.store.objects.contains_key(&closed_name(folder));
        assert!(!is_closed || !self.sites[index].is_owner(&self.store), "a closed folder has an owner");
    }

    /// Accepts records or a trim. No broker waits for the store here, as with `remote.log.startup.wait.ms=0`.
    fn serve(&mut self, index: usize) {
        let is_owner = self.sites[index].is_owner(&self.store);
        let disk = &mut self.sites[index].disk;
        let tier = disk.metadata.tier();
        if tier.is_outdated {
            return;
        }
        if is_owner && tier.has_records() && self.store.dice.one_in(4) {
            let start = tier.end.plus(-(self.store.dice.below(5) as i64));
            disk.trim(start, &mut self.trims);
        } else if is_owner || self.store.dice.one_in(4) {
            for _ in 0..self.store.dice.below(3) {
                disk.append(&mut self.store);
            }
        }
    }

    fn copy(&mut self, index: usize) {
        let store = &mut self.store;
        let Site { disk, process: Some(Process { keeper, copier }), access, .. } = &mut self.sites[index]
        else {
            return;
        };
        if *access == Access::Down || !keeper.is_verified || keeper.is_taken {
            return;
        }
        if disk.metadata.tier().is_outdated || disk.metadata.store().is_superseded {
            return find(disk, store);
        }
        if *access == Access::Full || !keeper.is_owner(store.now) {
            return;
        }

        if let Some(change) = copier.step(disk, store) {
            // The commit is lost.
            if store.dice.one_in(10) {
                return;
            }
            disk.metadata.commit(change);
            keeper.has_changed_store = true;
        }
        disk.check(store, &self.trims);
        if store.dice.one_in(3) {
            disk.log.start = disk.metadata.tier().end;
        }
    }

    /// Ends all other clusters. The last one must become the owner, and upload all its records.
    pub fn leave_one_alone(&mut self) {
        let index = self.store.dice.index(self.sites.len());
        self.sites = vec![self.sites.swap_remove(index)];
        self.deliver_late_puts();
        self.sites[0].access = Access::Working;
        self.sites[0].start(&mut self.store);
        self.round();
        self.round();
        // Only these states may need an operator.
        let metadata = &self.sites[0].disk.metadata;
        let has_marker = self.store.objects.contains_key(&marker_name(&metadata.folder));
        if self.is_taken_over || !has_marker || metadata.store().is_superseded {
            self.reclaim(0);
        }
        self.outlast_silence();
        assert!(self.sites[0].is_owner(&self.store), "a cluster that is left alone becomes the owner");

        for _ in 0..SILENT_CHECKS {
            self.copy(0);
            let Site { disk, process, .. } = &self.sites[0];
            let tier = disk.metadata.tier();
            if process.as_ref().unwrap().keeper.is_taken || (!tier.is_outdated && tier.end == disk.log.end) {
                return;
            }
        }
        panic!("the owner does not upload its records");
    }
}
