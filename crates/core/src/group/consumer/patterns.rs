//! Decides when the patterns of a group are matched against the topics, and with whose permissions.
//!
//! As in Kafka, a pattern resolves to the same topics for all its subscribers: the matching topics that any of their principals
//! may describe. Kafka uses only the latest heartbeat's permissions, with which one member could take topics from all others.
//! Permissions are not stored, so after a load a pattern keeps its topics until a member's heartbeat.
//!
//! After a change of a few topics, a pattern is matched only against those and against its current topics. `screening` decides
//! which groups learn of the change.
//!
//! A large pattern may take minutes for many long names. So each job matches one slice of the names, and the group keeps the
//! progress between its jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use imbl::OrdMap;

use super::request::{Computed, Describer, Slice};
use super::screening::{KEPT_BYTES_MAX, Matcher};
use crate::acl::Principal;
use crate::assignor::Pattern;
use crate::group::affected::AffectedTopics;
use crate::group::job::{IsOver, JobKind};
use crate::group::records::ResolvedPattern;
use crate::group::subscribed::Counted;
use crate::group::topics::Topics;

/// The interval at which a pattern is matched again even without changes, since a principal whose permissions were used may have
/// left (Kafka's `group.consumer.regex.refresh.interval.ms`).
const REFRESH: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub(super) struct Patterns {
    used: BTreeMap<Arc<str>, Used>,
    /// The patterns that need a pass, with the topics that have changed. A pattern that becomes stale during a pass finishes it
    /// first, so that constant changes of topics cannot starve it.
    stale: BTreeMap<Arc<str>, AffectedTopics>,
    unfinished: BTreeMap<Arc<str>, Pass>,
}

/// A pattern for which a member has sent a heartbeat.
#[derive(Debug)]
struct Used {
    /// The permissions to match the pattern with. Never empty.
    subscribers: BTreeMap<Option<Principal>, Subscriber>,
    /// The time of the next pass over all topics.
    refresh_at: Instant,
    matcher: Arc<Matcher>,
    /// Whether the group has left out matching topics. Only a pass over all topics finds them again.
    is_truncated: bool,
}

/// The latest heartbeat of a principal.
#[derive(Debug)]
struct Subscriber {
    describer: Describer,
    /// When the sessions of all the principal's members have ended, unless they send further heartbeats.
    expires_at: Instant,
}

impl Used {
    fn describers(&self) -> Vec<Describer> {
        self.subscribers.values().map(|subscriber| subscriber.describer.clone()).collect()
    }
}

/// The progress of matching one pattern against the topics.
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
    describers: Vec<Describer>,
    names: Names,
}

/// The names that a slice has to match.
enum Names {
    /// A new pass over all topics.
    All,
    /// A new pass over the changed topics and the pattern's current topics.
    Changed { changed: Arc<BTreeSet<Arc<str>>>, current: Option<Arc<ResolvedPattern>> },
    /// The rest of a pass.
    Rest { names: Arc<[Arc<str>]>, next: usize },
}

impl Patterns {
    /// Records the heartbeat of a member with this pattern. Returns whether the pattern must be matched.
    pub(super) fn seen(
        &mut self,
        pattern: &Arc<str>,
        describer: Describer,
        is_new: bool,
        now: Instant,
        session_timeout: Duration,
    ) -> bool {
        let used = self.used.entry(pattern.clone()).or_insert_with(|| Used {
            subscribers: BTreeMap::new(),
            refresh_at: now,
            matcher: Arc::new(Matcher::new(pattern.clone())),
            is_truncated: false,
        });
        let principal = describer.principal();
        let subscriber = Subscriber { describer, expires_at: now + session_timeout };
        let is_new_principal = used.subscribers.insert(principal, subscriber).is_none();

        let is_stale = is_new || is_new_principal || now >= used.refresh_at;
        if is_stale {
            used.subscribers.retain(|_, subscriber| subscriber.expires_at >= now);
            used.refresh_at = now + REFRESH;
            self.stale.insert(pattern.clone(), AffectedTopics::All);
        }
        is_stale
    }

    /// Marks the patterns as stale, since these topics or their permissions have changed.
    pub(super) fn invalidate(&mut self, topics: &AffectedTopics) {
        for pattern in self.used.keys() {
            self.stale.entry(pattern.clone()).or_default().merge(topics);
        }
    }

    pub(super) fn set_truncated(&mut self, pattern: &str, is_truncated: bool) {
        if let Some(used) = self.used.get_mut(pattern) {
            used.is_truncated = is_truncated;
        }
    }

    pub(super) fn matchers(&self) -> impl Iterator<Item = &Arc<Matcher>> {
        self.used.values().map(|used| &used.matcher)
    }

    /// The estimated memory of the compiled patterns.
    pub(super) fn bytes(&self) -> usize {
        self.used.len() * KEPT_BYTES_MAX
    }

    /// Forgets the patterns that no member has.
    pub(super) fn retain(&mut self, in_use: &Counted) {
        self.used.retain(|pattern, _| in_use.contains(pattern));
        self.stale.retain(|pattern, _| in_use.contains(pattern));
        self.unfinished.retain(|pattern, _| in_use.contains(pattern));
    }

    pub(super) fn assert_valid(&self, in_use: &Counted) {
        for pattern in self.used.keys().chain(self.stale.keys()).chain(self.unfinished.keys()) {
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

    /// The input of the next slice. The patterns that have had the fewest slices are first. `resolved` has their current topics.
    pub(super) fn take_due(
        &mut self,
        resolved: &OrdMap<Arc<str>, Arc<ResolvedPattern>>,
    ) -> (JobKind, Vec<Due>) {
        let (again, new): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(&mut self.stale).into_iter().partition(|(pattern, _)| self.is_unfinished(pattern));
        self.stale = again;
        let kind = if new.is_empty() { JobKind::LaterSlice } else { JobKind::FirstSlice };

        let mut due = Vec::new();
        for (pattern, topics) in new {
            let Some(used) = self.used.get(&pattern) else { continue };
            let names = match topics {
                AffectedTopics::Named(changed) if !used.is_truncated => {
                    Names::Changed { changed, current: resolved.get(&pattern).cloned() }
                }
                _ => Names::All,
            };
            due.push(Due { pattern, describers: used.describers(), names });
        }

        let mut passes: Vec<_> = self.unfinished.iter().collect();
        passes.sort_by_key(|(_, pass)| pass.slices);
        for (pattern, pass) in passes {
            let Some(used) = self.used.get(pattern) else { continue };
            let names = Names::Rest { names: pass.names.clone(), next: pass.next };
            due.push(Due { pattern: pattern.clone(), describers: used.describers(), names });
        }
        (kind, due)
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
    for Due { pattern, describers, names } in due {
        let (names, first) = match names {
            Names::All => (existing.get_or_insert_with(|| topics.names().into()).clone(), 0),
            Names::Changed { changed, current } => {
                let none = BTreeSet::new();
                let candidates = changed.union(current.as_ref().map_or(&none, |current| &current.topics));
                (candidates.filter(|name| topics.partitions_of(name).is_some()).cloned().collect(), 0)
            }
            Names::Rest { names, next } => (names.clone(), *next),
        };
        let mut compiled = None;
        let mut next = first;
        let mut matching = BTreeSet::new();
        while let Some(name) = names.get(next) {
            if has_begun && is_over() {
                break;
            }
            // Check the permission first, since that is far cheaper than a match can be.
            if describers.iter().any(|describer| describer.permits(name)) {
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
