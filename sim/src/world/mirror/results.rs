//! `mirror-offsets`: a mirrored group offset is never ahead of its *results*. The results are all records that the source had
//! acknowledged before the commit, in any mirrored topic.
//!
//! A commit's metadata contains its offset and its number, so a mirrored offset identifies the commit that it comes from.
//!
//! A copied offset may be ahead of the following records:
//!
//! - The records of a topic that has halted or was promoted, or whose source may have lost records.
//! - The records of other topics, once a planned promotion of its own topic was requested, or if the cluster
//!   had too few brokers to create a copy.
//! - The records of a partition whose leader the group's coordinator may not have known at the time of the
//!   commit.

use std::collections::{BTreeMap, BTreeSet};

use super::{Pair, Shared, incompatibilities};

/// The first offset of the highest acknowledged batch, by topic and partition.
type Acked = BTreeMap<(String, i32), i64>;

#[derive(Default)]
pub(super) struct Results {
    acked: Acked,
    /// The results of each commit, by its number.
    of_commits: Vec<Acked>,
    /// The topics whose planned promotion was requested. Their last offsets wait for no other topic.
    pub planned: BTreeSet<String>,
}

impl Results {
    pub fn acknowledge(&mut self, topic: &str, partition: i32, offset: i64) {
        let highest = self.acked.entry((topic.to_owned(), partition)).or_default();
        *highest = offset.max(*highest);
    }
}

/// Notes the results of a commit that is about to be sent, and returns its metadata.
pub(super) fn begin_commit(shared: &Shared, group: &str, offset: i64) -> String {
    let history = shared.history.lock();
    let mut results = shared.results.lock();
    let mut acked = results.acked.clone();
    // The mirror may reach only the coordinator and a deposed leader. If both have old metadata, nothing reveals a later leader.
    acked.retain(|(topic, partition), _| {
        history.is_agreed(shared.source.hosts.len(), topic, *partition)
            || history.coordinator_knows(group, topic, *partition)
    });

    let number = results.of_commits.len();
    results.of_commits.push(acked);
    format!("{offset}/{number}")
}

/// The offset at the source, and the number of the commit.
pub(super) fn parse(metadata: &str) -> Option<(i64, usize)> {
    let (offset, number) = metadata.split_once('/')?;
    Some((offset.parse().ok()?, number.parse().ok()?))
}

/// Describes a result of the commit that was never mirrored.
pub(super) fn missing(pair: &Pair, number: usize) -> Option<String> {
    let shared = &*pair.shared;
    // A rejected topic holds no offsets back.
    let may_be_rejected = incompatibilities::has_lacked_brokers(shared);
    let history = shared.history.lock();
    let results = shared.results.lock();
    let counts_others = !may_be_rejected && !results.planned.contains(pair.name());

    for (key, offset) in results.of_commits.get(number)? {
        let (topic, partition) = key;
        let counts = (counts_others || topic == pair.name()) && !history.stopped.contains(topic);
        let is_kept = !shared.source.may_have_lost(topic) && !shared.source.has_recreated(topic);
        let copied = history.high_watermarks.get(key).copied().unwrap_or_default();
        if counts && is_kept && copied <= *offset {
            return Some(format!(
                "offset {offset} of {topic}-{partition}, which is mirrored only up to {copied}"
            ));
        }
    }
    None
}
