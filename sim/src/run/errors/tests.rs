use std::time::Duration;

use super::*;
use crate::faults::bit_flip::Corrupted;
use crate::faults::{Fault, FileKind};
use crate::world::FaultPeriod;

fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

/// An error of node 1 about the partition `t0-1`.
fn error(code: &str, at_s: u64) -> Logged {
    let topic = Some("t0".to_owned());
    Logged { at: secs(at_s), node: 1, code: code.to_owned(), topic, partition: Some(1), ..Logged::default() }
}

/// An exit at 12 s that the state of its host does not explain.
fn exit(broker: usize, code: &'static str) -> Exit {
    let error = Some(String::new());
    Exit { broker, incarnation: 1, served: true, at: secs(12), error, code, file: None, explained: false }
}

fn two_nodes() -> FaultLog {
    let mut fault_log = FaultLog::default();
    fault_log.host_keys.extend([1, 2]);
    fault_log
}

/// The nodes 1 and 2, with a fault from 10 to 15 s.
fn with_fault(fault: Fault) -> FaultLog {
    let mut fault_log = two_nodes();
    fault_log.periods.push(FaultPeriod { fault, span: secs(10)..=secs(15) });
    fault_log
}

fn full_disk() -> FaultLog {
    with_fault(Fault::DiskFull { broker: 0, room_bytes: 0, for_ms: 5_000 })
}

fn lost_journal() -> FaultLog {
    let file = FileKind::Journal;
    with_fault(Fault::FileCorruption { broker: 0, file, is_lost: true, choice: 0, down_ms: 0 })
}

#[test]
fn a_disk_fault_explains_errors_of_its_node_for_a_fixed_time() {
    let explained = |at_s| is_explained(&error("log-offline", at_s), &full_disk());
    assert_eq!([9, 10, 25, 26].map(explained), [false, true, true, false]);
    assert!(!is_explained(&Logged { node: 2, ..error("log-offline", 12) }, &full_disk()));
}

#[test]
fn a_full_disk_explains_the_log_line_of_an_unclean_shutdown_but_not_an_exit() {
    assert!(is_explained(&error(Exit::UNCLEAN, 12), &full_disk()));
    assert!(!is_explained(&error(Exit::UNCLEAN, 9), &full_disk()));
    assert!(check_exit(&exit(0, Exit::UNCLEAN), &full_disk()).is_some());
}

#[test]
fn a_full_wal_is_explained_only_if_a_second_fault_takes_the_released_reserve() {
    let explained = |began_s: u64, lacks_reserve: bool| {
        let mut fault_log = full_disk();
        let fault = fault_log.periods[0].fault.clone();
        fault_log.periods.push(FaultPeriod { fault, span: secs(began_s)..=secs(began_s + 5) });
        if lacks_reserve {
            fault_log.filled_without_reserve.push((0, secs(began_s)));
        }
        is_explained(&error(Exit::WAL_FULL, began_s + 4), &fault_log)
    };
    assert!(explained(12, true));
    assert!(explained(16, true));
    assert!(!explained(12, false));
    assert!(!explained(18, true));

    let mut single = full_disk();
    single.filled_without_reserve.push((0, secs(10)));
    assert!(!is_explained(&error(Exit::WAL_FULL, 14), &single));
}

#[test]
fn each_foreign_or_unknown_code_is_reported_once() {
    let errors = ["log-offline", "segment-corrupt", "new", "new", ""].map(|code| error(code, 12));
    let found = unexplained(&errors, &full_disk());
    let codes: Vec<&str> = found.iter().map(|error| error.code.as_str()).collect();
    assert_eq!(codes, ["segment-corrupt", "new", ""]);
}

#[test]
fn a_lost_truncation_needs_its_three_steps_in_order_on_that_replica() {
    let explained = |partition, truncated_s, lost_s| {
        let mut fault_log = lost_journal();
        fault_log.truncations.insert((0, 1, "t0".to_owned(), partition), secs(truncated_s));
        fault_log.losses.push((0, secs(lost_s)..=secs(lost_s)));
        is_explained(&error("segment-corrupt", 30), &fault_log)
    };
    assert!(explained(1, 5, 20));
    assert_eq!([explained(2, 5, 20), explained(1, 16, 20), explained(1, 5, 6)], [false; 3]);
}

#[test]
fn a_corrupt_file_explains_errors_only_until_shortly_after_the_recovery() {
    let mut fault_log = lost_journal();
    fault_log.aftermath = crate::world::Aftermath::with_recoveries(vec![secs(19)..=secs(20)]);
    let explained = |at_s| is_explained(&error("journal-corrupt", at_s), &fault_log);
    assert_eq!([30, 31].map(explained), [true, false]);
}

#[test]
fn corrupt_metadata_explains_errors_of_that_node_only() {
    let explained = |node, at_s| {
        let mut fault_log = two_nodes();
        fault_log.corrupt_metadata.push((node, secs(10)));
        is_explained(&error("metadata-log-lost", at_s), &fault_log)
    };
    assert_eq!([explained(1, 11), explained(1, 9), explained(2, 11)], [true, false, false]);
}

#[test]
fn a_power_loss_explains_a_hanging_transaction_only_in_an_async_topic() {
    let explained = |topic: &str, at_s| {
        let mut fault_log = two_nodes();
        fault_log.losses.push((0, secs(10)..=secs(11)));
        fault_log.async_txn_topics.push(topic.to_owned());
        is_explained(&error("hanging-transaction-aborted", at_s), &fault_log)
    };
    assert_eq!([explained("t0", 20), explained("t0", 9), explained("t1", 20)], [true, false, false]);
}

#[test]
fn a_flipped_bit_explains_only_later_corruption_of_its_replica() {
    let flip = Corrupted {
        broker: 0,
        at: secs(10),
        topic: "t0".to_owned(),
        topic_id: String::new(),
        partition: 1,
        first_offset: 0,
        last_offset: 3,
        path: "/data/0/t0-1/00.log".to_owned(),
        position: 70,
        crc: 0,
    };
    let mut fault_log = two_nodes();
    fault_log.corrupted.push(flip);
    assert!(is_explained(&error("read-corrupt", 11), &fault_log));
    assert!(!is_explained(&Logged { node: 2, ..error("read-corrupt", 11) }, &fault_log));

    let elsewhere = Logged { partition: Some(11), ..error("read-corrupt", 11) };
    for other in [elsewhere, error("read-corrupt", 9), error("log-offline", 11), error("segment-missing", 11)]
    {
        assert!(!is_explained(&other, &fault_log), "{other:?}");
    }
}

#[test]
fn an_expired_certificate_explains_only_an_exit_for_the_keys_of_its_node() {
    let fault_log = with_fault(Fault::TlsExpiry { broker: 0, for_ms: 5_000 });
    let passes = |broker, code| check_exit(&exit(broker, code), &fault_log).is_none();
    assert!(passes(0, Exit::KEYS_UNUSABLE));
    assert!(!passes(1, Exit::KEYS_UNUSABLE));
    assert!(!passes(0, Exit::SNAPSHOT_CORRUPT));
}
