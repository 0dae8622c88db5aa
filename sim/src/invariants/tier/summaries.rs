//! Checks the summaries in footers, manifests and the metadata, each of which summarises the level below it. Searches and
//! retention trust these summaries. This module performs no I/O.

use norn_core::metadata::Tier;
use norn_core::tier::{Chunk, Manifest, ObjectEntry, Span};
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::LeaderEpoch;

/// Checks the largest timestamps of an object and of its chunks.
pub(super) fn check_times(
    entry: &ObjectEntry,
    chunks: &[Chunk],
    batches: &[BatchHeader],
) -> Result<(), String> {
    let of_chunks = chunks.iter().map(|chunk| (chunk.first, chunk.next, chunk.max_timestamp));
    for (first, next, stated) in of_chunks.chain([(entry.first, entry.next, entry.max_timestamp)]) {
        let within = batches.iter().filter(|batch| (first..next).contains(&batch.last_offset()));
        let largest = within.fold(-1, |largest, batch| batch.records_max_timestamp().max(largest));
        if stated != largest {
            return Err(format!(
                "the maximum timestamp of the offsets {first}..{next} is {largest}, but it is recorded \
                 as {stated}"
            ));
        }
    }
    Ok(())
}

/// Checks what the metadata says of its manifest, unless a trim or a fork has given it other offsets.
pub(super) fn check_tier(tier: &Tier, manifest: &Manifest) -> Result<(), String> {
    let Some(first) = manifest.objects.first() else { return Ok(()) };
    if tier.start != manifest.start || tier.end != manifest.end {
        return Ok(());
    }

    let time_of = |object: &ObjectEntry| object.max_timestamp.max(object.copied_ms);
    let expected = Tier {
        bytes: manifest.objects.iter().map(|object| object.bytes).sum(),
        oldest: Span { next: first.next, bytes: first.bytes, newest_ms: time_of(first) },
        newest_ms: manifest.objects.iter().map(time_of).max().unwrap_or_default(),
        end_epoch: manifest.last_epoch().unwrap_or(LeaderEpoch::NONE),
        ..*tier
    };
    if *tier != expected {
        return Err(format!("the metadata has {tier:?}, but the manifest implies {expected:?}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use norn_core::tier::{ObjectId, Prefix};
    use norn_protocol::batch::empty_batch;
    use norn_protocol::types::{Offset, TopicId};

    use super::*;

    fn entry(max_timestamp: i64) -> ObjectEntry {
        let id = ObjectId::default();
        ObjectEntry {
            id,
            origin: 0,
            first: Offset(0),
            next: Offset(5),
            bytes: 61,
            footer_bytes: 9,
            max_timestamp,
            copied_ms: 0,
        }
    }

    #[test]
    fn an_object_states_only_a_timestamp_that_a_record_has() {
        let batches = [empty_batch(Offset(0), Offset(5), LeaderEpoch(0)).header];
        assert_eq!(check_times(&entry(-1), &[], &batches), Ok(()));
        assert!(check_times(&entry(7), &[], &batches).is_err());
    }

    #[test]
    fn an_untrimmed_tier_has_the_sums_of_its_manifest() {
        let prefix = Prefix { cluster: "c".into(), topic_id: TopicId::NONE, partition: 0 };
        let mut manifest = Manifest::new(prefix, Offset(0));
        manifest.add(entry(7), &[]);
        let tier = Tier::of(&manifest);
        assert_eq!(check_tier(&tier, &manifest), Ok(()));

        let wrong = Tier { newest_ms: 6, ..tier };
        assert!(check_tier(&wrong, &manifest).is_err());
        assert_eq!(check_tier(&wrong.starting_at(Offset(1)), &manifest), Ok(()));
    }
}
