//! The delays of each part of a cluster over time, and the parts that each scope depends on. This module performs no I/O.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use super::Scope;
use crate::faults::effect::Part;

type Span = RangeInclusive<Duration>;

/// The delay that each part adds to a request in one interval.
#[derive(Default)]
pub(super) struct Sample(pub BTreeMap<Part, Duration>);

impl Sample {
    pub fn add(&mut self, part: Part, delay: Duration) {
        if !delay.is_zero() {
            let sum = self.0.entry(part).or_default();
            *sum = sum.saturating_add(delay);
        }
    }

    pub fn delay(&self, part: Part) -> Duration {
        self.0.get(&part).copied().unwrap_or_default()
    }
}

/// The slow periods of each part, in order.
#[derive(Debug, Default)]
pub(super) struct DelayHistories(pub BTreeMap<Part, Vec<(Span, Duration)>>);

impl DelayHistories {
    pub fn note(&mut self, sample: &Sample, before: Duration, now: Duration) {
        for (part, delay) in &sample.0 {
            let delays = self.0.entry(*part).or_default();
            match delays.last_mut() {
                Some((span, last)) if *span.end() == before && *last == *delay => *span = *span.start()..=now,
                _ => delays.push((before..=now, *delay)),
            }
        }
    }

    /// The longest delay of the scope within the span.
    pub fn delay(&self, scope: &Scope, span: &Span) -> Duration {
        let mut longest = Duration::ZERO;
        for part in self.parts_of(scope) {
            let Some(delays) = self.0.get(&part) else { continue };
            let first = delays.partition_point(|(at, _)| at.end() < span.start());
            let relevant = delays[first..].iter().take_while(|(at, _)| at.start() <= span.end());
            longest = relevant.map(|(_, delay)| *delay).fold(longest, Duration::max);
        }
        longest
    }

    /// Of the scope's slow periods that began by this time, the one that ended last.
    pub fn last_before(&self, scope: &Scope, at: Duration) -> Option<(Part, Span)> {
        let last_of = |part: Part| {
            let (span, _) = self.0.get(&part)?.iter().rfind(|(span, _)| *span.start() <= at)?;
            Some((part, span.clone()))
        };
        self.parts_of(scope).into_iter().filter_map(last_of).max_by_key(|(_, span)| *span.end())
    }

    fn parts_of(&self, scope: &Scope) -> Vec<Part> {
        let node = |host| [Part::Node(host), Part::Background(host), Part::Logs].into_iter();
        match *scope {
            Scope::Node(host) => node(host).collect(),
            Scope::Peers(one, other) => {
                node(one).chain(node(other)).chain([Part::peers(one, other)]).collect()
            }
            Scope::Clients(host) => {
                let is_own =
                    |part: &Part| matches!(part, Part::Link(end, _) if end.is_none_or(|end| end == host));
                node(host).chain(self.0.keys().copied().filter(is_own)).collect()
            }
            Scope::Partition(id) => vec![Part::Partition(id), Part::Logs],
            Scope::Replicas(id) => vec![Part::Partition(id), Part::Replicas(id), Part::Logs, Part::Proposals],
            Scope::Metadata => vec![Part::Metadata, Part::Proposals],
            Scope::Store(host) => node(host).chain([Part::Store(host)]).collect(),
            Scope::Source => vec![Part::Source],
            Scope::Cluster => vec![Part::Cluster],
            Scope::Anything => vec![Part::Anything],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds that are tolerated at a second, if the part adds three from second 10 to 12.
    fn tolerated(part: Part, scope: &Scope, at: u64) -> u64 {
        let secs = Duration::from_secs;
        let sample = Sample([(part, secs(3))].into());
        let mut delay_histories = DelayHistories::default();
        delay_histories.note(&sample, secs(10), secs(11));
        delay_histories.note(&sample, secs(11), secs(12));
        delay_histories.delay(scope, &(secs(at)..=secs(at))).as_secs()
    }

    #[test]
    fn a_disruption_explains_only_its_own_time() {
        assert_eq!([9, 10, 12, 13].map(|at| tolerated(Part::Node(0), &Scope::Node(0), at)), [0, 3, 3, 0]);
    }

    #[test]
    fn a_disruption_explains_only_the_scopes_that_depend_on_its_part() {
        let scopes =
            [Scope::Node(0), Scope::Peers(1, 0), Scope::Peers(1, 2), Scope::Clients(0), Scope::Store(0)];
        let of = |part| scopes.clone().map(|scope| tolerated(part, &scope, 11));
        assert_eq!(of(Part::Node(0)), [3, 3, 0, 3, 3]);
        assert_eq!(of(Part::peers(0, 1)), [0, 3, 0, 0, 0]);
        assert_eq!(of(Part::Link(None, Some(4))), [0, 0, 0, 3, 0]);
        assert_eq!(of(Part::Store(0)), [0, 0, 0, 0, 3]);
    }
}
