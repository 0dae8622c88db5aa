//! A map from offsets to values that stores adjacent offsets with equal values as one run.

use std::{collections::BTreeMap, ops::Range};

use norn_protocol::types::Offset;

/// Adjacent offsets, without the end.
pub type Offsets = Range<Offset>;

/// The number of offsets.
pub fn count(offsets: &Offsets) -> usize {
    usize::try_from(offsets.end.0.saturating_sub(offsets.start.0)).unwrap_or(0)
}

#[derive(Clone, Debug)]
pub(super) struct Runs<T> {
    /// The end and the value of each run, by its first offset.
    runs: BTreeMap<Offset, (Offset, T)>,
    /// The offsets in all runs.
    count: usize,
}

impl<T: Copy + PartialEq> Runs<T> {
    pub fn new() -> Self {
        Runs { runs: BTreeMap::new(), count: 0 }
    }

    pub fn count(&self) -> usize {
        self.count
    }

    pub fn first(&self) -> Option<Offset> {
        self.runs.keys().next().copied()
    }

    pub fn iter(&self) -> impl Iterator<Item = (Offsets, T)> {
        self.runs.iter().map(|(first, (end, value))| (*first..*end, *value))
    }

    /// The parts of runs that lie within `offsets`, in order.
    pub fn within(&self, offsets: Offsets) -> impl Iterator<Item = (Offsets, T)> {
        let Range { start, end } = offsets;
        let from = self.runs.range(..=start).next_back().map_or(start, |(first, _)| *first);
        let runs = self.runs.range(from..).take_while(move |(first, _)| **first < end);
        let parts = runs.map(move |(first, (next, value))| {
            let part = start.max(*first)..end.min(*next);
            (part, *value)
        });
        parts.filter(|(part, _)| !part.is_empty())
    }

    /// Adds offsets that the map does not contain.
    pub fn insert(&mut self, offsets: Offsets, value: T) {
        if offsets.is_empty() {
            return;
        }
        self.count += count(&offsets);
        let Range { mut start, mut end } = offsets;
        if let Some((first, &(end_before, value_before))) = self.runs.range(..end).next_back() {
            assert!(end_before <= start, "runs of offsets must not overlap");
            if end_before == start && value_before == value {
                start = *first;
            }
        }
        if let Some(&(end_after, value_after)) = self.runs.get(&end)
            && value_after == value
        {
            self.runs.remove(&end);
            end = end_after;
        }
        self.runs.insert(start, (end, value));
    }

    /// Removes and returns what lies within `offsets`.
    pub fn take(&mut self, offsets: Offsets) -> Vec<(Offsets, T)> {
        let parts: Vec<_> = self.within(offsets).collect();
        for (part, value) in &parts {
            let (&first, &(end, _)) = self.runs.range(..=part.start).next_back().expect("the part has a run");
            self.runs.remove(&first);
            for rest in [first..part.start, part.end..end].into_iter().filter(|rest| !rest.is_empty()) {
                self.runs.insert(rest.start, (rest.end, *value));
            }
            self.count -= count(part);
        }
        parts
    }
}
