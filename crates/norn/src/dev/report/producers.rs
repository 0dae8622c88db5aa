//! Checks that no record of a topic is lost, duplicated or unwritten, and that transactions are atomic. Pure.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::causes::Cause;
use super::check::Check;
use super::findings::{Party, Violation, Violations};
use super::log::{self, Log};
use super::moment::{Moment, Window};
use super::ranges::Ranges;
use super::records::{Sent, contents, records, visible_copies};
use super::traffic::{Attempt, BatchId};
use super::transactions::Decision;

/// With fewer partitions, a repeated record without a key often reaches all of them by chance.
const BROADCAST_PARTITIONS_MIN: usize = 3;

/// The ends of the failed attempts, by client id.
type Failures<'a> = BTreeSet<(&'a str, Moment)>;
/// The attempts of idempotent producers, by partition and sequence number.
type Sequences<'a> = BTreeMap<(i32, BatchId), Vec<&'a Attempt>>;

pub fn check(check: &Check<'_>, attempts: &[&Attempt], sends: &[Sent<'_>], violations: &mut Violations) {
    assert!(attempts.is_sorted_by_key(|attempt| attempt.sent_at), "attempts are in the order of sending");
    find_lost(check, attempts, violations);

    let failed = attempts.iter().filter(|attempt| attempt.has_failed());
    let failures: Failures<'_> = failed.map(|attempt| (attempt.client.as_str(), attempt.ended_at)).collect();
    let is_whole = log::is_whole(&check.reading.logs);
    for content in contents(sends) {
        if content.len() > 1 {
            find_duplicates(check, content, violations);
            find_repetitions(check, content, &failures, violations);
        }

        // The absence of a record proves nothing if the logs are not whole.
        if is_whole {
            find_unwritten(check, content, violations);
        }
        if is_whole && !check.recording.has_gaps {
            find_partial_transactions(check, content, violations);
        }
    }
}

fn find_lost(check: &Check<'_>, attempts: &[&Attempt], violations: &mut Violations) {
    // Only a run with a loss needs this index.
    let sequences = LazyCell::new(|| by_sequence(attempts));
    let mut acknowledged_later: BTreeMap<i32, Ranges> = BTreeMap::new();
    for attempt in attempts.iter().rev().take_while(|attempt| attempt.sent_at >= check.window.since) {
        let Some(base_offset) = attempt.base_offset else { continue };
        let Some(log) = check.reading.logs.get(&attempt.partition) else { continue };
        let ending = check.recording.transactions.ending_of(attempt, check.window.until);
        let is_aborted = ending.is_some_and(|ending| ending.decision == Decision::Aborted);
        if !attempt.is_acknowledged() || is_aborted {
            continue;
        }

        let offsets = base_offset..base_offset.saturating_add(attempt.records.len() as i64);
        let later = acknowledged_later.entry(attempt.partition).or_default();
        for (offset, record) in offsets.zip(&attempt.records) {
            let mut is_lost = log.contradicts(offset, *record);

            // If two equal records were acknowledged with one offset, one is lost. Only the retry of an idempotent
            // producer rightly gets the same offset again.
            if !is_lost && attempt.batch_id.is_none() {
                is_lost = !later.insert(offset..offset + 1).is_empty();
            }
            if is_lost {
                let original = original_at(offset, attempt, &sequences, log);
                violations.add(loss(check, attempt, original), Some(offset));
            }
        }
    }
}

fn by_sequence<'a>(attempts: &[&'a Attempt]) -> Sequences<'a> {
    let mut sequences = Sequences::new();
    for &attempt in attempts {
        if let Some(batch_id) = attempt.batch_id {
            sequences.entry((attempt.partition, batch_id)).or_default().push(attempt);
        }
    }
    sequences
}

/// The attempt with the same sequence number whose record is at the offset of a lost one.
fn original_at<'a>(offset: i64, lost: &Attempt, sequences: &Sequences<'a>, log: &Log) -> Option<&'a Attempt> {
    let stored = log.at(offset)?.fingerprint;
    let index = usize::try_from(offset - lost.base_offset?).ok()?;
    let has_written = |other: &&Attempt| {
        let record = other.records.get(index);
        other.sent_at < lost.ended_at && record.is_some_and(|record| record.content == stored.content)
    };
    sequences.get(&(lost.partition, lost.batch_id?))?.iter().copied().find(has_written)
}

/// `original` is the batch for whose retry the broker took this attempt.
fn loss(check: &Check<'_>, attempt: &Attempt, original: Option<&Attempt>) -> Violation {
    if let Some(original) = original {
        return Violation {
            cause: Cause::ReusedSequence,
            is_proven: true,
            evidence: check.incidents.behind_failure(original),
            partition: attempt.partition,
            party: Party::client(&attempt.client),
        };
    }

    // A topic without a second replica keeps its leader, so no failover explains its losses.
    let evidence = if check.topic.is_unreplicated { None } else { check.incidents.behind_loss(attempt) };
    let cause = match evidence {
        None => Cause::UnexplainedLoss,
        Some(_) if attempt.acks == 1 => Cause::LeaderOnly,
        Some(_) => Cause::TooFewReplicas,
    };
    Violation {
        cause,
        is_proven: !check.reading.is_unstable && (evidence.is_some() || !attempt.follows_deletion),
        evidence,
        partition: attempt.partition,
        party: Party::client(&attempt.client),
    }
}

/// Finds the retries that have written a record again.
fn find_duplicates(check: &Check<'_>, content: &[Sent<'_>], violations: &mut Violations) {
    for record in records(content) {
        for &[failed, retry] in visible_copies(record).array_windows() {
            let attempt = failed.attempt;
            let mut evidence = check.incidents.behind_failure(attempt);
            let mut is_proven = retry.is_unambiguous;
            let cause = if attempt.is_transactional && !retry.shares_transaction_with(failed) {
                evidence = failed
                    .ending
                    .and_then(|end| check.incidents.behind_unconfirmed_commit(end, &attempt.client));
                is_proven &= !check.recording.has_gaps;

                // A restarted application may have found its commit, and have gone on to an equal record. No request
                // says from which input a record stems.
                let between = Window { since: attempt.sent_at, until: retry.attempt.sent_at };
                is_proven &= check.incidents.crash_in(between).is_none();
                Cause::RepeatedTransaction
            } else if attempt.batch_id.is_some() {
                Cause::RetryWithNewSequence(attempt.outcome)
            } else {
                Cause::RetryWithoutIdempotence(attempt.outcome)
            };

            let party = Party::client(&attempt.client);
            let violation =
                Violation { cause, is_proven, evidence, partition: retry.attempt.partition, party };
            violations.add(violation, retry.copy.map(|copy| copy.offset));
        }
    }
}

/// Finds a content that was written again after a success, if a failure or a second fetch explains each repetition.
///
/// A client may repeat a whole request of which one partition has failed, and a consumer may process its input again.
/// The history cannot tell either from a repetition on purpose.
fn find_repetitions(
    check: &Check<'_>,
    content: &[Sent<'_>],
    failures: &Failures<'_>,
    violations: &mut Violations,
) {
    let mut firsts: Vec<&Sent<'_>> = records(content)
        .filter_map(|record| record.iter().find(|sent| sent.visible_at().is_some()))
        .collect();
    firsts.sort_by_key(|sent| sent.attempt.sent_at);
    firsts.dedup_by_key(|sent| sent.visible_at());

    let is_broadcast = is_broadcast(check, &firsts);
    let mut causes = Vec::new();
    let mut reprocessed = 0;
    for [one, next] in firsts.array_windows() {
        let client = next.attempt.client.as_str();
        let between = Window { since: one.attempt.sent_at, until: next.attempt.sent_at };
        let is_later = between.since < between.until;
        let has_failure = failures.range((client, between.since)..=(client, between.until)).next().is_some();

        // The first result may have waited in the producer's buffer, so the second fetch can precede both sends.
        let refetches = check.recording.refetch_count(Window { since: check.window.since, ..between });
        if !has_failure && !is_broadcast && reprocessed < refetches {
            reprocessed += 1;
            causes.push(Cause::Reprocessed);
        } else if is_later && (has_failure || check.incidents.any_in(between)) {
            causes.push(Cause::RepeatedAfterFailure);
        } else {
            return;
        }
    }

    for (repeated, cause) in firsts.iter().skip(1).zip(causes) {
        let violation = Violation {
            cause,
            is_proven: false,
            evidence: None,
            partition: repeated.attempt.partition,
            party: Party::client(&repeated.attempt.client),
        };
        violations.add(violation, repeated.copy.map(|copy| copy.offset));
    }
}

/// Whether each partition has exactly one copy, as of a test's end marker.
fn is_broadcast(check: &Check<'_>, copies: &[&Sent<'_>]) -> bool {
    let partitions: BTreeSet<i32> = copies.iter().map(|sent| sent.attempt.partition).collect();
    let count = check.reading.logs.len();
    count >= BROADCAST_PARTITIONS_MIN && copies.len() == count && partitions.len() == count
}

/// Finds the records outside transactions that were neither acknowledged nor written.
fn find_unwritten(check: &Check<'_>, content: &[Sent<'_>], violations: &mut Violations) {
    let has_equal_copy = content.iter().any(|sent| sent.copy.is_some());
    for record in records(content) {
        // An acknowledged record that is missing counts as lost.
        let is_accounted_for = |sent: &Sent<'_>| {
            sent.copy.is_some() || sent.attempt.is_acknowledged() || sent.attempt.is_transactional
        };
        if record.iter().any(is_accounted_for) {
            continue;
        }

        // An equal record may be a retry that was not recognised. Without acknowledgements there are no retries.
        let last = &record[record.len() - 1];
        let attempt = last.attempt;
        let may_be_written = last.has_stray_copy || (has_equal_copy && attempt.acks != 0);
        let is_absent = attempt.outcome.is_final_error() || !check.reading.is_unstable;
        let violation = Violation {
            cause: if attempt.acks == 0 { Cause::NoAcks } else { Cause::GaveUp(attempt.outcome) },
            is_proven: is_absent && !may_be_written,
            evidence: check.incidents.behind_failure(attempt),
            partition: attempt.partition,
            party: Party::client(&attempt.client),
        };
        violations.add(violation, None);
    }
}

/// Finds the committed transactions that have sent this content, and have no copy of it.
fn find_partial_transactions(check: &Check<'_>, content: &[Sent<'_>], violations: &mut Violations) {
    let mut by_transaction: BTreeMap<Moment, Vec<&Sent<'_>>> = BTreeMap::new();
    for sent in content {
        if let Some(ending) = sent.ending.filter(|ending| ending.decision != Decision::Aborted) {
            by_transaction.entry(ending.period.since).or_default().push(sent);
        }
    }

    for sends in by_transaction.values() {
        let Some(last) = sends.iter().max_by_key(|sent| sent.attempt.sent_at) else { continue };
        let Some(ending) = last.ending else { continue };
        let is_committed = ending.decision == Decision::Committed;
        let is_present = |sent: &&Sent<'_>| match sent.copy {
            Some(_) => !is_committed || sent.visible_at().is_some(),
            // An acknowledged record that is missing counts as lost.
            None => sent.attempt.is_acknowledged(),
        };
        if sends.iter().any(is_present) {
            continue;
        }

        let attempt = last.attempt;
        let is_absent = attempt.outcome.is_final_error() || !check.reading.is_unstable;
        let violation = Violation {
            cause: Cause::CommittedWithout(attempt.outcome),
            is_proven: is_committed && is_absent && !last.has_stray_copy,
            evidence: check.incidents.behind_failure(attempt),
            partition: attempt.partition,
            party: Party {
                transactional_id: Some(ending.transactional_id.clone()),
                ..Party::client(&attempt.client)
            },
        };
        violations.add(violation, None);
    }
}
