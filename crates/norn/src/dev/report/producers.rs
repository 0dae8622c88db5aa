//! Finds the records of a topic that were lost, duplicated or never written. Pure.
//!
//! An acknowledged record is sought at its offset. Any other is sought by its content in the whole topic, because a
//! retry may come in another batch, to another partition, and with another timestamp.

use std::collections::{BTreeMap, HashSet};

use super::findings::{Cause, Finding, Omission, Report, Tally};
use super::ledger::{Attempt, Outcome, ProducerKind};
use super::log::{record_count, Fingerprint, Log, Logs};
use super::ranges::Ranges;

/// One record of one attempt.
struct Sent<'a> {
    fingerprint: Fingerprint,
    attempt: &'a Attempt,
}

/// One record in a log.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Written {
    fingerprint: Fingerprint,
    partition: i32,
    offset: i64,
}

/// The affected records by cause, partition and client id.
#[derive(Default)]
struct Tallies<'a>(BTreeMap<(Cause, i32, &'a str), Tally>);

impl<'a> Tallies<'a> {
    fn of(&mut self, cause: Cause, partition: i32, attempt: &'a Attempt) -> &mut Tally {
        self.0.entry((cause, partition, attempt.client.as_str())).or_default()
    }
}

/// Whether the logs may yet gain records that were sent with `acks=0`.
pub fn may_be_in_flight(attempts: &[&Attempt], logs: &Logs) -> bool {
    if !is_whole(logs) || attempts.iter().all(|attempt| attempt.acks != 0) {
        return false;
    }
    let has_markers = attempts.iter().any(|attempt| attempt.producer == ProducerKind::Transactional);
    has_markers || record_count(logs) != attempts.iter().map(|attempt| attempt.records.len()).sum::<usize>()
}

fn is_whole(logs: &Logs) -> bool {
    logs.values().all(|log| log.is_at_end && !log.has_removals())
}

pub fn check(topic: &str, attempts: &[&Attempt], logs: &Logs, report: &mut Report) {
    assert!(attempts.is_sorted_by_key(|attempt| attempt.sent_at), "attempts are in the order of sending");
    let mut tallies = Tallies::default();
    find_lost(attempts, logs, &mut tallies);

    let (all_sent, all_written) = unconfirmed_records(attempts, logs);
    let is_whole = is_whole(logs);
    for sent in all_sent.chunk_by(|a, b| a.fingerprint.content == b.fingerprint.content) {
        let written =
            equal_range(&all_written, sent[0].fingerprint.content, |record| record.fingerprint.content);
        find_duplicates(sent, written, &all_sent, &mut tallies);
        if is_whole {
            find_unwritten(sent, written.len(), &mut tallies);
        }
    }

    if logs.values().any(Log::has_removals) {
        report.omit(Omission::Removed(topic.to_owned()));
    }
    for ((cause, partition, client), tally) in tallies.0 {
        report.add(Finding::of_producer(cause, client, tally.in_partition(topic, partition)));
    }
}

fn find_lost<'a>(attempts: &[&'a Attempt], logs: &Logs, tallies: &mut Tallies<'a>) {
    let mut acknowledged_later: BTreeMap<i32, Ranges> = BTreeMap::new();
    for attempt in attempts.iter().copied().rev() {
        let Outcome::Acknowledged { base_offset: base_offset @ 0.. } = attempt.outcome else { continue };
        let Some(log) = logs.get(&attempt.partition) else { continue };
        let offsets = base_offset..base_offset.saturating_add(attempt.records.len() as i64);
        let later = acknowledged_later.entry(attempt.partition).or_default();
        let cause = if attempt.acks == 1 { Cause::LeaderOnly } else { Cause::TooFewReplicas };
        for (offset, record) in offsets.zip(&attempt.records) {
            let mut is_lost = log.contradicts(offset, *record);

            // If two equal records were acknowledged with one offset, one is lost. Only the retry of an idempotent
            // producer rightly gets the same offset again.
            if !is_lost && attempt.producer == ProducerKind::Plain {
                is_lost = !later.insert(offset..offset + 1).is_empty();
            }
            if is_lost {
                tallies.of(cause, attempt.partition, attempt).add(Some(offset));
            }
        }
    }
}

/// All sent and written records whose content was sent at least once without an acknowledgement. Both lists are sorted by
/// fingerprint. Transactions are left out: they drop and repeat records by design.
fn unconfirmed_records<'a>(attempts: &[&'a Attempt], logs: &Logs) -> (Vec<Sent<'a>>, Vec<Written>) {
    let mut contents = HashSet::new();
    for attempt in attempts {
        if !attempt.is_acknowledged() && attempt.producer != ProducerKind::Transactional {
            contents.extend(attempt.records.iter().map(|record| record.content));
        }
    }

    let mut sent = Vec::new();
    for &attempt in attempts {
        for record in attempt.records.iter().filter(|record| contents.contains(&record.content)) {
            sent.push(Sent { fingerprint: *record, attempt });
        }
    }
    sent.sort_unstable_by_key(|record| {
        (record.fingerprint, record.attempt.sent_at, record.attempt.partition)
    });

    let mut written = Vec::new();
    for (partition, log) in logs {
        for stored in log.records.iter().filter(|stored| contents.contains(&stored.fingerprint.content)) {
            written.push(Written {
                fingerprint: stored.fingerprint,
                partition: *partition,
                offset: stored.offset,
            });
        }
    }
    written.sort_unstable();
    (sent, written)
}

/// The items with this key, in a list that is sorted by it.
fn equal_range<T, K: Ord>(sorted: &[T], key: K, key_of: impl Fn(&T) -> K) -> &[T] {
    let start = sorted.partition_point(|item| key_of(item) < key);
    let end = sorted.partition_point(|item| key_of(item) <= key);
    &sorted[start..end]
}

/// Examines the records of one content.
fn find_duplicates<'a>(
    sent: &[Sent<'a>],
    written: &[Written],
    all_sent: &[Sent<'a>],
    tallies: &mut Tallies<'a>,
) {
    // Some clients set the timestamp anew for each retry. But an application may also send one value regularly, so
    // another record of the failed batch must confirm the retry.
    if intended_count(sent) == Some(1) && has_retried_neighbour(&sent[0], all_sent) {
        count_surplus(sent, written, tallies);
        return;
    }
    for identical in sent.chunk_by(|a, b| a.fingerprint == b.fingerprint) {
        let written = equal_range(written, identical[0].fingerprint, |record| record.fingerprint);
        count_surplus(identical, written, tallies);
    }
}

fn has_retried_neighbour(record: &Sent<'_>, all_sent: &[Sent<'_>]) -> bool {
    let mut contents = record.attempt.records.iter().map(|other| other.content);
    let Some(other) = contents.find(|content| *content != record.fingerprint.content) else { return false };
    let sent = equal_range(all_sent, other, |other| other.fingerprint.content);
    sent.len() > 1 && is_retry(sent[0].attempt, sent[1].attempt)
}

fn count_surplus<'a>(sent: &[Sent<'a>], written: &[Written], tallies: &mut Tallies<'a>) {
    let Some(intended) = intended_count(sent) else { return };

    // More copies than attempts have a source that was not recorded.
    if written.len() > sent.len() {
        return;
    }
    for copy in written.iter().skip(intended) {
        tallies.of(Cause::NoIdempotence, copy.partition, sent[0].attempt).add(Some(copy.offset));
    }
}

/// The number of these equal records in their first attempt, if each further attempt is a retry of exactly them.
fn intended_count(sent: &[Sent<'_>]) -> Option<usize> {
    let mut batches = sent.chunk_by(|a, b| std::ptr::eq(a.attempt, b.attempt));
    let mut previous = batches.next()?;
    for batch in batches {
        if batch.len() != previous.len() || !is_retry(previous[0].attempt, batch[0].attempt) {
            return None;
        }
        previous = batch;
    }
    Some(previous.len())
}

/// Whether a producer without idempotence has sent `later` after it knew that `earlier` had failed.
fn is_retry(earlier: &Attempt, later: &Attempt) -> bool {
    let is_plain = earlier.producer == ProducerKind::Plain && later.producer == ProducerKind::Plain;
    let has_failed = earlier.acks != 0 && !earlier.is_acknowledged();

    // A client may time out before the relay notices. Responses keep their order, so an answered request after an
    // unanswered one has come through a new connection.
    let has_reconnected = earlier.outcome == Outcome::Unanswered
        && later.is_acknowledged()
        && earlier.partition == later.partition
        && earlier.sent_at < later.sent_at;
    let is_after_failure = earlier.ended_at < later.sent_at || has_reconnected;
    is_plain && has_failed && is_after_failure && earlier.client == later.client
}

/// Examines the records of one content, of which the logs have `written`.
fn find_unwritten<'a>(sent: &[Sent<'a>], written: usize, tallies: &mut Tallies<'a>) {
    let Some(last) = sent.iter().map(|record| record.attempt).max_by_key(|attempt| attempt.sent_at) else {
        return;
    };

    // Without acknowledgements there are no retries, so equal records are separate ones.
    if sent.iter().all(|record| record.attempt.acks == 0 && record.attempt.partition == last.partition) {
        for record in sent.iter().skip(written) {
            tallies.of(Cause::NoAcks, last.partition, record.attempt).add(None);
        }
        return;
    }

    // An acknowledged record that is missing counts as lost.
    if written > 0 || sent.iter().any(|record| record.attempt.is_acknowledged()) {
        return;
    }
    let cause = match last.outcome {
        Outcome::Rejected { code } => Cause::Rejected { code },
        _ if last.acks == 0 => Cause::NoAcks,
        _ => Cause::Unanswered,
    };
    tallies.of(cause, last.partition, last).add(None);
}
