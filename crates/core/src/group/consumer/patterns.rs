//! Decides when the patterns of a group are matched against the topics, and with whose permissions.
//!
//! As in Kafka, a pattern resolves to the same topics for all its subscribers: the matching topics that the member with the
//! latest heartbeat may describe. Permissions are not stored, so after a load a pattern keeps its topics until a member's
//! heartbeat.
//!
//! A large pattern may take minutes for many long names. So each job matches one slice of the names, and the group keeps the
//! progress between its jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::request::{Computed, Describer, Slice};
use crate::assignor::Pattern;
use crate::group::job::{IsOver, JobKind};
use crate::group::subscribed::Counted;
use crate::group::topics::Topics;

/// The interval at which a pattern is matched again even without changes, since the member whose permissions were used may have
/// left (Kafka's `group.consumer.regex.refresh.interval.ms`).
const REFRESH: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub(super) struct Patterns {
    /// For each pattern, the permissions to match it with, and the time at which it was last found stale.
    used: BTreeMap<Arc<str>, (Describer, Instant)>,
    /// A pattern that becomes stale during a pass finishes it first, so that constant changes of topics cannot starve it.
    stale: BTreeSet<Arc<str>>,
    unfinished: BTreeMap<Arc<str>, Pass>,
}

/// The progress of matching one pattern against all topics.
#[derive(Debug, Default)]
struct Pass {
    names: Arc<[Arc<str>]>,
    /// The index of the next name.
    next: usize,
    /// The number of slices that this pass has run.
    slices: u32,
    topics: BTreeSet<Arc<str>>,
}

/// A pattern in the input of [`match_slice`].
pub(super) struct Due {
    pattern: Arc<str>,
    describer: Describer,
    /// The names of its pass, and the index of the next one. `None` begins a pass.
    rest: Option<(Arc<[Arc<str>]>, usize)>,
}

impl Patterns {
    /// Records the heartbeat of a member with this pattern. Returns whether the pattern must be matched.
    pub(super) fn seen(
        &mut self,
        pattern: &Arc<str>,
        describer: Describer,
        is_new: bool,
        now: Instant,
    ) -> bool {
        let since = self.used.get(pattern).map(|(_, since)| *since);
        let fresh_since = since.filter(|since| !is_new && now < *since + REFRESH);
        self.used.insert(pattern.clone(), (describer, fresh_since.unwrap_or(now)));
        if fresh_since.is_none() {
            self.stale.insert(pattern.clone());
        }
        fresh_since.is_none()
    }

    /// Marks the patterns as stale, since topics or permissions have changed.
    pub(super) fn invalidate(&mut self) {
        self.stale = self.used.keys().cloned().collect();
    }

    /// Forgets the patterns that no member has.
    pub(super) fn retain(&mut self, in_use: &Counted) {
        self.used.retain(|pattern, _| in_use.contains(pattern));
        self.stale.retain(|pattern| in_use.contains(pattern));
        self.unfinished.retain(|pattern, _| in_use.contains(pattern));
    }

    pub(super) fn assert_valid(&self, in_use: &Counted) {
        for pattern in self.used.keys().chain(&self.stale).chain(self.unfinished.keys()) {
            assert!(
                in_use.contains(pattern),
                "a regex must be dropped when its last subscriber leaves\n{pattern}"
            );
        }
    }

    pub(super) fn is_any_used(&self) -> bool {
        !self.used.is_empty()
    }

    pub(super) fn is_any_due(&self) -> bool {
        !self.stale.is_empty() || !self.unfinished.is_empty()
    }

    pub(super) fn is_unfinished(&self, pattern: &str) -> bool {
        self.unfinished.contains_key(pattern)
    }

    /// The input of the next slice. The patterns that have had the fewest slices are first.
    pub(super) fn take_due(&mut self) -> (JobKind, Vec<Due>) {
        let (again, new): (BTreeSet<_>, BTreeSet<_>) =
            std::mem::take(&mut self.stale).into_iter().partition(|pattern| self.is_unfinished(pattern));
        self.stale = again;
        let kind = if new.is_empty() { JobKind::LaterSlice } else { JobKind::FirstSlice };
        let mut passes: Vec<_> = self.unfinished.iter().collect();
        passes.sort_by_key(|(_, pass)| pass.slices);

        let continued = passes
            .into_iter()
            .map(|(pattern, pass)| (pattern.clone(), Some((pass.names.clone(), pass.next))));
        let all = new.into_iter().map(|pattern| (pattern, None)).chain(continued);
        let due = all.filter_map(|(pattern, rest)| {
            let describer = self.used.get(&pattern)?.0.clone();
            Some(Due { pattern, describer, rest })
        });
        (kind, due.collect())
    }

    /// Adds a slice to its pass. Returns the pattern with all its topics if it was the last one.
    pub(super) fn add(&mut self, slice: Slice) -> Option<(Arc<str>, BTreeSet<Arc<str>>)> {
        let Slice { pattern, names, examined, mut topics } = slice;
        let mut pass = self.unfinished.remove(&pattern).unwrap_or_default();
        // The pattern has lost its members during the slice, and with them its progress. A new member makes it stale.
        if pass.next != examined.start {
            return None;
        }
        pass.topics.append(&mut topics);
        if examined.end == names.len() {
            return Some((pattern, pass.topics));
        }
        let slices = pass.slices.saturating_add(u32::from(!examined.is_empty()));
        self.unfinished.insert(pattern, Pass { names, next: examined.end, slices, topics: pass.topics });
        None
    }
}

/// Matches patterns until `is_over` returns true, but against one name at least. Runs outside a step. A stored pattern that does
/// not compile matches nothing.
///
/// Each slice compiles its patterns again, since one that has matched may keep megabytes.
pub(super) fn match_slice(due: &[Due], topics: &dyn Topics, is_over: IsOver) -> Computed {
    let mut existing: Option<Arc<[Arc<str>]>> = None;
    let mut slices = Vec::with_capacity(due.len());
    let mut has_begun = false;
    for Due { pattern, describer, rest } in due {
        let (names, first) = match rest {
            Some(rest) => rest.clone(),
            None => (existing.get_or_insert_with(|| topics.names().into()).clone(), 0),
        };
        let mut compiled = None;
        let mut next = first;
        let mut matching = BTreeSet::new();
        while let Some(name) = names.get(next) {
            if has_begun && is_over() {
                break;
            }
            // Check the permission first, since that is far cheaper than a match can be.
            if describer.permits(name) {
                let matcher = compiled.get_or_insert_with(|| Pattern::compile(pattern).ok());
                if matcher.as_ref().is_some_and(|matcher| matcher.matches(name)) {
                    matching.insert(name.clone());
                }
            }
            next += 1;
            has_begun = true;
        }
        slices.push(Slice { pattern: pattern.clone(), names, examined: first..next, topics: matching });
    }
    Computed::Patterns(slices)
}
