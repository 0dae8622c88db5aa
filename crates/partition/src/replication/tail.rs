//! The latest writes of a leader, its *tail*, which followers get without a read of the log.
//!
//! Reading each batch back from the log would cost a read and a CRC check per follower, although the CRC was
//! checked on arrival. The leader therefore keeps each write until it has sent the write to all in-sync
//! followers. That includes a follower whose replication session is still opening. Otherwise a new leader
//! whose reads fail would acknowledge `acks=1` records that it can never send, and could not hand over.
//!
//! Keeping the request's own buffer would avoid a copy. That buffer counts against the producers' memory
//! budget, however, which one slow follower could then exhaust. So the tail has its own budget:
//!
//! - A deferred append is in the tail of its segment's file, whose copy the followers share.
//! - Other small batches are copied once. With TLS, all batches are copied.
//! - Of a large batch, only the header is kept. The rest leaves the page cache by sendfile.
//!
//! The file can change between the write and the sendfile. The header in memory has the original CRC, so the
//! follower rejects such a batch, writes nothing and closes the connection. The leader's next attempt reads
//! the log, which detects corruption and has it repaired.
//!
//! Invariant: the tail is only a cache, and may have gaps. If its budget is exhausted or a range has left the
//! page cache, the records are read from the log (`records`). That read also checks each batch's offset and
//! leader epoch, which no CRC covers.

use std::{collections::VecDeque, sync::Arc};

use bytes::{Bytes, BytesMut};
use norn_core::replica::EpochEnd;
use norn_env::{budget::Budget, disk::File};
use norn_log::{Appended, WrittenBatch};
use norn_node::peers::Piece;
use norn_protocol::types::Offset;
use smallvec::SmallVec;

use super::LONG_BYTES;

/// The default memory limit for the tails of all partitions. Beyond the limit, followers get records from the log.
const BYTES_MAX: usize = 32 << 20;
/// Below this length of a batch, a copy costs less than the system calls for sendfile.
const SEND_FILE_BYTES_MIN: usize = 64 << 10;
/// Small batches are copied into one buffer up to this size. A part of a large Append ends at a boundary between such buffers.
const COPY_BYTES: usize = 256 << 10;
/// The capacity, in chunks, that an empty tail retains.
const IDLE_CAPACITY: usize = 4;

/// Whether the connections to followers are encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encryption {
    Off,
    Tls,
}

/// The memory budget that the tails of all partitions share.
#[derive(Clone, Debug)]
pub struct TailMemory {
    budget: Budget,
    /// Batches of at least this size are not copied, but sent from their file.
    send_file_min: usize,
}

impl TailMemory {
    /// Creates the shared budget. TLS has to encrypt records in memory, so with
    /// it all batches are copied.
    pub fn new(bytes_max: usize, encryption: Encryption) -> TailMemory {
        let bytes = norn_env::limit!("memory for the tails of leaders", bytes_max, 1..4_000);
        let large = norn_env::limit!("batches that are copied for followers", SEND_FILE_BYTES_MIN, 70..500);
        TailMemory {
            budget: Budget::new("the memory for the tails of logs", bytes as u64),
            send_file_min: if encryption == Encryption::Tls { usize::MAX } else { large },
        }
    }

    /// The budget, which the tails of segment files share.
    pub fn budget(&self) -> &Budget {
        &self.budget
    }

    fn is_large(&self, batch: &WrittenBatch) -> bool {
        batch.header.total_len() >= self.send_file_min
    }

    /// A chunk of one large batch, or of small ones. `None` if the memory is exhausted, or if the copy would take long.
    fn chunk(&self, batches: &[WrittenBatch]) -> Option<Chunk> {
        let first = batches.first()?;
        let last = batches.last()?;
        let [header, records] = &first.bytes;
        let rest = self.is_large(first).then(|| InFile {
            file: first.file.clone(),
            position: first.position + header.len() as u64,
            len: records.len(),
        });
        let len = batches.iter().map(|batch| batch.header.total_len()).sum();
        let kept = if rest.is_some() { header.len() } else { len };
        let permit = self.budget.try_count(kept + size_of::<Chunk>())?;
        if kept > LONG_BYTES {
            return None;
        }

        let mut bytes = BytesMut::with_capacity(kept);
        match rest {
            Some(_) => bytes.extend_from_slice(header),
            None => {
                for piece in batches.iter().flat_map(|batch| &batch.bytes) {
                    bytes.extend_from_slice(piece);
                }
            }
        }

        let last = EpochEnd { epoch: last.header.leader_epoch, end: last.header.next_offset() };
        Some(Chunk { start: first.header.base_offset, last, len, bytes: permit.attach(bytes), rest })
    }
}

impl Default for TailMemory {
    fn default() -> Self {
        TailMemory::new(BYTES_MAX, Encryption::Off)
    }
}

/// Whole batches that follow each other in a log.
#[derive(Debug)]
pub struct Chunk {
    start: Offset,
    last: EpochEnd,
    /// The length of `bytes` and `rest` together.
    len: usize,
    bytes: Bytes,
    rest: Option<InFile>,
}

#[derive(Debug)]
struct InFile {
    file: File,
    position: u64,
    len: usize,
}

/// The chunks of one leader that have not yet been sent to every in-sync follower, in order. There may be gaps between them.
#[derive(Debug, Default)]
pub(crate) struct Tail(VecDeque<Arc<Chunk>>);

impl Tail {
    /// Adds the batches of an append, as far as there is memory for them.
    pub fn add(&mut self, memory: &TailMemory, appended: Appended) {
        match appended {
            Appended::InTail { start, end, epoch, bytes } => {
                let last = EpochEnd { epoch, end };
                self.0.push_back(Arc::new(Chunk { start, last, len: bytes.len(), bytes, rest: None }));
            }
            Appended::Written(batches) => self.add_written(memory, &batches),
        }
    }

    fn add_written(&mut self, memory: &TailMemory, mut written: &[WrittenBatch]) {
        while !written.is_empty() {
            let mut len = 0;
            let is_copied = |batch: &&WrittenBatch| {
                let has_space = len < COPY_BYTES;
                len += batch.header.total_len();
                has_space && !memory.is_large(batch)
            };
            let (now, later) = written.split_at(written.iter().take_while(is_copied).count().max(1));
            let Some(chunk) = memory.chunk(now) else {
                return norn_env::sometimes!("no memory to keep records for followers");
            };
            self.0.push_back(Arc::new(chunk));
            written = later;
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The chunks for an Append with the records from `start` to `end`.
    pub fn between(&self, start: Offset, end: Offset) -> SmallVec<[Arc<Chunk>; 1]> {
        let first = self.0.partition_point(|chunk| chunk.start < start);
        self.0.range(first..).take_while(|chunk| chunk.last.end <= end).cloned().collect()
    }

    /// Drops the chunks before `unsent`. `None` means that no follower needs any, for example after the leader's epoch has
    /// ended.
    pub fn trim(&mut self, unsent: Option<Offset>) {
        while self.0.front().is_some_and(|chunk| unsent.is_none_or(|unsent| chunk.start < unsent)) {
            self.0.pop_front();
        }
        if self.0.is_empty() {
            self.0.shrink_to(IDLE_CAPACITY);
        }
    }
}

/// The first of `chunks` that continue the log after `prev`, and the position after them. They have at most `bytes_max`, unless one
/// alone is longer. `None` if the next records have to be read from the log.
pub(super) fn next_pieces(
    chunks: &[Arc<Chunk>],
    prev: EpochEnd,
    bytes_max: u64,
) -> Option<(Vec<Piece>, EpochEnd)> {
    // Most Appends have one piece.
    let mut pieces = Vec::with_capacity(1);
    let mut last = prev;
    let mut len = 0;
    for chunk in &chunks[chunks.partition_point(|chunk| chunk.start < prev.end)..] {
        len += chunk.len as u64;
        if chunk.start != last.end || (len > bytes_max && !pieces.is_empty()) {
            break;
        }
        // The connection serves other disks too, so it must not wait for this one.
        let rest = chunk.rest.as_ref().map(|rest| rest.file.cached_range(rest.position, rest.len));
        if matches!(rest, Some(None)) {
            break;
        }
        pieces.push(Piece::Bytes(chunk.bytes.clone()));
        if let Some(range) = rest.flatten() {
            pieces.push(Piece::Cached(range));
        }
        last = chunk.last;
    }
    if pieces.is_empty() {
        return None;
    }
    Some((pieces, last))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use norn_env::disk::Disk;
    use norn_log::{
        LogConfig, LogId,
        dir::{DirConfig, LogDir},
    };
    use norn_protocol::{
        batch::{Batch, BatchOptions, HEADER_LEN, Record, build_batch},
        types::{LeaderEpoch, TopicId},
    };

    use super::*;

    const EPOCH: LeaderEpoch = LeaderEpoch(5);

    fn at(end: i64) -> EpochEnd {
        EpochEnd { epoch: EPOCH, end: Offset(end) }
    }

    /// Writes a batch with one record for each length. Returns them, and the content of their file.
    async fn write(root: &Path, lengths: &[usize]) -> (Vec<WrittenBatch>, Bytes) {
        let (dir, _task) = LogDir::open(Disk::open(root).unwrap(), DirConfig::default()).await.unwrap();
        let id = LogId { topic: "t".into(), partition: 0, topic_id: TopicId::NONE };
        let (mut log, _) = dir.open_log(id, LogConfig::default(), false, &mut |_| {}).await.unwrap();
        let batch = |(len, offset): (&usize, i64)| {
            let record = Record { value: Some(vec![7; *len].into()), ..Record::default() };
            let bytes = build_batch(&[record], BatchOptions::default()).unwrap();
            (Batch::split_all(bytes).unwrap().remove(0), Offset(offset))
        };
        let batches: Vec<_> = lengths.iter().zip(0..).map(batch).collect();
        let mut written = vec![];
        log.append_showing(&batches, EPOCH, Some(1234), Some(&mut written)).await.unwrap();
        let Some(Appended::Written(written)) = written.pop() else { panic!("no write is deferred") };
        let stored = written[0].file.read_at(0, log.view().size() as usize).await.unwrap();
        (written, stored)
    }

    #[test]
    fn the_tail_has_the_bytes_of_the_log_and_only_the_headers_of_large_batches() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().to_owned();
        norn_env::testing::run(move || async move {
            let (written, stored) = write(&path, &[10, 20, SEND_FILE_BYTES_MIN, 30]).await;
            for (encryption, in_memory) in
                [(Encryption::Tls, stored.len()), (Encryption::Off, 4 * HEADER_LEN + 100)]
            {
                let memory = TailMemory::new(BYTES_MAX, encryption);
                let mut tail = Tail::default();
                let mut kept = vec![];
                tail.add_written(&memory, &written);
                for chunk in &tail.0 {
                    kept.extend_from_slice(&chunk.bytes);
                    if let Some(InFile { file, position, len }) = &chunk.rest {
                        kept.extend_from_slice(&file.read_at(*position, *len).await.unwrap());
                    }
                }
                assert!(kept == stored);
                assert!(tail.0.iter().map(|chunk| chunk.bytes.len()).sum::<usize>() <= in_memory);
                tail.trim(None);
                assert_eq!(memory.budget.in_flight(), 0);
            }
        });
    }

    #[test]
    fn a_part_ends_at_its_limit_and_before_records_that_found_no_memory() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().to_owned();
        norn_env::testing::run(move || async move {
            let (written, _) = write(&path, &[10; 5]).await;
            let memory = TailMemory::default();
            let mut tail = Tail::default();
            for (offset, write) in written.chunks(1).enumerate() {
                let _exhausted = (offset == 2).then(|| memory.budget.try_count(BYTES_MAX));
                tail.add_written(&memory, write);
            }
            let chunks = tail.between(Offset(0), Offset(4));
            let end = |from, bytes_max| next_pieces(&chunks, at(from), bytes_max).map(|(_, last)| last);
            assert_eq!([end(0, 1), end(0, 1000), end(1, 1000)], [1, 2, 2].map(|end| Some(at(end))));
            assert_eq!([end(2, 1000), end(3, 1000), end(4, 1000)], [None, Some(at(4)), None]);
            tail.trim(Some(Offset(4)));
            assert_eq!(tail.between(Offset(0), Offset(5)).len(), 1);
        });
    }
}
