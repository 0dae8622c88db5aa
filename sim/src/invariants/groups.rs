//! `acked-electable`, for groups: a coordinator acknowledges a commit, a deletion of offsets or that of a group only after its records are
//! committed. `committed-prefix` checks that each electable replica has those.

use std::collections::BTreeMap;

use norn_broker::GroupObservation;
use norn_protocol::types::{NodeId, Offset};

use super::{ensure, Checked};

/// What the present coordinator of one partition has done on one node.
#[derive(Default)]
pub(super) struct GroupCheck {
    /// The appends of each unanswered request.
    requests: BTreeMap<u64, Vec<u64>>,
    /// Where the records of these appends begin, once the partition has answered.
    appends: BTreeMap<u64, Option<Offset>>,
}

impl GroupCheck {
    /// `committed` is the highest high watermark of the partition.
    pub fn observe(&mut self, node: NodeId, observation: &GroupObservation, committed: Offset) -> Checked {
        match *observation {
            GroupObservation::Started => *self = Self::default(),
            GroupObservation::Appends { request, append } => {
                self.requests.entry(request).or_default().push(append);
                self.appends.insert(append, None);
            }
            GroupObservation::Appended { append, first } => {
                self.appends.entry(append).and_modify(|known| *known = Some(first));
            }
            GroupObservation::Answers { request, has_changed } => {
                for append in self.requests.remove(&request).unwrap_or_default() {
                    let first = self.appends.remove(&append).flatten();
                    ensure(
                        !has_changed || first.is_some_and(|first| first < committed),
                        "acked-electable",
                        || {
                            let place = first
                                .map_or("are not written".to_owned(), |first| format!("begin at {first}"));
                            format!("node {node} acknowledges a change of a group whose records {place}, and only those up to {committed} are committed")
                        },
                    )?;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_is_acknowledged_only_with_committed_records() {
        let holds = |first: Option<i64>, has_changed| {
            let mut check = GroupCheck::default();
            let appended = first.map(|first| GroupObservation::Appended { append: 3, first: Offset(first) });
            let steps = [GroupObservation::Appends { request: 7, append: 3 }].into_iter().chain(appended);
            let mut steps = steps.chain([GroupObservation::Answers { request: 7, has_changed }]);
            steps.all(|step| check.observe(NodeId(1), &step, Offset(5)).is_ok())
        };
        assert_eq!([Some(4), Some(5), None].map(|first| holds(first, true)), [true, false, false]);
        assert!(holds(None, false));
    }
}
