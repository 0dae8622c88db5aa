//! Splits a connection's bytes into frames: a four-byte size, then that many bytes. Frames are slices of the receive buffer. The
//! buffer grows as bytes arrive, and only `STEP` ahead of them, because a size prefix may be wrong. A large frame takes ownership
//! of its buffer.

use bytes::{Buf, Bytes, BytesMut};
use thiserror::Error;

const SIZE_LEN: usize = 4;
/// A request begins with its API key.
const KEY_LEN: usize = 2;
/// Buffer size before a frame's size is known: enough for several small requests, cheap for an idle connection.
const CHUNK: usize = 8 * 1024;
/// The least free space for a read from the socket.
const SPARE_MIN: usize = 1024;
/// How far the buffer may exceed the received bytes of a large frame. Beyond it, the buffer doubles.
const STEP: usize = 1024 * 1024;

/// A size prefix that ends the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum FrameError {
    /// The size is negative.
    #[error("a request's size is negative: {0}")]
    Negative(i32),
    /// The size is above the limit.
    #[error("a request of {size} bytes is larger than socket.request.max.bytes ({max})")]
    TooLarge {
        /// The size in the frame's prefix, in bytes.
        size: usize,
        /// The limit, in bytes.
        max: usize,
    },
}

/// Reads the frames of one direction of a connection. Append received bytes to [`FrameReader::buf`], then call
/// [`FrameReader::next`] until it returns `None`.
#[derive(Debug)]
pub struct FrameReader {
    buf: BytesMut,
    max: usize,
}

impl FrameReader {
    /// Frames above `max` bytes (`socket.request.max.bytes`) are errors.
    pub fn new(max: usize) -> Self {
        FrameReader { buf: BytesMut::new(), max }
    }

    /// Changes the limit for the following frames.
    pub fn set_max(&mut self, max: usize) {
        self.max = max;
    }

    /// Returns the buffer to which received bytes must be appended. It has free space for at least a part of the current frame.
    pub fn buf(&mut self) -> &mut BytesMut {
        let have = self.buf.len();
        let (spare_min, capacity) = match self.awaited() {
            // A large frame's buffer ends with the frame, so that the next frame's bytes do not keep its memory
            // alive.
            Some(total) if total > CHUNK => {
                let missing = total.saturating_sub(have);
                let doubled = STEP.max(have * 2);
                (missing.min(CHUNK / 2), doubled.min(total))
            }
            _ => (SPARE_MIN, have + CHUNK),
        };
        if self.buf.capacity() - have < spare_min {
            self.reallocate(capacity);
        }
        &mut self.buf
    }

    /// Returns the next complete frame, without its size prefix. Returns `None` if more bytes are needed. An error is final.
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(size) = self.size() else { return Ok(None) };
        let len = usize::try_from(size).map_err(|_| FrameError::Negative(size))?;
        if len > self.max {
            return Err(FrameError::TooLarge { size: len, max: self.max });
        }
        if self.buf.len() < SIZE_LEN + len {
            return Ok(None);
        }
        self.buf.advance(SIZE_LEN);

        let frame = self.buf.split_to(len).freeze();
        if len > CHUNK {
            // The remaining bytes would keep the large frame's memory alive as long as the connection exists.
            self.buf = BytesMut::from(&self.buf[..]);
        }
        Ok(Some(frame))
    }

    /// Returns the incomplete frame, if it exceeds the buffer of a small one: its length and its received bytes, both without the
    /// size prefix. Returns `None` until its API key has been received.
    pub fn large(&self) -> Option<(usize, &[u8])> {
        let total = self.awaited().filter(|total| *total > CHUNK && self.buf.len() >= SIZE_LEN + KEY_LEN)?;
        Some((total - SIZE_LEN, &self.buf[SIZE_LEN..]))
    }

    /// Returns the length of the incomplete frame with its prefix, once the prefix shows that the frame exceeds the buffer for
    /// small frames.
    pub fn large_len(&self) -> Option<usize> {
        self.awaited().filter(|total| *total > CHUNK)
    }

    /// Returns the received bytes from the size prefix of the next frame on.
    pub fn unread(&self) -> &[u8] {
        &self.buf
    }

    /// Returns the number of received bytes that belong to no returned frame.
    pub fn received(&self) -> usize {
        self.buf.len()
    }

    /// Returns whether a frame is incomplete: a connection that ends now truncates a request.
    pub fn is_mid_frame(&self) -> bool {
        !self.buf.is_empty()
    }

    fn size(&self) -> Option<i32> {
        self.buf.first_chunk::<SIZE_LEN>().map(|size| i32::from_be_bytes(*size))
    }

    /// Returns the length of the incomplete frame with its prefix, if it is known and within the limit.
    fn awaited(&self) -> Option<usize> {
        let len = usize::try_from(self.size()?).ok()?;
        (len <= self.max).then_some(SIZE_LEN + len)
    }

    fn reallocate(&mut self, capacity: usize) {
        let mut larger = BytesMut::with_capacity(capacity);
        larger.extend_from_slice(&self.buf);
        self.buf = larger;
    }
}

#[cfg(test)]
mod tests {
    use bytes::BufMut;
    use proptest::prelude::*;

    use super::*;

    /// Appends as many bytes as a read from a socket would: no more than the buffer's free space.
    fn fill(reader: &mut FrameReader, input: &mut &[u8], most: usize) {
        let buf = reader.buf();
        let spare = buf.capacity() - buf.len();
        assert!(spare > 0, "a read needs space");
        let (now, later) = input.split_at(spare.min(most).min(input.len()));
        buf.put_slice(now);
        *input = later;
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn frames_come_out_as_they_went_in(
            sizes in prop::collection::vec(prop_oneof![0usize..40, 0usize..3000, 7000usize..40_000], 0..12),
            reads in prop::collection::vec(1usize..20_000, 1..8),
        ) {
            let frames: Vec<Vec<u8>> =
                sizes.iter().enumerate().map(|(i, n)| (0..*n).map(|b| (b + i) as u8).collect()).collect();
            let mut stream = Vec::new();
            for frame in &frames {
                stream.put_i32(frame.len() as i32);
                stream.put_slice(frame);
            }

            let mut input = &stream[..];
            let mut reader = FrameReader::new(1 << 20);
            let mut got = Vec::new();
            let mut reads = reads.iter().cycle();
            while !input.is_empty() {
                fill(&mut reader, &mut input, *reads.next().unwrap());
                while let Some(frame) = reader.next().unwrap() {
                    got.push(frame.to_vec());
                }
            }
            prop_assert_eq!(got, frames);
            prop_assert!(!reader.is_mid_frame());
        }
    }

    #[test]
    fn a_size_above_the_limit_names_the_setting() {
        let mut reader = FrameReader::new(100);
        reader.buf().put_i32(101);
        let error = reader.next().unwrap_err();
        assert_eq!(error, FrameError::TooLarge { size: 101, max: 100 });
        assert!(error.to_string().contains("socket.request.max.bytes"));
    }

    #[test]
    fn a_negative_size_is_rejected() {
        let mut reader = FrameReader::new(100);
        reader.buf().put_i32(-1);
        assert_eq!(reader.next(), Err(FrameError::Negative(-1)));
    }

    #[test]
    fn a_claimed_size_reserves_a_bounded_buffer() {
        let mut reader = FrameReader::new(100 << 20);
        reader.buf().put_i32(100 << 20);
        assert_eq!(reader.next(), Ok(None));
        assert!(reader.buf().capacity() <= STEP);
        let mut some = &vec![0u8; 16 * 1024][..];
        fill(&mut reader, &mut some, usize::MAX);
        assert!(reader.buf().capacity() <= STEP);
    }

    #[test]
    fn a_large_frame_shares_no_memory_with_the_reader() {
        let mut reader = FrameReader::new(100 << 20);
        let mut stream = BytesMut::new();
        stream.put_i32(10 << 20);
        stream.put_bytes(7, 10 << 20);
        stream.put_i32(1);
        stream.put_u8(9);

        let mut input = &stream[..];
        let frame = loop {
            fill(&mut reader, &mut input, 300_000);
            if let Some(frame) = reader.next().unwrap() {
                break frame;
            }
        };
        assert_eq!(frame.len(), 10 << 20);
        assert!(frame.is_unique(), "the reader must not share a large frame's memory");
        assert!(reader.buf().capacity() <= 2 * CHUNK);
        fill(&mut reader, &mut input, usize::MAX);
        assert_eq!(reader.next().unwrap().unwrap()[..], [9]);
    }
}
