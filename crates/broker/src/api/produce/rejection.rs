//! Rejected batches, as a Produce response reports them.

use kafka_protocol::messages::produce_response::{BatchIndexAndErrorMessage, PartitionProduceResponse};
use norn_core::{
    producer::ProduceError,
    record_rules::{Invalid, RecordFault},
};
use norn_partition::partition::Partition;
use norn_protocol::{ErrorCode, batch::BatchError};

use crate::api::common::request::strings::str_bytes;

/// Why a batch is rejected.
pub(super) struct Rejection {
    code: ErrorCode,
    /// A client logs this message beside its own text for the code.
    message: Option<String>,
    invalid_records: InvalidRecords,
    /// The batch was rejected before its partition examined it.
    found_in_request: bool,
}

/// The invalid records of a batch, if they are known (KIP-467). A client reports a general error for the valid ones.
enum InvalidRecords {
    Unknown,
    /// One record, which is invalid for the same reason as the batch.
    One(i32),
    Several(Vec<RecordFault>),
}

impl Rejection {
    /// A batch that the rules of its topic reject.
    pub fn invalid(invalid: Invalid, partition: &Partition) -> Rejection {
        match invalid {
            Invalid::Batch(error) => error.into(),
            Invalid::Records(found) => Rejection {
                code: found.error_code(),
                message: Some(found.message(&name(partition))),
                invalid_records: InvalidRecords::Several(found.named),
                found_in_request: false,
            },
        }
    }

    /// An error of the request, with a message for the client's log.
    pub fn explained(code: ErrorCode, message: String) -> Rejection {
        Rejection {
            code,
            message: Some(message),
            invalid_records: InvalidRecords::Unknown,
            found_in_request: true,
        }
    }

    /// Returns whether a client resends these records with the same sequence numbers. The Java client splits a batch that is too
    /// large.
    pub fn is_sent_again(&self) -> bool {
        self.code.is_retriable() || self.code == ErrorCode::MessageTooLarge
    }

    /// How many invalid records the response will list.
    pub fn record_errors(&self) -> usize {
        match &self.invalid_records {
            InvalidRecords::Unknown => 0,
            InvalidRecords::One(_) => 1,
            InvalidRecords::Several(faults) => faults.len(),
        }
    }

    /// Fills in the response for one partition. `partition` is `None` if this broker does not have it open.
    pub fn fill(
        self,
        response: PartitionProduceResponse,
        partition: Option<&Partition>,
    ) -> PartitionProduceResponse {
        let partition_name = partition.map(name).unwrap_or_default();
        let error = |index: i32, message: &str| {
            BatchIndexAndErrorMessage::default()
                .with_batch_index(index)
                .with_batch_index_error_message(Some(str_bytes(message)))
        };
        let errors = match &self.invalid_records {
            InvalidRecords::Unknown => vec![],
            InvalidRecords::One(index) => vec![error(*index, self.message.as_deref().unwrap_or_default())],
            InvalidRecords::Several(faults) => {
                faults.iter().map(|fault| error(fault.index, &fault.message(&partition_name))).collect()
            }
        };
        let has_log_start = !self.found_in_request && includes_log_start(self.code);
        let log_start = match partition {
            Some(partition) if has_log_start => partition.view().log_start.0,
            _ => -1,
        };
        response
            .with_error_code(self.code.code())
            .with_error_message(self.message.as_deref().map(str_bytes))
            .with_record_errors(errors)
            .with_base_offset(-1)
            .with_log_append_time_ms(-1)
            .with_log_start_offset(log_start)
    }
}

fn name(partition: &Partition) -> String {
    format!("{}-{}", partition.topic(), partition.index())
}

/// Returns whether a response with this error contains the partition's log start offset. In Kafka, all responses do, except for
/// the errors that `ReplicaManager.appendRecordsToLeader` expects.
fn includes_log_start(code: ErrorCode) -> bool {
    !matches!(
        code,
        ErrorCode::UnknownTopicOrPartition
            | ErrorCode::NotLeaderOrFollower
            | ErrorCode::InvalidTopicException
            | ErrorCode::MessageTooLarge
            | ErrorCode::RecordListTooLarge
            | ErrorCode::CorruptMessage
            | ErrorCode::KafkaStorageError
    )
}

impl From<BatchError> for Rejection {
    fn from(error: BatchError) -> Self {
        Rejection {
            code: error.error_code(),
            message: Some(error.to_string()),
            invalid_records: error.record_index().map_or(InvalidRecords::Unknown, InvalidRecords::One),
            found_in_request: error.is_request_error(),
        }
    }
}

impl From<ProduceError> for Rejection {
    fn from(error: ProduceError) -> Self {
        Rejection {
            code: error.code(),
            message: error.message().map(str::to_owned),
            invalid_records: InvalidRecords::Unknown,
            // Kafka verifies a transaction before the batch reaches its partition.
            found_in_request: error == ProduceError::CoordinatorUnavailable,
        }
    }
}

impl From<ErrorCode> for Rejection {
    fn from(code: ErrorCode) -> Self {
        ProduceError::Other(code).into()
    }
}
