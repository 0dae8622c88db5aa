//! Tracks the security rules that each broker had over time, and finds the versions that a decision may be based on.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::check::{AccessEvent, CheckContext, Event, Log, Rule, Rules, Span};

/// A broker that cannot reach a controller for a second falls back to its local metadata. A denial that arrives within this time
/// is therefore based on current metadata.
const CURRENT_WITHIN: Duration = Duration::from_millis(800);

/// The rules of one metadata image.
#[derive(Clone, Copy)]
pub(super) struct Version<'a> {
    pub index: u64,
    pub rules: &'a Rules,
    /// When the image was applied.
    pub at: Duration,
}

#[derive(Default)]
pub(super) struct Held<'a> {
    of_brokers: BTreeMap<usize, Vec<Version<'a>>>,
    /// Each change of the rules, with the time at which the first node applied it.
    pub changes: Vec<Version<'a>>,
}

pub(super) fn events<'a>(log: &Log<'a>) -> impl Iterator<Item = &'a AccessEvent> + use<'a> {
    log.events.iter().filter_map(|event| match event {
        Event::Access(event) => Some(event),
        _ => None,
    })
}

/// Whether no fault affected the cluster or any client during the span. This is known only in simulated runs.
pub(super) fn is_quiet(ctx: &CheckContext, span: Span) -> bool {
    ctx.is_quiet(None, span)
}

/// Whether a denial in this span must be based on all earlier changes.
pub(super) fn is_confirmed(ctx: &CheckContext, span: Span) -> bool {
    span.done - span.sent < CURRENT_WITHIN && is_quiet(ctx, span)
}

impl<'a> Held<'a> {
    pub fn new(log: &Log<'a>) -> Self {
        let mut held = Self::default();
        let mut newest = 0;
        for event in events(log) {
            let AccessEvent::Holds { broker, index, rules, at } = event else { continue };
            let version = Version { index: *index, rules, at: *at };
            held.of_brokers.entry(*broker).or_default().push(version);
            if *index >= newest && held.changes.last().is_none_or(|last| last.rules != rules) {
                held.changes.push(version);
            }
            newest = newest.max(*index);
        }
        held
    }

    /// All versions of the rules that the broker held at some time of the span.
    pub fn during(&self, broker: usize, span: Span) -> &[Version<'a>] {
        let all = self.of_brokers.get(&broker).map_or(&[][..], Vec::as_slice);
        let first = all.partition_point(|version| version.at < span.sent).saturating_sub(1);
        &all[first..all.partition_point(|version| version.at <= span.done)]
    }

    /// Whether the rule is absent from any metadata version that the broker had or applied during the span. A single image update
    /// may contain both a deletion and the re-creation that follows it.
    pub fn has_lacked(&self, broker: usize, rule: &Rule, span: Span) -> bool {
        let own = self.during(broker, span);
        let Some((first, last)) = own.first().zip(own.last()) else { return false };
        let applied = self.changes.iter().filter(|change| (first.index..=last.index).contains(&change.index));
        own.iter().chain(applied).any(|version| version.rules.get(rule).is_none())
    }

    /// Returns the rule versions that the broker may base a decision on during the span. They include all changes from before the
    /// broker's startup or, with `is_current`, from before the span.
    pub fn permitted(
        &self,
        ctx: &CheckContext,
        broker: usize,
        span: Span,
        is_current: bool,
    ) -> Vec<&'a Rules> {
        let starts = ctx.restarts.iter().filter(|(of, at)| *of == broker && *at <= span.sent);
        let since = if is_current { Some(span.sent) } else { starts.map(|(_, at)| *at).max() };
        let before = self.changes.iter().take_while(|change| Some(change.at) < since);
        let oldest = before.last().map_or(0, |change| change.index);
        let versions = self.during(broker, span).iter().filter(|version| version.index >= oldest);
        versions.map(|version| version.rules).collect()
    }
}
