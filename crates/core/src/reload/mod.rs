//! Compares an in-memory state with the state that is loaded from its log.
//!
//! A state that differs from its records serves clients correctly until the next failover, which few simulator runs have at the
//! right moment. So the simulator loads a copy at any time. Each comparison destructures its state: a new field is either
//! compared, or named as volatile.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::ops::Range;
use std::time::Instant;

use norn_protocol::batch::{BatchHeader, EndMarker, Record};

/// The number of characters of a value that an error shows before the first difference, and in total.
const SHOWN_BEFORE: usize = 80;
const SHOWN_MAX: usize = 240;

/// A record of a coordinator's log, with the header of its batch.
pub type Logged = (BatchHeader, Record);

/// A coordinator whose durable state follows from its records.
pub trait Reload {
    /// Loads another coordinator from `log`, and describes the first difference. No change may be pending.
    fn compare_with_log(&self, log: &[Logged], now: Instant) -> Result<(), String>;
}

/// The log as a cleaner may leave it, if it has rewritten only this range of records. It stops at the first open transaction.
pub fn compacted(log: &[Logged], range: Range<usize>) -> Vec<Logged> {
    let mut next_markers = BTreeMap::new();
    let mut is_committed = vec![None; log.len()];
    for (at, (header, record)) in log.iter().enumerate().rev() {
        if let Some(marker) = EndMarker::of_record(header, record) {
            next_markers.insert(marker.producer_id, marker.is_commit);
        }
        is_committed[at] = if header.is_transactional() {
            next_markers.get(&header.producer_id).copied()
        } else {
            Some(true)
        };
    }

    let stable = is_committed.iter().position(Option::is_none).unwrap_or(log.len());
    let counts = |at: &usize| is_committed[*at] == Some(true) && !log[*at].0.is_control();
    let last: BTreeMap<_, _> = (range.start..stable).filter(counts).map(|at| (&log[at].1.key, at)).collect();

    let mut cleaned = Vec::new();
    for (at, (header, record)) in log.iter().enumerate() {
        let mut header = *header;
        if range.contains(&at) && at < stable {
            // A tombstone or a marker goes only if no older record can remain.
            let is_last = last.get(&record.key) == Some(&at);
            let stays = if header.is_control() {
                range.start > 0
            } else {
                is_last && (record.value.is_some() || range.start > 0)
            };
            if !stays {
                continue;
            }
            if !header.is_control() {
                header.attributes = 0;
            }
        }
        cleaned.push((header, record.clone()));
    }
    cleaned
}

/// Passes each record to a loader.
pub(crate) fn replay<E: Display>(
    log: &[Logged],
    mut apply: impl FnMut(&BatchHeader, &Record) -> Result<(), E>,
) -> Result<(), String> {
    for (header, record) in log {
        apply(header, record).map_err(|cause| format!("a record does not load: {cause}"))?;
    }
    Ok(())
}

/// Fails if the two values differ. The values have lines of their own in the error, since only its first line tells
/// kinds of failures apart.
pub(crate) fn same<T: PartialEq + Debug>(
    what: &str,
    key: impl Debug,
    live: T,
    loaded: T,
) -> Result<(), String> {
    if live == loaded {
        return Ok(());
    }
    let [live, loaded] = [live, loaded].map(|value| format!("{value:?}"));
    let common = live.chars().zip(loaded.chars()).take_while(|(one, other)| one == other).count();
    let [live, loaded] = [live, loaded].map(|text| {
        text.chars().skip(common.saturating_sub(SHOWN_BEFORE)).take(SHOWN_MAX).collect::<String>()
    });
    Err(format!("memory and log differ in {what}\n  of {key:?}\n  in memory: {live}\n  in the log: {loaded}"))
}

/// As [`same`], for each key of either map.
pub(crate) fn same_entries<K: Ord + Debug, V: PartialEq + Debug>(
    what: &str,
    live: &BTreeMap<K, V>,
    loaded: &BTreeMap<K, V>,
) -> Result<(), String> {
    if live == loaded {
        return Ok(());
    }
    for key in live.keys().chain(loaded.keys()) {
        same(what, key, live.get(key), loaded.get(key))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests;
