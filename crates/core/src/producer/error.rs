//! The reasons for which a batch is not acknowledged. Several reasons share one of Kafka's error codes.

use norn_protocol::ErrorCode;

/// Why a batch is rejected, or not known to be committed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProduceError {
    TooLarge,
    /// The topic is mirrored, so only the mirror may append to it.
    Mirrored,
    /// The batch has a producer id, but no epoch or no sequence.
    InvalidProducer,
    StaleEpoch,
    OutOfOrder,
    /// The batch begins with the same sequence as an aborted one.
    AbortedSequence,
    /// The batch is not transactional, but its producer has an open transaction here.
    TransactionOpen,
    /// The transaction's coordinator has not confirmed the producer's state yet.
    CoordinatorUnavailable,
    /// The transaction's coordinator has rejected the verification with this code.
    Unverified(ErrorCode),
    /// The code is the whole reason, such as a replica that does not lead, or a timeout.
    Other(ErrorCode),
}

impl ProduceError {
    pub fn code(self) -> ErrorCode {
        match self {
            ProduceError::TooLarge => ErrorCode::MessageTooLarge,
            ProduceError::Mirrored => ErrorCode::PolicyViolation,
            ProduceError::InvalidProducer => ErrorCode::InvalidRecord,
            ProduceError::StaleEpoch => ErrorCode::InvalidProducerEpoch,
            ProduceError::OutOfOrder => ErrorCode::OutOfOrderSequenceNumber,
            ProduceError::AbortedSequence => ErrorCode::UnknownProducerId,
            ProduceError::TransactionOpen => ErrorCode::InvalidTxnState,
            // As in Kafka: all producers send the batch again after this error.
            ProduceError::CoordinatorUnavailable => ErrorCode::NotEnoughReplicas,
            ProduceError::Unverified(code) | ProduceError::Other(code) => code,
        }
    }

    /// The text that a client logs beside its own text for the code. Most codes need no explanation.
    pub fn message(self) -> Option<&'static str> {
        Some(match self {
            ProduceError::TooLarge => "the batch is larger than max.message.bytes of the topic",
            ProduceError::Mirrored => {
                "the topic is mirrored and read-only: write to its source, or run `norn mirror promote`"
            }
            ProduceError::TransactionOpen | ProduceError::Unverified(ErrorCode::InvalidTxnState) => {
                "the batch is not valid in the current state of its producer's transaction"
            }
            ProduceError::CoordinatorUnavailable => {
                "the transaction cannot be verified now, since its coordinator does not answer"
            }
            ProduceError::Unverified(ErrorCode::TransactionAbortable) => {
                "the partition is not part of an ongoing transaction"
            }
            ProduceError::Other(ErrorCode::NotEnoughReplicas) => {
                "fewer replicas are in sync than min.insync.replicas requires"
            }
            ProduceError::Other(ErrorCode::NotEnoughReplicasAfterAppend) => {
                "the records are written, but fewer replicas are in sync than min.insync.replicas requires"
            }
            _ => return None,
        })
    }
}

impl From<ErrorCode> for ProduceError {
    fn from(code: ErrorCode) -> ProduceError {
        ProduceError::Other(code)
    }
}
