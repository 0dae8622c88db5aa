//! The records of `__transaction_state`, in the formats of Kafka 4.3's `TransactionLogKey.json` and `TransactionLogValue.json`.
//!
//! Values are written in version 1, with two tagged fields of Norn's own, which Kafka's readers skip.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use norn_protocol::types::{PartitionIndex, ProducerEpoch, ProducerId};

use super::aborts::Aborts;
use super::state::{LAST_EPOCH, Producer, State, TopicPartition, Transaction};
use crate::Millis;
use crate::record_format::{Reader, RecordError, Writer};

const KEY_VERSION: i16 = 0;
const VALUE_VERSION: i16 = 1;

const PREVIOUS_ID_TAG: u32 = 0;
const NEXT_ID_TAG: u32 = 1;
const CLIENT_VERSION_TAG: u32 = 2;
/// The tag of the previous producer epoch. Kafka keeps that epoch only in memory, and so fences a producer that retries
/// InitProducerId after a failover.
const PREVIOUS_EPOCH_TAG: u32 = 10_000;
/// The producer's [`Aborts`]. Without this field, any transaction up to the record's epoch counts as possibly aborted.
const ABORTS_TAG: u32 = 10_001;

/// The state of a transactional id. A value of `None` is a tombstone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub id: Arc<str>,
    pub value: Option<Transaction>,
}

impl Record {
    /// Encodes the key and the value; `None` is a null value.
    pub fn encode(&self) -> (Bytes, Option<Bytes>) {
        let mut key = Writer::new(KEY_VERSION);
        key.string(&self.id);
        (key.finish(), self.value.as_ref().map(encode_value))
    }

    /// Decodes a record of the log; `None` if its key is of a later kind, which Kafka skips too (KIP-915).
    pub fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Record>, RecordError> {
        let mut key = Reader::new(key);
        if key.i16()? != KEY_VERSION {
            return Ok(None);
        }
        let id = key.string(false)?;
        let value = value.map(decode_value).transpose()?;
        Ok(Some(Record { id, value }))
    }
}

fn encode_value(txn: &Transaction) -> Bytes {
    let mut writer = Writer::new(VALUE_VERSION);
    writer.i64(txn.producer.id.0);
    writer.i16(txn.producer.epoch.0);
    writer.i32(txn.timeout_ms);
    writer.i8(txn.state as i8);
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, index) in txn.partitions.iter() {
        topics.entry(topic).or_default().push(index.0);
    }

    let is_null = txn.state == State::Empty && topics.is_empty();
    let topic_count = if is_null { None } else { Some(topics.len()) };
    writer.compact_array_len(topic_count);
    for (topic, indexes) in topics {
        writer.compact_string(topic);
        writer.compact_array_len(Some(indexes.len()));
        for index in indexes {
            writer.i32(index);
        }
        writer.tags(&[]);
    }
    writer.i64(txn.updated_at.0);
    writer.i64(txn.started_at.0);

    let previous_id = txn.previous.map(|previous| previous.id).filter(|id| *id != txn.producer.id);
    let knows_aborts = txn.aborts != Aborts::unknown_until(txn.producer.epoch);
    let tags = [
        previous_id.map(|id| (PREVIOUS_ID_TAG, id.0.to_be_bytes().to_vec())),
        txn.next_id.map(|id| (NEXT_ID_TAG, id.0.to_be_bytes().to_vec())),
        txn.is_version_2.then(|| (CLIENT_VERSION_TAG, 2_i16.to_be_bytes().to_vec())),
        txn.previous.map(|previous| (PREVIOUS_EPOCH_TAG, previous.epoch.0.to_be_bytes().to_vec())),
        knows_aborts.then(|| (ABORTS_TAG, txn.aborts.encode())),
    ];
    writer.tags(&tags.into_iter().flatten().collect::<Vec<_>>());
    writer.finish()
}

fn decode_value(bytes: &[u8]) -> Result<Transaction, RecordError> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16()?;
    if !(0..=VALUE_VERSION).contains(&version) {
        return Err(RecordError::UnknownVersion { format: "TransactionLogValue", version });
    }

    let flexible = version >= 1;
    let producer = Producer { id: ProducerId(reader.i64()?), epoch: ProducerEpoch(reader.i16()?) };
    let timeout_ms = reader.i32()?;
    let status = reader.i8()?;
    let state = State::ALL.into_iter().find(|state| *state as i8 == status);
    let state = state.ok_or(RecordError::UnknownState(status))?;
    let partitions = Arc::new(decode_partitions(&mut reader, flexible)?);
    let updated_at = Millis(reader.i64()?);
    let started_at = Millis(reader.i64()?);
    let mut previous_id = None;
    let mut previous_epoch = None;
    let mut next_id = None;
    let mut is_version_2 = false;
    let mut aborts = Aborts::unknown_until(producer.epoch);
    reader.tags(flexible, |tag, field| {
        match tag {
            PREVIOUS_ID_TAG => previous_id = decode_producer_id(field)?,
            NEXT_ID_TAG => next_id = decode_producer_id(field)?,
            CLIENT_VERSION_TAG => is_version_2 = field.i16()? >= 2,
            PREVIOUS_EPOCH_TAG => previous_epoch = Some(ProducerEpoch(field.i16()?)),
            ABORTS_TAG => aborts = Aborts::decode(field)?,
            _ => {}
        }
        Ok(())
    })?;

    if previous_id.is_some() && previous_epoch.is_none() {
        previous_epoch = Some(LAST_EPOCH);
    }
    let previous = previous_epoch.map(|epoch| Producer { id: previous_id.unwrap_or(producer.id), epoch });
    Ok(Transaction {
        producer,
        previous,
        next_id,
        timeout_ms,
        state,
        partitions,
        updated_at,
        started_at,
        is_version_2,
        aborts,
    })
}

fn decode_producer_id(reader: &mut Reader) -> Result<Option<ProducerId>, RecordError> {
    let id = ProducerId(reader.i64()?);
    Ok(id.is_some().then_some(id))
}

fn decode_partitions(reader: &mut Reader, flexible: bool) -> Result<BTreeSet<TopicPartition>, RecordError> {
    let mut partitions = BTreeSet::new();
    for _ in 0..reader.nullable_array_len(flexible)?.unwrap_or(0) {
        let topic = reader.string(flexible)?;
        for _ in 0..reader.array_len(flexible)? {
            partitions.insert((topic.clone(), PartitionIndex(reader.i32()?)));
        }
        reader.skip_tags(flexible)?;
    }
    Ok(partitions)
}
