//! Decides whether a partition's leader appends a batch. The order of the checks decides which error a sender gets.

mod invariants;

use norn_protocol::ErrorCode;
use norn_protocol::batch::Batch;
use norn_protocol::types::{LeaderEpoch, Offset};

use crate::metadata::TopicConfig;
use crate::producer::{
    Digests, Ending, MarkerVerdict, Markers, ProduceError, ProducerTable, Rejections, Verdict, Verified,
};

/// The sender of a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sender {
    Client,
    Coordinator,
    /// A group coordinator that writes the offsets of a producer's transaction. Such batches have no sequence numbers.
    CoordinatorInTransaction(Verified),
}

/// The leader's state that decides whether a batch is accepted.
#[derive(Clone, Copy, Debug)]
pub struct Admission<'a> {
    pub sender: Sender,
    /// Whether the sender may write here. False for a client of an isolated leader, and for a coordinator that was replaced.
    pub is_current: bool,
    /// Whether the disk has space for this sender.
    pub has_space: bool,
    /// The response of [`Replica::admit`](crate::replica::Replica::admit).
    pub replica: Result<(), ErrorCode>,
    /// See [`CorruptRecords::blocks_producers`](crate::repair::CorruptRecords::blocks_producers).
    pub blocks_producers: bool,
    pub config: &'a TopicConfig,
    /// The offset that a new batch gets.
    pub next_offset: Offset,
    /// The digests of the batch, if it may repeat one that another cluster has written.
    pub digests: Option<Digests>,
}

impl Admission<'_> {
    /// Decides whether to append a batch. A batch that passes all checks is still rejected if the disk is full, or if it would be
    /// appended ahead of an earlier rejected batch.
    pub fn verdict(&self, batch: &Batch, producers: &ProducerTable, rejections: &mut Rejections) -> Verdict {
        let verdict = self.check(batch, producers);
        let error = match verdict {
            Verdict::Rejected(error) => Some(error),
            Verdict::New if !self.has_space => Some(self.without_space().into()),
            Verdict::New => rejections.overtaken_by(producers, &batch.header),
            Verdict::Duplicate { .. } => None,
        };
        let Some(error) = error else {
            if cfg!(debug_assertions) {
                invariants::check_accepted(self, batch, verdict);
            }
            return verdict;
        };
        Verdict::Rejected(rejections.reject(producers, &batch.header, error))
    }

    /// Decides on a marker for the leader of `epoch`.
    pub fn marker_verdict(
        &self,
        ending: &Ending,
        epoch: LeaderEpoch,
        producers: &ProducerTable,
        markers: &Markers,
    ) -> MarkerVerdict {
        match self.accepts_writes() {
            Err(error) => MarkerVerdict::Rejected(error),
            Ok(()) if self.blocks_producers || !self.has_space => {
                MarkerVerdict::Rejected(self.without_space())
            }
            Ok(()) => markers.check(producers, ending, epoch),
        }
    }

    fn accepts_writes(&self) -> Result<(), ErrorCode> {
        match self.replica {
            _ if !self.is_current => Err(ErrorCode::NotLeaderOrFollower),
            // Producers retry, so the records arrive once the settings are corrected.
            _ if self.config.is_frozen => Err(self.without_space()),
            admitted => admitted,
        }
    }

    fn check(&self, batch: &Batch, producers: &ProducerTable) -> Verdict {
        // A coordinator's own batches are exempt from the size limit, since it limits the requests that it accepts. It must be
        // able to write every record that an accepted request needs later, such as the end of a transaction.
        let is_too_large = !matches!(self.sender, Sender::Coordinator)
            && batch.bytes.len() > self.config.max_message_bytes.max(0) as usize;
        match self.accepts_writes() {
            Err(error) => Verdict::Rejected(error.into()),
            Ok(()) if is_too_large => Verdict::Rejected(ProduceError::TooLarge),
            // The batch may be a retry of one that is corrupt in this log and about to be repaired, so duplicates cannot be
            // detected yet.
            Ok(()) if self.blocks_producers && batch.header.producer_id.is_some() => {
                Verdict::Rejected(self.without_space().into())
            }
            Ok(()) => match self.sender {
                Sender::Client | Sender::Coordinator => {
                    producers.check_batch(&batch.header, self.digests, self.next_offset)
                }
                Sender::CoordinatorInTransaction(verified) => {
                    producers.check_offsets(&batch.header, verified)
                }
            },
        }
    }

    fn without_space(&self) -> ErrorCode {
        match self.sender {
            Sender::Client => ErrorCode::KafkaStorageError,
            // This error tells a coordinator that nothing was written. After other errors, the coordinator reloads the whole log.
            Sender::Coordinator | Sender::CoordinatorInTransaction(_) => ErrorCode::NotEnoughReplicas,
        }
    }
}

#[cfg(test)]
mod tests {
    use norn_protocol::batch::{BatchOptions, Record, build_batch};
    use norn_protocol::types::{ProducerEpoch, ProducerId, Sequence};

    use super::*;

    fn batch(sequence: i32) -> Batch {
        let options = BatchOptions {
            producer_id: ProducerId(7),
            producer_epoch: ProducerEpoch(0),
            base_sequence: Sequence(sequence),
            ..BatchOptions::default()
        };
        Batch::split_all(build_batch(&[Record::default()], options).unwrap()).unwrap().remove(0)
    }

    fn admitting(config: &TopicConfig) -> Admission<'_> {
        Admission {
            sender: Sender::Client,
            is_current: true,
            has_space: true,
            replica: Ok(()),
            blocks_producers: false,
            config,
            next_offset: Offset(1),
            digests: None,
        }
    }

    #[test]
    fn a_full_disk_rejects_new_batches_and_still_responds_to_duplicates() {
        let config = TopicConfig::default();
        let mut producers = ProducerTable::new();
        let mut first = batch(0).header;
        first.base_offset = Offset::ZERO;
        producers.record(&first, crate::Millis(0));
        let verdict = |sender, sequence| {
            let full = Admission { sender, has_space: false, ..admitting(&config) };
            full.verdict(&batch(sequence), &producers, &mut Rejections::default())
        };
        assert!(matches!(verdict(Sender::Client, 0), Verdict::Duplicate { .. }));
        assert_eq!(
            verdict(Sender::Client, 1),
            Verdict::Rejected(ProduceError::Other(ErrorCode::KafkaStorageError))
        );
        assert_eq!(
            verdict(Sender::Coordinator, 1),
            Verdict::Rejected(ProduceError::Other(ErrorCode::NotEnoughReplicas))
        );
    }

    #[test]
    fn the_limit_of_a_batch_does_not_stop_a_coordinator() {
        let config = TopicConfig { max_message_bytes: 10, ..TopicConfig::default() };
        let verdict = |sender| {
            let admission = Admission { sender, ..admitting(&config) };
            admission.verdict(&batch(0), &ProducerTable::new(), &mut Rejections::default())
        };
        assert_eq!(verdict(Sender::Client), Verdict::Rejected(ProduceError::TooLarge));
        assert_eq!(verdict(Sender::Coordinator), Verdict::New);
    }

    #[test]
    fn a_batch_does_not_overtake_one_that_had_to_wait_for_a_repair() {
        let config = TopicConfig::default();
        let producers = ProducerTable::new();
        let mut rejections = Rejections::default();
        let open = admitting(&config);
        let rejected = Verdict::Rejected(ProduceError::Other(ErrorCode::KafkaStorageError));
        let blocked = Admission { blocks_producers: true, ..open };
        assert_eq!(blocked.verdict(&batch(0), &producers, &mut rejections), rejected);
        assert_eq!(open.verdict(&batch(1), &producers, &mut rejections), rejected);
        assert_eq!(open.verdict(&batch(0), &producers, &mut rejections), Verdict::New);
    }
}
