//! `tier-act`: an operator error or a store failure changes no acknowledged record, and the store's owner continues to work
//! afterwards.
//!
//! Single-broker clusters with the world's settings run the scenario. They start after the world's own cluster has stopped, so
//! their long waits cost few events. `tier-owner` observes them too.
//!
//! - `live-clone`, `backup-beside`: a snapshot or a backup runs beside its original, and writes and deletes
//!   records.
//! - `backup-instead`, `take-over`: a backup or a new cluster replaces the original, which then returns.
//!   The backup and the original may also own the store in turns, until one deletes the records that the other has on its disk.
//! - `undelete`: a topic is deleted, restored, deleted and purged.
//! - `rollback`, `unmount`, `expiry`: the store returns to an earlier state, is unmounted, or loses its
//!   marker and its owner epoch.

use std::time::Duration;

use norn_core::tier::{OwnerEpoch, cluster_folder};
use norn_env::clock;
use norn_env::sim::disk::DiskCopy;
use norn_env::sim::{DiskCtl, ObjectsCtl, Stream};

use super::drill::lone_broker;
use super::site::{Deletion, RestoreKind, Site, until};
use super::times::Times;
use crate::report::Finding;
use crate::tape::{DELETE_DELAY, STORE_URL, StoreScenario, Tape};
use crate::world::{BrokerHost, host_numbers, on_host};

/// The index of the first broker, above the index of the restore test's broker.
const FIRST_HOST: usize = 10;
const DATA_DIR: &str = "/data/0";
/// Only a directory can be unmounted, and brokers know one by its URL.
const DIRECTORY_URL: &str = "file:///mnt/store";

/// The hosts and random choices of one scenario.
struct Stage {
    tape: Tape,
    act: StoreScenario,
    url: &'static str,
    hosts: Vec<BrokerHost>,
    /// Whether brokers are killed, and not stopped.
    is_killed: bool,
    /// The time between two steps that could meet in any phase of the brokers' tasks.
    pause: Duration,
    /// How a backup deletes its records, if it owns the store in turns with its original.
    deletion: Option<Deletion>,
}

/// Runs the tape's scenario, if it has one.
pub async fn check(tape: &Tape) -> Option<Finding> {
    let spec = tape.world.store.as_ref()?;
    let act = spec.act?;
    tracing::info!(target: "norn_sim::fault", "the scenario {act:?} begins");
    let url = if act == StoreScenario::Unmount { DIRECTORY_URL } else { STORE_URL.1 };
    let latency = Duration::from_millis(spec.latency_ms);
    ObjectsCtl::of(url).heal();
    ObjectsCtl::of(url).set_latency(latency / 10..latency);

    let rng = Stream::detached(tape.seed, "tier-act");
    let is_killed = rng.chance(0.5);
    let pause = Duration::from_millis(rng.below(3_000));
    let deletion = *rng.pick(&[None, Some(Deletion::Trim), Some(Deletion::Retention), Some(Deletion::Topic)]);
    let mut stage = Stage { tape: tape.clone(), act, url, hosts: vec![], is_killed, pause, deletion };
    let play = async move {
        let played = stage.play().await;
        for host in &stage.hosts {
            host.kill();
        }
        played
    };
    let detail = on_host("act", host_numbers::STORE_SCENARIO, play).await?.err()?;
    Some(Finding::new("tier-act", format!("in the scenario {act:?}, {detail}")))
}

fn snapshot(site: &Site) -> DiskCopy {
    DiskCtl::current().copy(site.host.key, DATA_DIR)
}

impl Stage {
    async fn play(&mut self) -> Result<(), String> {
        let mut first = self.start(None).await?;
        first.create().await?;
        if let (StoreScenario::BackupInstead, Some(deletion)) = (self.act, self.deletion) {
            return self.take_turns(first, deletion).await;
        }
        first.write_and_verify().await?;
        match self.act {
            StoreScenario::LiveClone => self.live_clone(first).await,
            StoreScenario::BackupBeside | StoreScenario::BackupInstead => self.backup(first).await,
            StoreScenario::TakeOver => self.take_over(first).await,
            StoreScenario::Undelete => self.undelete(first).await,
            StoreScenario::Rollback => self.rollback(first).await,
            StoreScenario::Unmount => self.unmount(first).await,
            StoreScenario::Expiry => self.expiry(first).await,
        }
    }

    fn store(&self) -> ObjectsCtl {
        ObjectsCtl::of(self.url)
    }

    /// Starts a new cluster, or a clone with this disk.
    async fn start(&mut self, disk: Option<DiskCopy>) -> Result<Site, String> {
        let index = FIRST_HOST + self.hosts.len();
        let mut spec = lone_broker(&self.tape, index);
        spec.config.insert(STORE_URL.0.to_owned(), self.url.to_owned());
        if self.act == StoreScenario::Undelete {
            spec.config.remove(DELETE_DELAY);
        }

        let host = BrokerHost::build(index, spec).map_err(|rejected| rejected.to_string())?;
        if let Some(disk) = disk {
            DiskCtl::current().restore(host.key, DATA_DIR, disk);
        }
        self.hosts.push(host.clone());
        let mut site = Site::new(self.tape.seed, host, self.store());
        site.start().await?;
        Ok(site)
    }

    async fn live_clone(&mut self, mut original: Site) -> Result<(), String> {
        clock::sleep(self.pause).await;
        let disk = snapshot(&original);
        let clone = self.start(Some(disk)).await?;
        withstand(&mut original, clone).await
    }

    async fn backup(&mut self, mut original: Site) -> Result<(), String> {
        original.stop(self.is_killed).await?;
        let disk = snapshot(&original);
        original.start().await?;
        original.write_and_verify().await?;
        clock::sleep(self.pause).await;
        if self.act == StoreScenario::BackupBeside {
            let clone = self.start(Some(disk)).await?;
            return withstand(&mut original, clone).await;
        }

        original.stop(self.is_killed).await?;
        let mut successor = self.start(Some(disk)).await?;
        successor.batches = original.batches.clone();
        successor.reclaim().await?;
        successor.write_and_verify().await?;
        original.start().await?;
        withstand(&mut successor, original).await
    }

    /// Each cluster continues after the other's uploads. The original must keep its own records when the backup deletes all.
    async fn take_turns(&mut self, mut original: Site, deletion: Deletion) -> Result<(), String> {
        original.keep_local(true).await;
        original.write().await?;
        original.await_upload().await?;
        original.stop(self.is_killed).await?;
        let mut own = original.batches.clone();

        let mut backup = self.start(Some(snapshot(&original))).await?;
        backup.continue_after(&original).await?;
        backup.stop(self.is_killed).await?;

        original.start().await?;
        original.continue_after(&backup).await?;
        own.extend(original.batches.clone().split_off(&backup.end()));
        original.stop(self.is_killed).await?;

        backup.start().await?;
        backup.continue_after(&original).await?;
        backup.delete_all(deletion).await?;
        clock::sleep(self.pause).await;
        backup.stop(self.is_killed).await?;

        original.batches = own;
        original.start().await?;
        original.reclaim().await?;
        original.keep_local(false).await;
        original.write_and_verify().await
    }

    async fn take_over(&mut self, mut old: Site) -> Result<(), String> {
        let origin = old.prefix()?;
        clock::sleep(self.pause).await;
        old.stop(self.is_killed).await?;

        let mut new = self.start(None).await?;
        new.restore(&origin, RestoreKind::TakeOver).await?;
        new.batches = old.batches.clone();
        old.start().await?;
        withstand(&mut new, old).await?;
        new.erase(&origin).await
    }

    async fn undelete(&mut self, mut site: Site) -> Result<(), String> {
        let origin = site.prefix()?;
        site.delete().await?;
        clock::sleep(self.pause).await;
        site.restore(&origin, RestoreKind::Plain).await?;
        site.write_and_verify().await?;
        site.erase(&origin).await
    }

    async fn rollback(&mut self, mut site: Site) -> Result<(), String> {
        let store = self.store();
        site.keep_local(true).await;
        let former = store.snapshot();
        site.write().await?;
        site.await_upload().await?;
        clock::sleep(self.pause).await;

        store.roll_back(former);
        site.keep_local(false).await;
        site.write_and_verify().await
    }

    async fn unmount(&mut self, mut site: Site) -> Result<(), String> {
        let store = self.store();
        site.write().await?;
        clock::sleep(self.pause).await;
        store.set_unmounted(None, true);
        site.write().await?;
        clock::sleep(3 * Times::new(&site.host).task_interval).await;
        if self.is_killed {
            site.stop(self.is_killed).await?;
            site.start().await?;
            clock::sleep(self.pause).await;
        }
        store.set_unmounted(None, false);
        site.write_and_verify().await
    }

    async fn expiry(&mut self, mut site: Site) -> Result<(), String> {
        let store = self.store();
        clock::sleep(self.pause).await;
        let mut names = store.names(&cluster_folder(&site.prefix()?.cluster));
        names.retain(|name| name.ends_with("/marker") || OwnerEpoch::number_of(name).is_some());
        for name in &names {
            store.remove(name);
        }
        until("rewriting the store's marker and owner epoch", || {
            names.iter().all(|name| store.contains(name))
        })
        .await?;
        site.write_and_verify().await
    }
}

/// Lets another cluster with write access misuse the topic for longer than any wait for an inactive owner. The owner must be
/// unaffected.
async fn withstand(owner: &mut Site, mut rival: Site) -> Result<(), String> {
    let pause = Times::new(&rival.host).silence_max() / 4;
    let work = async {
        // A clone of an idle cluster can detect the original only by its leases.
        clock::sleep(pause).await;
        owner.write_and_verify().await
    };
    let (misused, worked) = futures::future::join(rival.misuse(pause), work).await;
    misused.and(worked)?;
    owner.write_and_verify().await
}
