//! The files of a data directory of format 1, inside their frames and checksums.

use bytes::Bytes;
use norn_core::{
    format1::{self, Node},
    metadata::{Batch, State},
    producer::ProducerTable,
};
use norn_protocol::types::NodeId;

/// No bytes make the reader panic, and the broker can read whatever the reader makes of them. As a metadata log, `input` consists of
/// parts with one byte of length each: a snapshot, which may be empty, then the records of the WAL.
pub fn format1(input: &[u8]) {
    let _ = (format1::checkpoint(input), format1::clean_shutdown(input));
    if let Ok(converted) = format1::producer_snapshot(input) {
        assert!(ProducerTable::decode(&converted).is_ok(), "a converted producer snapshot is valid");
        assert!(format1::producer_snapshot(&converted).is_err(), "no snapshot is converted twice");
    }
    metadata(input);
}

/// Returns the number of topics, if the log is valid.
fn metadata(mut input: &[u8]) -> Option<usize> {
    let mut parts = vec![];
    while let Some((len, rest)) = input.split_first() {
        let (part, rest) = rest.split_at(rest.len().min(usize::from(*len)));
        parts.push(Bytes::copy_from_slice(part));
        input = rest;
    }
    let (snapshot, wal) = parts.split_first()?;
    let metadata = format1::read_metadata(Some(&snapshot[..]).filter(|bytes| !bytes.is_empty()), wal).ok()?;
    let node = Node { id: NodeId(1), cluster_id: "cluster", directories: &[] };
    let mut state = State::new();
    let batch = Batch { records: metadata.records(&node, |_, _, _| None) };
    state.apply(1, &batch).expect("the records of a migration do not contradict each other");
    Some(state.image().topics().count())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    const NONE: &[u8] = &[0; 4];
    const ONE: &[u8] = &[0, 0, 0, 1];
    const LONG_ONE: &[u8] = &[0, 0, 0, 0, 0, 0, 0, 1];
    /// A list of replicas with node 1.
    const REPLICAS: &[u8] = &[0, 0, 0, 1, 0, 0, 0, 1];

    fn entry(index: u8, kind: u8, fields: &[&[u8]]) -> Vec<u8> {
        let fields = fields.concat();
        [vec![1, 1, 0x18, index, 0x22, fields.len() as u8 + 5, 0, 1, 0, kind, 0], fields].concat()
    }

    /// A snapshot with a broker and topic `a`. Then `b` is created, and `a` gets a partition and a setting.
    fn log() -> Vec<u8> {
        let a: &[u8] = &[0xa; 16];
        let b: &[u8] = &[0xb; 16];
        let header: &[&[u8]] = &[&[1, 2, 0, 0, 0, 0x10, 1, 0, 1], LONG_ONE, &[0, 0, 1]];
        let brokers: &[&[u8]] = &[ONE, ONE, ONE, LONG_ONE, &[1; 16], NONE, NONE, &[0; 4]];
        let topics: &[&[u8]] = &[ONE, a, ONE, b"a", a, ONE, REPLICAS, REPLICAS, &[0], ONE, ONE, NONE];
        let rest: &[&[u8]] = &[NONE, NONE, LONG_ONE, NONE, NONE];
        let parts = [
            [header, brokers, topics, rest].concat().concat(),
            entry(2, 4, &[ONE, b"b", b, ONE, REPLICAS, NONE]),
            entry(3, 6, &[a, ONE, ONE, REPLICAS]),
            entry(4, 7, &[&[0], a, ONE, ONE, b"k", &[1], ONE, b"v", &[0]]),
        ];
        parts.into_iter().flat_map(|part| [vec![part.len() as u8], part].concat()).collect()
    }

    /// One producer with one batch.
    fn producers() -> Vec<u8> {
        let fields: &[&[u8]] =
            &[&[0, 2], LONG_ONE, ONE, LONG_ONE, &[0, 0], ONE, &[0; 32], LONG_ONE, &[0], NONE];
        fields.concat()
    }

    #[test]
    fn the_unchanged_inputs_are_valid() {
        assert_eq!(metadata(&log()), Some(2));
        assert!(format1::producer_snapshot(&producers()).is_ok());
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn the_broker_can_read_all_that_is_converted(
            random in prop::collection::vec(any::<u8>(), 0..300),
            log in nearly(Just(log())),
            producers in nearly(Just(producers())),
        ) {
            format1(&random);
            format1(&log);
            format1(&producers);
        }
    }
}
