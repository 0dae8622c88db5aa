//! Runs the conversion of a produced batch to another codec or format, within the limits on memory and threads.
//!
//! A conversion of about 100 µs runs on the executor. Any other runs on a thread for blocking work: one per partition, as in Kafka,
//! and on a share of the node's decoders. So a slow codec delays neither a partition's task, nor validation, nor a quicker codec.
//!
//! The length of the result is known only afterwards. So memory is reserved for an estimate, and the rare batch that exceeds it
//! is converted again with more. The result keeps its part of that memory until it is written.

use std::sync::Arc;

use futures::FutureExt;
use norn_core::record_rules::Invalid;
use norn_env::{
    budget::{Budget, Permit},
    task,
};
use norn_node::budgets::Budgets;
use norn_partition::partition::Partition;
use norn_protocol::{
    ErrorCode,
    batch::{Batch, BatchError, CLIENT_BUFFER_MAX},
    compression::Codec,
};

/// The ratio that few compressed batches exceed. Also the factor by which a reservation grows.
const RATIO: usize = 16;
/// The bytes for the headers of the batch and the codec.
const HEADERS_LEN: usize = 256;
/// The executor runs other tasks after a conversion that takes more than this fraction of [`Codec::quick_bytes`].
const UNYIELDING_FRACTION: usize = 8;

/// The result of a conversion; `None` if the records decompress to more than its limit.
pub(super) type Outcome = Option<Result<Batch, Invalid>>;

/// Converts the records, given the most bytes that the result may have and the most that may be decompressed. The second limit
/// is [`CLIENT_BUFFER_MAX`] exactly if the call runs on a thread for blocking work.
pub(super) type Work = Arc<dyn Fn(usize, u64) -> Outcome + Send + Sync>;

/// The records that are converted.
#[derive(Clone, Copy)]
pub(super) struct Source {
    pub len: usize,
    /// The memory of their decompressor; 0 if they are not compressed.
    pub decoder_memory: usize,
    /// Whether the work obeys its limit on decompressed bytes, or decompresses nothing.
    pub is_bounded: bool,
}

impl Source {
    /// Estimates the decompressed length, generously.
    fn plain_len(self) -> usize {
        if self.decoder_memory == 0 { self.len } else { self.len.saturating_mul(RATIO) }
    }
}

/// One conversion for a partition.
pub(super) struct Conversion<'a> {
    partition: &'a Partition,
    budgets: &'a Budgets,
    /// The memory for the results in the partition's log directory.
    results: &'a Budget,
    source: Source,
    codec: Codec,
}

impl<'a> Conversion<'a> {
    pub fn new(
        partition: &'a Partition,
        budgets: &'a Budgets,
        source: Source,
        codec: Codec,
    ) -> Result<Self, ErrorCode> {
        let results = budgets.produce_conversion(partition.dir()).ok_or(ErrorCode::KafkaStorageError)?;
        Ok(Conversion { partition, budgets, results, source, codec })
    }

    /// Returns a batch of at most `len_max` bytes, which holds the permit for its memory. The caller must set a deadline.
    pub async fn run(self, len_max: usize, work: Work) -> Outcome {
        // Whatever the topic allows, the result is no larger than a request may be on this node.
        let len_max = (len_max as u64).min(self.budgets.request_bytes_max()) as usize;
        let plain_len = self.source.plain_len();
        let mut is_quick = self.source.is_bounded
            && plain_len <= self.codec.quick_bytes()
            && !norn_env::buggify!("a small batch is converted off the executor", 0.2);
        // Records that do not compress grow by up to a sixth, with snappy.
        let mut reserved = len_max.min(plain_len.saturating_add(plain_len / 4 + HEADERS_LEN));
        loop {
            let outcome = if is_quick {
                self.run_here(reserved, &work).await
            } else {
                self.run_on_thread(reserved, work.clone()).await
            };
            match outcome {
                None if is_quick => is_quick = false,
                Some(Err(Invalid::Batch(BatchError::TooLarge))) if reserved < len_max => {
                    reserved = len_max.min(reserved.saturating_mul(RATIO));
                }
                Some(Err(Invalid::Batch(error @ BatchError::Compress(_)))) => {
                    let topic = self.partition.topic();
                    tracing::error!(code = "conversion-failed", %topic, "a batch was not converted: {error}");
                    return Some(Err(Invalid::Batch(error)));
                }
                outcome => return outcome,
            }
        }
    }

    async fn run_here(&self, reserved: usize, work: &Work) -> Outcome {
        let quick_bytes = self.codec.quick_bytes();
        let permit = self.results.acquire(reserved).await;
        let outcome = charged(work(reserved, quick_bytes as u64), permit);
        // One request may have many such batches.
        if self.source.plain_len() > quick_bytes / UNYIELDING_FRACTION {
            task::gather().await;
        }
        outcome
    }

    async fn run_on_thread(&self, reserved: usize, work: Work) -> Outcome {
        let turn = self.partition.conversion_turn().await;
        let encoder = self.encoder_permits(reserved).await;
        let outcome = task::blocking("convert a batch", move || {
            // The work continues after its request has timed out.
            let _turn = turn;
            let _encoder = encoder;
            work(reserved, CLIENT_BUFFER_MAX)
        })
        .await;
        let Some(Ok(batch)) = &outcome else { return outcome };
        let permit = self.results.acquire(batch.bytes.len()).await;
        charged(outcome, permit)
    }

    /// Waits until a thread may begin. Its permits cover the growing result, so a long conversion holds no memory that others need.
    async fn encoder_permits(&self, reserved: usize) -> [Permit; 2] {
        let output = reserved.min(self.results.limit() as usize);
        let memory = self.source.decoder_memory + self.codec.memory() + output;
        let permits = || self.budgets.decoding().encoder_permits(memory, self.codec.is_slow());

        // Nothing is charged for a result that waits for memory, so no conversion may begin ahead of one. The permits are returned
        // meanwhile, since a hanging disk may never free that memory.
        loop {
            let encoder = permits().await;
            if !self.results.is_contended() {
                return encoder;
            }
            drop(encoder);
            drop(self.results.acquire(1).await);
            if let Some(encoder) = permits().now_or_never() {
                return encoder;
            }
        }
    }
}

/// Attaches the part of `permit` that the converted batch needs, and frees the rest.
fn charged(outcome: Outcome, mut permit: Permit) -> Outcome {
    let charge = |batch: Batch| {
        // A batch that exceeds the whole budget keeps all of it.
        let amount = batch.bytes.len().min(permit.amount() as usize);
        Batch { bytes: permit.split(amount).attach(batch.bytes), ..batch }
    };
    Some(outcome?.map(charge))
}
