//! The binary form of records.

use proptest::prelude::*;
use prost::encoding::{decode_varint, encode_varint};

use super::histories::any_record;
use super::*;

/// A batch of one record of this kind, version and body.
fn encoded(kind: u64, version: u64, body: &[u8]) -> Vec<u8> {
    let mut out = vec![0, 2];
    for number in [kind, version, body.len() as u64] {
        encode_varint(number, &mut out);
    }
    out.extend_from_slice(body);
    out
}

/// Kind and body of a record.
fn parts(record: &Record) -> (u64, Vec<u8>) {
    let bytes = Batch { records: vec![record.clone()] }.encode();
    let mut rest = &bytes[2..];
    let [kind, version, len] = [(); 3].map(|()| decode_varint(&mut rest).unwrap());
    assert_eq!((version, len as usize), (1, rest.len()), "{record:?}");
    (kind, rest.to_vec())
}

/// The body of a broker's registration with its only listener (tag 8) as `change` makes it.
fn with_listener(change: impl FnOnce(&[u8]) -> Vec<u8>) -> (u64, Vec<u8>) {
    let (number, body) = parts(&broker(1, 1));
    let at = body.windows(2).position(|bytes| bytes == [8 << 3 | 2, 27]).unwrap();
    let listener = change(&body[at + 2..at + 29]);
    (number, [&body[..=at], &[listener.len() as u8], &listener, &body[at + 29..]].concat())
}

#[test]
fn each_kind_survives_its_encoding() {
    let records = one_of_each_kind();
    let names: BTreeSet<_> = records.iter().map(Record::name).collect();
    assert_eq!(names.len(), 17, "{names:?}");
    let batch = Batch { records };
    assert_eq!(Batch::decode(&batch.encode()), Ok(batch));
    assert_eq!(Batch::decode(&Batch::default().encode()), Ok(Batch::default()));
}

#[test]
fn the_encoding_stays_as_it_is() {
    let change = change(4, 3, Some(7), (2, 1), &[7, 8]);
    let expected = [
        &[0, 2, 7, 1, 30][..], // format 2, kind 7, version 1, length
        &[10, 16, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 4], // 1: topic id
        &[16, 3],              // 2: index
        &[34, 2, 7, 8],        // 4: ISR
        &[40, 7],              // 5: leader
        &[48, 2],              // 6: leader epoch
        &[56, 1],              // 7: partition epoch
    ];
    assert_eq!(Batch { records: vec![change] }.encode(), expected.concat());
}

#[test]
fn an_unknown_kind_is_rejected_by_its_number() {
    for kind in [0, 13, 99, 102, 200] {
        let error = RecordError::UnknownKind { kind };
        assert_eq!(Batch::decode(&encoded(kind.into(), 1, &[])), Err(error));
    }
    let error = Batch::decode(&encoded(200, 1, &[])).unwrap_err();
    assert_eq!(error.to_string(), "metadata record of unknown kind 200: upgrade this node");
}

#[test]
fn an_unknown_version_is_rejected_with_its_kind() {
    for record in one_of_each_kind() {
        let (number, body) = parts(&record);
        let kind = record.name();
        for version in [0, 2, 300] {
            let error = RecordError::UnknownVersion { kind, version, known: 1 };
            assert_eq!(Batch::decode(&encoded(number, version.into(), &body)), Err(error));
        }
    }
    let error = Batch::decode(&encoded(12, 2, &[])).unwrap_err();
    assert_eq!(error.to_string(), "NoOpRecord of version 2, this node reads versions up to 1: upgrade it");
}

#[test]
fn an_unknown_field_is_rejected_with_its_kind() {
    for record in one_of_each_kind() {
        let (number, mut body) = parts(&record);
        // Tag 15, a number.
        body.extend_from_slice(&[15 << 3, 1]);
        let error = RecordError::UnknownFields { kind: record.name() };
        assert_eq!(Batch::decode(&encoded(number, 1, &body)), Err(error));
    }
    let error = Batch::decode(&encoded(12, 1, &[15 << 3, 1])).unwrap_err();
    assert_eq!(error.to_string(), "NoOpRecord has fields that this node does not know: upgrade it");
}

#[test]
fn an_unknown_field_within_a_field_is_rejected_too() {
    let (number, body) = with_listener(|listener| [listener, &[15 << 3, 1]].concat());
    let error = RecordError::UnknownFields { kind: "RegisterBrokerRecord" };
    assert_eq!(Batch::decode(&encoded(number, 1, &body)), Err(error));
}

#[test]
fn entries_of_other_formats_are_rejected_with_what_to_do() {
    let mut bytes = Batch { records: one_of_each_kind() }.encode().to_vec();
    for found in [0, 1] {
        bytes[1] = found;
        let error = RecordError::EarlierFormat { found: found.into() };
        assert!(error.to_string().contains("single node, which migrates"), "{error}");
        assert_eq!(Batch::decode(&bytes), Err(error));
    }
    for found in [3, 0x01_02_u16] {
        bytes[..2].copy_from_slice(&found.to_be_bytes());
        let error = RecordError::LaterFormat { found };
        assert!(error.to_string().ends_with("upgrade it"), "{error}");
        assert_eq!(Batch::decode(&bytes), Err(error));
    }
}

#[test]
fn fields_that_make_no_record_are_rejected_with_their_kind() {
    let bad: [(u64, &[u8], &str); 6] = [
        (2, &[8, 0x80, 0x80, 4], "FeatureLevelRecord"), // 65,536
        (8, &[10, 1, 7], "RemoveTopicRecord"),          // an id of one byte
        (9, &[10, 1, 7, 16, 1], "ConfigRecord"),        // of a topic and a broker
        (5, &[18, 1, 0xff], "TopicRecord"),             // a text that is not UTF-8
        (3, &[8, 1], "RegisterBrokerRecord"),           // no incarnation
        (12, &[0xff], "NoOpRecord"),                    // half a tag
    ];
    for (number, body, name) in bad {
        match Batch::decode(&encoded(number, 1, body)) {
            Err(RecordError::Malformed { kind, .. }) => assert_eq!(kind, name),
            other => panic!("{name}: {other:?}"),
        }
    }
}

#[test]
fn one_record_has_one_encoding() {
    // 12 in two bytes, where one is enough.
    let long = [0, 2, 0x8c, 0, 1, 0];
    assert!(matches!(Batch::decode(&long), Err(RecordError::Malformed { .. })));
    let (number, body) = parts(&partition(1, 0, &[1, 2]));
    let isr = body.windows(4).position(|bytes| bytes == [4 << 3 | 2, 2, 1, 2]).unwrap();
    for nodes in [[2, 1], [1, 1]] {
        let mut body = body.clone();
        body[isr + 2..isr + 4].copy_from_slice(&nodes);
        let decoded = Batch::decode(&encoded(number, 1, &body));
        assert!(matches!(decoded, Err(RecordError::Malformed { .. })), "{decoded:?}");
    }

    // A listener's name without its endpoint.
    let (number, body) = with_listener(|listener| listener[..11].to_vec());
    let without = Batch::decode(&encoded(number, 1, &body));
    assert!(matches!(without, Err(RecordError::Malformed { .. })), "{without:?}");
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn every_batch_survives_its_encoding(records in prop::collection::vec(any_record(), 0..8)) {
        let batch = Batch { records };
        prop_assert_eq!(Batch::decode(&batch.encode()), Ok(batch));
    }

    #[test]
    fn a_truncated_or_changed_batch_is_read_without_a_panic(
        records in prop::collection::vec(any_record(), 1..5),
        truncate_at in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let batch = Batch { records };
        let mut bytes = batch.encode().to_vec();
        match Batch::decode(&bytes[..truncate_at.index(bytes.len())]) {
            // Truncated between two records. An entry of the metadata log has a checksum around it.
            Ok(read) => prop_assert!(batch.records.starts_with(&read.records)),
            Err(error) => prop_assert!(matches!(error, RecordError::Malformed { .. }), "{}", error),
        }
        let at = at.index(bytes.len());
        bytes[at] = byte;
        if let Ok(read) = Batch::decode(&bytes) {
            prop_assert_eq!(read.encode(), bytes, "one batch has one encoding");
        }
    }

    #[test]
    fn random_bytes_are_read_without_a_panic(
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        kind in prop_oneof![0..14_u8, 20..24_u8, 100..102_u8],
    ) {
        let _ = Batch::decode(&bytes);
        let _ = Batch::decode(&[&[0, 2, kind, 1][..], &bytes].concat());
        let _ = Batch::decode(&encoded(kind.into(), 1, &bytes));
        prop_assert!(State::restore([&bytes]).is_err());
    }
}
