//! Decides which logged errors a fault explains: a disk fault explains the errors of its node in its period, a flipped bit those that
//! name its log.

use std::time::Duration;

use norn_env::sim::node;

use super::logs::{self, Logged};
use crate::faults::injector::FaultLog;
use crate::faults::{Fault, FileKind};
use crate::report::Finding;
use crate::world::Outcome;

const UNEXPLAINED: &str = "an error was logged that no fault explains";

/// The next process may find the consequences of a disk fault until the cluster has recovered, and must have done so within this time.
const TAKEN_OVER_WITHIN: Duration = Duration::from_secs(10);

/// The finding for the first unexplained error.
pub fn judge(errors: &[Logged], fault_log: &FaultLog) -> Option<Finding> {
    let Logged { at, node, line } = unexplained(errors, fault_log)?;
    let finding = Finding::new("no-error-log-unexplained", format!("{UNEXPLAINED}: {line}"));
    Some(Finding { at_ms: Some(at.as_millis() as u64), node: Some(node::name(*node)), ..finding })
}

/// Judges all errors again at the end of a run, when the true ends of its faults are known.
pub fn judge_all(outcome: &mut Outcome) {
    if outcome.judged {
        let early = outcome.findings.iter().position(|finding| finding.detail.starts_with(UNEXPLAINED));
        let end = outcome.findings.len();
        let replaced = early.map_or(end..end, |at| at..at + 1);
        let finding = judge(&logs::errors(0), &outcome.fault_log);
        outcome.findings.splice(replaced, finding);
    }
}

fn unexplained<'a>(errors: &'a [Logged], fault_log: &FaultLog) -> Option<&'a Logged> {
    errors.iter().filter(|error| !fault_log.copies.contains(&error.node)).find(|error| {
        let source = fault_log.source.as_ref().map(|source| source.lock());
        let fault_log =
            source.as_deref().filter(|source| source.host_keys.contains(&error.node)).unwrap_or(fault_log);
        let causes = [
            is_from_bad_disk,
            is_from_flip,
            is_from_damaged_file,
            is_from_lost_truncation,
            is_from_damaged_metadata,
            is_from_lost_marker,
            is_from_declared_loss,
            is_from_wiped_node,
            is_from_spoilt_keys,
        ];
        !causes.iter().any(|explains| explains(error, fault_log))
    })
}

fn is_from_bad_disk(error: &Logged, fault_log: &FaultLog) -> bool {
    fault_log.periods.iter().any(|period| {
        let bad = matches!(period.fault.kind(), "disk-error" | "disk-full" | "bad-start");
        let end = *period.span.end();
        let taken_over = fault_log.aftermath.recovered_from(end).min(end + TAKEN_OVER_WITHIN);
        let is_struck =
            period.fault.broker().is_some_and(|broker| fault_log.host_keys.get(broker) == Some(&error.node));
        bad && is_struck && (*period.span.start()..=taken_over).contains(&error.at)
    })
}

fn is_from_damaged_file(error: &Logged, fault_log: &FaultLog) -> bool {
    fault_log.periods.iter().filter(|period| *period.span.start() <= error.at).any(|period| {
        match period.fault {
            Fault::FileDamage { file: FileKind::PartitionMetadata, .. } => {
                error.line.contains("partition.metadata is missing or corrupt")
            }
            Fault::FileDamage { file: FileKind::Journal, .. } => {
                error.line.contains("a journal file is corrupt or missing")
            }
            _ => false,
        }
    })
}

/// A damaged journal may lack a truncation. After a power loss, the broker cannot tell that from lost records, and copies them again.
fn is_from_lost_truncation(error: &Logged, fault_log: &FaultLog) -> bool {
    fault_log.truncations.iter().any(|((broker, node, topic, partition), truncated)| {
        let damages = fault_log.periods.iter().filter(|period| {
            matches!(period.fault, Fault::FileDamage { broker: its, file: FileKind::Journal, .. } if its == *broker)
        });
        let damaged = damages.map(|period| *period.span.start()).find(|at| at >= truncated);
        let mut losses = fault_log.losses.iter().filter(|(its, _)| its == broker).map(|(_, loss)| loss.start());
        *node == error.node
            && error.line.contains("records are corrupt")
            && names(&error.line, topic, *partition)
            && damaged.is_some_and(|damaged| losses.any(|at| (damaged..=error.at).contains(at)))
    })
}

/// Only the node whose own files were harmed may give up its metadata log.
fn is_from_damaged_metadata(error: &Logged, fault_log: &FaultLog) -> bool {
    fault_log.damaged_metadata.iter().any(|(node, at)| *node == error.node && *at <= error.at)
        && error.line.contains("the metadata log in")
        && error.line.contains("cannot be used")
}

/// The metadata still count on a node that returns with empty disks, where no survivor has its replicas.
fn is_from_wiped_node(error: &Logged, fault_log: &FaultLog) -> bool {
    let mut wipes = fault_log
        .periods
        .iter()
        .filter(|period| matches!(period.fault, Fault::LostMajority { is_wiped: true, .. }));
    let texts = ["is missing. Mount its disk", "replicas are offline. Mount the disk"];
    let is_of_missing_disk = texts.iter().any(|text| error.line.contains(text));
    is_of_missing_disk && wipes.any(|wipe| wipe.span.contains(&error.at))
}

fn is_from_spoilt_keys(error: &Logged, fault_log: &FaultLog) -> bool {
    fault_log.explains_key_error(&error.line, error.at)
}

/// A leader ends a transaction by itself only if its topic may have lost the marker.
fn is_from_lost_marker(error: &Logged, fault_log: &FaultLog) -> bool {
    let is_async = fault_log.async_txn_topics.iter().any(|topic| error.line.contains(topic));
    let mut losses = fault_log.losses.iter().map(|(_, loss)| loss.start()).chain(fault_log.blackout.get());
    error.line.contains("aborted a hanging transaction") && is_async && losses.any(|at| *at <= error.at)
}

/// A recovery begins an unclean epoch in all partitions, so any leader may doubt a transaction that it inherits.
fn is_from_declared_loss(error: &Logged, fault_log: &FaultLog) -> bool {
    let has = |text| error.line.contains(text);
    fault_log.declared_losses.iter().filter(|loss| *loss.span.start() <= error.at).any(|loss| {
        let is_named = names(&error.line, &loss.topic, loss.partition);
        let may_doubt = is_named || loss.topic.starts_with("__") || fault_log.any(&["lost-majority"]);
        let is_abort = may_doubt && has("aborted a hanging transaction");
        let is_loss = is_named && has("which an unclean election has lost");

        // A replica that has lost records may be elected before it is repaired.
        let is_damaged = is_named && fault_log.damaged_logs.contains(&(loss.topic.clone(), loss.partition));
        let is_corruption = is_damaged && has("is corrupt at byte");
        is_abort || is_loss || is_corruption
    })
}

fn is_from_flip(error: &Logged, fault_log: &FaultLog) -> bool {
    let mut flips = fault_log.corrupted.iter().filter(|flip| flip.at <= error.at);
    if flips.any(|flip| names(&error.line, &flip.topic, flip.partition)) {
        return true;
    }

    let mut damaged = fault_log.damaged_logs.iter();
    is_of_loss(&error.line) && damaged.any(|(topic, partition)| names(&error.line, topic, *partition))
}

/// Whether a line tells what a start has found, and not that the loss has consequences.
fn is_of_loss(line: &str) -> bool {
    ["records are corrupt", "is missing", "checkpoint of the log start offset"]
        .iter()
        .any(|text| line.contains(text))
}

/// Whether a line names a partition, by its directory or by topic and number.
fn names(line: &str, topic: &str, partition: i32) -> bool {
    let ends = |rest: &str| !rest.starts_with(|next: char| next.is_ascii_digit());
    let has = |text: &str| line.match_indices(text).any(|(at, _)| ends(&line[at + text.len()..]));
    let by_parts =
        line.replace('"', "").contains(&format!("topic={topic} ")) && has(&format!("partition={partition}"));
    has(&format!("{topic}-{partition}")) || by_parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::bit_flip::Corrupted;
    use crate::faults::injector::FaultPeriod;
    use crate::faults::DiskVerb;

    fn error(at_s: u64, line: &str) -> [Logged; 1] {
        [Logged { at: Duration::from_secs(at_s), node: 1, line: line.to_owned() }]
    }

    #[test]
    fn a_disk_fault_explains_errors_in_its_period() {
        let fault = Fault::DiskError { broker: 0, op: DiskVerb::Sync, count: 1, for_ms: 5_000, stays_ms: 0 };
        let span = Duration::from_secs(10)..=Duration::from_secs(15);
        let fault_log = FaultLog {
            periods: vec![FaultPeriod { fault, span }],
            host_keys: vec![1],
            ..FaultLog::default()
        };
        let explained = |at_s| unexplained(&error(at_s, "log is offline"), &fault_log).is_none();
        assert_eq!([9, 10, 25, 26].map(explained), [false, true, true, false]);
        assert!(unexplained(&error(12, ""), &FaultLog::default()).is_some());
        assert!(unexplained(&error(12, ""), &FaultLog { host_keys: vec![2], ..fault_log.clone() }).is_some());

        let aftermath =
            crate::world::Aftermath::with_recoveries(vec![Duration::from_secs(16)..=Duration::from_secs(17)]);
        let recovered = FaultLog { aftermath, ..fault_log };
        assert_eq!([17, 18].map(|at_s| unexplained(&error(at_s, ""), &recovered).is_none()), [true, false]);
    }

    #[test]
    fn a_truncation_a_damaged_journal_and_a_power_loss_explain_missing_records_of_that_replica_only() {
        let explained = |(node, log, seconds): (u64, &str, [u64; 3])| {
            let [truncated, damaged, lost] = seconds.map(Duration::from_secs);
            let fault = Fault::FileDamage {
                broker: 0,
                file: FileKind::Journal,
                is_lost: true,
                choice: 0,
                down_ms: 0,
            };
            let fault_log = FaultLog {
                truncations: [((0, node, "t0".to_owned(), 1), truncated)].into(),
                periods: vec![FaultPeriod { fault, span: damaged..=damaged }],
                losses: vec![(0, lost..=lost)],
                ..FaultLog::default()
            };
            unexplained(&error(9, &format!("records are corrupt file=/data/0/{log}/00.log")), &fault_log)
                .is_none()
        };
        assert!(explained((1, "t0-1", [1, 2, 3])));
        let others =
            [(2, "t0-1", [1, 2, 3]), (1, "t0-2", [1, 2, 3]), (1, "t0-1", [2, 1, 3]), (1, "t0-1", [1, 3, 2])];
        assert_eq!(others.map(explained), [false; 4]);
    }

    #[test]
    fn damaged_metadata_explains_errors_of_that_node_only() {
        let explained = |node, at_s| {
            let damaged_metadata = vec![(node, Duration::from_secs(10))];
            let errors = error(at_s, "the metadata log in /data/0 cannot be used");
            unexplained(&errors, &FaultLog { damaged_metadata, ..FaultLog::default() }).is_none()
        };
        assert_eq!([explained(1, 11), explained(1, 9), explained(2, 11)], [true, false, false]);
    }

    #[test]
    fn only_a_loss_in_an_async_topic_explains_a_hanging_transaction() {
        let losses = vec![(0, Duration::from_secs(10)..=Duration::from_secs(11))];
        let fault_log =
            FaultLog { losses, async_txn_topics: vec!["txn-in".to_owned()], ..FaultLog::default() };
        let explained = |(at_s, topic)| {
            let line = format!("aborted a hanging transaction topic=\"{topic}\"");
            unexplained(&error(at_s, &line), &fault_log).is_none()
        };
        assert_eq!([(20, "txn-in"), (9, "txn-in"), (20, "txn-out")].map(explained), [true, false, false]);
        fault_log.clone().blackout.set(Duration::from_secs(5)).unwrap();
        assert_eq!([(9, "txn-in"), (4, "txn-in"), (9, "txn-out")].map(explained), [true, false, false]);
    }

    #[test]
    fn a_flipped_bit_explains_errors_that_name_its_log() {
        let flip = Corrupted {
            broker: 0,
            at: Duration::from_secs(10),
            topic: "t0".to_owned(),
            topic_id: String::new(),
            partition: 1,
            first_offset: 0,
            last_offset: 3,
            path: "/data/0/t0-1/00.log".to_owned(),
            position: 7,
            crc: 0,
        };
        let fault_log = FaultLog { corrupted: vec![flip], ..FaultLog::default() };
        let explained = |at_s, line| unexplained(&error(at_s, line), &fault_log).is_none();
        assert!(explained(11, "corrupt records in /data/0/t0-1/00.log"));
        assert!(explained(11, " topic=\"t0\" partition=1 offset=3"));
        assert!(!explained(9, "corrupt records in /data/0/t0-1/00.log"));
        assert!(!explained(11, "corrupt records in /data/0/t0-11/00.log"));
        assert!(!explained(11, " topic=\"t0\" partition=2 offset=1"));
        assert!(!explained(11, "the metadata cannot be read"));
    }
}
