//! Queues one partition's unacknowledged records, and tracks their sequence numbers. This module does no I/O.
//!
//! Only one batch is in flight at a time. After an unknown outcome, the identical batch is resent, and the leader deduplicates
//! it.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_protocol::batch::{BatchOptions, Record, RecordError, build_batch};
use norn_protocol::{ErrorCode, Sequence};

/// The target batch size. It is half the default `max.message.bytes`, so the size estimate need not be exact.
const BATCH_BYTES: usize = 512 << 10;
/// The approximate encoding overhead of a record or a header.
const RECORD_OVERHEAD: usize = 12;

pub struct Queue {
    /// The producer and the sequence of the next batch.
    options: BatchOptions,
    waiting: VecDeque<Record>,
    /// The batch in flight, which contains the first waiting records.
    sent: Option<Sent>,
    /// The maximum number of records per batch. It is lowered when the broker rejects a batch as too large.
    records_max: usize,
}

struct Sent {
    bytes: Bytes,
    records: usize,
    /// Whether the batch was sent before, and so may have been written.
    is_repeated: bool,
}

/// The outcome of a leader's response to a batch.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Acknowledged(usize),
    /// The batch was too large, and its records are resent in smaller batches.
    Split,
    /// The leader has lost this producer's state, and the batch was not written. Sending can continue with a new producer id.
    Forgotten,
    Failed,
}

impl Queue {
    pub fn new(options: BatchOptions) -> Queue {
        Queue { options, waiting: VecDeque::new(), sent: None, records_max: usize::MAX }
    }

    pub fn push(&mut self, record: Record) {
        self.waiting.push_back(record);
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the batch to send now. There must be a waiting record.
    pub fn send(&mut self) -> Result<Bytes, RecordError> {
        if let Some(sent) = &mut self.sent {
            sent.is_repeated = true;
            return Ok(sent.bytes.clone());
        }
        let mut total = 0;
        let fitting = self.waiting.iter().take(self.records_max).take_while(|record| {
            total += estimate(record);
            total <= BATCH_BYTES
        });
        let records = fitting.count().max(1);
        let bytes = build_batch(&self.waiting.make_contiguous()[..records], self.options)?;
        self.sent = Some(Sent { bytes: bytes.clone(), records, is_repeated: false });
        Ok(bytes)
    }

    /// Handles the leader's response to the batch in flight.
    pub fn answered(&mut self, code: Option<ErrorCode>) -> Outcome {
        let Some(&Sent { records, is_repeated, .. }) = self.sent.as_ref() else { return Outcome::Failed };
        match code {
            None | Some(ErrorCode::DuplicateSequenceNumber) => {
                self.waiting.drain(..records);
                self.options.base_sequence = self.options.base_sequence.plus(records as i32);
                self.sent = None;
                Outcome::Acknowledged(records)
            }
            // Splitting is safe: if an earlier attempt had been written, the leader would reject the sequence numbers of the
            // smaller batches.
            Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge) if records > 1 => {
                self.records_max = records / 2;
                self.sent = None;
                Outcome::Split
            }
            Some(ErrorCode::UnknownProducerId | ErrorCode::OutOfOrderSequenceNumber)
                if !is_repeated && !self.options.transactional =>
            {
                Outcome::Forgotten
            }
            Some(_) => Outcome::Failed,
        }
    }

    /// Switches to a new producer id, and resets the sequence number.
    pub fn restart(&mut self, options: BatchOptions) {
        self.options = BatchOptions { base_sequence: Sequence(0), ..options };
        self.sent = None;
    }
}

fn estimate(record: &Record) -> usize {
    let len = |field: &Option<Bytes>| field.as_ref().map_or(0, Bytes::len);
    let headers: usize =
        record.headers.iter().map(|header| RECORD_OVERHEAD + header.key.len() + len(&header.value)).sum();
    RECORD_OVERHEAD + len(&record.key) + len(&record.value) + headers
}

#[cfg(test)]
mod tests {
    use norn_protocol::ProducerId;
    use norn_protocol::batch::BatchHeader;

    use super::*;

    fn queue(records: usize) -> Queue {
        let mut queue = Queue::new(BatchOptions {
            producer_id: ProducerId(7),
            base_sequence: Sequence(0),
            ..BatchOptions::default()
        });
        for _ in 0..records {
            queue.push(Record::default());
        }
        queue
    }

    fn sent(queue: &mut Queue) -> (i32, i32) {
        let header = BatchHeader::parse(&queue.send().unwrap()).unwrap();
        (header.base_sequence.0, header.record_count)
    }

    #[test]
    fn a_batch_with_an_unknown_outcome_is_repeated_as_it_was() {
        let mut queue = queue(3);
        assert_eq!(sent(&mut queue), (0, 3));
        queue.push(Record::default());
        assert_eq!(sent(&mut queue), (0, 3));
        assert_eq!(
            queue.answered(Some(ErrorCode::UnknownProducerId)),
            Outcome::Failed,
            "a new producer could write it twice"
        );
        assert_eq!(sent(&mut queue), (0, 3));
        assert_eq!(queue.answered(None), Outcome::Acknowledged(3));
        assert_eq!(sent(&mut queue), (3, 1));
        assert_eq!(queue.answered(Some(ErrorCode::UnknownProducerId)), Outcome::Forgotten);
    }

    #[test]
    fn a_batch_that_is_too_large_is_halved_down_to_one_record() {
        let mut queue = queue(5);
        for (records, outcome) in [(5, Outcome::Split), (2, Outcome::Split), (1, Outcome::Failed)] {
            assert_eq!(sent(&mut queue), (0, records));
            assert_eq!(queue.answered(Some(ErrorCode::MessageTooLarge)), outcome);
        }
    }
}
