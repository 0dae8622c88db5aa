//! The topics that a change affects, so that the work for the change can be limited to them.

use std::collections::BTreeSet;
use std::sync::Arc;

/// A change of more topics counts as a change of all. This bounds the memory and the time for merging changes.
const NAMES_MAX: usize = 500;

/// A bounded set of topic names. The default is empty. A clone is cheap.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AffectedTopics {
    Named(Arc<BTreeSet<Arc<str>>>),
    All,
}

impl Default for AffectedTopics {
    fn default() -> AffectedTopics {
        AffectedTopics::Named(Arc::default())
    }
}

impl AffectedTopics {
    pub fn is_empty(&self) -> bool {
        matches!(self, AffectedTopics::Named(names) if names.is_empty())
    }

    pub(super) fn add(&mut self, name: Arc<str>) {
        let AffectedTopics::Named(names) = self else { return };
        Arc::make_mut(names).insert(name);
        if names.len() > NAMES_MAX {
            *self = AffectedTopics::All;
        }
    }

    pub(super) fn merge(&mut self, other: &AffectedTopics) {
        match other {
            AffectedTopics::Named(names) if !self.is_empty() => {
                for name in names.iter() {
                    self.add(name.clone());
                }
            }
            _ => *self = other.clone(),
        }
    }
}

impl FromIterator<Arc<str>> for AffectedTopics {
    fn from_iter<I: IntoIterator<Item = Arc<str>>>(names: I) -> AffectedTopics {
        let mut affected = AffectedTopics::default();
        for name in names {
            affected.add(name);
        }
        affected
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn topics(numbers: Range<usize>) -> AffectedTopics {
        numbers.map(|number| Arc::from(format!("t{number}"))).collect()
    }

    #[test]
    fn a_merge_has_the_names_of_both_sets_or_all_topics() {
        let cases = [
            (topics(0..0), topics(1..3), topics(1..3)),
            (topics(0..2), topics(1..3), topics(0..3)),
            (topics(0..0), AffectedTopics::All, AffectedTopics::All),
            (topics(0..2), AffectedTopics::All, AffectedTopics::All),
            (topics(0..2), topics(1..NAMES_MAX + 1), AffectedTopics::All),
        ];
        for (one, other, expected) in cases {
            for (mut merged, added) in [(one.clone(), &other), (other.clone(), &one)] {
                merged.merge(added);
                assert_eq!(merged, expected);
            }
        }
    }
}
