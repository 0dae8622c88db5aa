//! Tests of the runner with whole worlds, mostly without clients.

use std::collections::BTreeMap;

use norn_clients::workload::Role;

use super::*;
use crate::faults::{Direction, DiskVerb, Fault, ProbeFault};
use crate::tape::Timed;

/// A world without clients and faults.
fn empty(seed: u64) -> Tape {
    let mut tape = Tape::large(seed).without_faults().with_one_broker();
    tape.clients.clients.clear();
    tape
}

/// A world with two producers and without faults.
fn busy(seed: u64) -> Tape {
    let mut tape = Tape::large(seed).without_faults().with_one_broker();
    tape.clients.clients.retain(|client| matches!(client.role, Role::Idempotent { .. } | Role::Plain { .. }));
    tape.clients.clients.truncate(2);
    for (number, client) in tape.clients.clients.iter_mut().enumerate() {
        client.number = number;
    }
    tape
}

fn with_faults(mut tape: Tape, faults: Vec<Fault>) -> Tape {
    tape.faults = faults.into_iter().zip(1..).map(|(fault, i)| Timed::new(i * 4_000, fault)).collect();
    tape
}

fn passes(tape: Tape) -> Report {
    let report = run(tape, RunOptions::default());
    assert_eq!(report.verdict, Verdict::Pass, "{:#?}", report.findings);
    report
}

#[test]
fn a_cluster_is_checked_while_a_node_is_down_but_not_while_all_are() {
    let is_plain = |tape: &Tape| {
        tape.world.brokers.len() == 3 && tape.world.latency_max().as_millis() < 500 && !tape.world.buggify
    };
    let mut tape = (1..).map(Tape::draw).find(is_plain).unwrap().without_faults();
    tape.remove_mirrored(crate::tape::mirror::PREFIX);
    tape.remove_tiering();
    tape.clients.replication_factor = 3;
    tape.clients.clients.truncate(1);
    for topic in &mut tape.clients.topics {
        topic.configs.remove("min.insync.replicas");
    }

    let kill = |broker| Timed::new(0, Fault::Kill { broker, down_ms: 60_000 });
    let checked =
        |down| passes(Tape { faults: (0..down).map(kill).collect(), ..tape.clone() }).judged_percent;
    let one = checked(1);
    let all = checked(3);
    assert!(one > 70 && all == 0, "{one} % with one node down, {all} % with all");
}

#[test]
fn an_empty_world_passes_and_goes_through_all_phases() {
    let report = passes(empty(1));
    assert!(report.virtual_s >= 60.0);
    assert!(report.events > 0);
}

#[test]
fn process_and_clock_faults_are_applied_and_end() {
    let report = passes(with_faults(
        empty(2),
        vec![
            Fault::Kill { broker: 0, down_ms: 500 },
            Fault::Restart { broker: 0 },
            Fault::Pause { broker: 0, for_ms: 2_000 },
            Fault::GracefulStop { broker: 0, down_ms: 500 },
            Fault::PowerLoss { broker: 0, down_ms: 500 },
            Fault::ClockJump { broker: 0, by_ms: -5_000 },
            Fault::ClockDrift { broker: 0, ppm: 900 },
        ],
    ));
    assert_eq!(report.faults.len(), 7);
}

#[test]
fn overlapping_pauses_do_not_affect_the_next_process() {
    let pause = Fault::Pause { broker: 0, for_ms: 3_000 };
    let faults = vec![
        Timed::new(1_000, pause.clone()),
        Timed::new(2_000, pause),
        Timed::new(3_000, Fault::Restart { broker: 0 }),
    ];
    assert_eq!(passes(Tape { faults, ..empty(2) }).faults.len(), 2);
}

#[test]
fn disk_and_link_faults_are_applied_and_end() {
    let report = passes(with_faults(
        busy(3),
        vec![
            Fault::DiskSlow { broker: 0, factor: 5, for_ms: 1_000 },
            Fault::DiskStall { broker: 0, dir: Some(0), for_ms: 1_000 },
            Fault::LogStall { broker: 0, log: "t0-0".to_owned(), for_ms: 1_000 },
            Fault::DiskError { broker: 0, op: DiskVerb::Sync, count: 1, for_ms: 1_000, stays_ms: 0 },
            Fault::DiskFull { broker: 0, room_bytes: 0, for_ms: 1_000 },
            Fault::LinkSlow { broker: 0, client: None, factor: 5, for_ms: 1_000 },
            Fault::LinkLoss { broker: 0, client: Some(1), percent: 30, for_ms: 1_000 },
            Fault::LinkCut { broker: 0, client: None, cut: Direction::Both, for_ms: 1_000 },
            Fault::LinkReset { broker: 0, client: None },
        ],
    ));
    assert_eq!(report.faults.len(), 9);
}

#[test]
fn a_fault_without_a_target_is_not_counted() {
    let nothing = vec![
        Fault::BitFlip {
            broker: 0,
            file: 1,
            batch: 2,
            bit: 3,
            log: None,
            in_epoch: false,
            in_frame: false,
            within_ms: 0,
        },
        Fault::ClientCrash { client: 9, down_ms: 100 },
        Fault::DiskError { broker: 0, op: DiskVerb::Read, count: 1_000_000, for_ms: 1, stays_ms: 0 },
    ];
    assert_eq!(passes(with_faults(empty(4), nothing)).faults, BTreeMap::new());
}

#[test]
fn a_fault_that_no_client_or_write_meets_is_not_counted() {
    let broker = 0;
    let client = Some(99);
    let for_ms = 1_000;
    let nothing = vec![
        Fault::LinkSlow { broker, client, factor: 5, for_ms },
        Fault::LinkLoss { broker, client, percent: 30, for_ms },
        Fault::LinkCut { broker, client, cut: Direction::Both, for_ms },
        Fault::LinkReset { broker, client },
        Fault::DiskError { broker, op: DiskVerb::Sync, count: 1, for_ms: 0, stays_ms: 0 },
        Fault::DiskFull { broker, room_bytes: 0, for_ms: 0 },
        Fault::Pause { broker, for_ms: 0 },
        Fault::DiskFull { broker, room_bytes: 1 << 40, for_ms: 500 },
    ];
    assert_eq!(passes(with_faults(busy(3), nothing)).faults, BTreeMap::new());
}

#[test]
fn power_can_fail_while_no_process_runs() {
    for down in [Fault::Kill { broker: 0, down_ms: 2_000 }, Fault::GracefulStop { broker: 0, down_ms: 2_000 }]
    {
        let mut tape = with_faults(empty(5), vec![down]);
        let at_ms = tape.faults[0].at_ms + 1_500;
        tape.faults.push(Timed::new(at_ms, Fault::PowerLoss { broker: 0, down_ms: 1_500 }));
        assert_eq!(passes(tape).faults.len(), 2);
    }
}

#[test]
fn the_random_numbers_of_clients_are_in_the_trace() {
    let captured = run(busy(3), RunOptions { capture: 0..50_000, ..RunOptions::default() }).captured;
    let drawn = format!("stream: {}", sim::Stream::detached(0, "client/0/0").id());
    assert!(captured.iter().any(|event| event.contains(&drawn)));
}

/// The recorded values of some random streams in a run.
fn draws<const N: usize>(tape: &Tape, streams: [&str; N]) -> [Vec<String>; N] {
    let captured = run(tape.clone(), RunOptions { capture: 0..60_000, ..RunOptions::default() }).captured;
    streams.map(|stream| {
        let stream = format!("stream: {},", sim::Stream::detached(0, stream).id());
        let value = |event: &String| Some(event.split_once(&stream)?.1.to_owned());
        captured.iter().filter_map(value).collect()
    })
}

#[test]
fn removing_parts_of_a_tape_does_not_change_other_random_streams() {
    let mut whole = with_faults(busy(3), vec![Fault::Kill { broker: 0, down_ms: 500 }]);
    whole.world.phases.chaos_ms = 6_000;
    let mut no_fault = whole.clone();
    let mut no_client = whole.clone();
    no_fault.faults.clear();
    no_client.clients = whole.clients.with_clients(&[1]);

    let streams = ["client/1/0", "setup", "disk/1", "node/1"];
    let whole = draws(&whole, streams);
    for reduced in [no_fault, no_client] {
        for ((stream, whole), left) in streams.iter().zip(&whole).zip(draws(&reduced, streams)) {
            let both = whole.len().min(left.len());
            assert!(
                both > 3 && whole[..both] == left[..both],
                "{stream}: {} and {}",
                whole.len(),
                left.len()
            );
        }
    }
}

#[test]
fn a_fault_that_waits_for_a_probe_is_injected_there() {
    let mut tape = with_faults(empty(5), vec![Fault::Kill { broker: 0, down_ms: 500 }]);
    tape.world.phases.chaos_ms = 10_000;
    let probe = "broker started".to_owned();
    let fault =
        Fault::AtProbe { probe, within_ms: 4_000, after_us: 0, strike: ProbeFault::Kill, for_ms: 500 };
    let while_down_ms = tape.faults[0].at_ms + 200;
    tape.faults.push(Timed::new(while_down_ms, fault));
    assert_eq!(passes(tape).faults.get("at-probe"), Some(&1));
}

#[test]
fn a_stopping_process_can_be_killed() {
    for disturbance in [Fault::Kill { broker: 0, down_ms: 500 }, Fault::PowerLoss { broker: 0, down_ms: 500 }]
    {
        let mut tape = with_faults(empty(5), vec![Fault::GracefulStop { broker: 0, down_ms: 500 }]);
        tape.world.brokers[0].disk.sync_us = 100_000..200_000;
        let at_ms = tape.faults[0].at_ms + 20;
        tape.faults.push(Timed::new(at_ms, disturbance));
        assert_eq!(passes(tape).faults.len(), 2);
    }
}

#[test]
fn an_invalid_broker_configuration_fails_the_harness() {
    let mut tape = empty(6);
    tape.world.brokers[0].config.insert("num.partitions".to_owned(), "none".to_owned());
    assert_eq!(run(tape, RunOptions::default()).verdict, Verdict::Harness);
}

#[test]
fn a_world_can_end_early_with_and_without_clients() {
    let options = RunOptions { until: Some(Duration::from_secs(20)), ..RunOptions::default() };
    let [report, with_clients] = [empty(7), Tape::large(5)].map(|tape| run(tape, options.clone()));
    assert!((19.0..21.0).contains(&report.virtual_s), "{}", report.virtual_s);
    assert_eq!([report.verdict, with_clients.verdict], [Verdict::NotJudged; 2]);
}

#[test]
fn an_error_line_is_a_finding_at_the_next_heartbeat() {
    let tape = empty(1);
    logs::install(None, false);
    let world = move |pulse| {
        tracing::error!(number = 7, "it broke");
        simulate(tape, RunOptions { first_finding: true, ..RunOptions::default() }, pulse, Arc::default())
    };
    let report = watchdog::watch("errors".to_owned(), None, world).unwrap();
    assert!(
        report.first_finding().contains("it broke number=7 (accepted causes: []) (at 0.000 s"),
        "{report:?}"
    );
    assert!(report.verdict == Verdict::Correctness && report.virtual_s < 1.0, "{report:?}");
}

#[test]
fn a_run_can_end_at_its_first_finding() {
    let mut tape = busy(3);
    // No client has finished at the very moment when the faults end.
    tape.world.phases.chaos_ms = 5_000;
    tape.world.phases.heal_ms_max = 0;
    let healed_s = tape.world.phases.chaos().end as f64 / 1e3;
    let [whole, early] = [false, true]
        .map(|first_finding| run(tape.clone(), RunOptions { first_finding, ..RunOptions::default() }));
    assert_eq!((early.verdict, early.signature()), (Verdict::Liveness, whole.signature()));
    assert!(early.virtual_s < healed_s + 0.5 && whole.virtual_s > healed_s + 1.0, "{early:?}");
}
