//! Builds the first ledger (extended manifest) of a restored partition, and the ledger with which it later takes over its
//! source's objects.

use std::{cmp::Reverse, collections::BTreeSet, ops::Range};

use norn_protocol::types::Offset;

use crate::tier::{DropCause, Dropped, Ledger, Manifest, ObjectEntry, Origin, Prefix};

/// The maximum number of offsets that one empty batch spans.
const GAP_MAX: u64 = 1 << 31;

/// A range of deleted offsets that can be restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revival {
    pub offsets: Range<Offset>,
    /// The object that begins with them. It may have further offsets, which were uploaded again. `None` if the records were
    /// deleted before their upload.
    pub object: Option<ObjectEntry>,
}

/// The effect of a later takeover on a partition that was restored without one.
#[derive(Debug, PartialEq, Eq)]
pub enum LateTakeOver {
    /// The partition goes on with this ledger.
    Owns(Box<Ledger>),
    /// The partition no longer reads any object of the source. It is unknown whether it ever had all of them, so they are kept.
    Leaves,
    /// The source has records that the partition lacks, and a takeover would delete them.
    Diverged,
}

impl Manifest {
    /// Whether a restore has put this manifest. The leaders of a restored partition have an epoch above 0, and so higher sequences.
    pub(super) fn is_of_restore(&self) -> bool {
        self.id.sequence == 1 && !self.origins.is_empty()
    }
}

impl Ledger {
    /// The first ledger of a restored partition; see [`Manifest::restored`].
    pub fn restored(&self, prefix: Prefix, takes_over: bool) -> Ledger {
        let mut annex = self.annex.clone();
        annex.deleted_ms = None;
        // The divergences refer to manifest ids of the old folder.
        annex.divergences.clear();
        for dropped in &mut annex.dropped {
            dropped.object.origin += 1;
        }
        Ledger { manifest: self.manifest.restored(prefix, takes_over), annex }
    }

    /// The deleted offsets below the first object, as adjacent ranges from the newest to the oldest.
    pub fn revivals(&self) -> Vec<Revival> {
        let mut deleted: Vec<_> =
            self.annex.dropped.iter().filter(|dropped| dropped.cause == DropCause::Deleted).collect();
        deleted.sort_by_key(|dropped| Reverse((dropped.object.next, dropped.at_ms)));

        let mut first = self.first_listed();
        let mut revivals = vec![];
        for object in deleted.into_iter().map(|dropped| dropped.object) {
            if object.first >= first {
                continue;
            }
            if object.next < first {
                if first.0.abs_diff(object.next.0) > GAP_MAX {
                    break;
                }
                revivals.push(Revival { offsets: object.next..first, object: None });
            }
            revivals.push(Revival { offsets: object.first..object.next.min(first), object: Some(object) });
            first = object.first;
        }
        revivals
    }

    /// Lowers the start to the oldest of `objects`, which have the offsets of [`Ledger::revivals`] in that order.
    pub fn revive(&mut self, mut objects: Vec<ObjectEntry>) {
        let mut first = self.first_listed();
        for object in &objects {
            assert_eq!(object.next, first, "restored objects must be adjacent");
            first = object.first;
        }

        let revived: BTreeSet<_> = objects.iter().map(|object| (object.origin, object.id)).collect();
        let is_revived = |object: &ObjectEntry| revived.contains(&(object.origin, object.id));
        self.annex.dropped.retain(|dropped| dropped.fork().is_some() || !is_revived(&dropped.object));
        objects.reverse();
        objects.append(&mut self.manifest.objects);
        self.manifest.objects = objects;
        self.manifest.start = first.min(self.manifest.start);
    }

    pub(super) fn first_listed(&self) -> Offset {
        self.manifest.objects.first().map_or(self.manifest.end, |object| object.first)
    }

    /// Takes over the partition from which this one was restored. `source` is its newest ledger, and can no longer change.
    ///
    /// The source may have merged or repaired objects since, so its present ones take the place of those that this ledger lists.
    pub fn taking_over(&self, source: &Ledger, now_ms: i64) -> LateTakeOver {
        let theirs = &source.manifest;
        let start = self.manifest.start;
        let inherited = self.manifest.objects.iter().rfind(|object| !self.manifest.owns(object));
        let inherited_end = inherited.map(|object| object.next);
        let their_end = theirs.objects.last().map(|object| object.next);
        let has_same_epoch = |offset| self.manifest.epoch_at(offset) == theirs.epoch_at(offset);
        match (inherited_end, their_end) {
            (_, None) => {}
            (Some(own), Some(end)) if own == end && has_same_epoch(end.plus(-1)) => {}
            (None, Some(end)) if end <= start => return LateTakeOver::Leaves,
            _ => return LateTakeOver::Diverged,
        }

        let mut next = self.clone();
        let folders = [Origin { prefix: theirs.prefix.clone(), is_owned: true }];
        let numbers: Vec<u32> =
            folders.iter().chain(&theirs.origins).map(|origin| next.set_origin(origin)).collect();
        let moved = |object: &ObjectEntry| ObjectEntry { origin: numbers[object.origin as usize], ..*object };

        let their_first = theirs.objects.first().map_or(Offset(i64::MAX), |object| object.first);
        let objects = &mut next.manifest.objects;
        objects.retain(|object| self.manifest.owns(object) || object.first < their_first);
        objects.extend(theirs.objects_from(start).iter().map(moved));
        objects.sort_by_key(|object| object.first);
        if !objects.is_sorted_by(|one, later| one.next <= later.first) {
            return LateTakeOver::Diverged;
        }

        // Each object that either ledger names stays listed, so that it gets the delay.
        let mut listed: BTreeSet<_> = objects.iter().map(|object| (object.origin, object.id)).collect();
        let mut dropped = self.annex.dropped.clone();
        for earlier in &source.annex.dropped {
            dropped.push(Dropped { object: moved(&earlier.object), ..*earlier });
        }
        for object in &theirs.objects {
            dropped.push(Dropped::new(moved(object), now_ms, DropCause::Deleted));
        }
        for object in &self.manifest.objects {
            dropped.push(Dropped::new(*object, now_ms, DropCause::Replaced));
        }
        dropped.retain(|entry| {
            let is_new = listed.insert((entry.object.origin, entry.object.id));
            next.manifest.owns(&entry.object) && (is_new || entry.fork().is_some())
        });
        next.annex.dropped = dropped;
        LateTakeOver::Owns(Box::new(next))
    }

    /// Adds or updates a folder, and returns the number by which objects name it.
    fn set_origin(&mut self, origin: &Origin) -> u32 {
        let origins = &mut self.manifest.origins;
        let Some(index) = origins.iter().position(|known| known.prefix == origin.prefix) else {
            origins.push(origin.clone());
            return origins.len() as u32;
        };
        origins[index].is_owned |= origin.is_owned;
        index as u32 + 1
    }
}
