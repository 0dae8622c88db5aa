//! The content of a file: a length, and pages. A missing page is a hole that reads as zeros.
//!
//! Images share pages until one of them is written. So the cached and the durable view of a file use the memory of
//! one, and a large preallocation uses none.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

pub(super) const PAGE: u64 = 4096;
/// The unit that a disk writes atomically, except for the one write that a power loss may tear.
pub(super) const SECTOR: u64 = 512;

type Page = [u8; PAGE as usize];

/// Zeros for the longest write of a preallocation.
pub(super) const ZEROS: &[u8] = &[0; 128 << 10];

/// Returns whether a write consists of pages of zeros. Journals write megabytes of them, which need neither copies nor digests.
pub(super) fn is_preallocation(bytes: &[u8]) -> bool {
    bytes.len() >= PAGE as usize && ZEROS.starts_with(bytes)
}

#[derive(Clone, Debug, Default)]
pub(super) struct Image {
    len: u64,
    pages: BTreeMap<u64, Arc<Page>>,
}

impl Image {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Reads the range, up to the end of the file.
    pub(super) fn read(&self, pos: u64, len: usize) -> Vec<u8> {
        let len = self.len.saturating_sub(pos).min(len as u64);
        let mut bytes = Vec::with_capacity(len as usize);
        for (page, within, _) in pieces(pos..pos + len) {
            let page = self.pages.get(&page).map_or(ZEROS, |page| &page[..]);
            bytes.extend_from_slice(&page[within.start as usize..within.end as usize]);
        }
        bytes
    }

    /// Writes bytes. A gap after the old end reads as zeros.
    pub(super) fn write(&mut self, pos: u64, bytes: &[u8]) {
        if bytes.is_empty() {
            return;
        }
        let end = pos + bytes.len() as u64;
        let zeros: Option<Arc<Page>> = is_preallocation(bytes).then(|| Arc::new([0; PAGE as usize]));
        for (page, within, at) in pieces(pos..end) {
            if let (Some(zeros), PAGE) = (&zeros, within.end - within.start) {
                self.pages.insert(page, zeros.clone());
                continue;
            }
            let page = Arc::make_mut(self.pages.entry(page).or_insert_with(|| Arc::new([0; PAGE as usize])));
            let piece = &mut page[within.start as usize..within.end as usize];
            piece.copy_from_slice(&bytes[at..at + piece.len()]);
        }
        self.len = self.len.max(end);
    }

    /// Truncates the file, or extends it with zeros.
    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            self.pages.split_off(&len.div_ceil(PAGE));
            // The removed bytes must read as zeros if the file grows again.
            if let Some(page) = self.pages.get_mut(&(len / PAGE)) {
                Arc::make_mut(page)[(len % PAGE) as usize..].fill(0);
            }
        }
        self.len = len;
    }

    /// Copies the pages that the range touches from `other`, completely, as a disk is written from a page cache. The
    /// length does not change.
    pub(super) fn take_pages(&mut self, other: &Image, range: Range<u64>) {
        for (index, _, _) in pieces(range) {
            match other.pages.get(&index) {
                Some(page) => self.pages.insert(index, page.clone()),
                None => self.pages.remove(&index),
            };
        }
    }

    pub(super) fn flip_bit(&mut self, pos: u64, bit: u8) {
        if pos < self.len {
            let flipped = self.read(pos, 1)[0] ^ (1 << (bit % 8));
            self.write(pos, &[flipped]);
        }
    }

    /// The number of pages from `pos` on.
    pub(super) fn pages_from(&self, pos: u64) -> u64 {
        // Most files have no reservation, and counting a range visits each page.
        if pos == 0 {
            return self.pages.len() as u64;
        }
        self.pages.range(pos / PAGE..).count() as u64
    }

    /// The number of pages that a write to the range would add.
    pub(super) fn holes(&self, range: Range<u64>) -> u64 {
        pieces(range).filter(|(index, _, _)| !self.pages.contains_key(index)).count() as u64
    }
}

/// The pages of a byte range: (index, range within the page, position within the byte range).
fn pieces(range: Range<u64>) -> impl Iterator<Item = (u64, Range<u64>, usize)> {
    split(range, PAGE)
}

/// The sectors of a byte range, as [`pieces`].
pub(super) fn sectors(range: Range<u64>) -> impl Iterator<Item = (u64, Range<u64>, usize)> {
    split(range, SECTOR)
}

fn split(range: Range<u64>, unit: u64) -> impl Iterator<Item = (u64, Range<u64>, usize)> {
    let indexes = if range.is_empty() { 0..0 } else { range.start / unit..range.end.div_ceil(unit) };
    indexes.map(move |index| {
        let base = index * unit;
        let start = range.start.max(base);
        let end = range.end.min(base + unit);
        (index, start - base..end - base, (start - range.start) as usize)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holes_and_regrown_tails_read_as_zeros() {
        let mut image = Image::default();
        image.write(5000, b"abc");
        assert_eq!(image.len(), 5003);
        assert_eq!(image.read(4998, 100), b"\0\0abc");
        image.set_len(5001);
        image.set_len(5004);
        assert_eq!(image.read(5000, 100), b"a\0\0\0");
        image.set_len(1 << 40);
        assert_eq!(image.pages_from(0), 1);
        assert_eq!(image.holes(4095..8193), 2);
        assert_eq!(image.read((1 << 40) - 2, 100), [0, 0]);
    }

    #[test]
    fn preallocated_pages_use_space_and_change_one_by_one() {
        let mut image = Image::default();
        image.write(0, &[1; 5000]);
        image.write(1, &ZEROS[..3 * 4096]);
        image.write(8192, b"a");
        assert_eq!([0, 1, 4096, 8192].map(|pos| image.read(pos, 1)[0]), [1, 0, 0, b'a']);
        assert_eq!(image.pages_from(0), 4);
    }

    #[test]
    fn taken_pages_do_not_follow_later_writes() {
        let mut cache = Image::default();
        let mut durable = Image::default();
        cache.write(0, b"one");
        durable.set_len(3);
        durable.take_pages(&cache, 0..3);
        cache.write(0, b"two");
        assert_eq!(durable.read(0, 3), b"one");
    }

    #[test]
    fn a_range_is_cut_at_sector_borders() {
        let cut: Vec<_> = sectors(510..1025).collect();
        assert_eq!(cut, [(0, 510..512, 0), (1, 0..512, 2), (2, 0..1, 514)]);
        assert_eq!(sectors(512..512).count(), 0);
    }
}
