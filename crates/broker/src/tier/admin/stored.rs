//! Finds everything that the store has of a partition, and the records that are known to be missing.
//!
//! A manifest may be missing or outdated, for example in a backup of the store that was taken while the cluster was running.
//! The objects' footers are then used instead.

use std::{collections::BTreeSet, ops::Range};

use norn_core::{
    controller::Failure,
    metadata::Image,
    tier::{is_fork, restoring::TopicSurvey, Ledger, ObjectEntry, ObjectId, ObjectKind, ObjectName, Prefix},
};
use norn_env::objects::Listed;
use norn_protocol::types::{Offset, PartitionIndex};

use super::{
    catalog::{self, Found},
    concurrent::{self, PARTITIONS_AT_ONCE},
    refusal,
};
use crate::tier::{error::TierError, footers::epochs_of, store::Store, TierContext};

/// The maximum number of times that a partition with gaps is read. A running leader may have replaced its objects between two
/// requests.
const READS_MAX: usize = 3;
/// The maximum number of footers per partition that are read concurrently.
const FOOTERS_AT_ONCE: usize = 8;
/// The maximum number of gaps that one message lists.
const NAMED_MAX: usize = 5;

/// The stored data of one partition, as a restore would recover it.
pub(super) struct StoredPartition {
    /// The partition's ledger. It lacks the leader epochs of the added objects until [`Self::into_ledger`] reads them.
    pub ledger: Ledger,
    pub has_manifest: bool,
    /// The ranges of missing offsets between the added objects.
    pub holes: Vec<Range<Offset>>,
    /// The number of objects at the ledger's end that no manifest lists.
    added: usize,
    /// The offsets of listed objects that the store lacks.
    absent: Vec<Range<Offset>>,
    /// Whether a footer was corrupt, and no manifest has its offsets.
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
            stored.has_manifest && !(stored.holes.is_empty() && stored.absent.is_empty())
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
    let mut ledger = newest.unwrap_or_else(|| Ledger::empty(prefix));
    // A listing that is taken after the manifest was read includes all of the manifest's objects.
    let listed = store.listing(prefix).await?;
    let absent = absent_offsets(store, &ledger, &listed).await?;

    let mut unlisted = vec![];
    let known = ledger.own_ids();
    for object in listed {
        let Some(ObjectName { id, kind: ObjectKind::Records, .. }) = ObjectName::parse(&object.name) else {
            continue;
        };
        if !known.contains(&id) && (!has_manifest || ledger.may_be_continued_by(id)) {
            unlisted.push((object, id));
        }
    }
    if !has_manifest && unlisted.is_empty() {
        return Ok(None);
    }

    let mut found: Vec<ObjectEntry> = vec![];
    let mut has_unreadable = false;
    let read_footer = |(object, id): (Listed, ObjectId)| async move {
        match store.entry_of(&object, id).await {
            Err(error) if error.is_lost_object() => Ok(None),
            read => read,
        }
    };
    let note = |entry: Option<ObjectEntry>| match entry {
        Some(entry) => found.push(entry),
        None => has_unreadable = !has_manifest,
    };
    concurrent::run(unlisted, FOOTERS_AT_ONCE, read_footer, note).await?;

    let before = ledger.manifest.objects.len();
    let holes = ledger.append_unlisted(found);
    let added = ledger.manifest.objects.len() - before;
    Ok(Some(StoredPartition { ledger, has_manifest, holes, added, absent, has_unreadable }))
}

/// Returns the offsets of missing objects, checking only those that the partition owns. Any other object may have been replaced
/// by its owner, and readers follow such replacements.
async fn absent_offsets(
    store: &Store,
    ledger: &Ledger,
    listed: &[Listed],
) -> Result<Vec<Range<Offset>>, TierError> {
    let manifest = &ledger.manifest;
    let mut names: BTreeSet<String> = listed.iter().map(|object| object.name.clone()).collect();
    for origin in &manifest.origins {
        if origin.is_owned {
            names.extend(store.list(&origin.prefix.folder()).await?);
        }
    }

    let mut absent = vec![];
    for object in manifest.objects_from(manifest.start) {
        if manifest.owns(object) && !names.contains(&manifest.name_of(object)) {
            absent.push(object.first.max(manifest.start)..object.next);
        }
    }
    Ok(absent)
}

impl StoredPartition {
    /// Reads the leader epochs of the added objects from their batches.
    pub async fn into_ledger(self, store: &Store) -> Result<Ledger, TierError> {
        let mut ledger = self.ledger;
        let manifest = &ledger.manifest;
        let added = &manifest.objects[manifest.objects.len() - self.added..];
        let epochs = epochs_of(store, manifest, added).await?;
        ledger.append_epochs(epochs);
        Ok(ledger)
    }

    /// Returns the gaps that no entry of the ledger covers. `image` has the offsets that could not be uploaded before the topic
    /// was deleted.
    pub fn gaps(&self, image: &Image) -> Vec<Gap> {
        let manifest = &self.ledger.manifest;
        let partition = manifest.prefix.partition;
        let mut gaps = vec![];
        for hole in &self.holes {
            gaps.push(Gap { partition, offsets: Some(hole.clone()), cause: "no object contains them" });
        }
        if self.has_unreadable {
            gaps.push(Gap { partition, offsets: None, cause: "the footer of an object is corrupt" });
        }

        let Some(unflushed) = image.unflushed((manifest.prefix.topic_id, PartitionIndex(partition))) else {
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
    pub survey: TopicSurvey,
    /// The number of partitions without a manifest.
    rebuilt: usize,
    gaps: Vec<Gap>,
}

impl StoredRecords {
    /// Reads all partitions. With `copies`, missing objects do not count as gaps: the source still exists, and the copy step
    /// reports them.
    pub async fn read(
        context: &TierContext,
        image: &Image,
        found: &Found,
        copies: bool,
    ) -> Result<StoredRecords, TierError> {
        let mut records = StoredRecords::default();
        let read_partition = |partition: i32| async move {
            let prefix = catalog::prefix_of(&found.source, partition);
            read(&context.store, &prefix).await.map(|stored| (partition, stored))
        };
        let add = |(partition, stored): (i32, Option<StoredPartition>)| match stored {
            Some(stored) => records.add(image, found, &stored, copies),
            // A fork has only the partitions in which the clones differ.
            None if is_fork(found.source.topic_id) => {}
            None => {
                let cause = "it has neither a manifest nor objects, and begins empty at offset 0";
                records.gaps.push(Gap { partition, offsets: None, cause });
            }
        };
        let listed = &found.survey.topic;
        concurrent::run((0..listed.partitions).collect(), PARTITIONS_AT_ONCE, read_partition, add).await?;

        records.gaps.sort_by_key(|gap| gap.partition);
        let topic = &mut records.survey.topic;
        topic.partitions = topic.partitions.max(listed.partitions);
        topic.replication_factor = listed.replication_factor;
        Ok(records)
    }

    fn add(&mut self, image: &Image, found: &Found, stored: &StoredPartition, copies: bool) {
        let manifest = &stored.ledger.manifest;
        let partition = manifest.prefix.partition;
        self.survey.add(&stored.ledger);
        self.gaps.extend(stored.gaps(image));
        if !copies {
            for offsets in &stored.absent {
                let offsets = Some(offsets.clone());
                self.gaps.push(Gap { partition, offsets, cause: "their object is missing" });
            }
        }

        if stored.has_manifest {
            return;
        }
        self.rebuilt += 1;
        if found.survey.parent.is_some() && manifest.start > Offset::ZERO {
            let cause =
                "the objects from before an earlier restore are listed only in its manifest, which is lost";
            self.gaps.push(Gap { partition, offsets: None, cause });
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
        let count = known.map(|offsets| offsets.end.0.abs_diff(offsets.start.0)).fold(0, u64::saturating_add);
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
