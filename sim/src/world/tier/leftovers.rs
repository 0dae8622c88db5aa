//! What may stay in a tidy store beside the records and manifests of tiered partitions.

use std::collections::BTreeSet;

use norn_core::metadata::Image;
use norn_core::tier::{is_fork, Claim, DropCause, Ledger, ObjectKind, ObjectName, OwnerEpoch};
use norn_protocol::types::TopicId;

use super::ledger;

/// The present claim of a cluster below feature level 7, and those that brokers are replacing.
const CLAIMS_MAX: usize = 3;
/// A broker's present lease, and the one that it is replacing.
const LEASES_OF_BROKER: usize = 2;
/// The snapshots of groups' offsets for each partition of the offsets topic. A topic whose copying is paused keeps a history.
const SNAPSHOTS_MAX: usize = 64;

pub(super) struct Leftovers<'a> {
    pub image: &'a Image,
    pub brokers: usize,
    /// A deletion that is dated after this time (Unix ms) may still wait.
    pub waits_after_ms: i64,
    /// The topics whose deletion was pending when the cluster took the store over, and so may be forgotten.
    pub forgotten: BTreeSet<TopicId>,
}

impl Leftovers<'_> {
    /// The objects that a partition has dropped, and may keep.
    pub fn waiting(&self, ledger: &Ledger) -> Vec<String> {
        let kept = ledger.annex.dropped.iter().filter(|dropped| {
            matches!(dropped.cause, DropCause::Forked(_)) || dropped.at_ms > self.waits_after_ms
        });
        kept.map(|dropped| ledger.manifest.name_of(&dropped.object)).collect()
    }

    /// Checks the objects that no tiered partition needs, and the deleted topics of the metadata.
    pub fn check(&self, mut names: BTreeSet<String>) -> Result<(), String> {
        let mut waiting = BTreeSet::new();
        for name in names.clone() {
            let manifest = ObjectName::parse(&name).filter(|object| object.kind == ObjectKind::Manifest);
            let Some(topic) = manifest.map(|object| object.prefix.topic_id) else { continue };
            let Ledger { manifest, annex, .. } = ledger(&name)?;
            if is_fork(topic) {
                names.remove(&name);
                // The manifest from which the fork was made has the same id, and stays for its writer.
                if let Some(origin) = manifest.origins.first() {
                    names.remove(&origin.prefix.manifest(manifest.id));
                }
                for entry in &manifest.objects {
                    names.remove(&manifest.name_of(entry));
                }
            } else if annex.deleted_ms.is_some_and(|at_ms| at_ms > self.waits_after_ms) {
                waiting.insert(topic);
            }
        }

        let is_kept = |topic: TopicId| {
            let is_tiered = self.image.topic(topic).is_some_and(|topic| topic.is_tiered());
            !is_tiered && (waiting.contains(&topic) || self.forgotten.contains(&topic))
        };
        names.retain(|name| ObjectName::parse(name).is_none_or(|object| !is_kept(object.prefix.topic_id)));
        self.check_bookkeeping(&names)?;
        match self.image.deleted_tiers().find(|topic| !waiting.contains(topic)) {
            Some(topic) => Err(format!("the metadata keeps the deleted topic {topic}")),
            None => Ok(()),
        }
    }

    /// Checks that only the cluster's own bookkeeping is left, and that it is bounded.
    fn check_bookkeeping(&self, names: &BTreeSet<String>) -> Result<(), String> {
        let mut claims = vec![];
        let mut epochs = vec![];
        let mut snapshots = vec![];
        // A probe that was interrupted may leave its marker.
        for name in names.iter().filter(|name| !name.ends_with("/marker")) {
            if Claim::of_name(name).is_some() {
                claims.push(name);
            } else if OwnerEpoch::number_of(name).is_some() {
                epochs.push(name);
            } else if name.contains("/groups-") {
                snapshots.push(name);
            } else {
                return Err(format!("{name} stays, and nothing needs it"));
            }
        }
        if !self.image.topics().any(|topic| topic.is_tiered()) {
            return Ok(());
        }

        let offsets = self.image.topic_by_name("__consumer_offsets");
        let coordinators = offsets.map_or(1, |topic| topic.partition_count() as usize);
        let claims_max = if epochs.is_empty() { CLAIMS_MAX } else { LEASES_OF_BROKER * self.brokers };
        for (kept, max) in [(claims, claims_max), (epochs, 1), (snapshots, SNAPSHOTS_MAX * coordinators)] {
            if kept.len() > max {
                return Err(format!("{} objects like {} stay, and {max} are enough", kept.len(), kept[0]));
            }
        }
        Ok(())
    }
}
