//! One history for each anomaly in Jepsen's Kafka analysis (`jepsen.tests.kafka`), each paired with a valid history that differs
//! only in that anomaly. The tests run all checkers.

use super::testing::*;
use super::{Content, Event, violations};

/// The findings in these events, followed by a final read of the records with these counters.
fn findings(events: &[Event], counters: &[u64]) -> Vec<String> {
    let ending = [final_read(0, counters), read_back(0, counters.len() as i64), Event::ReadBackEnded];
    let history = [&[topic(true, Trim::Never)], events, &ending].concat();
    violations(&history, &ctx()).into_iter().map(|violation| violation.detail).collect()
}

#[track_caller]
fn tells_apart(anomaly: &str, good: Vec<String>, bad: Vec<String>) {
    assert_eq!(good, [""; 0]);
    assert!(bad.iter().any(|finding| finding.contains(&format!("({anomaly})"))), "{bad:?}");
}

#[test]
fn anomalies_of_the_final_log_are_named() {
    let written = [produced(0, 3), acked(0, 3, 0)];
    let cases: [(&str, &[u64]); 6] = [
        ("lost-write", &[0, 7, 8]),
        ("unseen", &[0, 1]),
        ("duplicate", &[0, 1, 2, 2]),
        ("nonmonotonic-send", &[0, 2, 1]),
        ("inconsistent-offsets", &[1, 0, 2]),
        ("send-skip", &[0, 1, 2, 4]),
    ];
    for (anomaly, counters) in cases {
        tells_apart(anomaly, findings(&written, &[0, 1, 2]), findings(&written, counters));
    }
}

#[test]
fn anomalies_of_readers_are_named() {
    let of = |events: &[Event]| findings(events, &[0, 1, 2]);
    let first = || read(2, 0, &[0, 1]);
    tells_apart("poll-skip", of(&[read_at(2, 1, 1, &[1])]), of(&[read_at(2, 0, 1, &[1])]));
    tells_apart("nonmonotonic-poll", of(&[first(), read(2, 2, &[2])]), of(&[first(), read(2, 1, &[1])]));
    tells_apart("dirty-read", of(&[read(2, 2, &[2])]), of(&[read(2, 2, &[2, 3])]));
    let below = |hw| read_of(2, 0, hw, vec![seen(0, 0)], span(3, 4));
    tells_apart("precommitted-read", of(&[below(1)]), of(&[below(0)]));
    let rejected =
        |first| Event::Rejected { tp: tp(), first: content(first), count: 2, error: 19, at: secs(1) };
    tells_apart("aborted-read", of(&[rejected(3)]), of(&[rejected(2)]));
}

#[test]
fn anomalies_of_real_time_are_named() {
    // The acknowledgement arrives at second 2.
    let fetch = |sent| {
        [acked(0, 2, 0), Event::ReadNothing { client: 2, positions: vec![(tp(), 1)], span: span(sent, 4) }]
    };
    tells_apart("stale-read", findings(&fetch(1), &[0, 1]), findings(&fetch(3), &[0, 1]));
    let overtakes = |sent| {
        let first = Content { client: 2, ..content(0) };
        let events = [
            topic(true, Trim::Never),
            acked(0, 1, 1),
            Event::Produced { tp: tp(), first, count: 1, idempotent: true, at: secs(sent) },
            Event::Acked { tp: tp(), first, count: 1, base: Some(0), append_time: None, span: span(3, 4) },
        ];
        violations(&events, &ctx()).into_iter().map(|violation| violation.detail).collect()
    };
    tells_apart("write cycle", overtakes(1), overtakes(3));
}
