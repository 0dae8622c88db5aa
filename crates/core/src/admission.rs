//! Decides whether a partition's leader appends a batch. The order of the checks decides which error a sender gets.

use norn_protocol::batch::Batch;
use norn_protocol::types::Offset;
use norn_protocol::ErrorCode;

use crate::metadata::TopicConfig;
use crate::producer::{ProducerTable, Rejections, Verdict};

/// Who sends a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    Client,
    Coordinator,
}

/// What a leader knows when a batch arrives.
#[derive(Clone, Copy, Debug)]
pub struct Admission<'a> {
    pub sender: Sender,
    /// Whether the sender may write here: not a client of an isolated leader, nor a coordinator that was replaced.
    pub is_current: bool,
    /// Whether the disk has space for this sender.
    pub has_space: bool,
    /// The answer of [`Replica::admit`](crate::replica::Replica::admit).
    pub replica: Result<(), ErrorCode>,
    /// See [`CorruptRecords::blocks_producers`](crate::repair::CorruptRecords::blocks_producers).
    pub blocks_producers: bool,
    pub config: &'a TopicConfig,
    /// The offset that a new batch gets.
    pub next_offset: Offset,
}

impl Admission<'_> {
    /// A batch that passes all checks is still rejected if the disk has no space, or if it would overtake a rejected one.
    pub fn verdict(&self, batch: &Batch, producers: &ProducerTable, rejections: &mut Rejections) -> Verdict {
        let verdict = self.check(batch, producers);
        let error = match verdict {
            Verdict::Rejected(error) => Some(error),
            Verdict::New if !self.has_space => Some(self.without_space()),
            Verdict::New => rejections.overtaken_by(producers, &batch.header),
            Verdict::Duplicate { .. } => None,
        };
        let Some(error) = error else { return verdict };
        rejections.add(producers, &batch.header, error);
        Verdict::Rejected(error)
    }

    fn check(&self, batch: &Batch, producers: &ProducerTable) -> Verdict {
        // The Produce handler has validated the batches of clients, but not those of coordinators.
        let is_too_large = batch.bytes.len() > self.config.max_message_bytes.max(0) as usize;
        match self.replica {
            _ if !self.is_current => Verdict::Rejected(ErrorCode::NotLeaderOrFollower),
            // Producers retry, so the records arrive once the settings are corrected.
            _ if self.config.is_frozen => Verdict::Rejected(self.without_space()),
            Err(error) => Verdict::Rejected(error),
            Ok(()) if is_too_large => Verdict::Rejected(ErrorCode::MessageTooLarge),
            // The producer may send a batch again that is corrupt here, and about to be replaced.
            Ok(()) if self.blocks_producers && batch.header.producer_id.is_some() => {
                Verdict::Rejected(ErrorCode::KafkaStorageError)
            }
            Ok(()) => producers.check(&batch.header, self.next_offset),
        }
    }

    fn without_space(&self) -> ErrorCode {
        match self.sender {
            Sender::Client => ErrorCode::KafkaStorageError,
            // A coordinator must know that nothing was written: after other errors it reads the whole log again.
            Sender::Coordinator => ErrorCode::NotEnoughReplicas,
        }
    }
}
