//! Converts the message set of a producer before Kafka 0.11 into a batch, which is then validated like any other.

use bytes::Bytes;
use norn_core::{Millis, producer::ProduceError};
use norn_env::clock;
use norn_node::budgets::Budgets;
use norn_partition::partition::Partition;
use norn_protocol::{
    ErrorCode,
    batch::{
        Batch,
        message_set::{UpConvertError, up_convert, up_convert_memory},
    },
};

use super::rejection::Rejection;

/// A message set may be this many times larger than `max.message.bytes`, because conversion shrinks it. An empty message has 34
/// bytes, and its record at least 7.
const SHRINKS_AT_MOST: usize = 5;
/// The bytes for batch and codec headers. The first attempt reserves them in addition to twice the length of the message set.
const HEADERS_LEN: usize = 256;

/// Converts a message set. Returns the batch, which holds the permit for its memory, and the timestamp given to its records of
/// format v0. Waits for memory, so the caller must set a deadline.
pub(super) async fn convert(
    set: Bytes,
    partition: &Partition,
    budgets: &Budgets,
) -> Result<(Batch, Millis), Rejection> {
    let bytes_max = partition.view().record_rules.batch_bytes_max;
    if set.len() / SHRINKS_AT_MOST > bytes_max {
        return Err(ProduceError::TooLarge.into());
    }

    let budget = budgets.produce_conversion(partition.dir()).ok_or(ErrorCode::KafkaStorageError)?;
    let decoder_memory = up_convert_memory(&set);
    // The length of a compressed batch is known only afterwards. Nearly always it is shorter than its set.
    let mut reserved = bytes_max.min(2 * set.len() + HEADERS_LEN);
    loop {
        let permit = budget.acquire(reserved).await;
        let messages = set.clone();
        let now = clock::wall_ms();
        let work = move || {
            let batch = up_convert(&messages, now, reserved);
            batch.map(|batch| Batch { bytes: permit.attach(batch.bytes), ..batch })
        };
        match budgets.decoding().convert(set.len(), decoder_memory, work).await {
            Ok(batch) => return Ok((batch, Millis(now))),
            Err(UpConvertError::TooLarge) if reserved < bytes_max => reserved = bytes_max,
            Err(UpConvertError::TooLarge) => return Err(ProduceError::TooLarge.into()),
            Err(UpConvertError::Invalid(error)) => return Err(error.into()),
            Err(error @ UpConvertError::Compress(_)) => {
                tracing::error!(
                    code = "conversion-failed",
                    topic = %partition.topic(),
                    "a message set was not converted: {error}"
                );
                return Err(ErrorCode::UnknownServerError.into());
            }
        }
    }
}
