//! Builds the first manifest of a restored partition, and the manifest with which it later takes over its source's objects.

use std::{cmp::Reverse, collections::BTreeSet, ops::Range};

use norn_protocol::types::Offset;

use crate::tier::{DropCause, Dropped, Manifest, ObjectEntry, Origin};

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
    /// The partition goes on with this manifest.
    Owns(Box<Manifest>),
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

    /// The deleted offsets below the first object, as adjacent ranges from the newest to the oldest.
    pub fn revivals(&self) -> Vec<Revival> {
        let mut deleted: Vec<_> =
            self.extension.dropped.iter().filter(|dropped| dropped.cause == DropCause::Deleted).collect();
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

    /// Lowers the start to the oldest of `objects`, which have the offsets of [`Manifest::revivals`] in that order.
    pub fn revive(&mut self, mut objects: Vec<ObjectEntry>) {
        let mut first = self.first_listed();
        for object in &objects {
            assert_eq!(object.next, first, "restored objects must be adjacent");
            first = object.first;
        }

        let revived: BTreeSet<_> = objects.iter().map(|object| (object.origin, object.id)).collect();
        let is_revived = |object: &ObjectEntry| revived.contains(&(object.origin, object.id));
        self.extension.dropped.retain(|dropped| dropped.fork().is_some() || !is_revived(&dropped.object));
        objects.reverse();
        objects.append(&mut self.objects);
        self.objects = objects;
        self.start = first.min(self.start);
    }

    pub(super) fn first_listed(&self) -> Offset {
        self.objects.first().map_or(self.end, |object| object.first)
    }

    /// Takes over the partition from which this one was restored. `source` is its newest manifest, and can no longer change.
    ///
    /// The source may have merged or repaired objects since, so its present ones take the place of those that this manifest lists.
    pub fn taking_over(&self, source: &Manifest, now_ms: i64) -> LateTakeOver {
        let start = self.start;
        let inherited = self.objects.iter().rfind(|object| !self.owns(object));
        let inherited_end = inherited.map(|object| object.next);
        let their_end = source.objects.last().map(|object| object.next);
        let has_same_epoch = |offset| self.epoch_at(offset) == source.epoch_at(offset);
        match (inherited_end, their_end) {
            (_, None) => {}
            (Some(own), Some(end)) if own == end && has_same_epoch(end.plus(-1)) => {}
            (None, Some(end)) if end <= start => return LateTakeOver::Leaves,
            _ => return LateTakeOver::Diverged,
        }

        let mut next = self.clone();
        let folders = [Origin { prefix: source.prefix.clone(), is_owned: true }];
        let numbers: Vec<u32> =
            folders.iter().chain(&source.origins).map(|origin| next.set_origin(origin)).collect();
        let moved = |object: &ObjectEntry| ObjectEntry { origin: numbers[object.origin as usize], ..*object };

        let their_first = source.objects.first().map_or(Offset(i64::MAX), |object| object.first);
        let objects = &mut next.objects;
        objects.retain(|object| self.owns(object) || object.first < their_first);
        objects.extend(source.objects_from(start).iter().map(moved));
        objects.sort_by_key(|object| object.first);
        if !objects.is_sorted_by(|one, later| one.next <= later.first) {
            return LateTakeOver::Diverged;
        }

        // Each object that either manifest names stays listed, so that it gets the delay.
        let mut listed: BTreeSet<_> = objects.iter().map(|object| (object.origin, object.id)).collect();
        let mut dropped = self.extension.dropped.clone();
        for earlier in &source.extension.dropped {
            dropped.push(Dropped { object: moved(&earlier.object), ..*earlier });
        }
        for object in &source.objects {
            dropped.push(Dropped::new(moved(object), now_ms, DropCause::Deleted));
        }
        for object in &self.objects {
            dropped.push(Dropped::new(*object, now_ms, DropCause::Replaced));
        }
        dropped.retain(|entry| {
            let is_new = listed.insert((entry.object.origin, entry.object.id));
            next.owns(&entry.object) && (is_new || entry.fork().is_some())
        });
        next.extension.dropped = dropped;
        LateTakeOver::Owns(Box::new(next))
    }

    /// Adds or updates a folder, and returns the number by which objects name it.
    fn set_origin(&mut self, origin: &Origin) -> u32 {
        let origins = &mut self.origins;
        let Some(index) = origins.iter().position(|known| known.prefix == origin.prefix) else {
            origins.push(origin.clone());
            return origins.len() as u32;
        };
        origins[index].is_owned |= origin.is_owned;
        index as u32 + 1
    }
}
