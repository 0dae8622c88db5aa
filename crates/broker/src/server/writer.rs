//! Writes responses to the socket of one connection. A peer that reads nothing is disconnected when it is idle, or much sooner if
//! it keeps memory from other clients.

use std::{io, time::Duration};

use bytes::Bytes;
use norn_env::{budget::Budget, clock, disk::File, net::WriteHalf, select, task};
use norn_node::budgets::Holdings;
use norn_partition::remote::Shortage;
use norn_protocol::fetch::Part;

use super::{replies::SendEnd, write_buffer::WriteBuffer};

/// Bytes of a file range that are sent at once. The idle timeout applies to each such step, not to the whole response.
const SEND_STEP: u64 = 1 << 20;
/// The step size for long responses and tiered records, whose peer has only seconds for each step.
const SHORT_STEP: u64 = 256 << 10;

/// How long a step may take while other requests wait for the memory that the connection holds.
const STALL_MAX: Duration = Duration::from_secs(3);

/// How long a whole long response may take while other requests wait for that memory. It is less than those requests wait, so a
/// peer that reads slowly does not make them fail.
const LONG_RESPONSE_TIME_MAX: Duration = Duration::from_secs(8);

/// A range up to this length that is in the page cache is copied into the write buffer. That makes one system call and one
/// packet instead of three.
const COPIED_RANGE_MAX: u64 = 16 << 10;
/// Copied ranges are written once the buffer has this many bytes. A slow peer keeps them in memory.
const COPIED_BYTES_MAX: usize = 128 << 10;

/// The sending side of a connection.
pub(super) struct Writer<'a> {
    pub wr: &'a mut WriteHalf,
    pub buffer: WriteBuffer,
    pub idle_timeout: Duration,
    /// The budget for the responses of all connections.
    pub budget: &'a Budget,
    pub holdings: &'a Holdings,
}

impl Writer<'_> {
    /// Sends the parts of a response. Its end may stay in the buffer.
    pub async fn send(&mut self, parts: Vec<Part<File>>) -> Result<(), SendEnd> {
        for part in parts {
            self.send_part(part).await?;
        }
        Ok(())
    }

    /// Sends a response that holds shared memory until its last byte is sent.
    pub async fn send_long(
        &mut self,
        parts: Vec<Part<File>>,
        shortage: Option<&Shortage>,
    ) -> Result<(), SendEnd> {
        let holdings = self.holdings;
        select! {
            written = self.send_in_steps(parts, shortage) => written,
            () = holdings.wanted_after(LONG_RESPONSE_TIME_MAX) => Err(SendEnd::HoldsMemory),
        }
    }

    /// Sends a response in steps, to distinguish a slow peer from one that has stopped reading. `shortage` is that of the cache
    /// with its tiered records.
    pub async fn send_in_steps(
        &mut self,
        parts: Vec<Part<File>>,
        shortage: Option<&Shortage>,
    ) -> Result<(), SendEnd> {
        let mut left: u64 = parts.iter().map(Part::len).sum();
        for part in parts {
            for from in (0..part.len()).step_by(SHORT_STEP as usize) {
                let len = SHORT_STEP.min(part.len() - from);
                let piece = match &part {
                    Part::Bytes(bytes) => Part::Bytes(bytes.slice(from as usize..(from + len) as usize)),
                    Part::File { file, pos, .. } => Part::File { file: file.clone(), pos: pos + from, len },
                };
                left -= len;
                let step = async {
                    self.send_part(piece).await?;
                    if left == 0 || self.buffer.bytes as u64 >= SHORT_STEP {
                        self.flush().await
                    } else {
                        Ok(())
                    }
                };
                let Some(shortage) = shortage else {
                    step.await?;
                    continue;
                };
                select! {
                    written = step => written?,
                    () = shortage.stalled() => return Err(SendEnd::HoldsCache),
                }
            }
        }
        Ok(())
    }

    /// Adds bytes in memory to the buffer. A file range that is not in memory is sent at once, after the buffer.
    async fn send_part(&mut self, part: Part<File>) -> Result<(), SendEnd> {
        match part {
            Part::Bytes(bytes) => self.buffer.push(bytes),
            Part::File { file, pos, len } => match read_if_cached(&file, pos, len, self.budget) {
                Some(bytes) => {
                    self.buffer.push(bytes);
                    if self.buffer.bytes >= COPIED_BYTES_MAX {
                        self.flush().await?;
                    }
                }
                None => {
                    self.flush().await?;
                    self.send_range(&file, pos, len).await?;
                }
            },
        }
        Ok(())
    }

    /// Writes the buffer to the socket.
    pub async fn flush(&mut self) -> Result<(), SendEnd> {
        if cfg!(debug_assertions) {
            self.buffer.check_invariants();
        }
        if self.buffer.parts.is_empty() {
            return Ok(());
        }
        self.buffer.bytes = 0;
        let writing = self.wr.write_all(&mut self.buffer.parts);
        let writing = bounded(writing, self.idle_timeout, self.holdings);
        task::wait(|| "the peer to read a response".into(), writing).await
    }

    async fn send_range(&mut self, file: &File, mut pos: u64, mut len: u64) -> Result<(), SendEnd> {
        while len > 0 {
            let step = len.min(SEND_STEP);
            let sending = bounded(self.wr.send_file(file, pos, step), self.idle_timeout, self.holdings);
            task::wait(|| "the peer to read records".into(), sending).await?;
            pos += step;
            len -= step;
        }
        Ok(())
    }
}

/// Runs one write, unless the peer takes too long to read it.
async fn bounded(
    write: impl Future<Output = io::Result<()>>,
    idle_timeout: Duration,
    holdings: &Holdings,
) -> Result<(), SendEnd> {
    select! {
        written = clock::timeout_at(clock::now() + idle_timeout, write) => match written {
            Ok(done) => Ok(done?),
            Err(_) => Err(SendEnd::Stalled(idle_timeout)),
        },
        () = holdings.wanted_after(STALL_MAX) => Err(SendEnd::HoldsMemory),
    }
}

/// A small range of a file, if it is in the page cache. The copy stays while the peer is slow to read. It is only an optimization, so it
/// leaves half of the budget to responses that need memory.
fn read_if_cached(file: &File, pos: u64, len: u64, budget: &Budget) -> Option<Bytes> {
    let is_affordable = len <= COPIED_RANGE_MAX && budget.in_flight() + len <= budget.limit() / 2;
    if !is_affordable {
        return None;
    }

    let len = usize::try_from(len).ok()?;
    let bytes = file.read_cached(pos, len).and_then(Result::ok)?;
    if bytes.len() != len {
        return None;
    }
    let permit = budget.try_acquire(len)?;
    Some(permit.attach(bytes))
}

#[cfg(test)]
mod tests {
    use norn_env::disk::{Disk, Open};

    use super::*;

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test needs a file in the page cache")]
    fn copies_of_ranges_take_at_most_half_of_the_memory_until_they_are_sent() {
        norn_env::testing::run_on_real_disk(|| async {
            let root = tempfile::tempdir().unwrap();
            std::fs::write(root.path().join("f"), [0; 100]).unwrap();
            let file = Disk::open(root.path()).unwrap().open_file("f", Open::Read).await.unwrap();
            let memory = Budget::new("memory", 1000);
            let copies: Vec<_> = (0..20).filter_map(|_| read_if_cached(&file, 0, 100, &memory)).collect();
            // Not each file system can say what is cached.
            let expected = if file.read_cached(0, 100).is_some() { 5 } else { 0 };
            assert_eq!((copies.len(), memory.in_flight()), (expected, 100 * expected as u64));
            drop(copies);
            assert_eq!(memory.in_flight(), 0);
        });
    }
}
