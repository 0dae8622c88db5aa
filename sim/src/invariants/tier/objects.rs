//! Reads the manifests and objects of one partition from the store, and compares each once with what the leaders have written.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use norn_core::replica::EpochEnd;
use norn_core::tier::{Footer, Manifest, ObjectEntry, ObjectId, verify_object};
use norn_protocol::batch::{BatchHeader, BatchIter};
use norn_protocol::types::{LeaderEpoch, Offset};

use super::summaries::check_times;
use super::written::Written;
use crate::world::tier::{TierLog, manifest, store};

/// The expected values for the objects of a partition.
pub(super) struct Expected<'a> {
    pub written: &'a Written,
    /// Batches below this offset may differ: the cleaner has rewritten them, or a mirror has copied them.
    pub exact_from: Offset,
    /// Whether faults may have destroyed all copies of this offset.
    pub may_be_lost: &'a dyn Fn(Offset) -> bool,
    /// Whether a marker may be lost, so that objects may disagree about a transaction.
    pub may_disagree: bool,
    /// An object that a fault has corrupted counts with the bytes that were put.
    pub tiers: &'a TierLog,
}

/// Whether each transactional batch is aborted, according to the first object that had it.
type Outcomes = BTreeMap<(Offset, LeaderEpoch), bool>;

/// The objects that were found to be right, each with its name and its batches.
#[derive(Default)]
pub(super) struct Verified {
    objects: BTreeMap<ObjectId, (String, Vec<BatchHeader>)>,
    outcomes: Outcomes,
}

impl Verified {
    /// The manifest with this name, if the store has each of its offsets once, and all are of one log.
    pub fn manifest(&mut self, name: &str, expected: &Expected<'_>) -> Result<Manifest, String> {
        let manifest = manifest(name)?;
        let store = store();
        let mut next = manifest.start;
        let mut last = None;
        for entry in &manifest.objects {
            if entry.first > next {
                return Err(format!("{name} lacks the offsets {next}..{}", entry.first));
            }

            let (object, batches) = match self.objects.entry(entry.id) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => new.insert(read(&manifest, entry, expected, &mut self.outcomes)?),
            };
            if !store.contains(object) && expected.tiers.before_corruption(object).is_none() {
                return Err(format!(
                    "{object} was deleted, but {name} still needs it for the offsets {}..{}",
                    entry.first, entry.next
                ));
            }

            let ends = batches.first().into_iter().chain(batches.last());
            for batch in ends.filter(|batch| batch.base_offset >= expected.exact_from.max(manifest.start)) {
                let offset = batch.base_offset;
                let epoch = batch.leader_epoch;
                if manifest.epoch_at(offset) != Some(epoch) {
                    return Err(format!(
                        "offset {offset} has leader epoch {epoch}, but {name} lists the epochs {:?}",
                        manifest.epochs
                    ));
                }
                if last
                    .replace(end_of(batch))
                    .is_some_and(|last| !expected.written.continues(end_of(batch), last))
                {
                    return Err(format!(
                        "offset {offset} of epoch {epoch} comes from a log that diverged from the \
                         preceding records in {name}"
                    ));
                }
            }
            next = entry.next;
        }
        if next < manifest.end {
            return Err(format!("{name} lacks the offsets {next}..{}", manifest.end));
        }
        Ok(manifest)
    }

    /// The batches of a manifest that [`Self::manifest`] has returned.
    pub fn batches<'a>(&'a self, manifest: &'a Manifest) -> impl DoubleEndedIterator<Item = &'a BatchHeader> {
        manifest.objects.iter().flat_map(|entry| &self.objects[&entry.id].1)
    }
}

pub(super) fn end_of(batch: &BatchHeader) -> EpochEnd {
    EpochEnd { epoch: batch.leader_epoch, end: batch.next_offset() }
}

fn read(
    manifest: &Manifest,
    entry: &ObjectEntry,
    expected: &Expected<'_>,
    outcomes: &mut Outcomes,
) -> Result<(String, Vec<BatchHeader>), String> {
    let name = manifest.name_of(entry);
    let bytes = expected.tiers.before_corruption(&name).or_else(|| store().get(&name));
    let bytes = bytes.ok_or_else(|| format!("a manifest refers to {name}, which is not in the store"))?;
    let footer = verify_object(&bytes, entry).map_err(|error| format!("{name}: {error}"))?;
    let mut lost = footer.lost(entry).into_iter().flat_map(|lost| lost.start.0..lost.end.0).map(Offset);
    if let Some(offset) = lost.find(|offset| *offset >= manifest.start && !(expected.may_be_lost)(*offset)) {
        return Err(format!("{name} lists offset {offset} as lost, but no fault destroyed that record"));
    }

    let mut batches = vec![];
    for (header, batch) in BatchIter::new(&bytes[..entry.bytes as usize]).map_while(Result::ok) {
        let offset = header.base_offset;
        let epoch = header.leader_epoch;
        if offset >= expected.exact_from && !expected.written.has(&header, batch) {
            return Err(format!(
                "{name} has a batch at offset {offset} that the leader of epoch {epoch} never wrote"
            ));
        }
        if offset >= expected.exact_from.max(manifest.start) && manifest.epoch_at(offset) != Some(epoch) {
            return Err(format!(
                "offset {offset} in {name} has leader epoch {epoch}, but the manifest lists the epochs {:?}",
                manifest.epochs
            ));
        }
        batches.push(header);
    }
    check_times(entry, &footer.chunks, &batches).map_err(|detail| format!("{name}: {detail}"))?;

    let aborted = Footer::aborted_by_chunk(&bytes[entry.bytes as usize..], entry)
        .map_err(|error| format!("{name}: {error}"))?;
    let compared_from = expected.exact_from.max(manifest.start);
    for batch in batches.iter().filter(|batch| batch.is_transactional() && !batch.is_control()) {
        let offset = batch.base_offset;
        let Some(chunk) = footer.chunk_at(offset) else { continue };
        let is_aborted = aborted[chunk].by_producer().contains(batch.producer_id, offset);
        let was_aborted = *outcomes.entry((offset, batch.leader_epoch)).or_insert(is_aborted);
        if is_aborted != was_aborted && offset >= compared_from && !expected.may_disagree {
            return Err(format!(
                "{name} and an earlier object disagree on whether offset {offset} is aborted"
            ));
        }
    }
    Ok((name, batches))
}
