//! When health issues are reported, and when a node can be stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use norn_protocol::types::{BrokerEpoch, NodeId, PartitionIndex, TopicId};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::metadata::{Batch, Broker, Image, Partition, Record, State};

const TOPIC: TopicId = TopicId(Uuid::from_u128(1));

fn nodes<T: FromIterator<NodeId>>(ids: &[i32]) -> T {
    ids.iter().copied().map(NodeId).collect()
}

/// Brokers 1 to 4, and the partition `t-0`.
fn image(fenced: &[i32], replicas: &[i32], isr: &[i32]) -> Image {
    let broker = |id: i32| {
        let node = NodeId(id);
        let epoch = BrokerEpoch(id.into());
        let fenced = fenced.contains(&id);
        Record::RegisterBroker(Broker { node, epoch, fenced, ..Broker::default() })
    };
    let mut records: Vec<Record> = (1..=4).map(broker).collect();
    let partition = Partition::create(nodes(replicas), |node| isr.contains(&node.0));
    records.push(Record::Topic { id: TOPIC, name: "t".into() });
    records.push(Record::Partition { topic: TOPIC, index: PartitionIndex(0), partition });
    let mut state = State::default();
    state.apply(1, &Batch { records }).unwrap();
    state.image().clone()
}

fn start() -> Instant {
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    Instant::now()
}

fn facts(image: &Image, quorum_at: Instant) -> Facts<'_> {
    Facts { voters: nodes(&[1, 2, 3]), ..Facts::of(NodeId(1), image, quorum_at) }
}

fn subjects(issues: &HealthIssues) -> Vec<Subject> {
    issues.reported().iter().map(|issue| issue.subject).collect()
}

#[test]
fn a_lost_quorum_is_logged_once_and_so_is_its_return() {
    let image = image(&[], &[1], &[1]);
    let start = start();
    let at = |seconds| start + Duration::from_secs(seconds);
    let mut issues = HealthIssues::default();
    assert_eq!(issues.step(&facts(&image, start), at(4)), []);
    let changes = issues.step(&facts(&image, start), at(5));
    assert!(matches!(changes[..], [Change::Began(HealthIssue { subject: Subject::NoQuorum, .. })]));
    assert_eq!(issues.step(&facts(&image, start), at(6)), []);
    assert_eq!(subjects(&issues), [Subject::NoQuorum]);
    assert_eq!(issues.step(&facts(&image, at(7)), at(7)), [Change::Ended(Subject::NoQuorum)]);
}

#[test]
fn a_broker_that_has_left_without_vote_and_replicas_is_no_health_issue() {
    let reported = |replicas: &[i32]| {
        let image = image(&[3, 4], replicas, &[1]);
        let start = start();
        let mut issues = HealthIssues::default();
        for now in [start, start + Duration::from_secs(5)] {
            let unreachable = BTreeMap::from([((NodeId(4), Link::Raft), "refused".to_owned())]);
            issues.step(&Facts { unreachable, ..facts(&image, now) }, now);
        }
        subjects(&issues)
    };
    let third = Subject::Fenced(NodeId(3));
    let fourth = Subject::Fenced(NodeId(4));
    assert_eq!(reported(&[1]), [third]);
    assert_eq!(reported(&[1, 4]), [third, fourth, Subject::Unreachable(NodeId(4), Link::Raft)]);
}

#[test]
fn frozen_topics_are_one_health_issue_of_one_short_line() {
    let image = image(&[], &[1], &[1]);
    let now = start();
    let mut issues = HealthIssues::default();
    let frozen = ["a", "b"].map(|name| (name.to_owned(), "two\nlines".repeat(1_000))).into();
    issues.step(&Facts { frozen, ..facts(&image, now) }, now);
    let [HealthIssue { subject: Subject::Frozen, count: 2, text }] = issues.reported() else {
        panic!("{:?}", issues.reported());
    };
    assert!(text.contains("a, b") && text.contains("two lines") && text.len() < 500, "{text}");
    assert_eq!(issues.step(&facts(&image, now), now), [Change::Ended(Subject::Frozen)]);
}

/// Whether each obstacle to stopping node 1 is permanent.
fn permanence(image: &Image, voters: &[i32], answered: &[i32], min_isr: usize) -> Vec<bool> {
    let voters = voters.iter().map(|voter| (NodeId(*voter), answered.contains(voter))).collect();
    let peers = Peers { voters, answered: nodes::<BTreeSet<_>>(answered) };
    obstacles(image, NodeId(1), &peers, |_| min_isr).iter().map(|obstacle| obstacle.is_permanent).collect()
}

#[test]
fn a_node_can_be_stopped_if_quorum_and_partitions_go_on_without_it() {
    let all = &[1, 2, 3];
    let others = &[2, 3, 4];
    assert_eq!(permanence(&image(&[], all, all), all, others, 2), [false; 0]);
    assert_eq!(permanence(&image(&[], all, &[1, 2]), all, others, 2), [false], "node 3 is catching up");
    assert_eq!(permanence(&image(&[], all, &[1, 2]), all, others, 1), [false; 0]);
    assert_eq!(permanence(&image(&[], all, &[2, 3]), all, others, 2), [false; 0], "it is behind itself");
    assert_eq!(permanence(&image(&[], all, all), all, &[2], 2), [false, false], "node 3 hangs");
    assert_eq!(permanence(&image(&[3], &[2], &[2]), all, others, 1), [false], "a voter is starting");
    assert_eq!(permanence(&image(&[3], &[2], &[2]), others, others, 1), [false; 0], "it has no vote");
}

#[test]
fn a_shortage_is_permanent_only_while_all_others_work() {
    let all = &[1, 2, 3];
    assert_eq!(permanence(&image(&[], &[1], &[1]), &[1], &[], 2), [true, true]);
    assert_eq!(permanence(&image(&[], all, all), all, all, 3), [true]);
    assert_eq!(permanence(&image(&[], all, &[1, 2]), all, all, 3), [false]);
}

#[test]
fn a_redirected_image_differs_in_the_leader_alone() {
    let image = image(&[], &[1, 2], &[1, 2]);
    let partition =
        |image: &Image| Partition::clone(image.topic(TOPIC).unwrap().partition(PartitionIndex(0)).unwrap());
    let redirected =
        image.redirected([(TOPIC, PartitionIndex(0), NodeId(2)), (TOPIC, PartitionIndex(7), NodeId(2))]);
    assert_eq!(partition(&redirected), Partition { leader: Some(NodeId(2)), ..partition(&image) });
    assert_eq!(partition(&image).leader, Some(NodeId(1)));
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn a_peer_is_reported_exactly_while_it_has_been_unreachable_for_five_seconds(
        is_down in prop::collection::vec(prop::bool::weighted(0.8), 0..40),
    ) {
        let image = image(&[], &[1], &[1]);
        let start = start();
        let mut issues = HealthIssues::default();
        let mut logged = 0;
        for second in 0..is_down.len() {
            let now = start + Duration::from_secs(second as u64);
            let link = is_down[second].then(|| ((NodeId(2), Link::Replication), format!("attempt\n{second}")));
            for change in issues.step(&Facts { unreachable: link.into_iter().collect(), ..facts(&image, now) }, now) {
                logged += if matches!(change, Change::Began(_)) { 1 } else { -1 };
            }
            let is_due = second >= 5 && is_down[second - 5..=second].iter().all(|is_down| *is_down);
            prop_assert_eq!((issues.reported().len(), logged), (usize::from(is_due), i32::from(is_due)));
            prop_assert!(issues.reported().iter().all(|issue| !issue.text.contains('\n')));
        }
    }
}
