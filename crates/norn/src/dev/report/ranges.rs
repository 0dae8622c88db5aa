//! A set of offsets, stored as ranges. Pure.

use std::collections::BTreeMap;
use std::ops::Range;

/// The end of each range, by its start. The ranges are not empty, and neither overlap nor touch.
#[derive(Default, Debug)]
pub struct Ranges(BTreeMap<i64, i64>);

impl Ranges {
    /// Adds the offsets, and returns the ranges of them that the set already had.
    pub fn insert(&mut self, added: Range<i64>) -> Vec<Range<i64>> {
        let mut overlaps = Vec::new();
        if added.is_empty() {
            return overlaps;
        }
        let mut merged = added.clone();
        while let Some(known) = self.last_from(added.end).filter(|known| known.end >= added.start) {
            self.0.remove(&known.start);
            merged = merged.start.min(known.start)..merged.end.max(known.end);
            let overlap = added.start.max(known.start)..added.end.min(known.end);
            if !overlap.is_empty() {
                overlaps.push(overlap);
            }
        }
        self.0.insert(merged.start, merged.end);
        overlaps
    }

    pub fn insert_all(&mut self, ranges: impl IntoIterator<Item = Range<i64>>) {
        for range in ranges {
            self.insert(range);
        }
    }

    /// The last range that starts at or before the offset.
    pub fn last_from(&self, offset: i64) -> Option<Range<i64>> {
        self.0.range(..=offset).next_back().map(|(start, end)| *start..*end)
    }

    pub fn contains(&self, offset: i64) -> bool {
        self.last_from(offset).is_some_and(|range| offset < range.end)
    }

    pub fn overlaps(&self, offsets: &Range<i64>) -> bool {
        !offsets.is_empty() && self.last_from(offsets.end - 1).is_some_and(|range| offsets.start < range.end)
    }

    pub fn iter(&self) -> impl Iterator<Item = Range<i64>> {
        self.0.iter().map(|(start, end)| *start..*end)
    }

    pub fn range_count(&self) -> usize {
        self.0.len()
    }
}
