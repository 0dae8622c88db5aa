//! Finds everything that the store has of a partition, and the records that are known to be missing.
//!
//! A manifest may be missing or outdated, for example in a backup of the store that was taken while the cluster was running.
//! The objects' footers are then used instead.

use std::{collections::BTreeSet, ops::Range};

use norn_core::{
    controller::Failure,
    metadata::Image,
    tier::{
        DropCause, Manifest, ObjectEntry, ObjectId, ObjectKind, ObjectName, Prefix, is_fork,
        restoring::TopicScan,
    },
};
use norn_env::{clock, objects::Listed};
use norn_protocol::types::{Offset, PartitionId, PartitionIndex};

use super::{
    catalog::{self, CatalogEntry},
    concurrent::{self, PARTITIONS_AT_ONCE},
    refusal,
};
use crate::{TierContext, error::TierError, footers::epochs_of, store::Store};

/// The maximum number of times that a partition with gaps is read. A running leader may have replaced its objects between two
/// requests.
const READS_MAX: usize = 3;
/// The maximum number of footers per partition that are read concurrently.
const FOOTERS_AT_ONCE: usize = 8;
/// The maximum number of gaps that one message lists.
const NAMED_MAX: usize = 5;

/// The stored data of one partition, as a restore would recover it.
pub(super) struct StoredPartition {
    /// The partition's manifest. It lacks the leader epochs of the added objects until [`Self::into_manifest`] reads them.
    pub manifest: Manifest,
    pub has_manifest: bool,
    /// The ranges of missing offsets around the added objects.
    pub holes: Vec<Range<Offset>>,
    /// The number of objects that were appended to the stored manifest.
    added: usize,
    /// The offsets of listed objects that the store lacks.
    absent: Vec<Range<Offset>>,
    /// The offsets of deleted objects that the manifest listed, and that the store lacks.
    absent_deleted: Vec<Range<Offset>>,
    /// Whether an unlisted object has a corrupt footer, so that its offsets are unknown.
    has_unreadable: bool,
}

/// Records of one partition that a restore cannot recover.
pub(super) struct Gap {
    partition: i32,
    /// The missing offsets, or `None` if they are unknown.
    offsets: Option<Range<Offset>>,
    cause: &'static str,
}

impl Gap {
    pub fn describe(&self) -> String {
        match &self.offsets {
            Some(offsets) => format!("offsets {} to {}: {}", offsets.start, offsets.end.plus(-1), self.cause),
            None => format!("unknown offsets: {}", self.cause),
        }
    }
}

/// Reads a partition's folder. Returns `None` if it has neither a manifest nor records.
pub(super) async fn read(store: &Store, prefix: &Prefix) -> Result<Option<StoredPartition>, TierError> {
    for _ in 1..READS_MAX {
        let stored = read_once(store, prefix).await?;
        let is_suspect = stored.as_ref().is_some_and(|stored| {
            let has_gaps = !stored.holes.is_empty() || !stored.absent.is_empty() || stored.has_unreadable;
            stored.has_manifest && has_gaps
        });
        if !is_suspect {
            return Ok(stored);
        }
    }
    read_once(store, prefix).await
}

async fn read_once(store: &Store, prefix: &Prefix) -> Result<Option<StoredPartition>, TierError> {
    let newest = catalog::newest(store, prefix.clone()).await?;
    let has_manifest = newest.is_some();
    let mut manifest = newest.unwrap_or_else(|| Manifest::empty(prefix));
    // A listing that is taken after the manifest was read includes all of the manifest's objects.
    let listed = store.listing(prefix).await?;
    let names = owned_names(store, &manifest, &listed).await?;

    let mut unlisted = vec![];
    let known = manifest.own_ids();
    for object in listed {
        let Some(ObjectName { id, kind: ObjectKind::Records, .. }) = ObjectName::parse(&object.name) else {
            continue;
        };
        if !known.contains(&id) && (!has_manifest || manifest.may_be_continued_by(id)) {
            unlisted.push((object, id));
        }
    }
    if !has_manifest && unlisted.is_empty() {
        return Ok(None);
    }

    let mut found: Vec<ObjectEntry> = vec![];
    let mut unreadable = vec![];
    let read_footer = |(object, id): (Listed, ObjectId)| async move {
        match store.entry_of(&object, id).await {
            Err(error) if error.is_lost_object() => Ok((id, None)),
            read => read.map(|entry| (id, entry)),
        }
    };
    let note = |(id, entry): (ObjectId, Option<ObjectEntry>)| match entry {
        Some(entry) => found.push(entry),
        None => unreadable.push(id),
    };
    concurrent::run(unlisted, FOOTERS_AT_ONCE, read_footer, note).await?;

    if has_manifest {
        retain_corrupt(store, &manifest, &mut unreadable).await?;
    }
    let has_unreadable = !unreadable.is_empty();

    let listed_end = manifest.end;
    let absent_deleted = forget_absent_deleted(&mut manifest, &names);
    let absent_ids: BTreeSet<_> = absent_objects(&manifest, &names).iter().map(|object| object.id).collect();
    let mut holes =
        manifest.replace_listed(&found, |object| absent_ids.contains(&object.id), clock::wall_ms());
    holes.extend(manifest.append_unlisted(found));

    let added = manifest.objects_from(listed_end).len();
    let still_absent = manifest.objects.iter().filter(|object| absent_ids.contains(&object.id));
    let absent = still_absent.map(|object| object.first.max(manifest.start)..object.next).collect();
    Ok(Some(StoredPartition { manifest, has_manifest, holes, added, absent, absent_deleted, has_unreadable }))
}

/// Keeps only those unreadable objects that may have records beyond the manifest's.
async fn retain_corrupt(
    store: &Store,
    manifest: &Manifest,
    ids: &mut Vec<ObjectId>,
) -> Result<(), TierError> {
    // The unlisted objects of a tombstone include the garbage of its last leader.
    let last_listed = manifest.objects.iter().map(|object| object.id).max();
    ids.retain(|id| Some(*id) > last_listed);
    if ids.is_empty() {
        return Ok(());
    }

    // A running leader may have deleted an object since the first listing.
    let names: BTreeSet<_> = store.list(&manifest.prefix.folder()).await?.into_iter().collect();
    ids.retain(|id| names.contains(&manifest.prefix.records(*id)));
    Ok(())
}

/// Returns the names in the folders that the partition owns. `listed` is the listing of its own folder.
async fn owned_names(
    store: &Store,
    manifest: &Manifest,
    listed: &[Listed],
) -> Result<BTreeSet<String>, TierError> {
    let mut names: BTreeSet<String> = listed.iter().map(|object| object.name.clone()).collect();
    for origin in &manifest.origins {
        if origin.is_owned {
            names.extend(store.list(&origin.prefix.folder()).await?);
        }
    }
    Ok(names)
}

/// Returns the missing objects, checking only those that the partition owns. Any other object may have been replaced by its
/// owner, and readers follow such replacements.
fn absent_objects(manifest: &Manifest, names: &BTreeSet<String>) -> Vec<ObjectEntry> {
    let is_absent =
        |object: &ObjectEntry| manifest.owns(object) && !names.contains(&manifest.name_of(object));
    manifest.objects_from(manifest.start).iter().copied().filter(is_absent).collect()
}

/// Removes the deleted objects that the store no longer has from the manifest, and returns their offsets.
fn forget_absent_deleted(manifest: &mut Manifest, names: &BTreeSet<String>) -> Vec<Range<Offset>> {
    let mut absent = vec![];
    manifest.retain_dropped(|manifest, dropped| {
        let object = &dropped.object;
        let is_checked = dropped.cause == DropCause::Deleted && manifest.owns(object);
        let is_absent = is_checked && !names.contains(&manifest.name_of(object));
        if is_absent {
            absent.push(object.first..object.next);
        }
        !is_absent
    });
    absent
}

fn count_of(offsets: &Range<Offset>) -> u64 {
    offsets.end.0.abs_diff(offsets.start.0)
}

impl StoredPartition {
    /// Reads the leader epochs of the added objects from their batches.
    pub async fn into_manifest(self, store: &Store) -> Result<Manifest, TierError> {
        let mut manifest = self.manifest;
        let added = &manifest.objects[manifest.objects.len() - self.added..];
        let epochs = epochs_of(store, &manifest, added).await?;
        manifest.append_epochs(epochs);
        Ok(manifest)
    }

    /// Returns the gaps that no entry of the manifest covers. `image` has the offsets that could not be uploaded before the topic
    /// was deleted.
    pub fn gaps(&self, image: &Image) -> Vec<Gap> {
        let manifest = &self.manifest;
        let partition = manifest.prefix.partition;
        let mut gaps = vec![];
        for hole in &self.holes {
            gaps.push(Gap { partition, offsets: Some(hole.clone()), cause: "no object contains them" });
        }
        if self.has_unreadable {
            gaps.push(Gap { partition, offsets: None, cause: "the footer of an object is corrupt" });
        }

        let id = PartitionId::new(manifest.prefix.topic_id, PartitionIndex(partition));
        let Some(unflushed) = image.unflushed(id) else {
            return gaps;
        };
        let first = unflushed.start.max(manifest.end);
        if unflushed.end == Offset::NONE {
            let cause = "no leader could upload its newest records before the deletion";
            gaps.push(Gap { partition, offsets: None, cause });
        } else if first < unflushed.end {
            let cause = "they could not be uploaded before the topic was deleted";
            gaps.push(Gap { partition, offsets: Some(first..unflushed.end), cause });
        }
        gaps
    }
}

/// Everything that a restore can recover of a topic.
#[derive(Default)]
pub(super) struct StoredRecords {
    pub scan: TopicScan,
    /// The number of partitions without a manifest.
    rebuilt: usize,
    gaps: Vec<Gap>,
    /// The number of offsets between a start and an end offset whose records are missing, for any reason.
    pub missing_offsets: u64,
    /// The number of offsets that `--with-deleted` skips, because a trim or retention deleted them before their upload.
    never_uploaded: u64,
}

impl StoredRecords {
    /// Reads all partitions.
    pub async fn read(
        context: &TierContext,
        image: &Image,
        found: &CatalogEntry,
        with_deleted: bool,
    ) -> Result<StoredRecords, TierError> {
        let mut records = StoredRecords::default();
        let read_partition = |partition: i32| async move {
            let prefix = catalog::prefix_of(&found.source, partition);
            read(&context.store, &prefix).await.map(|stored| (partition, stored))
        };
        let add = |(partition, stored): (i32, Option<StoredPartition>)| match stored {
            Some(stored) => records.add(image, found, &stored, with_deleted),
            // A fork has only the partitions in which the clones differ.
            None if is_fork(found.source.topic_id) => {}
            None => {
                let cause = "it has neither a manifest nor objects, and begins empty at offset 0";
                records.gaps.push(Gap { partition, offsets: None, cause });
            }
        };
        let listed = &found.scan.topic;
        concurrent::run((0..listed.partitions).collect(), PARTITIONS_AT_ONCE, read_partition, add).await?;

        records.gaps.sort_by_key(|gap| gap.partition);
        let topic = &mut records.scan.topic;
        topic.partitions = topic.partitions.max(listed.partitions);
        topic.replication_factor = listed.replication_factor;
        Ok(records)
    }

    fn add(&mut self, image: &Image, found: &CatalogEntry, stored: &StoredPartition, with_deleted: bool) {
        let manifest = &stored.manifest;
        let partition = manifest.prefix.partition;
        self.scan.add(manifest);
        self.gaps.extend(stored.gaps(image));
        for offsets in &stored.absent {
            let offsets = Some(offsets.clone());
            self.gaps.push(Gap { partition, offsets, cause: "their object is missing" });
        }
        for offsets in stored.holes.iter().chain(&stored.absent) {
            self.missing_offsets = self.missing_offsets.saturating_add(count_of(offsets));
        }
        if with_deleted {
            self.add_deleted(stored);
        }

        if stored.has_manifest {
            return;
        }
        self.rebuilt += 1;
        if found.scan.parent.is_some() && manifest.start > Offset::ZERO {
            let cause =
                "the objects from before an earlier restore are listed only in its manifest, which is lost";
            self.gaps.push(Gap { partition, offsets: None, cause });
        }
    }

    /// Counts the deleted offsets that a restore skips. Those that were never uploaded are no gap: the store has lost nothing,
    /// and most trims of a busy topic include some.
    fn add_deleted(&mut self, stored: &StoredPartition) {
        let partition = stored.manifest.prefix.partition;
        for revival in stored.manifest.revivals() {
            let mut offsets = revival.offsets;
            // A hole before the first object is already counted.
            if let Some(hole) = stored.holes.first() {
                offsets.end = offsets.end.min(hole.start);
            }
            if revival.object.is_some() || offsets.is_empty() {
                continue;
            }
            let count = count_of(&offsets);
            self.missing_offsets = self.missing_offsets.saturating_add(count);

            let overlaps = |absent: &Range<Offset>| absent.start < offsets.end && offsets.start < absent.end;
            if stored.absent_deleted.iter().any(overlaps) {
                let cause = "they were deleted, and their object is missing";
                self.gaps.push(Gap { partition, offsets: Some(offsets), cause });
            } else {
                self.never_uploaded = self.never_uploaded.saturating_add(count);
            }
        }
    }

    /// Fails if records are missing, unless the operator accepts that. Returns the warnings.
    pub fn check(&self, accepts_loss: bool) -> Result<Vec<String>, Failure> {
        let mut warnings = vec![];
        if self.rebuilt > 0 {
            warnings.push(format!(
                "{} of its partitions have no manifest, and are rebuilt from their objects: each begins \
                 with its oldest object, which may contain records that had been deleted",
                self.rebuilt
            ));
        }
        if self.never_uploaded > 0 {
            warnings.push(format!(
                "{} of its offsets were deleted before their upload, and cannot be restored",
                self.never_uploaded
            ));
        }
        if self.gaps.is_empty() {
            return Ok(warnings);
        }

        let loss = self.describe_loss();
        if !accepts_loss {
            return Err(refusal(format!("{loss}. Pass --accept-loss to restore the rest")));
        }
        warnings.push(loss);
        Ok(warnings)
    }

    fn describe_loss(&self) -> String {
        let known = self.gaps.iter().filter_map(|gap| gap.offsets.as_ref());
        let count = known.map(count_of).fold(0, u64::saturating_add);
        let has_unknown = self.gaps.iter().any(|gap| gap.offsets.is_none());
        let amount = match (count, has_unknown) {
            (0, _) => "may lack some".to_owned(),
            (_, true) => format!("lacks at least {count}"),
            (_, false) => format!("lacks {count}"),
        };

        let named = self.gaps.iter().take(NAMED_MAX);
        let mut places: Vec<_> =
            named.map(|gap| format!("partition {}, {}", gap.partition, gap.describe())).collect();
        if self.gaps.len() > NAMED_MAX {
            places.push(format!("and {} more", self.gaps.len() - NAMED_MAX));
        }
        format!("the store {amount} of its offsets ({})", places.join("; "))
    }
}
