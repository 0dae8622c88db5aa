//! The bytes of a segment: those of its file, overlaid with the operations that the journal would replay.

use std::io;

use bytes::Bytes;
use norn_env::disk::File;

use crate::dir::journal::replay_plan::FileOperation;

/// The least that is read at once.
const WINDOW_BYTES: usize = 1 << 20;

/// Reads a segment through a window.
pub(super) struct Content<'a> {
    file: File,
    operations: &'a [FileOperation],
    pub len: u64,
    window: Bytes,
    window_at: u64,
}

impl<'a> Content<'a> {
    pub fn new(file: File, file_len: u64, operations: &'a [FileOperation]) -> Content<'a> {
        let len = replayed_len(file_len, operations);
        Content { file, operations, len, window: Bytes::new(), window_at: 0 }
    }

    /// The bytes from `position` on: at least `len_min`, unless the segment ends before.
    pub async fn at(&mut self, position: u64, len_min: usize) -> io::Result<Bytes> {
        let remaining = usize::try_from(self.len.saturating_sub(position)).unwrap_or(usize::MAX);
        let window_end = self.window_at + self.window.len() as u64;
        if position < self.window_at || position + len_min.min(remaining) as u64 > window_end {
            let len = len_min.max(WINDOW_BYTES).min(remaining);
            let mut bytes = Vec::from(self.file.read_at(position, len).await?);
            bytes.resize(len, 0);
            overlay(&mut bytes, position, self.operations);
            self.window = bytes.into();
            self.window_at = position;
        }
        Ok(self.window.slice((position - self.window_at) as usize..))
    }
}

/// The length of a file after the operations.
pub(super) fn replayed_len(file_len: u64, operations: &[FileOperation]) -> u64 {
    operations.iter().fold(file_len, |before, operation| match operation {
        FileOperation::Write { position, bytes } => before.max(position + bytes.len() as u64),
        FileOperation::Truncate { len } => before.min(*len),
    })
}

/// Applies the operations to `window`, which has the file's bytes from `at` on.
fn overlay(window: &mut [u8], at: u64, operations: &[FileOperation]) {
    let end = at + window.len() as u64;
    let index = |position: u64| (position.clamp(at, end) - at) as usize;
    for operation in operations {
        match operation {
            FileOperation::Write { position, bytes } => {
                let from = index(*position);
                let to = index(position + bytes.len() as u64);
                if from < to {
                    let skipped = at.saturating_sub(*position) as usize;
                    window[from..to].copy_from_slice(&bytes[skipped..skipped + to - from]);
                }
            }
            FileOperation::Truncate { len } => window[index(*len)..].fill(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn operation() -> impl Strategy<Value = FileOperation> {
        let bytes = prop::collection::vec(1..=255u8, 1..12);
        prop_oneof![
            3 => (0..40u64, bytes).prop_map(|(position, bytes)| FileOperation::Write { position, bytes }),
            1 => (0..40u64).prop_map(|len| FileOperation::Truncate { len }),
        ]
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn each_window_shows_the_replayed_file(
            file in prop::collection::vec(1..=255u8, 0..30),
            operations in prop::collection::vec(operation(), 0..8),
            at in 0..50usize,
            len in 0..50usize,
        ) {
            let mut replayed = file.clone();
            for operation in &operations {
                match operation {
                    FileOperation::Write { position, bytes } => {
                        let from = *position as usize;
                        let to = *position as usize + bytes.len();
                        replayed.resize(replayed.len().max(to), 0);
                        replayed[from..to].copy_from_slice(bytes);
                    }
                    FileOperation::Truncate { len } => replayed.truncate(*len as usize),
                }
            }
            prop_assert_eq!(replayed_len(file.len() as u64, &operations), replayed.len() as u64);

            let expected: Vec<_> = replayed.into_iter().skip(at).take(len).collect();
            let mut window: Vec<_> = file.into_iter().skip(at).collect();
            window.resize(expected.len(), 0);
            overlay(&mut window, at as u64, &operations);
            prop_assert_eq!(window, expected);
        }
    }
}
