//! A node-wide limit on the CPU time and memory used to decompress, decode and recompress records.

use std::ops::ControlFlow;

use norn_env::{
    budget::{Budget, Permit},
    task,
};
use norn_protocol::batch::{Batch, CLIENT_BUFFER_MAX, HEADER_LEN, scan_records};
use norn_protocol::compression::{Compression, Decompressor};
use norn_protocol::types::Offset;

/// Decoders that run at once by default: Kafka's `num.io.threads`.
const DECODERS: usize = 8;
/// A quick and a slow encoder always get a permit each, and one more must remain for a decoder.
const DECODERS_MIN: usize = 3;
/// The memory for each decoder, in bytes. A decoder that needs more uses the shares of others.
const BYTES_EACH: usize = 32 << 20;

/// The maximum size in bytes of a compressed batch that is first tried on the executor thread.
const BEGUN_HERE_MAX: usize = 16 << 10;
/// Bytes that the executor decompresses before the batch moves to a thread: some tens of microseconds.
const UNPACKED_HERE_MAX: u64 = 64 << 10;
/// Uncompressed batches up to this length are decoded on the executor, in bytes: most records are only skipped.
const PLAIN_HERE_MAX: usize = 1 << 20;
/// Uncompressed records up to this length are converted on the executor, in bytes: each is copied and gets a CRC.
const CONVERTED_HERE_MAX: usize = 64 << 10;

/// Permits to decode batches. Cheap to clone; all clones share one bound.
#[derive(Clone, Debug)]
pub struct Decoding {
    memory: Budget,
    /// The half of `memory` that encoders may take. They can be a hundred times slower than decoders, which must not wait for them.
    encoders: Budget,
    /// A further quarter for slow levels, which so delay no topic with a quicker codec.
    slow_encoders: Budget,
    /// The least memory that a decoder is charged, which bounds their number.
    charge_min: usize,
}

impl Default for Decoding {
    fn default() -> Self {
        Decoding::new(DECODERS)
    }
}

impl Decoding {
    /// Limits the number of concurrent decoders to `decoders`, or three. The total memory never falls below that of the default number.
    pub fn new(decoders: usize) -> Self {
        let memory =
            Budget::new("the memory to decode records in", (decoders.max(DECODERS) * BYTES_EACH) as u64);
        let encoders = Budget::new("the memory to recompress records in", memory.limit() / 2);
        let slow_encoders = Budget::new("the memory to recompress records slowly in", memory.limit() / 4);
        let charge_min = memory.limit() as usize / decoders.max(DECODERS_MIN);
        Decoding { charge_min, memory, encoders, slow_encoders }
    }

    /// Runs `work` on a batch, with the number of bytes that it may decompress. If those are too few, `work` returns
    /// `None`, and runs again from the start on a thread for blocking work, with a permit and [`CLIENT_BUFFER_MAX`]. A
    /// final `None` means that the batch decompresses to more than that.
    ///
    /// The caller sets the deadline. Work that has started on a thread keeps its permit until it ends.
    pub async fn run<T, F>(&self, batch: &Batch, work: F) -> Option<T>
    where
        T: Send + 'static,
        F: Fn(u64) -> Option<T> + Send + 'static,
    {
        let len = batch.bytes.len();
        let codec = batch.header.compression().unwrap_or_default();
        let mut here = match codec {
            Compression::None if len <= PLAIN_HERE_MAX => Some(len as u64),
            Compression::None => None,
            _ if len <= BEGUN_HERE_MAX => Some(UNPACKED_HERE_MAX),
            _ => None,
        };
        if here.is_some() && norn_env::buggify!("a small batch is decoded off the executor", 0.2) {
            here = None;
        }
        if let Some(done) = here.and_then(&work) {
            return Some(done);
        }
        norn_env::sometimes!("records are decoded off the executor");

        let permit = self.permit(Decompressor::memory(codec, &batch.bytes.slice(HEADER_LEN..))).await;
        task::blocking("decode records", move || {
            let _permit = permit;
            work(CLIENT_BUFFER_MAX)
        })
        .await
    }

    /// The offset of a batch's last record, which compaction may have left below its last offset. `None` if the records cannot be
    /// decoded. The caller sets the deadline, as for [`run`](Self::run).
    pub async fn last_record_offset(&self, batch: &Batch) -> Option<Offset> {
        let header = batch.header;
        let bytes = batch.bytes.clone();
        let search = move |limit| {
            let mut last = None;
            let scanned = scan_records(&header, &bytes, limit, |record| {
                last = Some(header.base_offset.plus(i64::from(record.offset_delta)));
                ControlFlow::Continue(())
            });
            match scanned {
                Ok(()) => Some(last),
                Err(error) if error.is_over_limit() => None,
                Err(_) => Some(None),
            }
        };
        self.run(batch, search).await.flatten()
    }

    async fn permit(&self, memory: usize) -> Permit {
        self.memory.acquire(memory.max(self.charge_min)).await
    }

    /// Waits until one more batch may be compressed with this much memory. The caller sets the deadline.
    pub async fn encoder_permits(&self, memory: usize, is_slow: bool) -> [Permit; 2] {
        let encoders = if is_slow { &self.slow_encoders } else { &self.encoders };
        let share = encoders.acquire(memory.max(self.charge_min)).await;
        [share, self.permit(memory).await]
    }

    /// Runs `work`, which converts `len` bytes of records between formats. `memory` is that of its decompressor, or 0 if it needs
    /// none. The caller sets the deadline, as for [`run`](Self::run).
    pub async fn convert<T: Send + 'static>(
        &self,
        len: usize,
        memory: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        if memory == 0 && len <= CONVERTED_HERE_MAX {
            return work();
        }
        let permit = self.permit(memory).await;
        task::blocking("convert records", move || {
            let _permit = permit;
            work()
        })
        .await
    }

    /// The memory budget that all decoders share.
    pub fn memory(&self) -> &Budget {
        &self.memory
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn encoders_leave_half_of_the_permits_to_decoders() {
        norn_env::testing::run(|| async {
            for (decoders, encoders_max) in [(1, 1), (3, 1), (8, 4)] {
                let decoding = Decoding::new(decoders);
                let encoders: Vec<_> =
                    (0..10).filter_map(|_| decoding.encoder_permits(1, false).now_or_never()).collect();
                assert_eq!(encoders.len(), encoders_max);
                assert!(decoding.permit(1).now_or_never().is_some());
            }
        });
    }

    #[test]
    fn slow_encoders_do_not_delay_others() {
        norn_env::testing::run(|| async {
            for decoders in [1, 3, 8] {
                let decoding = Decoding::new(decoders);
                let slow: Vec<_> =
                    (0..10).filter_map(|_| decoding.encoder_permits(1, true).now_or_never()).collect();
                assert!(!slow.is_empty());
                let quick: Vec<_> =
                    (0..10).filter_map(|_| decoding.encoder_permits(1, false).now_or_never()).collect();
                assert!(!quick.is_empty());
                assert!(decoding.permit(1).now_or_never().is_some());
            }
        });
    }
}
