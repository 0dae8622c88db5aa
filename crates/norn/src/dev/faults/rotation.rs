//! The two faults that go round with the seed, one for producers and one for consumers. Pure.
//!
//! Chance alone would let twenty seeds miss a short test, so these faults come early. Each group and each producer gets its own,
//! since the first test of a suite would otherwise use them up.

use std::collections::VecDeque;

use super::observed_request::{Content, ObservedRequest};
use super::spec::{Api, Kind, Producers, Spec};

/// The most subjects of each of the two faults. This bounds the time that a seed adds to a suite.
pub const SUBJECTS_MAX: usize = 32;

/// Each fault with the producers that it can harm. The ones without are for transactions.
const FOR_PRODUCERS: [(Kind, Api, Option<Producers>); 4] = [
    (Kind::LoseResponse, Api::EndTxn, None),
    (Kind::LoseResponse, Api::Produce, Some(Producers::NotIdempotent)),
    (Kind::KillLeader, Api::Produce, Some(Producers::AcksOne)),
    (Kind::FailTransaction, Api::Produce, None),
];
const PRODUCER_COUNTS: [u64; 5] = [0, 1, 2, 0, 4];

/// A short test may end before its first heartbeat, but it fetches.
const FOR_CONSUMERS: [(Kind, Api); 5] = [
    (Kind::LoseResponse, Api::OffsetCommit),
    (Kind::ExpireMember, Api::Fetch),
    (Kind::ExpireMember, Api::OffsetCommit),
    (Kind::Rebalance, Api::Fetch),
    (Kind::Rebalance, Api::OffsetCommit),
];
/// Each count, and whether the member then loses its partitions right after its request.
const CONSUMER_ROUNDS: [(u64, bool); 4] = [(0, false), (1, true), (0, true), (3, false)];

/// The clients whose requests a rotating fault counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Subject {
    Group(String),
    Transactions {
        id: String,
        /// The first topic that the producer has written to.
        topic: String,
    },
    /// The tests of a suite often share a client id, but seldom a topic.
    Producer {
        client: String,
        topic: String,
    },
    /// All producers that the fault must not harm, since they are not of this kind.
    ProducersOtherThan(Producers),
}

impl Subject {
    pub fn may_have_sent(&self, observed: &ObservedRequest) -> bool {
        match (self, &observed.content) {
            // The fault's own filter selects the group.
            (Subject::Group(_), _) => true,
            (Subject::Transactions { id, .. }, Content::TransactionEnd { transactional_id }) => {
                id == transactional_id
            }
            (Subject::Transactions { id, .. }, _) => observed.transactional_id() == Some(id.as_str()),
            (Subject::Producer { client, topic }, Content::Records { first_topic, .. }) => {
                *client == observed.client && topic == first_topic
            }
            (Subject::Producer { .. }, _) => false,
            (Subject::ProducersOtherThan(producers), _) => !observed.is_from_any(*producers),
        }
    }
}

/// One rotating fault, with the subjects that have got it.
pub struct Rotation {
    pub spec: Spec,
    subjects: Vec<Subject>,
    /// The first topics of the producers whose transactions this fault has failed.
    failed_topics: Vec<String>,
    /// The latest transactional ids that began with one of those topics. An application may replace a failed producer by one
    /// with a new id, and would make no progress if each of them failed too.
    replacements: VecDeque<String>,
}

impl Rotation {
    pub fn of_seed(seed: u64, node_count: usize) -> [Rotation; 2] {
        let (kind, request, producers) = in_rotation(&FOR_PRODUCERS, seed);
        let after = in_rotation(&PRODUCER_COUNTS, seed / FOR_PRODUCERS.len() as u64);
        let for_producers = Spec { producers, ..Spec::at(kind.fitted_to(node_count), request, after) };

        let (mut kind, request) = in_rotation(&FOR_CONSUMERS, seed);
        let (after, is_sudden) = in_rotation(&CONSUMER_ROUNDS, seed / FOR_CONSUMERS.len() as u64);
        if is_sudden && kind == Kind::LoseResponse {
            kind = Kind::ExpireAfterCommit;
        }
        let sudden = is_sudden && request == Api::Fetch;
        let for_consumers = Spec { sudden, ..Spec::at(kind, request, after) };

        [for_producers, for_consumers].map(Rotation::new)
    }

    fn new(spec: Spec) -> Rotation {
        Rotation { spec, subjects: Vec::new(), failed_topics: Vec::new(), replacements: VecDeque::new() }
    }

    /// The sender of the request, if the fault is yet to be armed for that sender.
    pub fn newcomer(&self, observed: &ObservedRequest) -> Option<Subject> {
        if self.subjects.len() >= SUBJECTS_MAX {
            return None;
        }
        self.subject_of(observed).filter(|subject| !self.knows(subject))
    }

    fn knows(&self, subject: &Subject) -> bool {
        let Subject::Transactions { id, .. } = subject else { return self.subjects.contains(subject) };
        let has_id =
            |known: &Subject| matches!(known, Subject::Transactions { id: known_id, .. } if known_id == id);
        self.subjects.iter().any(has_id) || self.replacements.contains(id)
    }

    fn subject_of(&self, observed: &ObservedRequest) -> Option<Subject> {
        if matches!(self.spec.request, Some(Api::Fetch | Api::OffsetCommit)) {
            return observed.group().map(|group| Subject::Group(group.to_owned()));
        }
        let Content::Records { first_topic, transactional_id, .. } = &observed.content else { return None };
        match self.spec.producers {
            None => Some(Subject::Transactions { id: transactional_id.clone()?, topic: first_topic.clone() }),
            Some(producers) if observed.is_from_any(producers) => {
                Some(Subject::Producer { client: observed.client.clone(), topic: first_topic.clone() })
            }
            Some(producers) if self.subjects.is_empty() => Some(Subject::ProducersOtherThan(producers)),
            Some(_) => None,
        }
    }

    /// Returns the fault for a newcomer, unless it may be the replacement of a failed producer.
    pub fn admit(&mut self, subject: &Subject) -> Option<Spec> {
        if let Subject::Transactions { id, topic } = subject
            && self.failed_topics.contains(topic)
        {
            self.add_replacement(id);
            return None;
        }

        self.subjects.push(subject.clone());
        let mut spec = self.spec.clone();
        match subject {
            Subject::Group(group) => spec.group = Some(group.clone()),
            Subject::ProducersOtherThan(_) => spec.producers = None,
            Subject::Transactions { .. } | Subject::Producer { .. } => {}
        }
        Some(spec)
    }

    fn add_replacement(&mut self, id: &str) {
        if self.replacements.len() == SUBJECTS_MAX {
            self.replacements.pop_front();
        }
        self.replacements.push_back(id.to_owned());
    }

    /// Notes that the fault of this subject has become due.
    pub fn on_due(&mut self, subject: &Subject) {
        if let (Kind::FailTransaction, Subject::Transactions { topic, .. }) = (self.spec.fault, subject) {
            self.failed_topics.push(topic.clone());
        }
    }
}

pub fn in_rotation<T: Copy>(items: &[T], round: u64) -> T {
    items[(round % items.len() as u64) as usize]
}
