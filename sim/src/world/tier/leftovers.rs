//! Decides which objects may remain in a cleaned-up store, besides the records and manifests of tiered partitions.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::Image;
use norn_core::tier::candidacy::is_endpoints_name;
use norn_core::tier::{DropCause, Lease, Manifest, ObjectKind, ObjectName, OwnerEpoch, Prefix, is_fork};
use norn_protocol::types::TopicId;

use super::{manifest, newest_manifest};

/// A broker's present lease, and the one that it is replacing.
const LEASES_OF_BROKER: usize = 2;
/// While uploads lag or a deleted topic waits, a coordinator keeps two snapshots of offsets for each topic, and some between them.
const SNAPSHOTS_OF_TOPIC: usize = 2;
const SNAPSHOTS_BETWEEN: usize = 24;

pub(super) struct Leftovers<'a> {
    pub image: &'a Image,
    pub brokers: usize,
    /// A deletion that is dated after this time (Unix ms) may still wait.
    pub waits_after_ms: i64,
    /// Whether the delay of deletions outlasts the check.
    pub has_long_delay: bool,
    /// The topics whose deletion was pending when the cluster took the store over, and so may be forgotten.
    pub forgotten: BTreeSet<TopicId>,
}

impl Leftovers<'_> {
    /// The objects that a partition has dropped, and may keep.
    pub fn waiting(&self, manifest: &Manifest) -> Vec<String> {
        let kept = manifest.extension.dropped.iter().filter(|dropped| {
            matches!(dropped.cause, DropCause::Forked(_)) || dropped.at_ms > self.waits_after_ms
        });
        kept.map(|dropped| manifest.name_of(&dropped.object)).collect()
    }

    /// Checks the objects that no tiered partition needs, and the deleted topics of the metadata.
    pub fn check(&self, mut names: BTreeSet<String>) -> Result<(), String> {
        let mut waiting = BTreeSet::new();
        let mut with_forks = BTreeSet::new();
        for name in names.clone() {
            let Some(object) = ObjectName::parse(&name) else { continue };
            let topic = object.prefix.topic_id;
            if object.kind != ObjectKind::Manifest {
                if self.waits_without_tombstone(&object.prefix) {
                    waiting.insert(topic);
                }
                continue;
            }

            let stored = manifest(&name)?;
            if is_fork(topic) {
                names.remove(&name);
                // The manifest from which the fork was made has the same id, and stays for its writer.
                if let Some(origin) = stored.origins.first() {
                    names.remove(&origin.prefix.manifest(stored.id));
                }
                for entry in &stored.objects {
                    names.remove(&stored.name_of(entry));
                }
            } else if stored.extension.deleted_ms.is_some_and(|at_ms| at_ms > self.waits_after_ms) {
                waiting.insert(topic);
            } else if keeps_only_forks(&stored) && newest_manifest(&object.prefix).as_ref() == Some(&name) {
                names.remove(&name);
                with_forks.insert(topic);
            }
        }

        let is_kept = |topic: TopicId| {
            let is_tiered = self.image.topic(topic).is_some_and(|topic| topic.is_tiered());
            !is_tiered && (waiting.contains(&topic) || self.forgotten.contains(&topic))
        };
        names.retain(|name| ObjectName::parse(name).is_none_or(|object| !is_kept(object.prefix.topic_id)));
        self.check_bookkeeping(&names)?;
        match self.image.deleted_tiers().find(|topic| !waiting.contains(topic) && !with_forks.contains(topic))
        {
            Some(topic) => Err(format!("the metadata still lists the deleted topic {topic}")),
            None => Ok(()),
        }
    }

    /// A partition that is deleted or switched off before its first manifest waits from a time that only one broker knows.
    fn waits_without_tombstone(&self, prefix: &Prefix) -> bool {
        let is_pending = self.image.is_deleted_tier(prefix.topic_id)
            || self.image.topic(prefix.topic_id).is_some_and(|topic| topic.uses_store());
        is_pending && self.has_long_delay && newest_manifest(prefix).is_none()
    }

    /// Checks that only the cluster's own bookkeeping is left, and that it is bounded.
    fn check_bookkeeping(&self, names: &BTreeSet<String>) -> Result<(), String> {
        let mut leases = vec![];
        let mut epochs = vec![];
        let mut endpoints = vec![];
        let mut snapshots: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
        // A probe that was interrupted may leave its marker.
        for name in names.iter().filter(|name| !name.ends_with("/marker")) {
            if Lease::of_name(name).is_some() {
                leases.push(name);
            } else if OwnerEpoch::number_of(name).is_some() {
                epochs.push(name);
            } else if is_endpoints_name(name) {
                endpoints.push(name);
            } else if name.contains("/groups-") {
                let coordinator = name.rsplit_once('/').map_or("", |(folder, _)| folder);
                snapshots.entry(coordinator).or_default().push(name);
            } else {
                return Err(format!("{name} is no longer needed, but was not deleted"));
            }
        }
        if !self.image.topics().any(|topic| topic.is_tiered()) {
            return Ok(());
        }

        let present = self.image.topics().filter(|topic| topic.uses_store()).count();
        let topics = present + self.image.deleted_tiers().count() + self.forgotten.len();
        let snapshots_max = SNAPSHOTS_BETWEEN + SNAPSHOTS_OF_TOPIC * topics;
        let mut limits =
            vec![(leases, LEASES_OF_BROKER * self.brokers), (epochs, 1), (endpoints, self.brokers)];
        limits.extend(snapshots.into_values().map(|kept| (kept, snapshots_max)));
        for (kept, max) in limits {
            if kept.len() > max {
                return Err(format!(
                    "{} objects like {} remain, but at most {max} are expected",
                    kept.len(),
                    kept[0]
                ));
            }
        }
        Ok(())
    }
}

/// Whether this is the tombstone that a purge leaves while forks need objects of the partition.
fn keeps_only_forks(manifest: &Manifest) -> bool {
    let is_emptied = manifest.objects.is_empty() && manifest.oldest_deletion_ms().is_none();
    is_emptied && manifest.extension.deleted_ms.is_some() && !manifest.forks().is_empty()
}
