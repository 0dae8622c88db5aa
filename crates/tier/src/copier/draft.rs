//! The pending changes for a partition's next manifest, and the leader's cached facts about the committed manifest.

use norn_core::{
    metadata::Tier,
    tier::{
        Amendments, BuiltObject, Description, Manifest, MergeLimits, ObjectEntry, ObjectId, PutSize, Uploads,
    },
};
use norn_env::{clock, objects::StoreErrorKind, rand, task};

use super::recovery::Recovery;
use crate::{
    error::TierError,
    led::{LedPartition, Snapshot},
    probe::put_while_mounted,
    store::is_long,
    waiting::WaitingBytes,
};

/// The state that the parts of a copier share.
pub(super) struct Draft<'a> {
    pub led: &'a LedPartition,
    pub uploads: Uploads,
    pub put_size: PutSize,
    pub base: Base,
    /// Whether the folder may have objects that only a listing shows, as after a failed put.
    pub needs_listing: bool,
    pub waiting: WaitingBytes,
    recovery: Recovery,
}

/// The state that is valid for only one committed manifest. A restore or a take-over may commit another manifest concurrently
/// with the leader.
#[derive(Default)]
pub(super) struct Base {
    generation: u32,
    manifest: Option<ObjectId>,
    /// The summary of the manifest, or `None` until the manifest has been read.
    pub summary: Option<Summary>,
    pub amendments: Amendments,
    /// Whether a listing has shown all forks. Until then, a manifest or a deletion could destroy one.
    pub is_inspected: bool,
    /// An uncommitted manifest in the store, whose id the next manifest's id must exceed.
    pub rival: Option<ObjectId>,
    /// Whether unreferenced objects with later ids exist. They become garbage only once a manifest with a still later id is
    /// committed.
    pub has_orphans: bool,
    /// Whether the put of the next manifest has failed, as it does in a full store.
    pub is_blocked: bool,
    /// The manifests that are kept because forks need them.
    pub kept: Vec<ObjectId>,
    /// The objects that became garbage with the committed manifest.
    pub garbage: Vec<String>,
}

/// The facts that an idle partition needs to tell when it has work. Keeping the whole manifest would take too much memory.
pub(super) struct Summary {
    /// The description in the committed manifest, or `None` if a new manifest is needed in any case.
    pub description: Option<Description>,
    pub oldest_deletion_ms: Option<i64>,
    pub has_straddler: bool,
    pub has_merges: bool,
}

impl Base {
    /// Discards the state if it is based on another generation or manifest than the tier's. Returns whether it did.
    fn follow(&mut self, tier: &Tier) -> bool {
        let is_stale = tier.generation != self.generation || tier.manifest != self.manifest;
        if is_stale {
            *self = Base { generation: tier.generation, manifest: tier.manifest, ..Base::default() };
        }
        is_stale
    }
}

impl<'a> Draft<'a> {
    pub fn new(led: &'a LedPartition) -> Draft<'a> {
        Draft {
            led,
            uploads: Uploads::new(led.epoch),
            put_size: PutSize::new(led.context.settings.object_bytes),
            base: Base::default(),
            needs_listing: true,
            waiting: WaitingBytes::new(led),
            recovery: Recovery::default(),
        }
    }

    /// Takes a snapshot of the partition, and discards any pending work that is based on another manifest than the snapshot's.
    /// It must therefore not be called between a put and the recording of that put in the draft.
    ///
    /// A snapshot keeps the files of deleted segments open. No snapshot is therefore held while waiting in a queue, which can
    /// take hours with a slow store.
    pub fn snapshot(&mut self) -> Option<Snapshot> {
        let snapshot = self.led.snapshot()?;
        let tier = &snapshot.tier;
        self.needs_listing |= self.uploads.follow(tier, snapshot.view.log.start);
        self.needs_listing |= self.base.follow(tier);
        Some(snapshot)
    }

    /// A snapshot, if this leader may change the tier.
    pub fn owned_snapshot(&mut self) -> Option<Snapshot> {
        let snapshot = self.snapshot()?;
        let is_owned =
            snapshot.topic.is_tiered() && !snapshot.tier.is_outdated && self.led.context.may_change();
        is_owned.then_some(snapshot)
    }

    pub fn next_id(&mut self) -> ObjectId {
        self.uploads.next_id(rand::u64())
    }

    /// Reads the manifest on which the next one is based. The caller must hold a permit, and `snapshot` must be the draft's
    /// latest.
    pub async fn manifest(&mut self, snapshot: &Snapshot) -> Result<Manifest, TierError> {
        let mut manifest = self.recovery.read(self.led, snapshot, &mut self.uploads).await?;
        self.base.amendments.apply(&mut manifest);
        self.summarise(snapshot, &manifest);
        Ok(manifest)
    }

    pub fn summarise(&mut self, snapshot: &Snapshot, manifest: &Manifest) {
        let tier = &snapshot.tier;
        let is_exact = tier.manifest == Some(manifest.id) && tier.end == manifest.end;
        task::compute(is_long(manifest), || {
            self.led.proofs.lock().retain(manifest.objects_within(tier.start..tier.end));
            self.waiting.set(manifest.waiting_bytes(if tier.has_records() {
                tier.start
            } else {
                manifest.end
            }));
            self.base.summary = Some(Summary {
                description: if is_exact { manifest.description() } else { None },
                oldest_deletion_ms: if tier.manifest == Some(manifest.id) {
                    manifest.oldest_deletion_ms()
                } else {
                    None
                },
                has_straddler: manifest.straddler(tier).is_some(),
                has_merges: !self.merges(snapshot, manifest).is_empty(),
            });
        });
    }

    /// Returns the source objects of each merge that is due.
    pub fn merges<'m>(&self, snapshot: &Snapshot, manifest: &'m Manifest) -> Vec<&'m [ObjectEntry]> {
        let context = &self.led.context;
        // Without deletions, a merge would only take more space.
        if !(context.may_delete() && snapshot.config.copies) {
            return vec![];
        }
        let proofs = self.led.proofs.lock();
        let limits = MergeLimits::new(self.put_size.bytes(), snapshot.total);
        limits.plan(manifest, &snapshot.tier, |id| proofs.is_corrupt(id), clock::wall_ms())
    }

    /// Uploads an object with records, within the broker's rate limit. The caller must not hold a permit.
    pub async fn put(&mut self, object: BuiltObject) -> Result<(), TierError> {
        let led = self.led;
        let entry = object.entry;
        led.context.require_lease()?;
        led.context.pace(entry.bytes).await;
        let _permit = led.context.permits.acquire(1).await;
        if let Err(error) = put_while_mounted(&led.context, &led.prefix.records(entry.id), object.parts).await
        {
            self.needs_listing = true;
            if matches!(&error, TierError::Store(cause) if cause.kind() == StoreErrorKind::TimedOut) {
                self.put_size.timed_out(entry.bytes);
            }
            return Err(error);
        }
        self.put_size.succeeded();
        led.proofs.lock().put(&entry, clock::now());
        Ok(())
    }

    /// Starts the next draft after `manifest` was committed. `names` are the objects that may now be garbage.
    pub fn committed(&mut self, manifest: &Manifest, names: Vec<String>) {
        let former = std::mem::take(&mut self.base);
        self.uploads.committed();
        self.needs_listing |= former.has_orphans || former.rival.is_some();
        self.base = Base {
            generation: former.generation,
            manifest: Some(manifest.id),
            is_inspected: former.is_inspected,
            garbage: task::compute(is_long(manifest), || manifest.garbage_among(names, &former.kept)),
            kept: former.kept,
            ..Base::default()
        };
        // A failure prevented the sweeper from deleting the previous garbage.
        self.needs_listing |= !former.garbage.is_empty();

        let snapshot = self.snapshot().filter(|snapshot| snapshot.tier.manifest == Some(manifest.id));
        if let Some(snapshot) = snapshot {
            self.summarise(&snapshot, manifest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_generation_or_manifest_cancels_pending_deletions_and_needs_a_new_listing() {
        let tier = Tier { generation: 1, manifest: Some(ObjectId::default()), ..Tier::default() };
        let restored = Some(ObjectId { sequence: 1, ..ObjectId::default() });
        for next in [Tier { generation: 2, ..tier }, Tier { manifest: restored, ..tier }] {
            let mut base = Base::default();
            base.follow(&tier);
            base.is_inspected = true;
            base.garbage.push("object".to_owned());

            assert!(!base.follow(&tier));
            assert_eq!(base.garbage, ["object"]);
            assert!(base.follow(&next), "{next:?}");
            assert!(base.garbage.is_empty() && !base.is_inspected, "{next:?}");
        }
    }
}
