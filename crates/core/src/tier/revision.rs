//! Builds the next manifest of a partition, from the committed one and the leader's uploads, amendments and retention.

mod invariants;

use std::{collections::BTreeSet, ops::Range};

use norn_protocol::types::{Offset, TopicId};

use super::{
    Delay, Description, Divergence, DropCause, Dropped, Extension, Manifest, ObjectEntry, ObjectId,
    Retention, Span, Uploads, divergence::add_divergences,
};
use crate::metadata::Tier;

/// A leader's changes to the objects of one committed manifest. They become invalid once another manifest is committed.
#[derive(Debug, Default)]
pub struct Amendments {
    replacements: Vec<Replacement>,
    forked: Vec<Dropped>,
    purged_forks: BTreeSet<TopicId>,
    /// Divergences found since the commit. They trigger no new manifest, since the manifest that they describe is superseded
    /// anyway.
    divergences: Vec<Divergence>,
    deleted: BTreeSet<ObjectId>,
}

#[derive(Debug)]
struct Replacement {
    offsets: Range<Offset>,
    objects: Vec<ObjectEntry>,
}

impl Amendments {
    pub fn is_empty(&self) -> bool {
        let has_fork_changes = !self.forked.is_empty() || !self.purged_forks.is_empty();
        self.replacements.is_empty() && self.deleted.is_empty() && !has_fork_changes
    }

    pub fn has_replacements(&self) -> bool {
        !self.replacements.is_empty()
    }

    /// Records that the objects `new` replace the adjacent objects `old`, and contain all of their offsets that are still needed.
    pub fn replace(&mut self, old: &[ObjectEntry], new: Vec<ObjectEntry>, tier: &Tier) {
        let offsets = offsets_of(old);
        let needed = offsets.start.max(tier.start)..offsets.end.min(tier.end);
        assert_eq!(offsets_of(&new), needed, "a replacement has the same offsets");
        let is_apart =
            |other: &Replacement| other.offsets.end <= offsets.start || offsets.end <= other.offsets.start;
        assert!(self.replacements.iter().all(is_apart), "an object is replaced once");
        self.replacements.push(Replacement { offsets, objects: new });
    }

    /// Records that forks need these objects, and adds them to `manifest`.
    pub fn preserve(&mut self, forked: Vec<Dropped>, manifest: &mut Manifest) {
        let known = forked_keys(manifest);
        for dropped in forked {
            let fork = dropped.fork().expect("only a fork preserves objects");
            if !known.contains(&(fork, dropped.object.id)) {
                self.purged_forks.remove(&fork);
                self.forked.push(dropped);
            }
        }
        self.apply(manifest);
    }

    /// Records that these manifests belong to other logs.
    pub fn diverge(&mut self, found: &[Divergence]) {
        add_divergences(&mut self.divergences, found);
    }

    /// Records that the manifest of this fork is gone, so that its objects are garbage.
    pub fn release(&mut self, fork: TopicId, manifest: &mut Manifest) {
        self.forked.retain(|dropped| dropped.fork() != Some(fork));
        self.purged_forks.insert(fork);
        self.apply(manifest);
    }

    /// Records that these objects are deleted.
    pub fn forget(&mut self, objects: &[ObjectEntry], manifest: &mut Manifest) {
        self.deleted.extend(objects.iter().map(|object| object.id));
        self.apply(manifest);
    }

    /// Updates the committed manifest for the decisions before the next one. Replacements count only once they are committed.
    pub fn apply(&self, manifest: &mut Manifest) {
        add_divergences(&mut manifest.extension.divergences, &self.divergences);
        let mut known = forked_keys(manifest);
        for dropped in &self.forked {
            if dropped.fork().is_some_and(|fork| known.insert((fork, dropped.object.id))) {
                manifest.extension.dropped.push(*dropped);
            }
        }
        manifest.extension.dropped.retain(|dropped| match dropped.fork() {
            Some(fork) => !self.purged_forks.contains(&fork),
            None => !self.deleted.contains(&dropped.object.id),
        });
        manifest.objects.retain(|object| !self.deleted.contains(&object.id));
    }
}

fn forked_keys(manifest: &Manifest) -> BTreeSet<(TopicId, ObjectId)> {
    let dropped = manifest.extension.dropped.iter();
    dropped.filter_map(|dropped| Some((dropped.fork()?, dropped.object.id))).collect()
}

fn offsets_of(objects: &[ObjectEntry]) -> Range<Offset> {
    assert!(objects.is_sorted_by(|one, next| one.next == next.first), "objects are adjacent");
    let (first, last) = objects.first().zip(objects.last()).expect("a replacement has objects");
    first.first..last.next
}

/// The next manifest while it is being made.
#[derive(Debug)]
pub struct Revision<'a> {
    base: &'a Manifest,
    tier: Tier,
    next: Manifest,
    /// The objects that are new since the base, and may have expired already.
    added: Vec<ObjectEntry>,
}

impl<'a> Revision<'a> {
    /// Starts a revision. `base` is the tier's manifest after [`Amendments::apply`], or the newest readable one if the tier has
    /// neither a manifest nor records. Returns `None` while an object that straddles the tier's end awaits its replacement.
    pub fn begin(
        base: &'a Manifest,
        uploads: &Uploads,
        amendments: &Amendments,
        tier: &Tier,
        local_start: Offset,
    ) -> Option<Revision<'a>> {
        assert!(
            !tier.has_records() || tier.manifest == Some(base.id),
            "a revision must be based on the committed manifest"
        );
        let mut amended = base.clone();
        let mut added = vec![];
        for Replacement { offsets, objects } in &amendments.replacements {
            let from = amended.objects.partition_point(|object| object.next <= offsets.start);
            let to = amended.objects.partition_point(|object| object.first < offsets.end);
            amended.objects.splice(from..to, objects.iter().copied());
            added.extend_from_slice(objects);
        }
        if amended.straddler(tier).is_some() {
            return None;
        }
        let next = uploads.next_manifest(&amended, tier, local_start);
        Some(Revision { base, tier: *tier, next, added })
    }

    /// The offset after the last tiered one.
    pub fn end(&self) -> Offset {
        self.next.end
    }

    /// Applies total retention. `local` has the records from [`Self::end`] on.
    pub fn expire(&mut self, retention: Retention, local: Vec<Span>, high_watermark: Offset, now_ms: i64) {
        let spans: Vec<_> = self.next.objects.iter().map(Span::of).chain(local).collect();
        if let Some(start) = retention.expired(&spans, now_ms, self.next.end.min(high_watermark)) {
            self.added.extend(self.next.trim(start));
        }
    }

    /// Returns the manifest, and the names that may be its garbage.
    pub fn finish(self, id: ObjectId, description: Description, delay: &Delay) -> (Manifest, Vec<String>) {
        let Revision { base, tier, next, added } = self;
        assert!(next.end.max(tier.start) >= tier.end, "a manifest keeps all tiered offsets");
        assert!(next.objects.is_sorted_by(|one, later| one.next <= later.first), "objects never overlap");

        let is_continued = tier.manifest == Some(base.id);
        let deleted_ms = if is_continued { None } else { base.extension.deleted_ms };
        let mut departed = base.extension.dropped.clone();
        for object in base.objects.iter().chain(&added).filter(|object| !next.lists(object)) {
            let is_deleted = !is_continued || object.next <= next.start;
            let cause = if is_deleted { DropCause::Deleted } else { DropCause::Replaced };
            departed.push(Dropped::new(*object, deleted_ms.unwrap_or(delay.now_ms()), cause));
        }

        let mut manifest =
            Manifest { id, written_ms: delay.now_ms(), extension: Extension::default(), ..next };
        let mut names: Vec<_> = tier.manifest.iter().map(|id| manifest.prefix.manifest(*id)).collect();
        let mut seen = base.forked_ids();
        for dropped in departed {
            let object = &dropped.object;
            let has_left = manifest.owns(object) && !manifest.lists(object) && seen.insert(object.id);
            if !has_left && dropped.fork().is_none() {
                continue;
            }
            match delay.entry_for(dropped) {
                Some(entry) => manifest.extension.dropped.push(entry),
                None => names.push(manifest.name_of(object)),
            }
        }
        manifest.extension.divergences.clone_from(&base.extension.divergences);
        manifest.describe(description);
        if cfg!(debug_assertions) {
            invariants::check_succession(base, &tier, &manifest, &names);
        }
        (manifest, names)
    }
}
