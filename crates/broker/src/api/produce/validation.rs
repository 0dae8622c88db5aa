//! Validates the records of a batch by its topic's settings, and converts them to the topic's `compression.type` in the same pass.
//!
//! Compressed records are decompressed as a stream, in bounded memory. The connection reads no further request meanwhile, which
//! preserves their order.

use std::sync::Arc;

use norn_core::{
    Millis,
    producer::Digests,
    record_rules::{Invalid, RecordRules},
};
use norn_node::{budgets::Budgets, security::quotas::Account};
use norn_partition::partition::Partition;
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchError, CLIENT_BUFFER_MAX, HEADER_LEN, Recompression},
    compression::{Codec, Decompressor},
};

use super::conversion::{Conversion, Outcome, Source, Work};

/// The decoder memory allowed for a batch of up to 1 MiB, and per MiB of a larger batch.
const DECODER_BYTES_PER_MIB: u64 = 80 << 20;

/// The validation of one batch. Its methods wait for memory and threads, so the caller must set a deadline.
pub(super) struct Validation {
    pub batch: Batch,
    pub rules: RecordRules,
    pub now: Millis,
    /// The most invalid records that an error lists.
    pub record_errors_max: usize,
    pub quota: Option<Account>,
}

impl Validation {
    /// Returns the batch to append, in the codec that it has.
    pub async fn run(self, budgets: &Budgets) -> Result<Batch, Invalid> {
        let batch = self.batch.clone();
        let outcome = budgets.decoding().run(&batch, move |limit| self.attempt(None, limit)).await;
        outcome.unwrap_or_else(|| Err(oversized(&batch)))
    }

    /// Returns the batch to append, in `codec`. The batch holds the permit for its memory.
    pub async fn recompress(
        self,
        codec: Codec,
        partition: &Partition,
        budgets: &Budgets,
    ) -> Result<Result<Batch, Invalid>, ErrorCode> {
        norn_env::sometimes!("a batch is recompressed");
        let batch = self.batch.clone();
        let source =
            Source { len: batch.bytes.len(), decoder_memory: decoder_memory(&batch), is_bounded: true };
        let conversion = Conversion::new(partition, budgets, source, codec)?;
        let bytes_max = self.rules.batch_bytes_max;
        let work: Work =
            Arc::new(move |len_max, limit| self.attempt(Some(Recompression { codec, len_max }), limit));
        let outcome = conversion.run(bytes_max, work).await;
        Ok(outcome.unwrap_or_else(|| Err(oversized(&batch))))
    }

    fn attempt(&self, target: Option<Recompression>, limit: u64) -> Outcome {
        let is_on_thread = limit == CLIENT_BUFFER_MAX;
        let plain_max = if is_on_thread { plain_bytes_max(&self.batch) } else { limit };
        let validate =
            || self.rules.validate(&self.batch, target, self.now, self.record_errors_max, plain_max);
        match &self.quota {
            // The time of another thread is not among that of the handler's polls.
            Some(account) if is_on_thread => account.measure(validate),
            _ => validate(),
        }
    }
}

/// Computes the digests of a batch that may repeat one of another cluster. The caller must set a deadline.
pub(super) async fn digests(batch: Batch, budgets: &Budgets) -> Option<Digests> {
    let records = batch.clone();
    budgets.decoding().run(&batch, move |limit| Digests::of(&records, limit)).await
}

fn oversized(batch: &Batch) -> Invalid {
    Invalid::Batch(BatchError::Oversized(plain_bytes_max(batch)))
}

fn decoder_memory(batch: &Batch) -> usize {
    Decompressor::memory(batch.header.compression().unwrap_or_default(), &batch.bytes.slice(HEADER_LEN..))
}

/// Returns the maximum decompressed size of a batch. A decoder uses only as much of its window as the records fill. So zstd's
/// highest level, with a window of 128 MiB, works unless a small batch would fill that window.
fn plain_bytes_max(batch: &Batch) -> u64 {
    let affordable = DECODER_BYTES_PER_MIB * (batch.bytes.len() as u64).div_ceil(1 << 20);
    if decoder_memory(batch) as u64 > affordable { affordable } else { CLIENT_BUFFER_MAX }
}
