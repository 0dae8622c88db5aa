//! Tests that a slow reader, or a disk that hangs, raises the p99 latency of all others by a fifth at most.

use std::collections::BTreeMap;

use norn_clients::client::{ClientOptions, VersionChoice};
use norn_clients::workload::{ClientPlan, Role};
use norn_env::sim::net::NetConfig;

use super::*;
use crate::faults::Fault;
use crate::tape::Timed;

/// The limit on the growth of the others' p99.
const FACTOR: f64 = 1.2;
const TOPICS: usize = 4;
/// Long enough for a p99, and for some stalls.
const CHAOS_MS: u64 = 12_000;

/// Topics with one partition each, in two data directories, each with a producer and a consumer. No faults.
fn healthy(seed: u64) -> Tape {
    let mut tape = Tape::large(seed).without_faults().with_one_broker();
    let broker = &mut tape.world.brokers[0];
    broker.config.retain(|key, _| {
        ["controller.listener.names", "http.port", "listeners", "node.id"].contains(&key.as_str())
    });
    broker.config.insert("log.dirs".to_owned(), "/data/0,/data/1".to_owned());
    broker.config.insert("offsets.topic.num.partitions".to_owned(), "1".to_owned());
    broker.disk = Tape::idle(seed).world.brokers.remove(0).disk;

    // Rare slow packets are as frequent as the percentile that is compared, which would then depend on chance.
    tape.world.net = NetConfig { spike_probability: 0.0, ..NetConfig::default() };
    tape.world.phases.chaos_ms = CHAOS_MS;
    tape.world.buggify = false;
    // The broker has lost the settings of the seed's store, and no topic is tiered.
    tape.world.store = None;
    let mut topic = tape.clients.topics[0].clone();
    topic.partitions = 1;
    topic.sync = true;
    topic.configs = BTreeMap::new();
    tape.clients.default_append_time = false;
    tape.clients.zstd = false;
    tape.clients.scenarios.clear();
    tape.clients.topics = (0..TOPICS)
        .map(|n| norn_clients::workload::TopicPlan { name: format!("t{n}"), ..topic.clone() })
        .collect();

    let style = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms: 30_000 };
    let client = |role| ClientPlan { number: 0, style: style.clone(), think_ms: 10, idle_ms: vec![], role };
    tape.clients.clients = (0..TOPICS)
        .flat_map(|topic| {
            let topics = vec![topic];
            let produce = Role::Idempotent {
                topics: topics.clone(),
                // A single request in flight, so that the measured latency contains no queueing in the client.
                window: 1,
                acks: -1,
                records_max: 4,
                padding_max: 1_000,
            };
            let consume = Role::Consumer {
                topics,
                sessions: true,
                max_wait_ms: 100,
                min_bytes: 1,
                max_bytes: 1 << 20,
                seeks: false,
            };
            [client(produce), client(consume)]
        })
        .collect();
    number(&mut tape);
    tape
}

/// Numbers the clients in order.
fn number(tape: &mut Tape) {
    for (number, client) in tape.clients.clients.iter_mut().enumerate() {
        client.number = number;
    }
}

fn acks(tape: Tape) -> BTreeMap<String, norn_clients::check::AckTimes> {
    let report = run(tape, RunOptions::default());
    assert_eq!(report.verdict, Verdict::Pass, "{:#?}", report.findings);
    assert_eq!(report.acks.len(), TOPICS);
    report.acks
}

/// Consecutive stalls of five seconds. A single one would hardly change the p99, since a client waits for a response
/// before its next request.
fn stalls(tape: &mut Tape, fault: &Fault) {
    tape.faults = (0..2).map(|n| Timed::new(1_000 + n * 5_500, fault.clone())).collect();
}

/// The topics with the latency and throughput of a healthy world.
fn unharmed(seed: u64, spoil: impl Fn(&mut Tape)) -> Vec<String> {
    let before = acks(healthy(seed));
    let mut tape = healthy(seed);
    spoil(&mut tape);
    let after = acks(tape).into_iter();
    let good = after.filter(|(topic, after)| {
        let before = before[topic];
        println!("seed {seed} {topic}: {after:.3?}, healthy {before:.3?}");
        after.p99 <= FACTOR * before.p99 && after.count as f64 * FACTOR >= before.count as f64
    });
    good.map(|(topic, _)| topic).collect()
}

#[test]
fn a_stalled_log_does_not_slow_others() {
    let fault = Fault::LogStall { broker: 0, log: "t1-0".to_owned(), for_ms: 5_000 };
    assert_eq!(unharmed(1, |tape| stalls(tape, &fault)), ["t0", "t2", "t3"]);
}

#[test]
fn a_stalled_disk_does_not_slow_others() {
    let fault = Fault::DiskStall { broker: 0, dir: Some(1), for_ms: 5_000 };
    // Partitions are assigned to the directories alternately.
    assert_eq!(unharmed(2, |tape| stalls(tape, &fault)).len(), TOPICS / 2);
}

#[test]
fn slow_readers_do_not_slow_others() {
    let read_slowly = |tape: &mut Tape| {
        let mut client = tape.clients.clients[0].clone();
        client.role = Role::SlowReader { topic: 1 };
        tape.clients.clients.extend([client.clone(), client]);
        number(tape);
    };
    assert_eq!(unharmed(3, read_slowly).len(), TOPICS);
}
