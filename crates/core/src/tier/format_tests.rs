//! Stores keep names, footers and manifests for years, so the bytes here must stay readable.

use std::time::Duration;

use bytes::Bytes;
use norn_protocol::{
    batch::empty_batch,
    types::{LeaderEpoch, Offset, ProducerId, TopicId},
};
use proptest::{prelude::*, sample::Index};
use uuid::Uuid;

use super::{
    envelope::{FormatError, seal_as},
    extension::{DropCause, Dropped},
    fencing_token::FencingToken,
    footer::{Chunk, Footer},
    lease::{Lease, LeaseState, OwnerEpoch},
    manifest::{EpochStart, Manifest, ObjectEntry},
    name::{ObjectId, ObjectKind, ObjectName, Prefix},
    object::{ObjectBuilder, verify_object},
};
use crate::producer::{Aborted, AbortedTransaction};

const ID: ObjectId = ObjectId { sequence: 7, epoch: LeaderEpoch(2), nonce: 0xab };
const ENTRY: ObjectEntry = ObjectEntry {
    id: ID,
    origin: 0,
    first: Offset(10),
    next: Offset(20),
    bytes: 500,
    footer_bytes: 106,
    max_timestamp: 99,
    copied_ms: 100,
};
const FOOTER: &str = "\
    4e524e46000100000000000000070000000200000000000000ab00000001000000000000000a0000000000000012000001f40000\
    00000000006300c0ffee000000010000000000000005000000000000000b0000000000000019000000000000001a0000006a7161\
    0abe";
const MANIFEST: &str = "\
    4e524e4d0001000000036e6577000000000000000000000000000000010000000300000000000000070000000200000000000000\
    ab000000017400000004000300000001000000016100000001620000000000000065000000000000000a00000000000000140000\
    0001000000036f6c6400000000000000000000000000000001000000030100000001000000000000000700000002000000000000\
    00ab00000001000000000000000a000000000000001400000000000001f40000006a000000000000006300000000000000640000\
    000100000002000000000000000a000000e6bd243f4f";
const FOOTER_BY_CHUNK: &str = "\
    4e524e46000200000000000000070000000200000000000000ab00000002000000000000000a000000000000000f000000fa0000\
    00000000006300c0ffee000000000000000f0000000000000014000000fa000000000000006300c0ffee00000001000000000000\
    0005000000000000000b0000000000000019000000000000001a000000000000008e5fbd7906";
const EXTENDED_MANIFEST: &str = "\
    4e524e4d0002000000036e6577000000000000000000000000000000010000000300000000000000070000000200000000000000\
    ab000000017400000004000300000001000000016100000001620000000000000065000000000000000a00000000000000140000\
    0001000000036f6c6400000000000000000000000000000001000000030100000001000000000000000700000002000000000000\
    00ab00000001000000000000000a000000000000001400000000000001f40000006a000000000000006300000000000000640000\
    000100000002000000000000000a0000000000000000000000000000000900000000000000660000000100000001630000000164\
    0000000300000000000000070000000200000000000000ab00000000000000000000000a000000000000001400000000000001f4\
    0000006a0000000000000063000000000000006400000000000000670000000000000000070000000200000000000000ab000000\
    00000000000000000a000000000000001400000000000001f40000006a0000000000000063000000000000006400000000000000\
    670100000000000000070000000200000000000000ab00000000000000000000000a000000000000001400000000000001f40000\
    006a0000000000000063000000000000006400000000000000670200000000000000000000000000000008000000067374617465\
    730000021186fd3ee0";

fn from_hex(text: &str) -> Bytes {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

fn prefix(cluster: &str) -> Prefix {
    Prefix { cluster: cluster.into(), topic_id: TopicId(Uuid::from_u128(1)), partition: 3 }
}

fn aborted() -> Aborted {
    let mut all = Aborted::default();
    let producer_id = ProducerId(5);
    all.add(AbortedTransaction {
        producer_id,
        first: Offset(11),
        marker: Offset(25),
        last_stable: Offset(26),
    });
    all
}

fn batch(first: i64, next: i64) -> Bytes {
    empty_batch(Offset(first), Offset(next), LeaderEpoch(2)).bytes
}

#[test]
fn only_names_that_norn_would_print_are_its_own() {
    let name = "a=2Fb/AAAAAAAAAAAAAAAAAAAAAQ/3/00000000000000000007-2-00000000000000ab.records";
    assert_eq!(
        ObjectName::parse(name),
        Some(ObjectName { prefix: prefix("a/b"), id: ID, kind: ObjectKind::Records })
    );
    assert_eq!(ObjectName::parse(&name.replace("records", "manifest")).unwrap().kind, ObjectKind::Manifest);
    assert_eq!(ObjectName::parse(&format!("{name}#1")).unwrap().kind, ObjectKind::Unfinished);
    for (own, other) in
        [("/3/", "/03/"), ("ab.", "AB."), ("=2F", "=2f"), ("ds", "ds.bak"), ("ds", "ds#"), ("ds", "ds/a")]
    {
        assert_eq!(ObjectName::parse(&name.replace(own, other)), None, "{other}");
    }
}

#[test]
fn a_footer_has_its_stored_bytes_and_belongs_to_one_object() {
    let chunk = Chunk {
        first: Offset(10),
        next: Offset(18),
        position: 0,
        len: 500,
        max_timestamp: 99,
        crc: 0x00c0_ffee,
    };
    let footer = Footer { chunks: vec![chunk], aborted: aborted() };
    let stored = from_hex(FOOTER);
    assert_eq!(footer.encode(ID), stored);
    assert_eq!(Footer::decode(&stored, &ENTRY), Ok(footer));
    assert!(Footer::decode(&stored, &ObjectEntry { id: ObjectId::default(), ..ENTRY }).is_err());
}

#[test]
fn a_manifest_has_its_stored_bytes() {
    let mut old = Manifest::new(prefix("old"), Offset(10));
    old.add(ENTRY, &[EpochStart { epoch: LeaderEpoch(2), start: Offset(10) }]);
    let manifest = Manifest {
        id: ID,
        topic: "t".to_owned(),
        partitions: 4,
        replication_factor: 3,
        configs: [("a".to_owned(), "b".to_owned())].into(),
        written_ms: 101,
        ..old.moved_to(prefix("new"), true)
    };
    assert_eq!(manifest.encode(), from_hex(MANIFEST));
    assert_eq!(Manifest::decode(&from_hex(MANIFEST)), Ok(manifest));
}

#[test]
fn a_footer_with_a_list_for_each_chunk_has_its_stored_bytes() {
    let first = Chunk {
        first: Offset(10),
        next: Offset(15),
        position: 0,
        len: 250,
        max_timestamp: 99,
        crc: 0x00c0_ffee,
    };
    let chunks = vec![first, Chunk { first: Offset(15), next: Offset(20), position: 250, ..first }];
    let listed: Vec<_> = aborted().iter().copied().collect();
    let stored = from_hex(FOOTER_BY_CHUNK);
    assert_eq!(Footer::encode_by_chunk(ID, chunks.clone(), &[listed.clone(), vec![]]), stored);
    assert_eq!(Footer::aborted_by_chunk(&stored, &ENTRY), Ok(vec![aborted(), Aborted::default()]));

    let footer = Footer { chunks: chunks.clone(), aborted: aborted() };
    let agreed = Footer::encode_by_chunk(ID, chunks, &[listed.clone(), listed]);
    assert_eq!(agreed, footer.encode(ID));
    assert_eq!(Footer::aborted_by_chunk(&agreed, &ENTRY), Ok(vec![aborted(), aborted()]));
    assert_eq!(Footer::decode(&stored, &ENTRY), Ok(footer));
}

#[test]
fn a_manifest_has_the_stored_bytes_of_version_2_only_with_an_extension() {
    let mut manifest = Manifest::decode(&from_hex(MANIFEST)).unwrap();
    assert_eq!(manifest.encode(), from_hex(MANIFEST));

    let causes = [DropCause::Deleted, DropCause::Replaced, DropCause::Forked(TopicId(Uuid::from_u128(8)))];
    manifest.extension.store = Some(Uuid::from_u128(9));
    manifest.extension.deleted_ms = Some(102);
    manifest.extension.defaults.insert("c".to_owned(), "d".to_owned());
    manifest.extension.dropped = causes.map(|cause| Dropped::new(ENTRY, 103, cause)).to_vec();
    manifest.extension.producers = Bytes::from_static(b"states");
    let stored = from_hex(EXTENDED_MANIFEST);
    assert_eq!(manifest.encode(), stored);
    assert_eq!(Manifest::decode(&stored), Ok(manifest));
}

#[test]
fn a_later_version_is_not_mistaken_for_corruption() {
    assert_eq!(Footer::decode(&seal_as(b"NRNF", 3, |_| {}), &ENTRY), Err(FormatError::Version(3)));
    assert_eq!(Manifest::decode(&seal_as(b"NRNM", 3, |_| {})), Err(FormatError::Version(3)));
}

#[test]
fn a_lease_has_its_stored_name_which_is_also_that_of_a_fencing_token() {
    let fencing_token = FencingToken(0x12);
    let states =
        [(LeaseState::Held, "held"), (LeaseState::Isolated, "isolated"), (LeaseState::Released, "released")];
    for (state, word) in states {
        let lease =
            Lease { fencing_token, epoch: 3, renewal: 4, state, ..Lease::new(0xab, Duration::from_secs(30)) };
        let name = format!("a/claim-0000000000000012-00000000000000ab-3-4-30000-{word}");
        assert_eq!(lease.name("a"), name);
        assert_eq!(Lease::of_name(&name), Some(lease));
        assert_eq!(FencingToken::of_name(&name), Some(fencing_token));
        assert_eq!(Lease::of_name(&format!("{name}#1")), None);
    }
    assert_eq!(Lease::of_name(&fencing_token.name("a", 0xab)), None);
}

#[test]
fn an_owner_epoch_has_its_stored_name_and_content() {
    let epoch = OwnerEpoch::new(3, 0xab);
    assert_eq!(epoch.name("a"), "a/owner-00000000000000000003");
    assert_eq!(epoch.text(), "00000000000000ab\n");
    assert_eq!(OwnerEpoch::number_of(&epoch.name("a")), Some(3));
}

#[test]
fn taking_over_a_drill_does_not_take_over_its_original() {
    let drill = Manifest::decode(&from_hex(MANIFEST)).unwrap().moved_to(prefix("drill"), false);
    let mut last = drill.moved_to(prefix("last"), true);
    let object = last.objects[0];
    assert_eq!((last.name_of(&object), last.owns(&object)), (prefix("old").records(ID), false));
    assert_eq!((last.trim(Offset(19)), last.trim(Offset(30)), last.end), (vec![], vec![object], Offset(30)));
}

#[test]
fn only_the_first_batch_of_an_object_may_begin_earlier() {
    let mut builder = ObjectBuilder::new(Offset(12), 1000);
    assert!(builder.push(batch(13, 15)).is_err() && builder.push(batch(10, 15)).is_ok());
    assert!(builder.push(batch(14, 16)).is_err());
    let built = builder.finish(ID, &aborted());
    let footer = verify_object(&built.parts.concat(), &built.entry).unwrap();
    assert_eq!((built.entry.first, built.entry.next, footer.aborted), (Offset(12), Offset(15), aborted()));
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn an_object_has_each_offset_that_is_not_lost_and_reveals_any_flipped_bit(
        steps in prop::collection::vec((1..5_i64, prop::bool::weighted(0.2)), 1..20),
        chunk_bytes in 1..400_u64,
        flipped in any::<Index>(),
    ) {
        let mut builder = ObjectBuilder::new(Offset::ZERO, chunk_bytes);
        let mut lost = vec![];
        for (count, is_lost) in steps {
            let first = builder.next().0;
            if is_lost {
                lost.extend(first..first + count);
                builder.skip_lost(Offset(first + count));
            } else {
                builder.push(batch(first, first + count)).unwrap();
            }
        }

        let built = builder.finish(ID, &aborted());
        let mut object = built.parts.concat();
        let footer = verify_object(&object, &built.entry).unwrap();
        let missing = (0..built.entry.next.0).filter(|offset| footer.chunk_at(Offset(*offset)).is_none());
        prop_assert_eq!(&missing.into_iter().collect::<Vec<_>>(), &lost);
        let listed = footer.lost(&built.entry).into_iter().flat_map(|gap| gap.start.0..gap.end.0);
        prop_assert_eq!(listed.into_iter().collect::<Vec<_>>(), lost);

        let longest = chunk_bytes.max(batch(0, 1).len() as u64);
        prop_assert!(footer.chunks.iter().all(|chunk| u64::from(chunk.len) <= longest));
        let bit = flipped.index(8 * object.len());
        object[bit / 8] ^= 1 << (bit % 8);
        prop_assert!(verify_object(&object, &built.entry).is_err());
    }
}
