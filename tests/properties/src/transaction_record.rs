//! Properties of the records of `__transaction_state`.

use norn_core::txn::Record;

/// Any bytes are rejected as a key and as a value, or are a record that reads back as written.
pub fn transaction_record(input: &[u8]) {
    let (key, _) = Record { id: "id".into(), value: None }.encode();
    for decoded in [Record::decode(input, None), Record::decode(&key, Some(input))] {
        if let Ok(Some(record)) = decoded {
            let (key, value) = record.encode();
            assert_eq!(Record::decode(&key, value.as_deref()), Ok(Some(record)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use norn_core::Millis;
    use norn_core::txn::{Aborts, Producer, State, Transaction};
    use norn_protocol::types::{PartitionIndex, ProducerEpoch, ProducerId};
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    fn producer() -> impl Strategy<Value = Producer> {
        (0..3_i64, any::<i16>())
            .prop_map(|(id, epoch)| Producer { id: ProducerId(id), epoch: ProducerEpoch(epoch) })
    }

    fn value() -> impl Strategy<Value = Vec<u8>> {
        let partitions = proptest::collection::vec(("[ab]", 0..4), 0..5);
        let fields =
            (producer(), proptest::option::of(producer()), 0..State::ALL.len(), partitions, any::<bool>());
        fields.prop_map(|(producer, previous, state, partitions, is_version_2)| {
            let partitions =
                partitions.into_iter().map(|(topic, index)| (Arc::from(topic), PartitionIndex(index)));
            let txn = Transaction {
                producer,
                previous,
                next_id: is_version_2.then_some(ProducerId(5)),
                timeout_ms: 1000,
                state: State::ALL[state],
                partitions: Arc::new(partitions.collect()),
                updated_at: Millis(2),
                started_at: Millis(1),
                is_version_2,
                aborts: Aborts::unknown_until(previous.unwrap_or(producer).epoch),
            };
            Record { id: "id".into(), value: Some(txn) }.encode().1.unwrap().to_vec()
        })
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_rejected_or_read_back_as_written(nearly_right in nearly(value())) {
            transaction_record(&nearly_right);
        }
    }
}
