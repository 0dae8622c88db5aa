//! Decides whether a group with its own offset in this cluster resumes where it was at the source. Pure.
//!
//! A higher offset is normal for a consumer that migrated early and started from a copied offset. A consumer that found no copied
//! offset started from its reset policy, and may have skipped records. Only the earlier comparisons distinguish the two cases.

use std::collections::BTreeSet;

use norn_protocol::types::{Offset, PartitionIndex};

use crate::group::LocalOffset;

/// The way in which a group's own offset conflicts with its progress at the source.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Drift {
    #[error(
        "has its own offsets here, and has read further at the source, so it would repeat that work: delete or reset its offsets here"
    )]
    Behind,
    #[error(
        "started consuming here before its offsets were copied, and is ahead of its offsets at the \
         source, so it may have skipped records: delete or reset its offsets here"
    )]
    Ahead,
}

/// The partitions of one topic in which one group was found without an offset here, and has got no copy since.
#[derive(Clone, Debug, Default)]
pub struct Uncopied(BTreeSet<PartitionIndex>);

impl Uncopied {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Records that an offset was copied. A consumer may replace it before the next comparison.
    pub fn copied(&mut self, partition: PartitionIndex) {
        self.0.remove(&partition);
    }

    /// Compares the group's offset here with that at the source, where the partition ends at `source_end`.
    pub fn compare(
        &mut self,
        partition: PartitionIndex,
        here: LocalOffset,
        source: Offset,
        source_end: Option<Offset>,
    ) -> Option<Drift> {
        match here {
            LocalOffset::Missing => {
                self.0.insert(partition);
                None
            }
            LocalOffset::Copied(_) => {
                self.0.remove(&partition);
                None
            }
            LocalOffset::Own(own) if own > source => self.0.contains(&partition).then_some(Drift::Ahead),
            LocalOffset::Own(own) => {
                self.0.remove(&partition);
                (own < source.min(source_end?)).then_some(Drift::Behind)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_higher_offset_is_a_drift_only_if_the_group_has_begun_there() {
        let missing = LocalOffset::Missing;
        let copied = LocalOffset::Copied(Offset(2));
        let own = |offset| LocalOffset::Own(Offset(offset));
        for (history, expected) in [
            ([missing, own(9), own(10)], Some(Drift::Ahead)),
            ([missing, copied, own(10)], None),
            ([missing, own(3), own(10)], None),
            ([missing, own(10), own(4)], None),
            ([own(8), own(9), own(10)], None),
            ([missing, copied, own(3)], Some(Drift::Behind)),
        ] {
            let mut uncopied = Uncopied::default();
            let drifts =
                history.map(|here| uncopied.compare(PartitionIndex(0), here, Offset(4), Some(Offset(10))));
            assert_eq!(drifts[2], expected, "{history:?}");
        }
    }
}
