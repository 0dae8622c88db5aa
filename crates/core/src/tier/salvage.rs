//! Saves the valid batches of a corrupt object, for the offsets that the disks cannot provide either.

use std::ops::Range;

use bytes::Bytes;
use norn_protocol::{
    batch::{BatchHeader, BatchIter, verify_crc},
    types::Offset,
};

use super::{BuiltObject, Footer, Manifest, ObjectBuilder, ObjectEntry, ObjectId, Span};
use crate::producer::Aborted;

/// The batches of a corrupt object that are certainly valid.
#[derive(Debug)]
pub struct Salvage {
    sections: Vec<Section>,
    newest_ms: i64,
}

/// Batches that share a list of aborted transactions.
#[derive(Debug)]
struct Section {
    batches: Vec<(BatchHeader, Bytes)>,
    aborted: Aborted,
}

impl Salvage {
    /// Salvages the valid batches. `object` has whatever bytes the store holds under the name of this entry of `manifest`.
    pub fn of(object: &Bytes, entry: &ObjectEntry, manifest: &Manifest) -> Salvage {
        let (records, footer) = object.split_at(object.len().min(entry.bytes as usize));
        let mut sections = vec![];
        if let (Ok(index), Ok(lists)) =
            (Footer::decode(footer, entry), Footer::aborted_by_chunk(footer, entry))
        {
            for (chunk, aborted) in index.chunks.iter().zip(lists) {
                let bytes = object.slice(chunk.position as usize..chunk.range().end as usize);
                let mut batches = split(&bytes);
                if chunk.verify(&bytes).is_err() {
                    retain_valid(&mut batches, chunk.first, manifest);
                }
                sections.push(Section { batches, aborted });
            }
        } else {
            let mut batches = split(&object.slice(..records.len()));
            retain_valid(&mut batches, entry.first, manifest);
            // Drop transactional batches, since only the footer recorded which of them are aborted.
            batches.retain(|(header, _)| !header.is_transactional());
            sections.push(Section { batches, aborted: Aborted::default() });
        }
        Salvage { sections, newest_ms: Span::of(entry).newest_ms }
    }

    /// An object with the first of `offsets`, or with all of them. Also returns how many of its offsets are lost.
    pub fn object(&self, offsets: Range<Offset>, id: ObjectId, chunk_bytes: u64) -> (BuiltObject, u64) {
        assert!(!offsets.is_empty(), "an object has offsets");
        let mut builder = ObjectBuilder::new(offsets.start, chunk_bytes);
        let mut aborted: Option<&Aborted> = None;
        let mut end = offsets.end;
        let mut saved = 0;
        for section in &self.sections {
            if aborted.is_some_and(|aborted| *aborted != section.aborted) {
                end = builder.next();
                break;
            }
            for (header, batch) in &section.batches {
                if header.next_offset() <= builder.next() || header.next_offset() > offsets.end {
                    continue;
                }
                builder.skip_lost(header.base_offset);
                let first = builder.next();
                if builder.push(batch.clone()).is_ok() {
                    saved += builder.next().0.abs_diff(first.0);
                    aborted = Some(&section.aborted);
                }
            }
        }

        builder.skip_lost(end);
        let mut object = builder.finish(id, &aborted.cloned().unwrap_or_default());
        // Lost offsets must not expire before their time.
        object.entry.copied_ms = self.newest_ms;
        (object, end.0.abs_diff(offsets.start.0) - saved)
    }
}

fn split(bytes: &Bytes) -> Vec<(BatchHeader, Bytes)> {
    BatchIter::new(bytes)
        .map_while(Result::ok)
        .map(|(header, batch)| (header, bytes.slice_ref(batch)))
        .collect()
}

/// The CRC of a batch covers neither its offset nor its leader epoch, so both must be the expected ones.
fn retain_valid(batches: &mut Vec<(BatchHeader, Bytes)>, first: Offset, manifest: &Manifest) {
    // After a trim, an object may begin within a batch. The second one then confirms the offset of the first.
    let mut next = match batches.as_slice() {
        [(one, _), (two, _), ..] if one.base_offset < first && one.next_offset() == two.base_offset => {
            one.base_offset
        }
        _ => first,
    };
    batches.retain(|(header, batch)| {
        let is_expected =
            header.base_offset == next && manifest.epoch_at(next.max(first)) == Some(header.leader_epoch);
        next = next.plus(i64::from(header.last_offset_delta) + 1);
        is_expected && verify_crc(batch).is_ok()
    });
}
