//! `acked-electable`, for groups: a coordinator acknowledges an offset commit, an offset deletion or a group deletion only after
//! its records are committed. `committed-prefix` checks that each electable replica has those records.
//!
//! `one-coordinator`: a coordinator stops when its replica has moved away (KAFKA-13198). Otherwise it would keep members that
//! never learn of its successor's generations.

use std::collections::BTreeMap;
use std::time::Duration;

use norn_node::observation::GroupObservation;
use norn_protocol::types::Offset;

use super::{Checked, Process, ensure};

/// How long a coordinator may outlast its replica when no fault delays it.
const ENDS_WITHIN: Duration = Duration::from_secs(10);

/// The actions of one partition's current coordinator on one node.
#[derive(Default)]
pub(super) struct GroupCheck {
    /// The appends of each unanswered request.
    requests: BTreeMap<u64, Vec<u64>>,
    /// Where the records of these appends begin, once the partition has answered.
    appends: BTreeMap<u64, Option<Offset>>,
    /// The process in which the coordinator runs.
    incarnation: Option<u64>,
    /// The time since which that process's metadata assigns it no replica of the partition.
    left_at: Option<Duration>,
}

impl GroupCheck {
    /// Checks one step of the coordinator.
    /// `committed` is the highest high watermark of the partition.
    pub fn observe(
        &mut self,
        process: Process,
        observation: &GroupObservation,
        committed: Offset,
    ) -> Checked {
        let node = process.node;
        match *observation {
            GroupObservation::Started => {
                *self = Self { incarnation: Some(process.incarnation), ..Self::default() }
            }
            GroupObservation::Ended => self.incarnation = None,
            GroupObservation::Appends { request, append } => {
                self.requests.entry(request).or_default().push(append);
                self.appends.insert(append, None);
            }
            GroupObservation::Appended { append, first } => {
                self.appends.entry(append).and_modify(|known| *known = Some(first));
            }
            GroupObservation::Responds { request, has_changed } => {
                for append in self.requests.remove(&request).unwrap_or_default() {
                    let first = self.appends.remove(&append).flatten();
                    ensure(
                        !has_changed || first.is_some_and(|first| first < committed),
                        "acked-electable",
                        || {
                            let place = first
                                .map_or("were not written".to_owned(), |first| format!("begin at {first}"));
                            format!(
                                "node {node} acknowledged a group change whose records {place}, but only \
                                 records up to {committed} are committed"
                            )
                        },
                    )?;
                }
            }
        }
        Ok(())
    }

    /// Checks that the coordinator does not outlast its replica. Called when the process applies metadata after all faults.
    pub fn follow(&mut self, process: Process, has_replica: bool, now: Duration) -> Checked {
        if has_replica || self.incarnation != Some(process.incarnation) {
            return Ok(());
        }
        let outlasted = now - *self.left_at.get_or_insert(now);
        ensure(outlasted <= ENDS_WITHIN, "one-coordinator", || {
            format!(
                "the coordinator on node {} was still running {outlasted:.1?} after its replica was removed",
                process.node
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::tests::process;

    #[test]
    fn a_change_is_acknowledged_only_with_committed_records() {
        let holds = |first: Option<i64>, has_changed| {
            let mut check = GroupCheck::default();
            let appended = first.map(|first| GroupObservation::Appended { append: 3, first: Offset(first) });
            let steps = [GroupObservation::Appends { request: 7, append: 3 }].into_iter().chain(appended);
            let mut steps = steps.chain([GroupObservation::Responds { request: 7, has_changed }]);
            steps.all(|step| check.observe(process(1), &step, Offset(5)).is_ok())
        };
        assert_eq!([Some(4), Some(5), None].map(|first| holds(first, true)), [true, false, false]);
        assert!(holds(None, false));
    }
}
