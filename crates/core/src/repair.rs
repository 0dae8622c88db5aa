//! Decides which replicas are asked for a log's corrupt records, and what happens if none has them.
//!
//! Nothing else of the log changes, so the replica keeps its role and its place in the ISR. All replicas repair one another as
//! long as each record is valid in one of them.
//!
//! A log that was opened without some of its records is *restored* in the same way, but stays out of the ISR meanwhile.

mod invariants;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use norn_protocol::types::{LeaderEpoch, NodeId, Offset};

use crate::replica::{Cleaned, Replica};

/// The maximum number of corrupt offsets that are remembered per log. Readers report any further ones again.
pub const CORRUPT_MAX: usize = 1024;
/// How long to wait for unresponsive replicas that may have the records, before readers get a final error.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The corrupt records of a partition's log.
#[derive(Debug, Default)]
pub struct CorruptRecords {
    /// Offsets of corrupt records, to be searched for in the other replicas.
    corrupt: BTreeSet<Offset>,
    /// Offsets that no replica had when it was asked last. Shared with readers.
    missing: Arc<BTreeSet<Offset>>,
    /// The deadline for unresponsive replicas. It applies to all searches since a replica last supplied records.
    deadline: Option<Instant>,
    /// The replica that had the last records.
    source: Option<NodeId>,
    hidden: Hidden,
    completeness: Completeness,
}

/// The first corrupt record that is missing from the producer state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Hidden {
    #[default]
    None,
    /// Another replica may have it.
    Searched(Offset),
    /// No other replica has provided it.
    Missing(Offset),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Completeness {
    #[default]
    Complete,
    /// The log was incomplete when it was opened, and does not yet have all that its leader has.
    Restoring,
    /// The log is being restored, and the leader may have records that the searches since the last pause have not fetched.
    LacksLeadersRecords,
}

/// The next step while no search is in progress.
#[derive(PartialEq, Eq, Debug)]
pub enum Next {
    /// The replica has no role yet.
    Wait,
    Search(Search),
    /// All offsets were searched for. The missing ones, if any, are searched for again after a pause.
    End(Restored),
}

/// A search for the corrupt records at one offset.
#[derive(PartialEq, Eq, Debug)]
pub struct Search {
    pub offset: Offset,
    /// The replicas to ask, in this order.
    pub replicas: Vec<NodeId>,
    /// The leader of a log that is being restored.
    pub leader: Option<NodeId>,
    /// Until when replicas that do not answer are asked again.
    pub deadline: Instant,
}

/// The state that a round of searches has just made complete.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Restored {
    pub producers: bool,
    pub log: bool,
}

/// A leader's reaction to records that no other replica has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Loss {
    /// The epoch from which the leader resigns, if followers never got the records. Another replica may then lead without them.
    pub resigns_in: Option<LeaderEpoch>,
    /// A follower's log start offset, if it is after the missing records. They were then deleted, not lost, and this leader's
    /// checkpoint of the log start is missing or outdated.
    pub log_start: Option<Offset>,
}

impl Loss {
    pub fn at(offset: Offset, replica: &Replica) -> Loss {
        let bounds = replica.bounds();
        let start = replica.followers_log_start().map(|start| start.min(bounds.high_watermark));
        Loss {
            resigns_in: if offset >= bounds.high_watermark { replica.leads_in() } else { None },
            log_start: start.filter(|start| *start > offset.max(bounds.start)),
        }
    }
}

/// Whether a follower copies its log again from `first`, after its leader has not provided the records there. A leader may withhold
/// uncommitted records, for example if it runs an earlier version, and may need this replica to commit more.
pub fn must_copy_again(first: Offset, has_answered: bool, replica: &Replica) -> bool {
    has_answered || replica.followed().is_some_and(|leader| first >= leader.high_watermark)
}

/// Whether a log whose first segment begins at `first_base` has dirty records below `wanted`.
///
/// The cleaned offset stays behind when segments are deleted, and no pass advances it over offsets that the log no longer has.
pub fn has_dirty_below(wanted: Offset, cleaned: Cleaned, first_base: Offset) -> bool {
    cleaned.offset.max(first_base) < wanted
}

/// Whether a replica whose cleaner is held back provides its records from `first` on without cleaning them first. The caller may
/// have removed tombstones and markers below `callers_everywhere`.
///
/// A replica that the others have left out of that minimum does not know it until it hears from a leader, so its own
/// [`Cleaned::everywhere`] is not enough.
pub fn held_back_sends_dirty(first: Offset, cleaned: Cleaned, callers_everywhere: Offset) -> bool {
    let was_left_out = callers_everywhere > first.max(cleaned.offset).max(cleaned.everywhere);
    !was_left_out && caller_can_clean(first, cleaned)
}

/// Whether a leader provides its records from `first` on without cleaning up to `wanted` first. `bases` are those of its segments.
///
/// A pass takes whole segments below the last stable offset, which may not rise until the caller is back in the ISR.
pub fn leader_sends_dirty(
    first: Offset,
    wanted: Offset,
    cleaned: Cleaned,
    bases: impl IntoIterator<Item = Offset>,
    last_stable: Offset,
) -> bool {
    let pass_end = bases.into_iter().find(|base| *base >= wanted).unwrap_or(wanted);
    pass_end > last_stable && caller_can_clean(first, cleaned)
}

/// Whether another replica can take this log's records from `first` on, and clean them itself. None may be dirty in the part where
/// replicas may have removed tombstones and markers.
///
/// A log that has copied that part has no cleaned offset there until its own first pass. But its source had cleaned the records, and
/// the log has inherited the source's sparse end with them.
fn caller_can_clean(first: Offset, cleaned: Cleaned) -> bool {
    first.max(cleaned.offset).max(cleaned.sparse_end) >= cleaned.everywhere
}

impl CorruptRecords {
    /// The log was opened without some of its records.
    pub fn begin_restoring(&mut self) {
        self.completeness = Completeness::Restoring;
    }

    pub fn is_restoring(&self) -> bool {
        self.completeness != Completeness::Complete
    }

    /// Whether idempotent producers must wait: another replica may have a record that their states lack, and a retry would
    /// duplicate it.
    pub fn blocks_producers(&self) -> bool {
        matches!(self.hidden, Hidden::Searched(_))
    }

    /// The first corrupt record that the producers' states lack.
    pub fn hidden_from(&self) -> Option<Offset> {
        match self.hidden {
            Hidden::None => None,
            Hidden::Searched(offset) | Hidden::Missing(offset) => Some(offset),
        }
    }

    pub fn missing(&self) -> &Arc<BTreeSet<Offset>> {
        &self.missing
    }

    pub fn has_unsearched(&self) -> bool {
        !self.corrupt.is_empty()
    }

    /// Records that the corrupt record at `first` was skipped when the producer state was rebuilt from the log.
    pub fn hide(&mut self, first: Offset, has_other_replicas: bool) {
        let first = self.hidden_from().map_or(first, |hidden| hidden.min(first));
        self.hidden = if has_other_replicas { Hidden::Searched(first) } else { Hidden::Missing(first) };
    }

    /// Adds offsets of corrupt records.
    pub fn add(&mut self, offsets: BTreeSet<Offset>) {
        self.corrupt.extend(offsets.into_iter().filter(|offset| !self.missing.contains(offset)));
        while self.corrupt.len() > CORRUPT_MAX {
            self.corrupt.pop_last();
        }
    }

    /// Searches for this offset, even if it counts as missing.
    pub fn search_again(&mut self, offset: Offset) {
        self.corrupt.insert(offset);
    }

    /// Takes the next step. `others` are the partition's other replicas.
    pub fn plan(&mut self, replica: &Replica, mut others: Vec<NodeId>, now: Instant) -> Next {
        // Until a follower knows its leader's log start and end, some of its missing records may be deleted or never committed.
        let followed = if self.is_restoring() { replica.followed() } else { None };
        let leader = followed.map(|followed| followed.leader);
        if self.is_restoring() && leader.is_none() && replica.leads_in().is_none() {
            return Next::Wait;
        }
        let Some(offset) = self.corrupt.pop_first() else { return Next::End(self.end_searches()) };
        others.sort_by_key(|node| (Some(*node) != self.source, *node));
        let deadline = *self.deadline.get_or_insert(now + SEARCH_TIMEOUT);
        let search = Search { offset, replicas: others, leader, deadline };
        if cfg!(debug_assertions) {
            invariants::check_search(self, &search);
        }
        Next::Search(search)
    }

    fn end_searches(&mut self) -> Restored {
        self.deadline = None;
        let hidden_from = self.hidden_from();
        let has_all = self.missing.is_empty();
        self.hidden = match hidden_from {
            Some(offset) if !has_all => Hidden::Missing(offset),
            _ => Hidden::None,
        };
        let log = match self.completeness {
            Completeness::Complete => false,
            Completeness::Restoring => true,
            Completeness::LacksLeadersRecords => has_all,
        };
        if log {
            self.completeness = Completeness::Complete;
        }

        let restored = Restored { producers: has_all && hidden_from.is_some(), log };
        if cfg!(debug_assertions) {
            invariants::check_end(self, restored, hidden_from);
        }
        restored
    }

    /// The records at this offset are valid, or no longer in the log.
    pub fn remove(&mut self, offset: Offset) {
        if self.missing.contains(&offset) {
            Arc::make_mut(&mut self.missing).remove(&offset);
        }
    }

    /// Another replica has provided the records at this offset.
    pub fn found(&mut self, offset: Offset, source: NodeId) {
        self.remove(offset);
        self.source = Some(source);
        self.deadline = None;
    }

    /// Records that no other replica has the records at this offset. Returns whether this was not known before.
    pub fn mark_missing(&mut self, offset: Offset) -> bool {
        Arc::make_mut(&mut self.missing).insert(offset)
    }

    /// The leader has not provided the records at this offset, and may have them.
    pub fn not_provided(&mut self, offset: Offset) {
        self.mark_missing(offset);
        if self.is_restoring() {
            self.completeness = Completeness::LacksLeadersRecords;
        }
    }

    /// The missing records are to be searched for again.
    pub fn pause_ended(&mut self) {
        self.corrupt = (*self.missing).clone();
        if self.is_restoring() {
            self.completeness = Completeness::Restoring;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::FlushMode;
    use crate::replica::{OpenedLog, Settings};

    const AT: Offset = Offset(3);

    /// The next step of a replica without a role, whose other replicas are on the nodes 2 and 3.
    fn plan(records: &mut CorruptRecords) -> Next {
        #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
        let now = Instant::now();
        let log = OpenedLog { start: Offset(0), end: Offset(9), high_watermark: Offset(0), epochs: vec![] };
        let replica = Replica::new(NodeId(1), Settings::new(FlushMode::Sync, 1), log);
        records.plan(&replica, vec![NodeId(2), NodeId(3)], now)
    }

    #[test]
    fn producers_wait_for_one_search_and_are_restored_when_nothing_is_missing() {
        let mut records = CorruptRecords::default();
        records.hide(AT, true);
        records.add(BTreeSet::from([AT]));
        assert!(matches!(plan(&mut records), Next::Search(Search { offset: AT, .. })));
        assert!(records.mark_missing(AT) && records.blocks_producers());
        assert_eq!(plan(&mut records), Next::End(Restored::default()));
        assert_eq!((records.blocks_producers(), records.hidden_from()), (false, Some(AT)));
        records.pause_ended();
        assert!(matches!(plan(&mut records), Next::Search(Search { offset: AT, .. })));
        records.found(AT, NodeId(3));
        assert_eq!(plan(&mut records), Next::End(Restored { producers: true, log: false }));
        assert_eq!(records.hidden_from(), None);
    }

    #[test]
    fn a_leader_sends_dirty_records_if_it_cannot_clean_them_and_their_tombstones_remain() {
        let sends = |wanted, stable, offset, everywhere| {
            let cleaned = Cleaned { offset: Offset(offset), everywhere: Offset(everywhere), ..Cleaned::NONE };
            leader_sends_dirty(AT, Offset(wanted), cleaned, [Offset(0), Offset(22)], Offset(stable))
        };
        assert_eq!([21, 22].map(|stable| sends(12, stable, 0, 0)), [true, false]);
        // The active segment rolls once the wanted offset is stable.
        assert_eq!([24, 25].map(|stable| sends(25, stable, 0, 0)), [true, false]);
        assert_eq!([5, 6].map(|everywhere| sends(12, 21, 5, everywhere)), [true, false]);
        assert_eq!([3, 4].map(|everywhere| sends(12, 21, 0, everywhere)), [true, false]);
    }

    #[test]
    fn a_leader_that_cannot_clean_sends_records_that_it_has_copied_from_a_cleaned_log() {
        let sends = |sparse_end, stable| {
            let copied = Cleaned { sparse_end: Offset(sparse_end), everywhere: Offset(12), ..Cleaned::NONE };
            leader_sends_dirty(AT, Offset(12), copied, [Offset(0), Offset(22)], Offset(stable))
        };
        assert_eq!([11, 12].map(|sparse_end| sends(sparse_end, 21)), [false, true]);
        assert!(!sends(12, 22));
    }

    #[test]
    fn a_held_back_replica_sends_records_that_it_has_cleaned_as_far_as_all_replicas() {
        let sends = |offset, everywhere, callers_everywhere| {
            let offset = Offset(offset);
            let cleaned =
                Cleaned { offset, sparse_end: offset, everywhere: Offset(everywhere), ..Cleaned::NONE };
            held_back_sends_dirty(AT, cleaned, Offset(callers_everywhere))
        };
        assert_eq!([11, 12].map(|offset| sends(offset, 12, 12)), [false, true]);
        // The caller knows a later minimum, which may have advanced without this replica.
        assert_eq!([12, 13].map(|callers_everywhere| sends(12, 5, callers_everywhere)), [true, false]);
        assert_eq!([3, 4].map(|callers_everywhere| sends(0, 0, callers_everywhere)), [true, false]);
    }

    #[test]
    fn deleted_segments_need_no_cleaning() {
        let is_dirty = |offset, first_base| {
            let cleaned = Cleaned { offset: Offset(offset), ..Cleaned::NONE };
            has_dirty_below(Offset(12), cleaned, Offset(first_base))
        };
        assert_eq!([11, 12].map(|offset| is_dirty(offset, 0)), [true, false]);
        assert_eq!([11, 12].map(|first_base| is_dirty(0, first_base)), [true, false]);
    }

    #[test]
    fn the_replica_that_had_the_last_records_is_queried_first() {
        let mut records = CorruptRecords::default();
        records.found(Offset(0), NodeId(3));
        records.add(BTreeSet::from([AT]));
        let Next::Search(search) = plan(&mut records) else { panic!("an offset is corrupt") };
        assert_eq!(search.replicas, [NodeId(3), NodeId(2)]);
    }

    #[test]
    fn a_log_is_not_restored_while_its_leader_may_have_missing_records() {
        let mut records = CorruptRecords::default();
        records.begin_restoring();
        assert_eq!(plan(&mut records), Next::Wait);
        records.not_provided(AT);
        assert!(!records.end_searches().log && records.is_restoring());
        // The leader now answers that it lacks them too.
        records.pause_ended();
        assert!(records.end_searches().log && !records.is_restoring());
    }
}
