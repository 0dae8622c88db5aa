//! Holds the offsets of groups back until the results of their work are copied, so that a failover skips
//! nothing.
//!
//! An application reads input, writes its results, and then commits the input offset. The mirror copies
//! offsets and records independently. If the offset arrived first and the source then failed, the application
//! would resume after input whose results are lost.
//!
//! The mirror does not know which topics hold a group's results. But any high watermark that is read after an
//! offset lies beyond that offset's results. So each round reads the offsets first, and then the high
//! watermarks of all mirrored partitions. Invariant: offsets are released only when every copy has reached
//! high watermarks that were read after them.
//!
//! Last stable offsets would not do in place of high watermarks, because a transaction's marker may reach the
//! group before it reaches the results.
//!
//! A busy source is always ahead of its copies, so the newest reading might never be released. One reading
//! therefore waits until the copies reach it, and later readings do not displace it. As a consequence, one
//! lagging partition holds back the offsets of all groups of the mirror.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

use norn_protocol::types::{Offset, TopicId};

/// The high watermarks of partitions, where they are known, by the names of their topics. A topic whose partitions are unknown has
/// an empty list.
pub type Ends = BTreeMap<String, Vec<Option<Offset>>>;

/// A lagging partition that delays the copying of group offsets.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lag {
    topic: String,
    partition: usize,
    needed: Option<Offset>,
    copied: Option<Offset>,
}

impl fmt::Display for Lag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{} ", self.topic, self.partition)?;
        match (self.needed, self.copied) {
            (None, _) => write!(f, "(its end at the source is unknown)"),
            (Some(_), None) => write!(f, "(it has no leader here)"),
            (Some(needed), Some(copied)) => write!(f, "(at offset {copied} of {needed})"),
        }
    }
}

/// The reason why the newest group offsets cannot be stored yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Delay {
    /// The offsets that were read after this time are all held back.
    pub since: Instant,
    /// Whether the offsets of an earlier round still wait. A wait of one round is normal for a busy source.
    pub is_stalled: bool,
    /// The partitions for which the oldest offsets wait. There is at least one.
    pub lags: Vec<Lag>,
}

/// The group offsets of one round, and the end offsets that the mirrored partitions must reach before they are stored.
#[derive(Clone, Debug)]
struct Waiting<T> {
    offsets: BTreeMap<TopicId, T>,
    needed: Ends,
    read_at: Instant,
}

/// Decides which offsets a supervisor stores. `T` has the offsets of all groups in one topic.
#[derive(Clone, Debug, Default)]
pub struct Holdback<T> {
    released: BTreeMap<TopicId, T>,
    released_read_at: Option<Instant>,
    /// The offsets that are held back. Newer offsets do not replace them, since a busy source is always ahead of its mirror.
    waiting: Option<Waiting<T>>,
}

impl<T: Clone> Holdback<T> {
    /// The offsets to store. Each round stores them again, so that they do not expire while later ones wait.
    pub fn released(&self) -> &BTreeMap<TopicId, T> {
        &self.released
    }

    /// Returns the group offsets that are held back until the records written before them are copied.
    pub fn waiting(&self) -> impl Iterator<Item = (&TopicId, &T)> {
        self.waiting.iter().flat_map(|waiting| &waiting.offsets)
    }

    /// Processes the readings of a polling round. `source` has the topics that are being copied or about to be. They must be
    /// listed, and their ends read, after `offsets`. `copied` has the ends in this cluster.
    pub fn observe(
        &mut self,
        offsets: BTreeMap<TopicId, T>,
        source: &Ends,
        copied: &Ends,
        now: Instant,
    ) -> Option<Delay> {
        let newest = Waiting { offsets, needed: source.clone(), read_at: now };
        if newest.lags(copied).is_empty() {
            self.release(newest);
            return None;
        }

        if let Some(waiting) = &mut self.waiting {
            waiting.refine(source);
        }
        if let Some(reached) = self.waiting.take_if(|waiting| waiting.lags(copied).is_empty()) {
            self.release(reached);
        }

        let is_stalled = self.waiting.is_some();
        let waiting = self.waiting.get_or_insert(newest);
        let lags = waiting.lags(copied);
        assert!(!lags.is_empty(), "group offsets may be held back only for a partition that lags");
        Some(Delay { since: self.released_read_at.unwrap_or(waiting.read_at), is_stalled, lags })
    }

    /// Drops the offsets that are held back. The next end offsets may come from older metadata, and must not lower their
    /// thresholds.
    pub fn discard_waiting(&mut self) {
        self.waiting = None;
    }

    /// Releases the final offsets of a topic that is ready for its planned promotion, regardless of other topics. The promotion
    /// may take effect several rounds later, so older offsets are dropped.
    pub fn release_last(&mut self, topic: TopicId, offsets: T) {
        if let Some(waiting) = &mut self.waiting {
            waiting.offsets.insert(topic, offsets.clone());
        }
        self.released.insert(topic, offsets);
    }

    fn release(&mut self, reached: Waiting<T>) {
        assert!(
            self.released_read_at <= Some(reached.read_at),
            "group offsets must be released in the order in which they were read"
        );
        self.released = reached.offsets;
        self.released_read_at = Some(reached.read_at);
        self.waiting = None;
    }
}

impl<T> Waiting<T> {
    /// Replaces each required end offset that is unknown, or that the source has truncated, with a newer reading. Any later end
    /// offset is as safe as the first.
    fn refine(&mut self, source: &Ends) {
        self.needed.retain(|topic, needed| {
            let Some(later) = source.get(topic) else { return false };
            if needed.is_empty() {
                needed.clone_from(later);
            }
            for (needed, later) in needed.iter_mut().zip(later) {
                *needed = [*needed, *later].into_iter().flatten().min();
            }
            true
        });
    }

    fn lags(&self, copied: &Ends) -> Vec<Lag> {
        let mut lags = vec![];
        for (topic, ends) in &self.needed {
            let here = copied.get(topic).map_or(&[][..], Vec::as_slice);
            for partition in 0..ends.len().max(1) {
                let needed = ends.get(partition).copied().flatten();
                let copied = here.get(partition).copied().flatten();
                if needed.is_none_or(|needed| copied.unwrap_or(Offset::ZERO) < needed) {
                    lags.push(Lag { topic: topic.clone(), partition, needed, copied });
                }
            }
        }
        lags
    }
}
