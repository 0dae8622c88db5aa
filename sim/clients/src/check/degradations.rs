//! The brokers, links and partitions that faults degraded, and when. Errors and delays are tolerated only for requests that
//! depend on them.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::TopicPartition;
use super::event::Span;
use super::group_owners::OFFSETS_TOPIC;

/// The delay value that represents an outage: the delay is unlimited, and requests may fail.
pub const OUTAGE: Duration = Duration::MAX;
/// The partition index with which a request depends on all partitions of a topic, in a [`Subject::Partition`].
pub(crate) const ALL_PARTITIONS: i32 = -1;

/// Something that a request may depend on. Brokers are counted from 0.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Subject {
    Node(usize),
    /// The links between a broker and a client. `None` stands for all.
    Link(Option<usize>, Option<u32>),
    /// A partition, by the name of its topic, or by the id as Kafka prints it.
    Partition(String, i32),
    /// The partition of the offsets topic that stores this group.
    Group(String),
    Metadata,
    /// The metadata and all partitions.
    Cluster,
    /// The record at this offset of a partition, which only the object store may have.
    Record(String, i32, i64),
    /// Any record of a partition, for a search by timestamp or epoch.
    Search(String, i32),
}

/// The dependencies of a request: the broker that received it, and the other subjects that its response needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub broker: Option<usize>,
    pub needs: Vec<Subject>,
}

impl Route {
    pub(crate) fn new(broker: Option<usize>, need: Subject) -> Self {
        Self { broker, needs: vec![need] }
    }
}

/// The timeline of one subject: the periods in which it was slow or unavailable. This is known only in simulated runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct DelayHistory {
    /// The slow periods, each with the time that it adds to a request.
    pub delays: Vec<(RangeInclusive<Duration>, Duration)>,
    /// For a partition: when each leader epoch began, and its leader.
    pub leaders: Vec<(Duration, Option<usize>)>,
}

/// The degradations in a run: one timeline per subject.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Degradations {
    #[serde(rename = "courses")]
    pub delay_histories: Vec<(Subject, DelayHistory)>,
    pub offsets_partitions: i32,
}

impl Degradations {
    /// The delay that faults may have added to a request of this client or, with `None`, of any client.
    pub fn delay(&self, client: Option<u32>, route: &Route, span: Span) -> Duration {
        self.longest(client, route, span, true)
    }

    /// Returns the longest delay on the links plus the longest delay in the cluster. Outages count only if `has_outages` is set.
    pub(super) fn longest(
        &self,
        client: Option<u32>,
        route: &Route,
        span: Span,
        has_outages: bool,
    ) -> Duration {
        let mut of_links = Duration::ZERO;
        let mut of_cluster = Duration::ZERO;
        // A broker asks the controller about a partition that it does not know.
        let is_led = |need: &Subject| {
            let mut leaders = self
                .delay_histories
                .iter()
                .filter(|(subject, _)| self.is_needed(subject, need))
                .flat_map(|(_, delay_history)| &delay_history.leaders);
            leaders.rfind(|(since, _)| *since <= span.sent).is_some_and(|(_, leader)| leader.is_some())
        };
        let has_unknown =
            route.needs.iter().any(|need| matches!(need, Subject::Partition(..)) && !is_led(need));
        let route = &if has_unknown { Route::new(route.broker, Subject::Cluster) } else { route.clone() };
        for (subject, delay_history) in self.on(client, route) {
            let relevant = delay_history
                .delays
                .iter()
                .filter(|(at, _)| *at.start() <= span.done && span.sent <= *at.end());
            let longest = if matches!(subject, Subject::Link(..)) { &mut of_links } else { &mut of_cluster };
            *longest = relevant
                .map(|(_, delay)| *delay)
                .filter(|delay| has_outages || *delay != OUTAGE)
                .fold(*longest, Duration::max);
        }
        of_links.saturating_add(of_cluster)
    }

    /// Whether this broker has led all partitions of the route throughout the span, each in one epoch.
    pub fn has_led(&self, route: &Route, span: Span) -> bool {
        let partitions =
            self.on(None, route).filter(|(subject, _)| matches!(subject, Subject::Partition(..)));
        let mut epochs = partitions
            .map(|(_, delay_history)| delay_history.leaders.iter().rfind(|(since, _)| *since <= span.done))
            .peekable();
        epochs.peek().is_some()
            && epochs.all(|epoch| {
                epoch.is_some_and(|(since, leader)| *since < span.sent && *leader == route.broker)
            })
    }

    /// Whether a leader epoch of this partition began within the span.
    pub(super) fn has_new_epoch(&self, tp: &TopicPartition, span: Span) -> bool {
        let partition = Subject::Partition(tp.topic.to_string(), tp.partition);
        let delay_histories = self.delay_histories.iter().filter(|(subject, _)| *subject == partition);
        let mut epochs = delay_histories.flat_map(|(_, delay_history)| &delay_history.leaders);
        epochs.any(|(since, _)| (span.sent..=span.done).contains(since))
    }

    fn on<'a>(
        &'a self,
        client: Option<u32>,
        route: &'a Route,
    ) -> impl Iterator<Item = &'a (Subject, DelayHistory)> {
        fn meet<T: PartialEq>(one: Option<T>, other: Option<T>) -> bool {
            one.is_none() || other.is_none() || one == other
        }
        self.delay_histories.iter().filter(move |(subject, _)| match subject {
            Subject::Node(broker) => route.broker == Some(*broker),
            Subject::Link(broker, of) => meet(*broker, route.broker) && meet(*of, client),
            _ => route.needs.iter().any(|need| self.is_needed(subject, need)),
        })
    }

    fn is_needed(&self, subject: &Subject, need: &Subject) -> bool {
        match (need, subject) {
            (Subject::Cluster, _) => true,
            // The cluster's timeline has the delays of metadata proposals and transaction markers, which coordinators wait for.
            (Subject::Metadata | Subject::Partition(_, ALL_PARTITIONS), Subject::Cluster) => true,
            (Subject::Partition(needed, ALL_PARTITIONS), Subject::Partition(topic, _)) => needed == topic,
            (Subject::Group(group), Subject::Partition(topic, index)) => {
                topic == OFFSETS_TOPIC && *index == self.partition_of(group)
            }
            _ => need == subject,
        }
    }

    /// The group's partition of the offsets topic. Kafka chooses it by Java's hash of the name.
    fn partition_of(&self, group: &str) -> i32 {
        let hash =
            group.encode_utf16().fold(0_i32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
        hash.checked_abs().unwrap_or_default() % self.offsets_partitions.max(1)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::*;
    use super::*;

    fn partition(topic: &str, index: i32) -> Subject {
        Subject::Partition(topic.to_owned(), index)
    }

    #[test]
    fn a_disruption_delays_only_the_requests_that_depend_on_its_subject() {
        let delay = |subject, need, at| {
            let delay_history =
                DelayHistory { delays: vec![(secs(10)..=secs(12), secs(3))], leaders: vec![] };
            let led = DelayHistory { delays: vec![], leaders: vec![(secs(0), Some(1))] };
            let degradations = Degradations {
                delay_histories: vec![(subject, delay_history), (partition("t", 0), led)],
                offsets_partitions: 50,
            };
            degradations.delay(Some(7), &Route::new(Some(1), need), span(at, at + 1)).as_secs()
        };
        assert_eq!([8, 9, 12, 13].map(|at| delay(partition("t", 0), partition("t", 0), at)), [0, 3, 3, 0]);

        let links =
            [Subject::Link(Some(1), None), Subject::Link(Some(2), None), Subject::Link(None, Some(8))];
        assert_eq!(links.map(|subject| delay(subject, Subject::Cluster, 11)), [3, 0, 0]);
        let others = [Subject::Node(1), Subject::Node(2), partition("t", 1), Subject::Metadata];
        assert_eq!(others.clone().map(|subject| delay(subject, partition("t", 0), 11)), [3, 0, 0, 0]);
        assert_eq!(others.map(|subject| delay(subject, Subject::Cluster, 11)), [3, 0, 3, 3]);
        let of_topic = |topic| delay(partition(topic, 5), partition("t", ALL_PARTITIONS), 11);
        assert_eq!(["t", "other"].map(of_topic), [3, 0]);
        let of_group = |index| delay(partition(OFFSETS_TOPIC, index), Subject::Group("g".to_owned()), 11);
        assert_eq!([3, 4].map(of_group), [3, 0]);
    }

    #[test]
    fn a_broker_has_led_only_within_its_epoch() {
        let delay_history =
            DelayHistory { delays: vec![], leaders: vec![(secs(5), Some(1)), (secs(10), Some(2))] };
        let degradations =
            Degradations { delay_histories: vec![(partition("t", 0), delay_history)], offsets_partitions: 1 };
        let has_led = |at| degradations.has_led(&Route::new(Some(1), partition("t", 0)), span(at, at + 1));
        assert_eq!([4, 6, 9, 11].map(has_led), [false, true, false, false]);
    }
}
