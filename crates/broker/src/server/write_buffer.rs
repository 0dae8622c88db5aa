//! Collects the parts of several responses for one write.

use std::collections::VecDeque;

use bytes::Bytes;

/// The bytes of the next write.
#[derive(Default)]
pub(super) struct WriteBuffer {
    pub parts: VecDeque<Bytes>,
    pub bytes: usize,
}

impl WriteBuffer {
    pub fn push(&mut self, bytes: Bytes) {
        self.bytes += bytes.len();
        self.parts.push_back(bytes);
    }

    pub fn check_invariants(&self) {
        debug_assert_eq!(
            self.bytes,
            self.parts.iter().map(Bytes::len).sum::<usize>(),
            "the buffer's byte count must equal the total length of its parts"
        );
    }
}
