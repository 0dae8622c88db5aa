//! Checks that no retry has landed behind a later record of its client id. Pure.
//!
//! With duplicates, the first copies of two records must be in order, and so must their last copies. The log `A B A B`
//! therefore has duplicates but no reordering, whereas `A B A` leaves a stale value.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use norn_protocol::ErrorCode;

use super::causes::Cause;
use super::check::Check;
use super::findings::{Party, Violation, Violations};
use super::records::{Sent, records};

/// A record with the range of its visible copies in one partition.
struct Landed<'s, 'a> {
    sends: &'s [Sent<'a>],
    partition: i32,
    first_offset: i64,
    last_offset: i64,
}

impl<'s, 'a> Landed<'s, 'a> {
    fn new(sends: &'s [Sent<'a>]) -> Option<Self> {
        let (partition, offset) = sends.iter().find_map(Sent::visible_at)?;
        let mut landed = Landed { sends, partition, first_offset: offset, last_offset: offset };
        for (_, offset) in sends.iter().filter_map(Sent::visible_at).filter(|(other, _)| *other == partition)
        {
            landed.first_offset = offset.min(landed.first_offset);
            landed.last_offset = offset.max(landed.last_offset);
        }
        Some(landed)
    }

    fn first(&self) -> &'s Sent<'a> {
        &self.sends[0]
    }

    fn stream(&self) -> (&'a str, i32) {
        let attempt = self.first().attempt;
        (attempt.client.as_str(), self.partition)
    }

    /// The first failed send whose retry can change the order. A transaction that is repeated as a whole has none.
    fn failed_send(&self) -> Option<&'s Sent<'a>> {
        if self.keeps_sequence() {
            return None;
        }
        let (_, retried) = self.sends.split_last()?;
        retried.iter().find(|sent| sent.attempt.has_failed())
    }

    /// Whether all sends have one sequence number, by which the broker keeps the producer's order.
    fn keeps_sequence(&self) -> bool {
        let batch_id = self.first().attempt.batch_id;
        batch_id.is_some() && self.sends.iter().all(|sent| sent.attempt.batch_id == batch_id)
    }

    /// Whether the history proves that the application sent this record once, and before the other one.
    fn certainly_precedes(&self, later: &Landed<'_, '_>) -> bool {
        let first = self.first();
        let next = later.first();
        let last = &self.sends[self.sends.len() - 1];

        // After a final error, an equal record with a new timestamp may be a new decision of the application.
        let is_renewed = first.attempt.outcome.is_final_error() && first.fingerprint != last.fingerprint;
        let is_retry = first.is_unambiguous && last.shares_transaction_with(first) && !is_renewed;

        // The first send of the other record may have gone into a dead connection, unseen by any relay.
        let was_early = first.attempt.outcome.is_error(ErrorCode::OutOfOrderSequenceNumber);
        let is_older = first.fingerprint.timestamp <= next.fingerprint.timestamp && !was_early;

        let producer_of = |sent: &Sent<'_>| sent.attempt.batch_id.map(|batch| batch.producer_id);
        is_retry && is_older && next.is_unambiguous && producer_of(first) == producer_of(next)
    }
}

/// Among some records, the one with the lowest first copy and the one with the lowest last copy.
#[derive(Clone, Copy)]
struct Lowest<'l, 's, 'a> {
    by_first: &'l Landed<'s, 'a>,
    by_last: &'l Landed<'s, 'a>,
}

impl<'l, 's, 'a> Lowest<'l, 's, 'a> {
    fn with(known: Option<Self>, record: &'l Landed<'s, 'a>) -> Self {
        let mut lowest = known.unwrap_or(Lowest { by_first: record, by_last: record });
        if record.first_offset < lowest.by_first.first_offset {
            lowest.by_first = record;
        }
        if record.last_offset < lowest.by_last.last_offset {
            lowest.by_last = record;
        }
        lowest
    }

    /// A record that has overtaken the earlier one, and the offset of the earlier one's copy behind it.
    fn overtaking(self, earlier: &Landed<'_, '_>) -> Option<(&'l Landed<'s, 'a>, i64)> {
        if self.by_first.first_offset < earlier.first_offset {
            Some((self.by_first, earlier.first_offset))
        } else if self.by_last.last_offset < earlier.last_offset {
            Some((self.by_last, earlier.last_offset))
        } else {
            None
        }
    }
}

pub fn check(check: &Check<'_>, sends: &[Sent<'_>], violations: &mut Violations) {
    if check.recording.kafkajs_clients.is_empty() && !sends.iter().any(|sent| sent.attempt.has_failed()) {
        return;
    }
    let mut landed: Vec<Landed<'_, '_>> = records(sends).filter_map(Landed::new).collect();
    landed.sort_by_key(|record| (record.stream(), record.first().attempt.sent_at, record.first().index));
    for stream in landed.chunk_by(|a, b| a.stream() == b.stream()) {
        let overtaken = find_overtaken(check, stream, violations);
        doubt_concurrent_sends(check, stream, &overtaken, violations);
    }
}

/// Checks the records of one client id in one partition, which are in the order of their first sends.
/// Returns the first offsets of the records that it has reported.
fn find_overtaken(
    check: &Check<'_>,
    stream: &[Landed<'_, '_>],
    violations: &mut Violations,
) -> BTreeSet<i64> {
    let mut overtaken = BTreeSet::new();
    let mut later: Option<Lowest<'_, '_, '_>> = None;
    let mut later_by_key: BTreeMap<NonZeroU64, Lowest<'_, '_, '_>> = BTreeMap::new();
    for record in stream.iter().rev() {
        let key = record.first().fingerprint.key;
        let later_of_key = key.and_then(|key| later_by_key.get(&key).copied());

        if let Some(failed) = record.failed_send() {
            // Several producers may share a client id, and owe each other no order. So only a common key proves one.
            let of_key = later_of_key.and_then(|lowest| lowest.overtaking(record));
            if let Some((_, offset)) = of_key.or_else(|| later?.overtaking(record)) {
                let violation = Violation {
                    cause: Cause::Overtaken(failed.attempt.outcome),
                    is_proven: of_key.is_some_and(|(overtaking, _)| record.certainly_precedes(overtaking)),
                    evidence: check.incidents.behind_failure(failed.attempt),
                    partition: record.partition,
                    party: Party::client(&failed.attempt.client),
                };
                violations.add(violation, Some(offset));
                overtaken.insert(record.first_offset);
            }
        }

        later = Some(Lowest::with(later, record));
        if let Some(key) = key {
            later_by_key.insert(key, Lowest::with(later_of_key, record));
        }
    }
    overtaken
}

/// Finds the records of KafkaJS that may have been overtaken before their first request.
///
/// KafkaJS has no queue per partition. Each send waits for its own connections, and retries after its own random pause. It gets
/// its timestamps and sequences only with each request. So the history of concurrent sends equals that of awaited ones.
fn doubt_concurrent_sends(
    check: &Check<'_>,
    stream: &[Landed<'_, '_>],
    overtaken: &BTreeSet<i64>,
    violations: &mut Violations,
) {
    let (client, partition) = stream[0].stream();
    if !check.recording.kafkajs_clients.contains(client) {
        return;
    }
    let Some((disrupted_at, evidence)) = check.incidents.first_disruption(client, check.window) else {
        return;
    };

    let mut first_by_key: BTreeMap<NonZeroU64, &Sent<'_>> = BTreeMap::new();
    for record in stream {
        let sent = record.first();
        let Some(key) = sent.fingerprint.key else { continue };
        let first = first_by_key.entry(key).or_insert(sent);
        if !first.shares_transaction_with(sent) {
            *first = sent;
        }

        let sent_at = sent.attempt.sent_at;
        let may_be_overtaken = first.attempt.sent_at < sent_at && disrupted_at <= sent_at;
        if may_be_overtaken && !overtaken.contains(&record.first_offset) {
            let violation = Violation {
                cause: Cause::ConcurrentSends,
                is_proven: false,
                evidence: Some(evidence),
                partition,
                party: Party::client(client),
            };
            violations.add(violation, Some(record.first_offset));
        }
    }
}
