//! The *tail* of a file: bytes that were appended in memory, and that the operating system does not have yet.
//!
//! One write of many small appends costs far less than a write of each. To the users of a handle and its clones, the tail is a part of
//! the file: reads return its bytes, and each write, truncation and fsync writes it first. Other handles do not see it, and it ends
//! with the process.
//!
//! Invariant: bytes leave the tail only after their write has succeeded. So unlike a failed fsync, a failed write may be repeated.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::cache::CachedFile;
use super::file::{File, Kind};
use crate::sync::Mutex;
use crate::task;

pub(super) struct Tail {
    chunks: Mutex<Chunks>,
    /// Admits one write at a time. A second one could end after a truncation that has waited for the first.
    turn: Semaphore,
}

#[derive(Default)]
struct Chunks {
    start: u64,
    end: u64,
    /// The bytes from `start` to `end`.
    list: VecDeque<Bytes>,
    has_failed: bool,
}

/// The state of a tail after an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TailState {
    pub len: u64,
    /// Whether the last write of the tail has failed.
    pub has_failed: bool,
}

/// A range of a file, divided at the beginning of the tail.
#[derive(Debug)]
pub struct TailSplit {
    /// The length of the first part, which the operating system has.
    pub written: u64,
    /// The rest. It is never empty.
    pub unwritten: VecDeque<Bytes>,
}

impl Default for Tail {
    fn default() -> Self {
        Tail { chunks: Mutex::default(), turn: Semaphore::new(1) }
    }
}

impl Chunks {
    fn split(&self, pos: u64, len: u64) -> Option<TailSplit> {
        let first = pos.max(self.start);
        let last = pos.saturating_add(len).min(self.end);
        if first >= last {
            return None;
        }

        // Most readers want the newest bytes.
        let mut unwritten = VecDeque::new();
        let mut end = self.end;
        for chunk in self.list.iter().rev() {
            let start = end - chunk.len() as u64;
            if start < last {
                let within = first.saturating_sub(start) as usize..(last.min(end) - start) as usize;
                unwritten.push_front(chunk.slice(within));
            }
            if start <= first {
                break;
            }
            end = start;
        }
        Some(TailSplit { written: first - pos, unwritten })
    }

    /// Drops the first `count` chunks. An empty tail keeps no memory.
    fn written(&mut self, count: usize) {
        self.start += self.list.drain(..count).map(|chunk| chunk.len() as u64).sum::<u64>();
        if self.list.is_empty() {
            *self = Chunks::default();
        }
    }
}

impl TailSplit {
    /// The bytes of the range, given those of its first part.
    pub fn join(mut self, first: Bytes) -> Bytes {
        // Another process has shortened the file.
        if (first.len() as u64) < self.written {
            return first;
        }
        if !first.is_empty() {
            self.unwritten.push_front(first);
        }
        match self.unwritten.make_contiguous() {
            [only] => std::mem::take(only),
            pieces => pieces.concat().into(),
        }
    }
}

impl File {
    fn cached(&self) -> Option<&Arc<CachedFile>> {
        match &self.0 {
            Kind::Cached(file) => Some(file),
            Kind::Kept(_) | Kind::Closed(_) => None,
        }
    }

    /// Appends `bytes` to the tail of a file from [`Disk::open_cached`](super::Disk::open_cached). `pos` is the file's length.
    ///
    /// The caller must [write the tail](File::write_tail) before it renames the file or opens it again.
    pub fn append_to_tail(&self, pos: u64, bytes: Bytes) -> TailState {
        let file = self.cached().expect("only the files of a disk's cache have tails");
        let mut chunks = file.tail.chunks.lock();
        if chunks.list.is_empty() {
            chunks.start = pos;
            chunks.end = pos;
        }
        assert_eq!(chunks.end, pos, "the tail of {} has no gaps", file.path);
        chunks.end += bytes.len() as u64;
        chunks.list.push_back(bytes);
        TailState { len: chunks.end - chunks.start, has_failed: chunks.has_failed }
    }

    /// Divides a range at the beginning of the tail. `None` if the tail has none of its bytes.
    pub fn split_at_tail(&self, pos: u64, len: u64) -> Option<TailSplit> {
        self.cached()?.tail.chunks.lock().split(pos, len)
    }

    /// The positions of the tail's bytes. `None` if it is empty.
    pub fn tail_range(&self) -> Option<std::ops::Range<u64>> {
        let chunks = self.cached()?.tail.chunks.lock();
        (!chunks.list.is_empty()).then(|| chunks.start..chunks.end)
    }

    /// Returns whether [`File::write_tail`] has anything to do. The tail of a removed file only serves its last readers.
    pub fn has_tail_to_write(&self) -> bool {
        self.tail_range().is_some() && self.cached().is_some_and(|file| !file.is_unnamed())
    }

    /// Returns whether a write of the tail is in progress.
    pub fn is_writing_tail(&self) -> bool {
        self.cached().is_some_and(|file| file.tail.turn.available_permits() == 0)
    }

    /// Writes the bytes that the tail has now. Includes [`File::check_name`]. Dropping the future does not cancel the write.
    pub async fn write_tail(&self) -> io::Result<()> {
        let Some(file) = self.cached() else { return Ok(()) };
        if !self.has_tail_to_write() {
            return Ok(());
        }
        let write = tokio::spawn(task::supervised("disk: write of a tail", write(file.clone())));
        let written = task::wait(|| format!("disk: write the tail of {}", file.path), write).await;
        written.unwrap_or_else(|stopped| Err(io::Error::other(stopped.to_string())))
    }
}

async fn write(file: Arc<CachedFile>) -> io::Result<()> {
    let Tail { chunks, turn } = &file.tail;
    let _turn = task::wait(|| format!("disk: an earlier write of {}", file.path), turn.acquire()).await;
    let (pos, bufs) = {
        let chunks = chunks.lock();
        (chunks.start, chunks.list.iter().cloned().collect::<Vec<_>>())
    };
    let count = bufs.len();
    if count == 0 {
        return Ok(());
    }

    let write = async {
        let (open, _change) = file.begin_change().await?;
        open.write_with_others(pos, bufs).await
    };
    let written = write.await;
    // The check of the name fails for a file that this process has removed meanwhile.
    if written.is_err() && file.is_unnamed() {
        return Ok(());
    }
    let mut chunks = chunks.lock();
    chunks.has_failed = written.is_err();
    written.map(|()| chunks.written(count))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::disk::{Disk, Open};
    use crate::testing::run;

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn a_split_range_has_the_bytes_of_the_file(
            start in 0..20usize,
            lengths in prop::collection::vec(1..9usize, 0..8),
            pos in 0..90usize,
            len in 0..90usize,
        ) {
            let end = start + lengths.iter().sum::<usize>();
            let content: Bytes = (0..end as u8).collect();
            let mut rest = content.slice(start..);
            let list = lengths.iter().map(|len| rest.split_to(*len)).collect();
            let chunks = Chunks { start: start as u64, end: end as u64, list, has_failed: false };

            let wanted = content.slice(pos.min(end)..(pos + len).min(end));
            match chunks.split(pos as u64, len as u64) {
                Some(split) => {
                    prop_assert_eq!(split.written as usize, start.saturating_sub(pos));
                    let first = wanted.slice(..split.written as usize);
                    prop_assert_eq!(split.join(first), wanted);
                }
                None => prop_assert!(wanted.is_empty() || pos + wanted.len() <= start),
            }
        }
    }

    #[test]
    fn a_handle_reads_its_tail_and_writes_it_before_each_change() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = Disk::open(root.path()).unwrap();
            let file = disk.open_cached("file", Open::Create).await.unwrap();
            let other = disk.open_file("file", Open::Read).await.unwrap();
            let stored = || async { other.read_at(0, 99).await.unwrap() };

            file.write_at(0, vec!["ab".into()]).await.unwrap();
            file.append_to_tail(2, "cd".into());
            assert_eq!(file.append_to_tail(4, "e".into()), TailState { len: 3, has_failed: false });
            assert_eq!(stored().await, "ab");
            assert_eq!(file.read_at(1, 99).await.unwrap(), "bcde");
            assert_eq!(file.read_cached(3, 2).unwrap().unwrap(), "de");
            assert_eq!(file.len().await.unwrap(), 5);

            file.sync_data().await.unwrap();
            assert_eq!(stored().await, "abcde");
            file.append_to_tail(5, "f".into());
            file.write_at(6, vec!["g".into()]).await.unwrap();
            assert_eq!(stored().await, "abcdefg");
            file.append_to_tail(7, "hi".into());
            file.truncate(8).await.unwrap();
            assert_eq!(stored().await, "abcdefgh");
            assert_eq!(file.tail_range(), None);

            file.append_to_tail(8, "j".into());
            disk.remove("file").await.unwrap();
            file.sync_data().await.unwrap();
            assert!(!file.has_tail_to_write());
            assert_eq!(file.read_at(7, 2).await.unwrap(), "hj");
        });
    }
}
