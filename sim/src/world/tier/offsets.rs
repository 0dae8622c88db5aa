//! `tier-restore`: after the faults, the newest snapshot of each group coordinator has its offsets in the tiered topics.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::group::Coordinator;
use norn_core::metadata::Image;
use norn_core::tier::groups::{OffsetSnapshot, SnapshotName, StoredOffset, groups_folder};
use norn_protocol::types::TopicId;

use super::store;

/// The offsets of each coordinator when it last answered a query.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupOffsets {
    /// The partition whose coordinator is observed next.
    pub queried: Option<i32>,
    committed: BTreeMap<i32, Vec<StoredOffset>>,
}

impl GroupOffsets {
    pub fn observe(&mut self, coordinator: &Coordinator, image: &Image) {
        let Some(partition) = self.queried.take() else { return };
        let (all, _) = coordinator.committed(None, usize::MAX, image);
        let offsets = all.into_iter().map(|committed| {
            let metadata = coordinator.committed_metadata(&committed.key);
            StoredOffset::committed(committed, metadata)
        });
        self.committed.insert(partition, offsets.collect());
    }

    pub fn check(&self, image: &Image) -> Result<(), String> {
        let Some(own) = image.tier_store() else { return Ok(()) };
        let parent = groups_folder(image.cluster_id().unwrap_or_default(), own.id);
        let tiered = image.topics().filter(|topic| topic.is_tiered()).map(|topic| topic.id).collect();
        for (partition, committed) in &self.committed {
            let folder = format!("{parent}/{partition}");
            compare(committed, &tiered, &newest(&folder)?)
                .map_err(|detail| format!("the newest snapshot in {folder} {detail}"))?;
        }
        Ok(())
    }
}

fn newest(folder: &str) -> Result<OffsetSnapshot, String> {
    let name = store().names(folder).iter().filter_map(|name| SnapshotName::parse(folder, name)).max();
    let Some(bytes) = name.and_then(|name| store().get(&name.within(folder))) else {
        return Ok(OffsetSnapshot::default());
    };
    OffsetSnapshot::decode(&bytes).map_err(|error| format!("the newest snapshot in {folder}: {error}"))
}

fn compare(
    committed: &[StoredOffset],
    tiered: &BTreeSet<TopicId>,
    snapshot: &OffsetSnapshot,
) -> Result<(), String> {
    let expected: Vec<_> = committed.iter().filter(|offset| tiered.contains(&offset.topic)).collect();
    // A coordinator without offsets may keep its snapshots of topics that await their deletion.
    if expected.is_empty() {
        return Ok(());
    }
    let stored: Vec<_> = snapshot.offsets.iter().filter(|offset| !offset.is_share).collect();
    if stored != expected {
        return Err(format!("has {stored:?}, but its coordinator has {expected:?}"));
    }
    if snapshot.taken_ms == 0 || stored.iter().any(|offset| !snapshot.ends.contains_key(&offset.topic)) {
        return Err("has no timestamp or lacks high watermarks".to_owned());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use norn_core::group::{Committed, CommittedKey};
    use norn_protocol::types::{Offset, PartitionIndex};

    use super::*;

    fn at(offset: i64) -> StoredOffset {
        let key = CommittedKey { group: "g".into(), topic: "t".into(), partition: PartitionIndex(0) };
        StoredOffset::committed(Committed { key, topic_id: TopicId::NONE, offset: Offset(offset) }, "".into())
    }

    #[test]
    fn a_snapshot_needs_the_last_offsets_and_the_ends_of_tiered_topics() {
        let tiered = BTreeSet::from([TopicId::NONE]);
        let mut snapshot = OffsetSnapshot::default();
        assert_eq!(compare(&[at(3)], &BTreeSet::new(), &snapshot), Ok(()));

        snapshot.offsets.push(at(3));
        snapshot.taken_ms = 1;
        assert!(compare(&[at(3)], &tiered, &snapshot).is_err());

        snapshot.ends = Arc::new(BTreeMap::from([(TopicId::NONE, vec![])]));
        assert_eq!(compare(&[at(3)], &tiered, &snapshot), Ok(()));
        assert!(compare(&[at(4)], &tiered, &snapshot).is_err());
    }
}
