//! Decides when the patterns of a group are matched against the topics, and with whose permissions.
//!
//! As in Kafka, a pattern stands for the same topics for all its members: those that the member with the latest heartbeat may
//! describe. Permissions are not stored, so after a load a pattern keeps its topics until a member's heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::request::{Computed, Describer};
use crate::assignor::Pattern;
use crate::group::subscribed::Counted;
use crate::group::topics::Topics;

/// A pattern is matched this often without a cause, since the member whose permissions counted may have left (Kafka's
/// `group.consumer.regex.refresh.interval.ms`).
const REFRESH: Duration = Duration::from_secs(10 * 60);

#[derive(Debug, Default)]
pub(super) struct Patterns {
    /// The describer of each pattern, and when it was last found stale.
    used: BTreeMap<Arc<str>, (Describer, Instant)>,
    stale: BTreeSet<Arc<str>>,
}

impl Patterns {
    /// Notes the heartbeat of a member with this pattern. Returns whether the pattern must be matched.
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

    /// Topics or permissions have changed.
    pub(super) fn invalidate(&mut self) {
        self.stale = self.used.keys().cloned().collect();
    }

    /// Forgets the patterns that no member has.
    pub(super) fn retain(&mut self, in_use: &Counted) {
        self.used.retain(|pattern, _| in_use.contains(pattern));
        self.stale.retain(|pattern| in_use.contains(pattern));
    }

    pub(super) fn is_any_used(&self) -> bool {
        !self.used.is_empty()
    }

    pub(super) fn is_any_stale(&self) -> bool {
        !self.stale.is_empty()
    }

    /// The input of [`resolve`].
    pub(super) fn take_stale(&mut self) -> Vec<(Arc<str>, Describer)> {
        let with_describer = |pattern: Arc<str>| {
            let describer = self.used.get(&pattern)?.0.clone();
            Some((pattern, describer))
        };
        std::mem::take(&mut self.stale).into_iter().filter_map(with_describer).collect()
    }
}

/// Matches patterns against all topics. It runs outside a step. A stored pattern that does not compile matches nothing.
pub(super) fn resolve(patterns: &[(Arc<str>, Describer)], topics: &dyn Topics) -> Computed {
    let names = topics.names();
    let resolved = patterns.iter().map(|(text, describer)| {
        let pattern = Pattern::compile(text).ok();
        let matching = names.iter().filter(|name| pattern.as_ref().is_some_and(|it| it.matches(name)));
        (text.clone(), matching.filter(|name| describer.permits(name)).cloned().collect())
    });
    Computed::Patterns(resolved.collect())
}
