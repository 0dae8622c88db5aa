//! Validates produced records against their topic's settings (Kafka's `LogValidator.validateRecord`). Pure.

use norn_protocol::ErrorCode;
use norn_protocol::batch::{
    Batch, BatchError, BatchHeader, Recompression, RecordInfo, TimestampType, validate_records,
};
use norn_protocol::compression::Codec;

use crate::Millis;
use crate::metadata::{TimestampSource, TopicConfig};

/// Kafka's `RecordBatch.NO_TIMESTAMP`.
const NO_TIMESTAMP: i64 = -1;
/// The longest batch under any setting: it has to fit into one frame of replication, together with a header.
const BATCH_BYTES_MAX: i32 = i32::MAX - 1024;

/// The topic settings that apply to produced batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordRules {
    /// `max.message.bytes`, which limits the size of a batch as it is sent, and as it is stored.
    pub batch_bytes_max: usize,
    /// See [`TopicConfig::codec`].
    pub codec: Option<Codec>,
    /// How far timestamps may lie before and after the broker's clock, in ms; `None` with LogAppendTime.
    timestamps: Option<(i64, i64)>,
    /// Compaction needs a key in each record.
    keys: bool,
}

impl RecordRules {
    pub fn of(config: &TopicConfig) -> RecordRules {
        let limits = (config.message_timestamp_before_max_ms, config.message_timestamp_after_max_ms);
        RecordRules {
            batch_bytes_max: config.max_message_bytes.clamp(0, BATCH_BYTES_MAX) as usize,
            codec: config.codec,
            timestamps: (config.message_timestamp_type == TimestampSource::CreateTime).then_some(limits),
            keys: config.cleanup_policy.compact,
        }
    }

    /// Returns the codec to which a produced batch must be converted. As in Kafka, one that has the topic's codec keeps its level.
    pub fn codec_for(&self, header: &BatchHeader) -> Option<Codec> {
        self.codec.filter(|codec| header.compression() != Ok(codec.compression))
    }

    /// Validates the records of a produced batch. Returns the batch to append, whose header has the timestamps of its records. An
    /// error names at most `named_max` invalid records. With a `target`, the returned batch is recompressed.
    ///
    /// `None` if the records decompress to more than `limit` bytes.
    pub fn validate(
        &self,
        batch: &Batch,
        target: Option<Recompression>,
        now: Millis,
        named_max: usize,
        limit: u64,
    ) -> Option<Result<Batch, Invalid>> {
        let check = Check::new(self, &batch.header, now);
        let mut found = InvalidRecords::default();
        let validated = validate_records(batch, target, limit, |record| {
            if let Some(fault) = check.fault(record) {
                found.add(fault, named_max);
            }
        })?;
        Some(match validated {
            Ok(_) | Err(BatchError::TooLarge) if found.count > 0 => Err(Invalid::Records(found)),
            Err(error) => Err(Invalid::Batch(error)),
            Ok(batch) => Ok(batch),
        })
    }

    /// Validates a compressed batch by the first and the largest timestamp in its header, without decompressing it. Keys,
    /// offsets and counts are not checked.
    pub fn trust(&self, batch: Batch, now: Millis) -> Result<Batch, Invalid> {
        let header = batch.header;
        let check = Check::new(self, &header, now);
        let at = |index, timestamp| RecordInfo { index, offset_delta: index, timestamp, has_key: true };
        let mut found = InvalidRecords::default();
        if let Some(fault) = check.fault(&at(0, header.base_timestamp)) {
            found.add(fault, 1);
        } else if let Some(fault) = check.fault(&at(header.last_offset_delta, header.max_timestamp)) {
            // Which record has the largest timestamp is not known.
            found.add(fault, 0);
        }
        match found.count {
            0 => Ok(batch.with_create_time(header.max_timestamp)),
            _ => Err(Invalid::Records(found)),
        }
    }
}

/// The reason why a produced batch is not appended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Invalid {
    /// No topic accepts this batch from a producer.
    Batch(BatchError),
    /// Some records violate the topic's settings.
    Records(InvalidRecords),
}

/// The invalid records of a batch (KIP-467).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct InvalidRecords {
    /// The number of invalid records.
    pub count: usize,
    /// The first few invalid records.
    pub named: Vec<RecordFault>,
    /// Whether any record is invalid because of its timestamp.
    timestamps: bool,
}

impl InvalidRecords {
    fn add(&mut self, fault: RecordFault, named_max: usize) {
        self.count += 1;
        self.timestamps |= fault.kind != FaultKind::NoKey;
        if self.named.len() < named_max {
            self.named.push(fault);
        }
    }

    /// Kafka's `LogValidator.processRecordErrors`.
    pub fn error_code(&self) -> ErrorCode {
        if self.timestamps { ErrorCode::InvalidTimestamp } else { ErrorCode::InvalidRecord }
    }

    /// Kafka's error message for the batch. `partition` has the form `topic-0`.
    pub fn message(&self, partition: &str) -> String {
        if self.timestamps {
            return "One or more records have been rejected due to invalid timestamp".to_owned();
        }
        let first = self.named.iter().take(3).map(|fault| {
            format!("RecordError(batchIndex={}, message='{}')", fault.index, fault.message(partition))
        });
        format!(
            "One or more records have been rejected due to {} record errors in total, and only showing the first \
             three errors at most: [{}]",
            self.count,
            first.collect::<Vec<_>>().join(", ")
        )
    }
}

/// One invalid record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordFault {
    /// The record's position in the batch, from 0.
    pub index: i32,
    offset: i64,
    kind: FaultKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FaultKind {
    NoKey,
    Timestamp { timestamp: i64, from: i64, to: i64 },
    LogAppendTime,
}

impl RecordFault {
    /// Kafka's error message for the record. `partition` has the form `topic-0`.
    pub fn message(&self, partition: &str) -> String {
        let offset = self.offset;
        match self.kind {
            FaultKind::NoKey => {
                format!("Compacted topic cannot accept message without key in topic partition {partition}.")
            }
            FaultKind::Timestamp { timestamp, from, to } => format!(
                "Timestamp {timestamp} of message with offset {offset} is out of range. The timestamp should be \
                 within [{from}, {to}]"
            ),
            FaultKind::LogAppendTime => format!(
                "Invalid timestamp type in message with offset {offset}. Producer should not set timestamp type to \
                 LogAppendTime."
            ),
        }
    }
}

/// The rules for one batch at one moment.
struct Check {
    /// Smallest and largest timestamp, with CreateTime.
    range: Option<(i64, i64)>,
    keys: bool,
    /// The producer set the timestamp type to LogAppendTime.
    marked: bool,
    base_offset: i64,
}

impl Check {
    fn new(rules: &RecordRules, header: &BatchHeader, now: Millis) -> Check {
        let range = |(before, after)| (now.0.saturating_sub(before), now.0.saturating_add(after));
        Check {
            range: rules.timestamps.map(range),
            keys: rules.keys,
            marked: header.timestamp_type() == TimestampType::LogAppend,
            base_offset: header.base_offset.0,
        }
    }

    fn fault(&self, record: &RecordInfo) -> Option<RecordFault> {
        let timestamp = record.timestamp;
        let kind = match self.range {
            _ if self.keys && !record.has_key => FaultKind::NoKey,
            Some((from, to)) if timestamp != NO_TIMESTAMP && !(from..=to).contains(&timestamp) => {
                FaultKind::Timestamp { timestamp, from, to }
            }
            // With CreateTime the flag is cleared: mirroring tools send batches as they fetched them.
            None if self.marked => FaultKind::LogAppendTime,
            _ => return None,
        };
        Some(RecordFault {
            index: record.index,
            offset: self.base_offset + i64::from(record.offset_delta),
            kind,
        })
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, CLIENT_BUFFER_MAX, Record, build_batch};
    use norn_protocol::compression::Compression;

    use super::*;
    use crate::metadata::{CleanupPolicy, ConfigMap};

    const NOW: Millis = Millis(1_700_000_000_000);
    const CODECS: [Compression; 5] = Compression::ALL;

    fn rules(change: impl FnOnce(&mut TopicConfig)) -> RecordRules {
        let mut config = TopicConfig::with_overrides(&ConfigMap::new()).unwrap();
        change(&mut config);
        RecordRules::of(&config)
    }

    /// A batch of records of these ages in ms, with or without a key.
    fn batch(records: &[(i64, bool)], compression: Compression) -> Batch {
        let record = |(age, has_key): &(i64, bool)| Record {
            timestamp: NOW.0 - age,
            key: has_key.then(|| "k".into()),
            value: Some("v".into()),
            ..Record::default()
        };
        let records: Vec<Record> = records.iter().map(record).collect();
        let bytes = build_batch(&records, BatchOptions { compression, ..BatchOptions::default() }).unwrap();
        Batch::split_all(bytes).unwrap().remove(0)
    }

    fn rejected(rules: &RecordRules, batch: &Batch) -> InvalidRecords {
        match rules.validate(batch, None, NOW, 10, CLIENT_BUFFER_MAX).unwrap() {
            Err(Invalid::Records(records)) => records,
            other => panic!("{other:?}"),
        }
    }

    fn indexes(records: &InvalidRecords) -> Vec<i32> {
        records.named.iter().map(|fault| fault.index).collect()
    }

    #[test]
    fn each_record_out_of_range_is_named() {
        let rules = rules(|config| {
            config.message_timestamp_before_max_ms = 1000;
            config.message_timestamp_after_max_ms = 500;
        });
        for codec in CODECS {
            let records =
                batch(&[(0, false), (1001, false), (1000, false), (-500, false), (-501, false)], codec);
            let rejected = rejected(&rules, &records);
            assert_eq!((indexes(&rejected), rejected.count), (vec![1, 4], 2), "{codec:?}");
            assert_eq!(rejected.error_code(), ErrorCode::InvalidTimestamp);
            assert_eq!(
                rejected.named[1].message("t-0"),
                "Timestamp 1700000000501 of message with offset 4 is out of range. The timestamp should be within \
                 [1699999999000, 1700000000500]"
            );
        }
    }

    #[test]
    fn a_compacted_topic_names_each_record_without_a_key() {
        let rules = rules(|config| config.cleanup_policy = CleanupPolicy { delete: false, compact: true });
        for codec in CODECS {
            let rejected = rejected(&rules, &batch(&[(0, true), (0, false), (0, true), (0, false)], codec));
            assert_eq!(indexes(&rejected), [1, 3], "{codec:?}");
            assert_eq!(rejected.error_code(), ErrorCode::InvalidRecord);
            let message = rejected.message("t-0");
            assert!(message.contains("2 record errors in total"), "{message}");
            assert!(message.contains("batchIndex=3, message='Compacted topic cannot accept message without key in topic partition t-0.'"), "{message}");
            assert!(
                rules
                    .validate(&batch(&[(0, true)], codec), None, NOW, 10, CLIENT_BUFFER_MAX)
                    .unwrap()
                    .is_ok()
            );
        }
    }

    #[test]
    fn a_wrong_timestamp_takes_precedence_over_a_missing_key_and_few_are_named() {
        let rules = rules(|config| {
            config.cleanup_policy = CleanupPolicy { delete: false, compact: true };
            config.message_timestamp_before_max_ms = 1000;
        });
        // A record without a key is not asked for its time.
        let rejected = rejected(&rules, &batch(&[(2000, false), (2000, true)], Compression::Lz4));
        assert_eq!(rejected.error_code(), ErrorCode::InvalidTimestamp);
        let keyless = batch(&[(2000, false); 50], Compression::Zstd);
        let Some(Err(Invalid::Records(many))) = rules.validate(&keyless, None, NOW, 3, CLIENT_BUFFER_MAX)
        else {
            panic!()
        };
        assert_eq!((many.named.len(), many.count, many.error_code()), (3, 50, ErrorCode::InvalidRecord));
    }

    #[test]
    fn only_topics_that_set_the_append_time_reject_batches_with_its_flag() {
        let relayed = |codec| {
            let stamped = batch(&[(7, false), (5, false)], codec).patched(
                norn_protocol::types::Offset(30),
                norn_protocol::types::LeaderEpoch(2),
                Some(NOW.0 - 1),
            );
            Batch::split_all(stamped.concat().into()).unwrap().remove(0)
        };
        let created = rules(|_| {});
        let stamped = rules(|config| config.message_timestamp_type = TimestampSource::LogAppendTime);
        for codec in CODECS {
            let taken = created.validate(&relayed(codec), None, NOW, 10, CLIENT_BUFFER_MAX).unwrap().unwrap();
            assert_eq!(taken.header.timestamp_type(), TimestampType::Creation);
            assert_eq!(taken.header.max_timestamp, NOW.0 - 5);
            assert_eq!(norn_protocol::batch::verify_crc(&taken.bytes), Ok(()));
            let rejected = rejected(&stamped, &relayed(codec));
            assert_eq!(
                (indexes(&rejected), rejected.error_code()),
                (vec![0, 1], ErrorCode::InvalidTimestamp)
            );
        }
    }

    #[test]
    fn trust_asks_the_header_alone() {
        let rules = rules(|config| config.message_timestamp_after_max_ms = 500);
        let hidden = batch(&[(0, false), (-600, false), (0, false)], Compression::Gzip);
        let hiding = hidden.clone().with_create_time(NOW.0);
        assert!(rules.trust(hiding.clone(), NOW).is_ok());
        assert_eq!(indexes(&rejected(&rules, &hiding)), [1]);
        let Err(Invalid::Records(invalid)) = rules.trust(hidden, NOW) else { panic!() };
        assert_eq!((invalid.named.len(), invalid.error_code()), (0, ErrorCode::InvalidTimestamp));
    }
}
