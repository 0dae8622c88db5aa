//! The records of one partition that are not acknowledged yet, and their sequence numbers. Pure.
//!
//! One batch is under way at a time. After an unknown outcome the very same batch is sent again, which its leader takes only once.

use std::collections::VecDeque;

use bytes::Bytes;
use norn_protocol::batch::{build_batch, BatchOptions, Record, RecordError};
use norn_protocol::{ErrorCode, Sequence};

/// Half of the default of `max.message.bytes`, so that no estimate of a batch's size has to be exact.
const BATCH_BYTES: usize = 512 << 10;
/// About what a record needs beside its key and its values.
const RECORD_OVERHEAD: usize = 12;

pub struct Queue {
    /// The producer and the sequence of the next batch.
    options: BatchOptions,
    waiting: VecDeque<Record>,
    /// The batch of the first waiting records.
    sent: Option<Sent>,
    /// The most records in a batch. Lowered if the topic takes only smaller batches.
    records_max: usize,
}

struct Sent {
    bytes: Bytes,
    records: usize,
    /// Whether the batch was sent before, and so may have been written.
    is_repeated: bool,
}

/// What follows from a leader's answer.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    Acknowledged(usize),
    /// The next batch is a smaller one.
    Split,
    /// The leader has no longer the state of this producer, and the batch was not written. A new producer may go on.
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

    /// The batch to send now. There must be a waiting record.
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

    /// Takes the leader's answer to the last sending.
    pub fn answered(&mut self, code: Option<ErrorCode>) -> Outcome {
        let Some(&Sent { records, is_repeated, .. }) = self.sent.as_ref() else { return Outcome::Failed };
        match code {
            None | Some(ErrorCode::DuplicateSequenceNumber) => {
                self.waiting.drain(..records);
                self.options.base_sequence = self.options.base_sequence.plus(records as i32);
                self.sent = None;
                Outcome::Acknowledged(records)
            }
            // Had an earlier sending been written, the sequences of the smaller batches would be rejected.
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

    /// Goes on as another producer.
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
    use norn_protocol::batch::BatchHeader;
    use norn_protocol::ProducerId;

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
