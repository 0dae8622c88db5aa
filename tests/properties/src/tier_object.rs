//! Properties of what an object store returns: names, leases, manifests and footers.

use norn_core::{
    producer::{Aborted, StoredProducers},
    tier::{
        BuiltObject, Footer, Lease, Manifest, ObjectBuilder, ObjectEntry, ObjectId, ObjectName, OwnerEpoch,
        Prefix, Salvage,
        groups::{OffsetSnapshot, SnapshotName},
        restoring::{OffsetsMarker, Taken},
        verify_chunks,
    },
};
use norn_protocol::{
    batch::empty_batch,
    types::{LeaderEpoch, Offset, TopicId},
};

/// How a footer of version 2 begins. Only a merge writes one.
const FOOTER_BY_CHUNK: &[u8] = b"NRNF\x00\x02";

/// Any bytes are rejected, or read back as written. They get a valid length and checksum, or few would reach the fields.
pub fn tier_object(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    if let Some(lease) = Lease::of_name(&text) {
        assert_eq!(Lease::of_name(&lease.name("a")), Some(lease));
    }
    if let Some(number) = OwnerEpoch::number_of(&text) {
        assert_eq!(OwnerEpoch::number_of(&OwnerEpoch::new(number, 0).name("a")), Some(number));
    }
    if let Some(name) = SnapshotName::parse("a", &text) {
        assert_eq!(name.within("a"), text);
    }
    if let Some(name) = ObjectName::parse(&text) {
        assert!(input.starts_with(format!("{}/{}.", name.prefix.folder(), name.id).as_bytes()));
    }

    if let Ok(states) = StoredProducers::decode(input) {
        assert_eq!(StoredProducers::decode(&states.encode()), Ok(states));
    }

    let mut sealed = [input, &(input.len() as u32 + 8).to_be_bytes()].concat();
    sealed.extend(crc32c::crc32c(&sealed).to_be_bytes());
    if let Ok(manifest) = Manifest::decode(&sealed) {
        assert!(manifest.objects.iter().all(|object| manifest.object_at(object.first) == Some(object)));
        assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest));
    }
    if let Ok(taken) = Taken::decode(&sealed) {
        assert_eq!(taken.encode(), sealed);
    }
    if let Ok(offsets_marker) = OffsetsMarker::decode(&sealed) {
        assert_eq!(offsets_marker.encode(), sealed);
    }
    if let Ok(snapshot) = OffsetSnapshot::decode(&sealed) {
        assert_eq!(OffsetSnapshot::decode(&snapshot.encode()), Ok(snapshot));
    }

    let entry = object().entry;
    if let Ok(described) = ObjectEntry::of_footer(&sealed, entry.id, entry.bytes, 0) {
        assert!(Footer::decode(&sealed, &described).is_ok());
    }
    let mut manifest =
        Manifest::new(Prefix { cluster: "c".into(), topic_id: TopicId::NONE, partition: 0 }, entry.first);
    manifest.add(entry, &object().epochs);
    let salvage = Salvage::of(&input.to_vec().into(), &entry, &manifest);
    let (saved, _) = salvage.object(entry.first..entry.next, entry.id, 1);
    assert_eq!(verify_chunks(&saved.parts.concat(), &saved.entry), Ok(()));

    if let Ok(footer) = Footer::decode(&sealed, &entry) {
        assert!(footer.chunks.iter().all(|chunk| chunk.range().end <= entry.bytes));
        assert_eq!(
            Footer::aborted_by_chunk(&sealed, &entry).map(|lists| lists.len()),
            Ok(footer.chunks.len())
        );
        let encoded = footer.encode(entry.id);
        assert!(encoded == sealed || sealed.starts_with(FOOTER_BY_CHUNK));
        assert_eq!(Footer::decode(&encoded, &entry), Ok(footer));
    } else {
        assert!(Footer::aborted_by_chunk(&sealed, &entry).is_err());
    }
}

fn object() -> BuiltObject {
    let mut builder = ObjectBuilder::new(Offset::ZERO, 1);
    for epoch in 0..3 {
        let batch = empty_batch(builder.next(), builder.next().plus(100), LeaderEpoch(epoch));
        builder.push(batch.bytes).expect("the batch continues the object");
    }
    builder.finish(ObjectId::default(), &Aborted::default())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use norn_core::{
        group::{Committed, CommittedKey},
        producer::AbortedTransaction,
        tier::{
            DropCause, Dropped,
            api::Source,
            groups::{Ends, History, StoredOffset},
            merge_objects,
        },
    };
    use norn_protocol::types::{PartitionIndex, ProducerId};
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    fn valid() -> Vec<Vec<u8>> {
        let BuiltObject { parts, entry, epochs } = object();
        let prefix = Prefix { cluster: "a b".into(), topic_id: TopicId::NONE, partition: 1 };
        let mut manifest = Manifest::new(prefix.clone(), Offset::ZERO);
        manifest.add(entry, &epochs);
        let unsealed = |bytes: &[u8]| bytes[..bytes.len() - 8].to_vec();
        let name = prefix.records(entry.id).into_bytes();
        vec![name, unsealed(&manifest.moved_to(prefix, true).encode()), unsealed(parts.last().unwrap())]
    }

    /// The footer of [`object`], merged from sources that disagree about the start of a transaction.
    fn footer_by_chunk() -> Bytes {
        let sources = [0, 100, 200].map(Offset).map(|first| {
            let mut aborted = Aborted::default();
            let marker = Offset(300);
            aborted.add(AbortedTransaction {
                producer_id: ProducerId(1),
                first,
                marker,
                last_stable: marker,
            });
            let mut builder = ObjectBuilder::new(first, 1);
            builder.push(empty_batch(first, first.plus(100), LeaderEpoch(0)).bytes).unwrap();
            let built = builder.finish(ObjectId::default(), &aborted);
            (built.entry, Bytes::from(built.parts.concat()))
        });
        let mut merged = merge_objects(&sources, Offset(0)..Offset(300), ObjectId::default(), 1).unwrap();
        let footer = merged.parts.pop().unwrap();
        assert!(footer.starts_with(FOOTER_BY_CHUNK) && Footer::decode(&footer, &object().entry).is_ok());
        footer
    }

    fn valid_in_a_guarded_store() -> Vec<Vec<u8>> {
        let prefix = Prefix { cluster: "a".into(), topic_id: TopicId::NONE, partition: 1 };
        let mut manifest = Manifest::empty(&prefix);
        let causes = [DropCause::Deleted, DropCause::Replaced, DropCause::Forked(TopicId::NONE)];
        manifest.extension.deleted_ms = Some(1);
        manifest.extension.defaults.insert("a".to_owned(), "b".to_owned());
        manifest.extension.dropped = causes.map(|cause| Dropped::new(object().entry, 2, cause)).to_vec();
        manifest.extension.producers = Bytes::from_static(b"states");

        let unsealed = |bytes: Bytes| bytes[..bytes.len() - 8].to_vec();
        let lease = Lease::new(7, Duration::from_secs(30)).name("a").into_bytes();
        let epoch = OwnerEpoch::new(3, 0).name("a").into_bytes();
        vec![lease, epoch, unsealed(manifest.encode()), unsealed(footer_by_chunk())]
    }

    fn valid_for_a_restore() -> Vec<Vec<u8>> {
        let topic_id = TopicId::NONE;
        let source = Source { cluster: "a".to_owned(), topic_id };
        let taken = Taken::new("t".to_owned(), source.clone(), topic_id.0, 1);
        let offsets_marker = OffsetsMarker::new(source, topic_id.0, 1, vec![Offset(7)]);
        let key = CommittedKey { group: "g".into(), topic: "t".into(), partition: PartitionIndex(0) };
        let mut snapshot = OffsetSnapshot::default();
        snapshot
            .offsets
            .push(StoredOffset::committed(Committed { key, topic_id, offset: Offset(3) }, "m".into()));
        snapshot.ends = Ends::from([(topic_id, vec![Offset(7)])]).into();
        assert_eq!(OffsetSnapshot::decode(&snapshot.encode()).as_ref(), Ok(&snapshot));

        let unsealed = |bytes: Bytes| bytes[..bytes.len() - 8].to_vec();
        let name = History::default().next_name(1, 2).within("a").into_bytes();
        vec![name, unsealed(taken.encode()), unsealed(offsets_marker.encode()), unsealed(snapshot.encode())]
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_of_a_restore_are_rejected_or_read_back(nearly_right in nearly(prop::sample::select(valid_for_a_restore()))) {
            tier_object(&nearly_right);
        }

        #[test]
        fn any_bytes_of_a_guarded_store_are_rejected_or_read_back(nearly_right in nearly(prop::sample::select(valid_in_a_guarded_store()))) {
            tier_object(&nearly_right);
        }

        #[test]
        fn any_states_of_producers_are_rejected_or_read_back(nearly_right in nearly(Just(StoredProducers::default().encode().to_vec()))) {
            tier_object(&nearly_right);
        }

        #[test]
        fn any_bytes_are_rejected_or_read_back_as_written(nearly_right in nearly(prop::sample::select(valid()))) {
            tier_object(&nearly_right);
        }
    }
}
