//! Changes of client quotas, and the quota on created and deleted partitions.

use super::*;
use crate::quota::{Payer, QuotaChange};

const THROTTLED: Option<ErrorCode> = Some(ErrorCode::ThrottlingQuotaExceeded);

/// Sets or removes the mutation rate of alice.
fn set_rate(rate: Option<f64>, validate_only: bool) -> Request {
    let change = QuotaChange::parse([("user", Some("alice"))], [("controller_mutation_rate", rate)]);
    Request::AlterQuotas { changes: vec![change.unwrap()], validate_only }
}

/// Alice may change one partition a second, and has saved 11.
fn limited() -> Cluster {
    let mut cluster = Cluster::with_one_broker(FeatureLevel::LOWEST_SERVED);
    cluster.ask(set_rate(Some(1.0), false));
    cluster
}

fn by(user: &str, is_strict: bool, request: Request) -> Request {
    let payer = Payer { user: user.to_owned(), client_id: String::new() };
    Request::Charged { payer, is_strict, request: Box::new(request) }
}

/// Creates topics with these numbers as names and ids, each with six partitions.
fn topics(numbers: std::ops::Range<u128>) -> Request {
    create_all(
        numbers.map(|n| CreatableTopic { id: id(n), partitions: 6, ..plain(&n.to_string()) }).collect(),
    )
}

/// The client's delay, and the error of each item.
fn outcome(response: Response) -> (u32, Vec<Option<ErrorCode>>) {
    match response {
        Response::Throttled { delay_ms, response } => (delay_ms, outcome(*response).1),
        Response::Topics(items) => (0, items.into_iter().map(|item| Some(item.err()?.code)).collect()),
        Response::Items(items) => (0, items.into_iter().map(|item| Some(item.err()?.code)).collect()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_entity_disappears_with_its_last_quota() {
    let mut cluster = Cluster::with_one_broker(FeatureLevel::LOWEST_SERVED);
    let bytes = cluster.image().bytes();
    for (rate, validate_only, entities) in [(Some(1.0), true, 0), (Some(1.0), false, 1), (None, false, 0)] {
        assert_eq!(outcome(cluster.ask(set_rate(rate, validate_only))), (0, vec![None]));
        assert_eq!(
            (cluster.image().quotas().len(), cluster.image().bytes() > bytes),
            (entities, entities > 0)
        );
    }
}

#[test]
fn a_strict_request_is_rejected_until_the_debt_is_paid() {
    let mut cluster = limited();
    assert_eq!(outcome(cluster.ask(by("alice", true, topics(1..4)))), (1250, vec![None, None, THROTTLED]));
    assert_eq!(outcome(cluster.ask(by("alice", true, delete(1)))), (1250, vec![THROTTLED]));
    assert_eq!(outcome(cluster.ask(by("alice", true, grow("1", 7, None)))), (1250, vec![THROTTLED]));
    assert_eq!(outcome(cluster.ask(by("bob", true, topics(10..14)))), (0, vec![None; 4]));
    for _ in 0..4 {
        assert!(cluster.step(Event::Tick).is_empty());
    }
    assert_eq!(outcome(cluster.ask(by("alice", true, delete(1)))), (0, vec![None]));
    assert_eq!(outcome(cluster.ask(by("alice", true, topics(3..4)))), (6250, vec![THROTTLED]));
}

#[test]
fn an_old_client_is_delayed_and_neither_a_retry_nor_a_failure_is_charged() {
    let mut cluster = limited();
    for _ in 0..2 {
        let asking = cluster.ask_for(header(1, 1, 0, 0), by("alice", false, topics(1..4)));
        assert_eq!(outcome(asking.response), (7000, vec![None; 3]));
    }
    let failed = Some(ErrorCode::InvalidPartitions);
    assert_eq!(outcome(cluster.ask(by("alice", false, grow("1", 2, None)))), (7000, vec![failed]));
    assert_eq!(outcome(cluster.ask(by("alice", false, grow("1", 8, None)))), (9000, vec![None]));
}
