//! The due work of a tiered partition's leader: uploads, manifests, both kinds of retention, and deletions in the store.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_core::metadata::{StoreReach, Tier, TierOwner};
use norn_core::tier::{Delay, Manifest};
use norn_env::sim::world;
use norn_protocol::types::PartitionId;

use super::history::{Lag, SLACK};
use super::scan::{ClusterScan, Replica};
use super::storage::{Limits, due_deletion};
use crate::faults::FaultKind;
use crate::world::BrokerHost;
use crate::world::tier::times::Times;
use crate::world::tier::{manifest, prefix, store};

/// Follows the tiers of one cluster.
pub struct Tiers {
    times: Times,
    /// The store's owner in the last sample, once the cluster has a store.
    owner: Option<TierOwner>,
    /// Until this time, the cluster may be waiting for a former owner to stay inactive.
    owns_from: Duration,
    /// The deletions of each partition, by the generation of its tier and the key of its leader's host. An object that is due
    /// by the clock of one leader may not be due yet by that of the next.
    deletions: BTreeMap<(PartitionId, u32, u64), Deletions>,
}

/// Follows one due object of a partition at a time, which is enough to see that deletions go on.
#[derive(Default)]
struct Deletions {
    committed: Option<Manifest>,
    awaited: Option<String>,
    /// Changes whenever another object is awaited.
    serial: i64,
}

impl Tiers {
    pub fn new(host: &BrokerHost) -> Self {
        Self { times: Times::new(host), owner: None, owns_from: Duration::ZERO, deletions: BTreeMap::new() }
    }

    pub fn begin_look(&mut self, scan: &ClusterScan<'_>) {
        let image = &scan.image;
        let Some(store) = image.tier_store() else { return };
        let now = world().elapsed();
        let former = self.owner.replace(image.tier_owner());
        if former.is_some_and(|owner| owner != image.tier_owner()) {
            self.owns_from = now;
        }
        if store.is_superseded {
            self.owns_from = now + self.times.silence_max();
        }
    }

    /// Whether the leader has had the time to confirm that its cluster owns the store.
    ///
    /// A broker measures the silence of former leases only with current metadata. The wait therefore counts from the end of
    /// its startup, which lasts for as long as the cluster has no controller.
    pub fn may_change_store(&self, host: &BrokerHost) -> bool {
        let now = world().elapsed();
        if now <= self.owns_from {
            return false;
        }
        let Some(restarted) = host.restarts().last().copied() else { return true };

        let silence_max = self.times.silence_max();
        let may_be_waiting = now <= host.served_since(restarted).saturating_add(silence_max);
        if may_be_waiting && now > restarted + silence_max + SLACK {
            norn_env::sometimes!("rare: a long startup postpones the wait for silent leases");
        }
        !may_be_waiting
    }

    pub fn look(&mut self, scan: &ClusterScan<'_>, leader: &Replica<'_>, lags: &mut Vec<Lag>) {
        let Replica { topic, progress, .. } = *leader;
        if !topic.is_tiered() || !self.may_change_store(leader.host) {
            return;
        }
        if scan.image.store_reach(leader.host.node()) != StoreReach::Found {
            lags.push(leader.work("store reports").must_leave(0));
        }
        let Some(tier) = topic.tier(leader.id.index).filter(|tier| !tier.is_outdated) else { return };
        if tier.is_trimmed {
            lags.push(leader.work("trimmed manifests").must_leave(tier.start.0));
        }
        if Limits::total(topic)
            .is_some_and(|limits| limits.expires(&tier.oldest, tier.bytes, leader.wall_ms()))
        {
            let end = tier.oldest.next;
            if end <= progress.high_watermark {
                lags.extend(leader.work("tier retention").must_approach(tier.start.0, end.0));
            }
        }

        let deletions = self.deletions.entry((leader.id, tier.generation, leader.host.key)).or_default();
        if deletions.is_any_due(scan, leader, &tier, self.times.delete_delay) {
            lags.push(leader.work("store deletions").must_leave(deletions.serial));
        }
        if topic.configs.get("remote.log.copy.disable").is_some_and(|value| value == "true") {
            return;
        }

        let start = progress.log.start;
        lags.extend(leader.work("uploads").must_approach(tier.end.max(start).0, progress.last_stable.0));
        let local = Limits::read(|name| {
            let own = topic.configs.get(&format!("local.{name}")).cloned();
            own.or_else(|| scan.setting(leader.host, &format!("log.local.{name}")))
        });
        if let Some(end) =
            local.and_then(|limits| limits.expired_end(leader, tier.end.min(progress.last_stable)))
        {
            lags.extend(due_deletion(leader.work("local retention"), start, end));
        }
    }
}

impl Deletions {
    /// Whether the store has an object whose delay is over, or a manifest that was replaced.
    fn is_any_due(
        &mut self,
        scan: &ClusterScan<'_>,
        leader: &Replica<'_>,
        tier: &Tier,
        wait: Duration,
    ) -> bool {
        let index = leader.id.index;
        // The fork after a loss keeps its objects, and a clock that was set back postpones what was due.
        if scan.log.may_have_lost(&leader.topic.name, Some(index.0), false)
            || scan.log.any(&[FaultKind::ClockJump])
        {
            return false;
        }
        let store = store();
        if self.awaited.as_ref().is_some_and(|name| store.contains(name)) {
            return true;
        }

        let Some(id) = tier.manifest else { return false };
        let mut replaced = None;
        let known = self.committed.as_ref().map(|known| known.id);
        if known != Some(id) {
            let prefix = prefix(&scan.image, leader.topic, leader.id.index);
            replaced = known.map(|known| prefix.manifest(known));
            self.committed = manifest(&prefix.manifest(id)).ok();
        }

        let Some(committed) = &self.committed else { return false };
        let due = committed.due_objects(&Delay::new(wait, None, leader.wall_ms()));
        let mut names = due.iter().map(|object| committed.name_of(object)).chain(replaced);
        self.awaited = names.find(|name| store.contains(name));
        self.serial += 1;
        self.awaited.is_some()
    }
}
