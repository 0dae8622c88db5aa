//! The errors that clients get when records of the coordinator cannot be written.

use norn_protocol::ErrorCode;

/// The client's error for a failed append, as in Kafka's
/// `GroupMetadataManager.appendGroupMetadataErrorToResponseError`. The client retries if the coordinator cannot
/// write now, looks for the coordinator again if the partition has moved, and gets an error if the records are too
/// large.
pub(super) fn from_append(error: ErrorCode) -> ErrorCode {
    match error {
        ErrorCode::UnknownTopicOrPartition
        | ErrorCode::NotEnoughReplicas
        | ErrorCode::NotEnoughReplicasAfterAppend
        | ErrorCode::RequestTimedOut => ErrorCode::CoordinatorNotAvailable,
        ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch | ErrorCode::KafkaStorageError => {
            ErrorCode::NotCoordinator
        }
        ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge | ErrorCode::InvalidFetchSize => {
            ErrorCode::UnknownServerError
        }
        other => other,
    }
}

/// Whether the partition would accept a smaller batch.
pub(super) fn is_too_large(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
}
