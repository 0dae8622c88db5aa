//! Checks whether a change that a member requests fits into `max.message.bytes`. Records that result from accepted changes are
//! written regardless of their size.

use norn_protocol::ErrorCode;
use norn_protocol::batch::HEADER_LEN;

use super::action::Refusal;
use super::config::GroupConfig;
use super::error;
use super::records::Record;

/// The maximum overhead of a record in a batch: four varints, and a byte each for attributes, timestamp and headers.
const RECORD_OVERHEAD: usize = 4 * 5 + 3;

/// The size of a batch of these records, overestimated by up to a few bytes for each record.
pub(super) fn batch_bytes(records: &[Record]) -> usize {
    let encoded = records.iter().map(Record::encode);
    let sizes =
        encoded.map(|(key, value)| RECORD_OVERHEAD + key.len() + value.map_or(0, |value| value.len()));
    HEADER_LEN + sizes.sum::<usize>()
}

/// Refuses the records of `whom` with Kafka's error for a batch that is too large.
pub(super) fn check_fits(records: &[Record], whom: &str, config: &GroupConfig) -> Result<(), Refusal> {
    let bytes = batch_bytes(records);
    let limit = config.batch_bytes_max;
    if bytes <= limit {
        return Ok(());
    }
    let text = format!(
        "The records of {whom} take {bytes} bytes, and max.message.bytes of __consumer_offsets is {limit}. Subscribe to \
         fewer topics, use shorter ids, or raise that setting."
    );
    Err(Refusal::new(error::from_append(ErrorCode::MessageTooLarge), text))
}
