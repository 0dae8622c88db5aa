//! The order of retries.

use kafka_protocol::messages::ApiVersionsRequest;

use super::writes::idempotent;
use super::*;

fn update_with(key: Option<u8>, value: u8, timestamp: i64, options: BatchOptions) -> Bytes {
    let key = key.map(|key| Bytes::from(vec![key]));
    let record = Record { timestamp, key, value: Some(Bytes::from(vec![value])), ..Record::default() };
    build_batch(&[record], options).unwrap()
}

fn update(key: Option<u8>, value: u8, timestamp: i64) -> Bytes {
    update_with(key, value, timestamp, BatchOptions::default())
}

fn overtake(retried: &Bytes, later: &Bytes) -> Vec<String> {
    let mut run = Run::default();
    run.send(retried, -1, Told::Error(19));
    run.write(later);
    run.write(retried);
    run.findings()
}

#[test]
fn an_overtaken_retry_is_a_finding_only_within_one_key() {
    assert_eq!(overtake(&update(Some(1), 1, 1), &update(Some(1), 2, 1)), ["reordered 1"]);
    assert_eq!(overtake(&update(Some(1), 1, 1), &update(Some(2), 2, 1)), ["reordered? 1"]);
    assert_eq!(overtake(&update(None, 1, 1), &update(None, 2, 1)), ["reordered? 1"]);
}

#[test]
fn an_older_record_may_have_been_sent_first_without_reaching_a_relay() {
    assert_eq!(overtake(&update(Some(1), 1, 2), &update(Some(1), 2, 1)), ["reordered? 1"]);
}

#[test]
fn a_retry_with_its_sequence_number_keeps_its_producers_order() {
    let retried = update_with(Some(1), 1, 1, idempotent(false));
    assert_eq!(overtake(&retried, &update_with(Some(1), 2, 1, idempotent(false))), NOTHING);
}

#[test]
fn a_duplicate_reorders_only_if_it_leaves_a_stale_value() {
    let first = update(Some(1), 1, 1);
    let second = update(Some(1), 2, 1);

    let mut run = Run::default();
    run.write_unanswered(&first);
    run.write_unanswered(&second);
    run.write(&first);
    run.write(&second);
    assert_eq!(run.findings(), ["duplicated 2"]);

    let mut run = Run::default();
    run.write_unanswered(&first);
    run.write(&second);
    run.write(&first);
    assert_eq!(run.findings(), ["duplicated 1", "reordered 1"]);
}

#[test]
fn after_a_fault_the_updates_of_a_key_are_in_doubt_only_if_kafkajs_has_sent_them() {
    let findings = |api_versions: i16, fault: Kind, second_key: u8| {
        let mut run = Run::default();
        run.call(api_versions, "p", &ApiVersionsRequest::default(), None);
        run.write(&update(Some(1), 1, 1));
        run.write(&update(Some(1), 2, 2));
        run.inject(fault);
        run.write(&update(Some(second_key), 3, 3));
        run.findings()
    };
    assert_eq!(findings(2, Kind::KillNode, 1), ["reordered? 1"]);
    assert_eq!(findings(2, Kind::KillNode, 2), NOTHING);
    assert_eq!(findings(2, Kind::Rebalance, 1), NOTHING);
    assert_eq!(findings(0, Kind::KillNode, 1), NOTHING);
}

#[test]
fn an_overtaken_retry_of_kafkajs_is_not_also_a_doubt() {
    let mut run = Run::default();
    run.call(2, "p", &ApiVersionsRequest::default(), None);
    run.write(&update(Some(1), 1, 1));
    run.inject(Kind::TooFewReplicas);
    run.send(&update(Some(1), 2, 2), -1, Told::Error(19));
    run.write(&update(Some(1), 3, 3));
    run.write(&update(Some(1), 2, 4));
    assert_eq!(run.findings(), ["reordered 1", "reordered? 1"]);
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    /// Each step sends a new record or retries a rejected one, and may be rejected. Values rise in the order of creation.
    #[test]
    fn the_findings_count_exactly_the_records_behind_a_newer_one_of_their_key(
        steps in vec((0..3u8, 0..4usize, any::<bool>()), 0..30),
    ) {
        let mut run = Run::default();
        let mut rejected = Vec::new();
        let mut log = Vec::new();
        for (new_value, (new_key, choice, is_rejected)) in (0..).zip(steps) {
            let (key, value) = if choice < rejected.len() { rejected.remove(choice) } else { (new_key, new_value) };
            let batch = update(Some(key), value, i64::from(new_value));
            if is_rejected {
                run.send(&batch, -1, Told::Error(6));
                rejected.push((key, value));
            } else {
                run.write(&batch);
                log.push((key, value));
            }
        }

        let is_stale = |at: &usize| log[..*at].iter().any(|(key, value)| *key == log[*at].0 && *value > log[*at].1);
        let stale = (0..log.len()).filter(is_stale).count();
        let found = run.findings().into_iter().find(|line| line.starts_with("reordered "));
        prop_assert_eq!(found, (stale > 0).then(|| format!("reordered {stale}")));
    }
}
