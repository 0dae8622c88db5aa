//! Converts the message set of a producer before Kafka 0.11 into a batch, which is then validated like any other.

use std::sync::Arc;

use bytes::Bytes;
use norn_core::{Millis, producer::ProduceError, record_rules::Invalid};
use norn_env::clock;
use norn_node::budgets::Budgets;
use norn_partition::partition::Partition;
use norn_protocol::{
    batch::{
        Batch,
        message_set::{up_convert, up_convert_memory},
    },
    compression::Compression,
};

use super::{
    conversion::{Conversion, Source, Work},
    rejection::Rejection,
};

/// A message set may be this many times larger than `max.message.bytes`, because conversion shrinks it. An empty message has 34
/// bytes, and its record at least 7.
const SHRINKS_AT_MOST: usize = 5;

/// Converts a message set into a batch with the topic's codec. Returns the batch, which holds the permit for its memory, and the
/// timestamp given to its records of format v0. Waits for memory, so the caller must set a deadline.
pub(super) async fn convert(
    set: Bytes,
    partition: &Partition,
    budgets: &Budgets,
) -> Result<(Batch, Millis), Rejection> {
    let rules = partition.view().record_rules;
    if set.len() / SHRINKS_AT_MOST > rules.batch_bytes_max {
        return Err(ProduceError::TooLarge.into());
    }

    let decoder_memory = up_convert_memory(&set);
    let source = Source { len: set.len(), decoder_memory, is_bounded: decoder_memory == 0 };
    let conversion =
        Conversion::new(partition, budgets, source, rules.codec.unwrap_or(Compression::None.into()))?;
    let now = clock::wall_ms();
    let work: Work =
        Arc::new(move |len_max, _| Some(up_convert(&set, now, len_max, rules.codec).map_err(Invalid::Batch)));
    let converted = conversion.run(rules.batch_bytes_max, work).await.expect("the work always has a result");
    let batch = converted.map_err(|invalid| Rejection::invalid(invalid, partition))?;
    Ok((batch, Millis(now)))
}
