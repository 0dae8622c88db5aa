//! `tier-tidy`: after the faults, uploads catch up, and replicas delete what their leader has deleted. The store keeps no garbage
//! and no expired object, and still has all unrelated objects.
//!
//! `tier-restore`: the newest manifest of each partition, also of an idle one, describes it as the metadata does.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::time::Duration;

use norn_core::metadata::{Image, Tier, Topic};
use norn_core::tier::Manifest;
use norn_env::clock;
use norn_env::sim::ClockCtl;
use norn_protocol::batch::verify_crc;
use norn_protocol::types::PartitionIndex;

use super::leftovers::Leftovers;
use super::times::{Times, slowest_clock_ms};
use super::{manifest, newest_manifest, prefix, store, store_failure};
use crate::invariants::{Checked, ensure, with_subject};
use crate::report::Finding;
use crate::tape::DELETE_DELAY_MS_MAX;
use crate::world::replicas::{AGREED_WITHIN, lasting};
use crate::world::stored::{self, Partitions, StoredLog};
use crate::world::{BrokerHost, FaultLog};

const TIDY: &str = "tier-tidy";
/// The check waits for the deletions that are due within this time. A long delay or a wrong clock may postpone others.
const DUE_WITHIN: Duration = Duration::from_millis(4 * DELETE_DELAY_MS_MAX);

/// The cluster at one moment.
struct ClusterScan<'a> {
    brokers: &'a [BrokerHost],
    log: &'a FaultLog,
    image: &'a Image,
    disks: Partitions,
    /// Everything that had expired at this true time (Unix ms) must be deleted.
    began_ms: i64,
    leftovers: Leftovers<'a>,
}

/// Waits until the cleanup is complete, and otherwise reports the first leftover.
pub(super) async fn check(brokers: &[BrokerHost], log: &FaultLog) -> Option<Finding> {
    let times = Times::new(&brokers[0]);
    // A late put starts the wait for a deleted topic's folder again.
    let grace = brokers[0].duration("internal.remote.log.deletion.grace.ms", 0);
    let limit = AGREED_WITHIN + times.silence_max() + DUE_WITHIN + 2 * grace;
    let began_ms = clock::wall_ms();
    let waits_after_ms = slowest_clock_ms(&log.host_keys) + DUE_WITHIN.as_millis() as i64
        - times.delete_delay.as_millis() as i64;
    let has_long_delay = times.delete_delay > DUE_WITHIN;
    let look = || {
        let image = &*log.newest.image();
        let disks = stored::partitions(brokers);
        let forgotten = log.tiers.with(|observed| observed.forgotten.clone());
        let leftovers =
            Leftovers { image, brokers: brokers.len(), waits_after_ms, has_long_delay, forgotten };
        ready(ClusterScan { brokers, log, image, disks, began_ms, leftovers }.check().err())
    };
    lasting(clock::now() + limit, look).await
}

impl ClusterScan<'_> {
    fn check(&self) -> Checked {
        let changes_under_way = store().late_puts();
        let mut monitors = self.brokers.iter().filter_map(BrokerHost::monitor);
        if let Some(failure) = monitors.find_map(|monitor| store_failure(&monitor)) {
            return Err(Finding::new(TIDY, failure));
        }
        if self.image.uses_store() && self.image.tier_store().is_some_and(|store| store.is_superseded) {
            return Err(Finding::new(TIDY, "the cluster treats its object store as read-only"));
        }

        let mut needed: BTreeSet<_> =
            self.log.tiers.with(|observed| observed.foreign.clone()).into_iter().collect();
        if let Some(name) = needed.iter().find(|name| !store().contains(name)) {
            return Err(Finding::new(TIDY, format!("the unrelated object {name} was deleted")));
        }

        for topic in self.image.topics().filter(|topic| topic.is_tiered()) {
            for (index, tier) in topic.tiers() {
                let checked = self.partition(topic, index, &tier);
                let name = format!("{}-{index}", topic.name);
                let manifest = checked.map_err(|finding| with_subject(name, finding))?;
                needed.extend(self.leftovers.waiting(&manifest));
                needed.extend(manifest.objects_from(tier.start).iter().map(|entry| manifest.name_of(entry)));
                if let Some(id) = tier.manifest {
                    needed.insert(manifest.prefix.manifest(id));
                }
            }
        }

        let others = store().snapshot().into_keys().filter(|name| !needed.contains(name));
        self.leftovers.check(others.collect()).map_err(|detail| Finding::new(TIDY, detail))?;
        ensure(changes_under_way == 0, TIDY, || "the brokers are still modifying the store".to_owned())
    }

    /// Checks one partition, and returns its newest manifest.
    fn partition(&self, topic: &Topic, index: PartitionIndex, tier: &Tier) -> Result<Manifest, Finding> {
        if tier.is_outdated {
            return Err(Finding::new(TIDY, "the partition's remote log is still marked as outdated"));
        }
        let assignment = topic.partition(index).expect("a tier has its partition");
        let in_sync: Vec<_> = self
            .brokers
            .iter()
            .filter(|host| assignment.isr.contains(&host.node()))
            .filter_map(|host| {
                let logs = self.disks.get(&(format!("{}-{index}", topic.name), topic.id.to_string()))?;
                let replica = (host.index, topic.id, index.0);
                let start = self.log.tiers.with(|observed| observed.starts.get(&replica).copied())?;
                let (_, log) = logs.iter().find(|(name, _)| *name == host.name())?;
                Some((host, start, log))
            })
            .collect();
        let leader = in_sync.iter().find(|(host, ..)| Some(host.node()) == assignment.leader);
        let &(leader, local_start, log) =
            leader.ok_or_else(|| Finding::new(TIDY, "the partition has no leader"))?;

        let copies = topic.configs.get("remote.log.copy.disable").is_none_or(|value| value != "true");
        let stable = last_stable(log);
        ensure(!copies || tier.end.0.max(local_start) >= stable, TIDY, || {
            format!("uploads are stuck at offset {}, but the last stable offset is {stable}", tier.end)
        })?;

        for (host, start, log) in in_sync.iter().copied() {
            let unneeded_below = if start >= log.end { log.end } else { log.active_base };
            let is_behind = start < local_start.max(tier.start.0)
                || (log.start() < unneeded_below && unneeded_below <= start);
            ensure(!is_behind, TIDY, || {
                format!(
                    "{} still has local records from offset {} on, but the leader's local log starts at \
                     {local_start}",
                    host.name(),
                    log.start()
                )
            })?;
        }

        let newest =
            newest_manifest(&prefix(self.image, topic, index)).ok_or("the store has no manifest".to_owned());
        let newest =
            newest.and_then(|name| manifest(&name)).map_err(|detail| Finding::new("tier-restore", detail))?;
        if newest.extension.deleted_ms.is_some() {
            return Err(Finding::new("tier-restore", "the newest manifest is a tombstone"));
        }
        let stored = (&*newest.topic, newest.partitions, newest.start..newest.end, &newest.configs);
        let known = (&*topic.name, topic.partition_count(), tier.start..tier.end, &topic.configs);
        ensure(stored == known, "tier-restore", || {
            format!("the newest manifest has {stored:?}, but the metadata has {known:?}")
        })?;

        let leader_ms = self.began_ms + ClockCtl::current().error_ms(leader.key);
        if let Some(detail) = expired(topic, &newest, leader_ms) {
            return Err(Finding::new(TIDY, detail));
        }
        Ok(newest)
    }
}

/// The first offset of a transaction without a valid marker, or else the end.
fn last_stable(log: &StoredLog) -> i64 {
    let mut open = BTreeMap::new();
    for (header, _) in
        log.batches.iter().filter(|(header, bytes)| header.is_transactional() && verify_crc(bytes).is_ok())
    {
        if header.is_control() {
            open.remove(&header.producer_id);
        } else {
            open.entry(header.producer_id).or_insert(header.base_offset.0);
        }
    }
    open.into_values().min().unwrap_or(log.end)
}

/// Describes why the oldest object had expired at this time on its leader's clock, if it had. For a mirrored topic, the source
/// decides.
fn expired(topic: &Topic, manifest: &Manifest, now_ms: i64) -> Option<String> {
    if topic.mirrored().is_some() {
        return None;
    }

    let oldest = manifest.objects.first()?;
    let amounts = [
        ("retention.bytes", (manifest.bytes() - oldest.bytes) as i64),
        ("retention.ms", now_ms - oldest.max_timestamp.max(oldest.copied_ms)),
    ];
    amounts.into_iter().find_map(|(name, amount)| {
        let limit: i64 = topic.configs.get(name)?.parse().ok()?;
        (0..amount).contains(&limit).then(|| {
            format!(
                "retention has not deleted {}: the value is still {amount}, but {name}={limit}",
                manifest.name_of(oldest)
            )
        })
    })
}
