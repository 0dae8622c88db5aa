//! `group-reload`: the records of a consumer group give the coordinator's committed state, however they are compacted.
//!
//! A run has few loads, and the cleaner seldom strikes at the right place. So after each append, the broker's loader reads a copy of the
//! group's records in which a random range is compacted. A range that begins after the start stands for a pass during a load.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use norn_broker::GroupObservation;
use norn_core::group::{GroupConfig, GroupSnapshot, Loader, Record};
use norn_core::Millis;
use norn_env::clock;
use norn_env::sim::Stream;

use super::{ensure, Checked};
use crate::report::Finding;

const CHECK: &str = "group-reload";
/// All but so many records of a group are compacted for good, which bounds the cost of a load.
const RECENT_RECORDS: usize = 40;

/// Keys and values.
type Log = Vec<(Bytes, Option<Bytes>)>;

/// What the present coordinator of one partition has written on one node.
pub(super) struct ReloadCheck {
    /// The records of the appends without an outcome.
    appends: BTreeMap<u64, Vec<Record>>,
    /// The committed records of each group, since it was first seen as a consumer group.
    logs: BTreeMap<Arc<str>, Log>,
    rng: Stream,
}

impl ReloadCheck {
    pub fn new() -> Self {
        Self { appends: BTreeMap::new(), logs: BTreeMap::new(), rng: Stream::detached(0, CHECK) }
    }

    pub fn observe(&mut self, observation: &GroupObservation) -> Checked {
        match observation {
            GroupObservation::Started => (self.appends, self.logs) = Default::default(),
            GroupObservation::Writes { append, records } => _ = self.appends.insert(*append, records.clone()),
            GroupObservation::Appended { append, .. } => {
                for record in self.appends.remove(append).unwrap_or_default() {
                    if let Record::Consumer { group, .. } | Record::Group { group, .. } = &record {
                        self.logs.entry(group.clone()).and_modify(|log| log.push(record.encode()));
                    }
                }
            }
            GroupObservation::Committed { group, state, .. } => return self.compare(group, state.as_ref()),
            _ => {}
        }
        Ok(())
    }

    fn compare(&mut self, group: &Arc<str>, committed: Option<&GroupSnapshot>) -> Checked {
        let log = self.logs.entry(group.clone()).or_insert_with(|| {
            committed.iter().flat_map(|state| state.records(group)).map(|record| record.encode()).collect()
        });
        *log = compacted(log, 0..log.len().saturating_sub(RECENT_RECORDS));
        let start = if self.rng.chance(0.3) { 0 } else { self.rng.below(log.len() as u64 + 1) as usize };
        let range = start..self.rng.range(start as u64..log.len() as u64 + 1) as usize;
        let loaded = load(group, &compacted(log, range.clone()))?;
        ensure(loaded.as_ref() == committed, CHECK, || {
            let (count, [loaded, committed]) =
                (log.len(), [loaded.as_ref(), committed].map(|it| format!("{it:?}")));
            let same = loaded.chars().zip(committed.chars()).take_while(|(one, other)| one == other).count();
            let excerpt =
                |text: &str| String::from_iter(text.chars().skip(same.saturating_sub(80)).take(240));
            format!(
                "group {group}: with {range:?} of its {count} records compacted, a load gives …{}…, and the coordinator has …{}…",
                excerpt(&loaded),
                excerpt(&committed)
            )
        })
    }
}

/// The log without those records in the range that a later one replaces. A tombstone goes too if no older record can remain.
fn compacted(log: &Log, range: Range<usize>) -> Log {
    let last = BTreeMap::from_iter(log.iter().enumerate().map(|(at, (key, _))| (key, at)));
    let stays = |(at, (key, value)): &(usize, &(Bytes, Option<Bytes>))| {
        !range.contains(at) || last[key] == *at && (value.is_some() || range.start > 0)
    };
    log.iter().enumerate().filter(stays).map(|(_, record)| record.clone()).collect()
}

fn load(group: &str, log: &Log) -> Result<Option<GroupSnapshot>, Finding> {
    let mut loader = Loader::new(GroupConfig::default());
    for (key, value) in log {
        let applied = loader.apply_record(key, value.as_deref());
        applied.map_err(|cause| {
            Finding::new(CHECK, format!("group {group}: a record does not load: {cause}"))
        })?;
    }
    Ok(loader.finish_loading(clock::now(), Millis(0)).consumer_group(group))
}

#[cfg(test)]
mod tests {
    use norn_core::group::{ConsumerRecord, GroupEpoch};
    use norn_env::sim::{simulate, Options};
    use norn_protocol::types::Offset;

    use super::*;

    #[test]
    fn compaction_keeps_the_last_record_of_a_key_and_the_tombstones_of_older_ones() {
        let record = |(key, has_value): (&'static str, bool)| (Bytes::from(key), has_value.then(Bytes::new));
        let log = [("a", true), ("b", true), ("a", true), ("b", false), ("a", true)].map(record).to_vec();
        let kept = |at: &[usize]| Vec::from_iter(at.iter().map(|at| log[*at].clone()));
        assert_eq!(compacted(&log, 0..4), kept(&[4]));
        assert_eq!(compacted(&log, 2..5), kept(&[0, 1, 3, 4]));
    }

    #[test]
    fn the_committed_state_is_that_of_the_committed_records() {
        simulate(1, Options::default(), || async {
            let record = |epoch| Record::Consumer {
                group: "g".into(),
                record: ConsumerRecord::Epoch(Some(GroupEpoch { epoch, metadata_hash: 0 })),
            };
            let committed = |epoch| {
                let state = load("g", &vec![record(epoch).encode()]).unwrap();
                GroupObservation::Committed { append: None, group: "g".into(), state }
            };
            let holds = |is_appended: bool, epoch| {
                let mut check = ReloadCheck::new();
                let written =
                    [committed(5), GroupObservation::Writes { append: 1, records: vec![record(6)] }];
                let appended =
                    is_appended.then_some(GroupObservation::Appended { append: 1, first: Offset(0) });
                written
                    .into_iter()
                    .chain(appended)
                    .chain([committed(epoch)])
                    .all(|step| check.observe(&step).is_ok())
            };
            assert_eq!(
                [holds(true, 6), holds(true, 7), holds(false, 5), holds(false, 6)],
                [true, false, true, false]
            );
        });
    }
}
