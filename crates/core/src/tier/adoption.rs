//! Decides how much a leader with old metadata adopts of a manifest that a clone of its cluster has written.
//!
//! Clones use the same leader epochs, so only the bytes of a batch show whether both have the same records up to there.

use std::{collections::BTreeMap, ops::Range};

use norn_protocol::types::{LeaderEpoch, Offset};

use super::{DropCause, Manifest, ObjectEntry, Retention, Span};
use crate::metadata::Tier;

/// How the log's batch at one offset relates to that of a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    Same,
    Different,
    /// One of the two batches cannot be read. The log has this epoch at the offset, and no record of its segment is newer than
    /// `newest_ms`.
    Unknown {
        epoch: Option<LeaderEpoch>,
        newest_ms: i64,
    },
}

/// A leader's decision about the newest manifest, if the leader may have acknowledged other records.
#[derive(Debug)]
pub struct Adoption<'a> {
    tier: Tier,
    newest: &'a Manifest,
    /// The offsets on the leader's disk.
    log: Range<Offset>,
    retention: Retention,
    now_ms: i64,
}

impl<'a> Adoption<'a> {
    pub fn new(tier: &Tier, newest: &'a Manifest, log: Range<Offset>) -> Adoption<'a> {
        assert!(Some(newest.id) >= tier.manifest, "no older manifest is adopted");
        Adoption { tier: *tier, newest, log, retention: Retention::default(), now_ms: 0 }
    }

    /// Allows records that cannot be compared to be dropped, if the topic's total retention would delete them. All others are
    /// kept.
    pub fn with_retention(self, retention: Retention, now_ms: i64) -> Adoption<'a> {
        Adoption { retention, now_ms, ..self }
    }

    /// The offsets whose batches must be compared.
    pub fn questions(&self) -> Vec<Offset> {
        self.last_tiered().into_iter().chain(self.last_untiered()).collect()
    }

    /// Returns the tiered state to commit. `responses` has the comparison for each of the [`Self::questions`].
    pub fn decide(&self, responses: &BTreeMap<Offset, Comparison>) -> Tier {
        // The log has deleted these records and later ones, as it may while tiering is off. They would return with a gap after them.
        if !self.tier.has_records() && self.newest.end < self.log.start {
            return self.newest.tier_up_to(self.tier.end);
        }
        if self.last_tiered().is_some_and(|offset| responses[&offset] == Comparison::Different) {
            // The point of divergence is unknown, so all local records are uploaded again.
            return self.newest.tier_up_to(self.log.start.max(self.tier.start));
        }
        let is_shared = self.last_untiered().is_none_or(|offset| match responses[&offset] {
            Comparison::Same => true,
            Comparison::Different => false,
            Comparison::Unknown { epoch, newest_ms } => {
                self.has_expired(offset, newest_ms) && self.is_plain_backup(offset, epoch, newest_ms)
            }
        });
        self.newest.tier_up_to(if is_shared { self.newest.end } else { self.tier.end })
    }

    fn is_known(&self) -> bool {
        self.tier.manifest == Some(self.newest.id)
    }

    /// The last offset that the log, the tier and the manifest have in common.
    fn last_tiered(&self) -> Option<Offset> {
        let last = self.tier.end.min(self.newest.end).plus(-1);
        (!self.is_known() && last >= self.tier.start && self.log.contains(&last)).then_some(last)
    }

    /// The last offset beyond the tier that both writers have used.
    fn last_untiered(&self) -> Option<Offset> {
        let last = self.log.end.min(self.newest.end).plus(-1);
        (last >= self.tier.end.max(self.log.start)).then_some(last)
    }

    /// Whether retention explains that the manifest lacks `offset`. An explicit deletion does not count, since it may have
    /// targeted other records than the log's.
    fn has_expired(&self, offset: Offset, newest_ms: i64) -> bool {
        let is_old = self.retention.ms.is_some_and(|keep| self.now_ms.saturating_sub(newest_ms) > keep);
        // The writer has also counted the records that it had yet to upload.
        let is_surplus = self.retention.is_exceeded_by(self.newest.bytes().saturating_mul(2));
        offset < self.newest.start && (is_old || is_surplus)
    }

    /// Returns whether this cluster appears to be a plain backup, whose original had the record at `offset` and then deleted it.
    /// A backup's records are older than everything that its original wrote afterwards. That proves nothing for a cluster that
    /// knows the manifest, since it ran concurrently with the writer.
    fn is_plain_backup(&self, offset: Offset, epoch: Option<LeaderEpoch>, newest_ms: i64) -> bool {
        let has_same_epoch = self.newest.epoch_at(offset).is_none_or(|stored| Some(stored) == epoch);
        let following = self.newest.objects_from(offset).first();
        let following_ms = following.map_or(i64::MAX, |object| Span::of(object).newest_ms);
        !self.is_known() && has_same_epoch && newest_ms <= following_ms.min(self.newest.written_ms)
    }
}

impl Manifest {
    /// Returns the tiered state with the manifest's records below `end`. An object may straddle `end`. Readers then stop there,
    /// and the owner replaces the object.
    pub fn tier_up_to(&self, end: Offset) -> Tier {
        let end = end.min(self.end);
        let mut shorter = self.ending_at(end);
        if let Some(last) = self.object_at(end).filter(|object| object.first < end) {
            shorter.objects.push(ObjectEntry { next: end, ..*last });
        }
        Tier::of(&shorter)
    }

    /// The object that has both records of the tier and later ones.
    pub fn straddler(&self, tier: &Tier) -> Option<&ObjectEntry> {
        self.object_at(tier.end).filter(|object| object.first.max(tier.start) < tier.end)
    }

    /// The object with the writer's record at `offset`, even if that awaits its deletion.
    pub fn witness_at(&self, offset: Offset) -> Option<&ObjectEntry> {
        let deleted = self.extension.dropped.iter().filter(|dropped| dropped.cause == DropCause::Deleted);
        let mut deleted = deleted.map(|dropped| &dropped.object);
        let listed = self.object_at(offset);
        listed.or_else(|| deleted.rfind(|object| (object.first..object.next).contains(&offset)))
    }
}
