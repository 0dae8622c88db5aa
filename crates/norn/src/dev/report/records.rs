//! Reconstructs the application's records from the attempts to write them and from their copies in the logs. Pure.
//!
//! A retry may come in another batch, to another partition, and with another timestamp. So records are matched by their
//! content: key, value and headers. A send is a retry if the same client id has an earlier send of that content that
//! failed. Otherwise it begins a new record. If the application also repeats the content on purpose, this matching is a
//! guess, and its results are doubts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use norn_protocol::ErrorCode;

use super::check::Check;
use super::log::{Fingerprint, Logs, Stored, Visibility};
use super::moment::Moment;
use super::traffic::{Attempt, Outcome};
use super::transactions::{Decision, Ending};

/// One record of one attempt.
#[derive(Clone, Copy)]
pub struct Sent<'a> {
    pub attempt: &'a Attempt,
    /// The end of the attempt's transaction.
    pub ending: Option<&'a Ending>,
    pub fingerprint: &'a Fingerprint,
    /// The record's position in its batch.
    pub index: u32,
    /// The record in the log that this send has written, or as which it was acknowledged.
    pub copy: Option<&'a Stored>,
    /// Whether the logs have a copy of this content that no recorded send explains.
    pub has_stray_copy: bool,
    /// Whether the history leaves no doubt about which sends are retries of this record.
    pub is_unambiguous: bool,
    /// Numbers the records of one content. A retry has the number of its predecessor.
    record: u32,
}

impl<'a> Sent<'a> {
    /// The partition and the offset of the copy, if a `read_committed` consumer gets it.
    pub fn visible_at(&self) -> Option<(i32, i64)> {
        let copy = self.copy?;
        let is_visible = match copy.visibility {
            Visibility::Visible => true,
            // The coordinator responds to a commit before it writes the markers.
            Visibility::Undecided => self.ending.is_some_and(|ending| ending.decision == Decision::Committed),
            Visibility::Hidden => false,
        };
        is_visible.then_some((self.attempt.partition, copy.offset))
    }

    /// Whether both sends are in one transaction, or both outside transactions.
    pub fn shares_transaction_with(&self, other: &Sent<'_>) -> bool {
        let transaction = |sent: &Sent<'_>| {
            let producer = sent.attempt.batch_id.map(|batch| (batch.producer_id, batch.epoch));
            let ended_at = sent.ending.map(|ending| ending.period.since);
            sent.attempt.is_transactional.then_some((producer, ended_at))
        };
        transaction(self) == transaction(other)
    }

    /// Whether the application has a reason to send the record again.
    fn has_failed(&self) -> bool {
        let is_uncommitted =
            self.attempt.is_transactional && !self.ending.is_some_and(Ending::is_confirmed_commit);
        self.attempt.has_failed() || is_uncommitted
    }

    /// Whether this send can be a retry of one that has failed.
    fn can_repeat(&self, failed: &Sent<'_>) -> bool {
        let earlier = failed.attempt;
        let later = self.attempt;
        if earlier.sent_at >= later.sent_at {
            return false;
        }
        if earlier.is_transactional && !self.shares_transaction_with(failed) {
            return true;
        }

        // A client may time out before the relay notices. Responses keep their order, so an answered request after an
        // unanswered one has come through a new connection.
        let is_same_partition = earlier.partition == later.partition;
        let has_reconnected = earlier.outcome == Outcome::Unanswered && later.outcome != Outcome::Unanswered;
        let is_same_batch = earlier.batch_id.is_some() && earlier.batch_id == later.batch_id;
        let is_after_failure =
            earlier.ended_at < later.sent_at || (is_same_partition && (has_reconnected || is_same_batch));
        earlier.has_failed() && is_after_failure
    }

    /// Whether the node may have appended the record, although no response has its offset.
    fn may_be_written(&self) -> bool {
        let outcome = self.attempt.outcome;
        let is_refused = outcome.is_error(ErrorCode::NotEnoughReplicas)
            || (outcome.is_final_error() && !outcome.is_error(ErrorCode::UnknownServerError));
        self.attempt.base_offset.is_none() && !is_refused
    }
}

/// The sends of each content.
pub fn contents<'s, 'a>(sends: &'s [Sent<'a>]) -> impl Iterator<Item = &'s [Sent<'a>]> {
    sends.chunk_by(|a, b| a.fingerprint.content == b.fingerprint.content)
}

/// The sends of each record: the first one, and then its retries.
pub fn records<'s, 'a>(sends: &'s [Sent<'a>]) -> impl Iterator<Item = &'s [Sent<'a>]> {
    sends.chunk_by(|a, b| a.fingerprint.content == b.fingerprint.content && a.record == b.record)
}

/// The sends of a record that have written its visible copies. A broker answers an idempotent retry with the old offset.
pub fn visible_copies<'s, 'a>(record: &'s [Sent<'a>]) -> Vec<&'s Sent<'a>> {
    let mut copies: Vec<&Sent<'a>> = record.iter().filter(|sent| sent.visible_at().is_some()).collect();
    copies.dedup_by_key(|sent| sent.visible_at());
    copies
}

/// The sends in the check's window, sorted by content, then by record, then by time.
pub fn reconstruct<'a>(check: &Check<'a>, attempts: &[&'a Attempt]) -> Vec<Sent<'a>> {
    let logs = &check.reading.logs;
    let mut sends = Vec::new();
    for &attempt in attempts {
        let ending = check.recording.transactions.ending_of(attempt, check.window.until);
        for (index, fingerprint) in (0..).zip(&attempt.records) {
            let offset = attempt.base_offset.map(|base| base.saturating_add(i64::from(index)));
            let stored = offset.and_then(|offset| logs.get(&attempt.partition)?.at(offset));
            let copy = stored.filter(|stored| stored.fingerprint.content == fingerprint.content);
            let sent = Sent {
                attempt,
                ending,
                fingerprint,
                index,
                copy,
                has_stray_copy: false,
                is_unambiguous: true,
                record: 0,
            };
            sends.push(sent);
        }
    }
    sends.sort_by_key(|sent| sent.fingerprint.content);

    // Sends before the window still claim their copies, but are no repetitions of later ones.
    assign_remaining_copies(&mut sends, logs);
    sends.retain(|sent| sent.attempt.sent_at >= check.window.since);
    for content in sends.chunk_by_mut(|a, b| a.fingerprint.content == b.fingerprint.content) {
        if content.len() > 1 {
            link_retries(content);
            mark_ambiguous(content);
        }
    }
    sends
}

/// Gives each send without a known offset the next unclaimed copy with its partition and its fingerprint.
fn assign_remaining_copies<'a>(sends: &mut [Sent<'a>], logs: &'a Logs) {
    let unplaced = sends.iter().filter(|sent| sent.copy.is_none());
    let sought: BTreeSet<u64> = unplaced.map(|sent| sent.fingerprint.content).collect();
    let relevant = sends.iter().filter(|sent| sought.contains(&sent.fingerprint.content));
    let claimed: BTreeSet<(i32, i64)> =
        relevant.filter_map(|sent| Some((sent.attempt.partition, sent.copy?.offset))).collect();

    let mut unclaimed: BTreeMap<(Fingerprint, i32), VecDeque<&Stored>> = BTreeMap::new();
    for (partition, log) in logs {
        for stored in log.records.iter().filter(|stored| sought.contains(&stored.fingerprint.content)) {
            if !claimed.contains(&(*partition, stored.offset)) {
                unclaimed.entry((stored.fingerprint, *partition)).or_default().push_back(stored);
            }
        }
    }
    for sent in sends.iter_mut().filter(|sent| sent.may_be_written()) {
        sent.copy =
            unclaimed.get_mut(&(*sent.fingerprint, sent.attempt.partition)).and_then(VecDeque::pop_front);
    }

    let stray: BTreeSet<u64> =
        unclaimed.values().flatten().map(|stored| stored.fingerprint.content).collect();
    for sent in sends {
        sent.has_stray_copy = stray.contains(&sent.fingerprint.content);
    }
}

/// The failed sends of one content that have no retry yet, by client id, timestamp and partition.
type Failed<'a> = BTreeMap<(&'a str, i64, i32), VecDeque<Sent<'a>>>;

/// Numbers the records of one content, and sorts its sends by them.
fn link_retries<'a>(content: &mut [Sent<'a>]) {
    let mut failed = Failed::<'a>::new();
    for (position, sent) in (0..).zip(content.iter_mut()) {
        sent.record = take_predecessor(&mut failed, sent).map_or(position, |earlier| earlier.record);
        if sent.has_failed() {
            let attempt = sent.attempt;
            let key = (attempt.client.as_str(), sent.fingerprint.timestamp, attempt.partition);
            failed.entry(key).or_default().push_back(*sent);
        }
    }
    content.sort_by_key(|sent| sent.record);
}

/// Prefers a failed send with the same timestamp and partition, since a producer may send one content to each partition.
/// Some clients choose a new timestamp or partition for each retry.
fn take_predecessor<'a>(failed: &mut Failed<'a>, sent: &Sent<'a>) -> Option<Sent<'a>> {
    let attempt = sent.attempt;
    let client = attempt.client.as_str();
    let timestamp = sent.fingerprint.timestamp;
    let preferences = [
        (client, timestamp, attempt.partition)..=(client, timestamp, attempt.partition),
        (client, timestamp, i32::MIN)..=(client, timestamp, i32::MAX),
        (client, i64::MIN, i32::MIN)..=(client, i64::MAX, i32::MAX),
    ];
    let key = preferences.into_iter().find_map(|keys| failed.range(keys).next().map(|(key, _)| *key))?;

    let queue = failed.get_mut(&key)?;
    let predecessor = queue.pop_front_if(|oldest| sent.can_repeat(oldest))?;
    if queue.is_empty() {
        failed.remove(&key);
    }
    Some(predecessor)
}

/// If a content has several records, only a timestamp can identify a record's retries. The record must keep its
/// timestamp, and no other batch may have begun a record with the same one.
fn mark_ambiguous(content: &mut [Sent<'_>]) {
    if records(content).nth(1).is_none() {
        return;
    }
    let mut first_attempts: BTreeMap<i64, BTreeSet<Moment>> = BTreeMap::new();
    for record in records(content) {
        first_attempts.entry(record[0].fingerprint.timestamp).or_default().insert(record[0].attempt.sent_at);
    }
    for record in content.chunk_by_mut(|a, b| a.record == b.record) {
        let timestamp = record[0].fingerprint.timestamp;
        let keeps_timestamp = record.iter().all(|sent| sent.fingerprint.timestamp == timestamp);
        for sent in record {
            sent.is_unambiguous = keeps_timestamp && first_attempts[&timestamp].len() == 1;
        }
    }
}
