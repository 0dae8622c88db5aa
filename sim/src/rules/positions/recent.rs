//! Keeps the recent values of a changing state, with their times.

use std::collections::VecDeque;
use std::time::Duration;

/// A request that outlasts this number of changes is not checked.
const KEPT_MAX: usize = 64;

pub struct Recent<T>(VecDeque<(Duration, T)>);

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self(VecDeque::new())
    }
}

impl<T> Recent<T> {
    pub fn push(&mut self, at: Duration, value: T) {
        if self.0.len() == KEPT_MAX {
            self.0.pop_front();
        }
        self.0.push_back((at, value));
    }

    pub fn newest(&self) -> Option<&T> {
        self.0.back().map(|(_, value)| value)
    }

    /// The values that were current at `start` or later, the newest first. `None` if some may be forgotten.
    pub fn since(&self, start: Duration) -> Option<impl Iterator<Item = &T>> {
        let earlier = self.0.partition_point(|(at, _)| *at < start);
        if earlier == 0 && self.0.len() == KEPT_MAX {
            return None;
        }
        Some(self.0.range(earlier.saturating_sub(1)..).rev().map(|(_, value)| value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_has_the_value_at_its_start_and_all_later_ones_unless_some_are_forgotten() {
        let mut recent = Recent::default();
        for second in 0..100 {
            recent.push(Duration::from_secs(second), second);
        }
        let since =
            |ms| recent.since(Duration::from_millis(ms)).map(|values| values.copied().collect::<Vec<u64>>());
        assert_eq!(since(200_000), Some(vec![99]));
        assert_eq!(since(97_500), Some(vec![99, 98, 97]));
        assert_eq!(since(1_000), None);
    }
}
