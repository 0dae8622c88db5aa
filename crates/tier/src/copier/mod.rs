//! Modifies the folder of a partition that this broker leads: uploads objects, uploads a manifest, commits it, and later
//! deletes the objects that the manifest dropped.
//!
//! The `uploader`, the `replacer` and the `sweeper` add their work to one `draft`, which the `publisher` commits. They run one
//! after the other, so the ids of their objects increase. `clearing` takes their place once the topic is no longer tiered.
//!
//! The copier reads the partition's view like a Fetch, so no producer waits for it. It may be cancelled at any point: the next
//! leader continues from the committed manifest, and its first sweep finds any leftover objects.
//!
//! # Design
//!
//! The store and the metadata cannot be changed atomically, and a deposed leader may still be uploading. The
//! order of the steps makes both harmless. Invariant: a manifest is committed only after it and all its
//! objects are in the store, and replicas delete only records that a committed manifest covers.
//!
//! - Each put has a new name, from the leader epoch, a counter and a random nonce. No object is overwritten,
//!   so a late put of a former leader only creates garbage.
//! - The controller accepts a commit only in the current leader epoch, and only if the new manifest was
//!   derived from the committed one. So two writers cannot drop each other's objects.
//! - Garbage is any object up to the committed manifest's sequence that neither this manifest nor a fork
//!   names. An upload in progress has a higher sequence, so the sweeper cannot delete it.
//! - The previous manifest stays for one more interval after the commit.
//!
//! An object is a range of offsets, not a segment as in Kafka, because replicas roll their segments at
//! different offsets.
//!
//! A new leader's log can start above the tier's end, if it deleted records before the topic became tiered.
//! The leader then commits that start. After a metadata recovery, or with a single replica, such a gap may be
//! data loss, so its offsets are listed as lost.

mod clearing;
mod draft;
mod invariants;
mod publisher;
mod recovery;
mod replacer;
mod sweeper;
mod uploader;

use std::pin::pin;

use futures::future::select;
use norn_core::{metadata::Tier, tier::TierChange};
use norn_env::backoff::Backoff;
use norn_env::clock::{self, Instant};
use norn_env::task;
use norn_env::watched_task::WatchedTask;
use norn_node::status::TierWork;

use self::{
    clearing::Clearing,
    draft::Draft,
    publisher::Publisher,
    replacer::Replacer,
    sweeper::Sweeper,
    uploader::{Uploaded, Uploader},
};
use super::{
    error::TierError,
    finding::{find_forgotten, find_manifest, may_have_forgotten},
    flush::POLL_INTERVAL,
    led::{LedPartition, Snapshot},
    reporter::Reporter,
};

struct Copier<'a> {
    draft: Draft<'a>,
    uploader: Uploader,
    replacer: Replacer,
    sweeper: Sweeper,
    publisher: Publisher,
    clearing: Clearing,
    reporter: Reporter,
    /// The earliest time at which the garbage may be deleted and the next manifest may be written.
    manifest_at: Instant,
    retry: Option<UpkeepRetry>,
}

/// The retry state after the sweeper or the replacer has failed. It is separate, so that their backoff does not delay uploads,
/// and successful uploads do not hide the failure.
struct UpkeepRetry {
    backoff: Backoff,
    at: Instant,
    /// Whether the failure has occurred more than once. Stores occasionally fail single requests.
    is_repeated: bool,
}

pub(super) async fn run(led: &LedPartition) {
    let work = TierWork::Copy(led.prefix.topic_id, led.index.0);
    let mut copier = Copier {
        draft: Draft::new(led),
        uploader: Uploader::new(led.context.settings.copy_interval),
        replacer: Replacer::default(),
        sweeper: Sweeper::default(),
        publisher: Publisher::default(),
        clearing: Clearing::default(),
        reporter: Reporter::new(&led.context, work, led.name.clone()),
        manifest_at: clock::now(),
        retry: None,
    };
    let watched_task = WatchedTask::about("tier copier rounds", || led.id());
    loop {
        watched_task.due_in(led.context.manifest_interval());
        let flush_began = pin!(led.context.flush_began.notified());
        // Boxed, so that an idle partition does not keep the memory of a step.
        match Box::pin(copier.step()).await {
            Ok(uploaded) => {
                if copier.retry.as_ref().is_some_and(|retry| retry.is_repeated) {
                    copier.reporter.partly_succeeded();
                } else {
                    copier.reporter.succeeded();
                }
                if uploaded == Uploaded::Nothing {
                    select(pin!(pause(led)), flush_began).await;
                }
            }
            Err(error) => {
                select(pin!(copier.reporter.failed(error)), flush_began).await;
            }
        }
    }
}

/// Waits until the next check of a partition that has nothing to upload.
async fn pause(led: &LedPartition) {
    if led.is_flushing() {
        task::idle(|| "the last records of a deleted topic".into(), clock::idle_for(POLL_INTERVAL)).await;
    } else {
        led.context.tick().await;
    }
}

impl Copier<'_> {
    async fn step(&mut self) -> Result<Uploaded, TierError> {
        let led = self.draft.led;
        let context = &led.context;
        let Some(snapshot) = self.draft.snapshot() else { return Ok(Uploaded::Nothing) };
        let is_manifest_due = self.manifest_at <= clock::now();
        let is_tiered = snapshot.topic.is_tiered();
        let tier = snapshot.tier;
        let needs_look = needs_look(led, &snapshot, is_manifest_due);
        drop(snapshot);

        if !is_tiered || !context.may_change() {
            self.retry = None;
        }
        if !context.is_verified() {
            return Ok(Uploaded::Nothing);
        }
        if !is_tiered {
            self.clear(&tier).await?;
        } else if context.is_taken(led.prefix.topic_id) {
            return Err(TierError::Taken);
        } else if needs_look {
            self.find().await?;
        } else if context.may_change() {
            return self.copy(is_manifest_due).await;
        }
        Ok(Uploaded::Nothing)
    }

    async fn clear(&mut self, tier: &Tier) -> Result<(), TierError> {
        let led = self.draft.led;
        if !led.context.may_change() {
            return Ok(());
        }
        if led.context.is_taken(led.prefix.topic_id) {
            led.commit(tier, TierChange::Cleared).await;
            return Ok(());
        }
        self.clearing.step(&mut self.draft, tier).await
    }

    async fn find(&mut self) -> Result<(), TierError> {
        let led = self.draft.led;
        let _permit = led.context.permits.acquire(1).await;
        let Some(snapshot) = self.draft.snapshot().filter(|snapshot| needs_look(led, snapshot, true)) else {
            return Ok(());
        };
        if may_have_forgotten(led, &snapshot) {
            find_forgotten(led, &snapshot).await?;
        } else {
            find_manifest(led, &snapshot).await?;
        }
        self.manifest_at = clock::now() + led.context.manifest_interval();
        Ok(())
    }

    async fn copy(&mut self, is_manifest_due: bool) -> Result<Uploaded, TierError> {
        // Neither a failed put nor a failed deletion may prevent the commit of earlier objects.
        let uploaded = self.uploader.step(&mut self.draft, is_manifest_due).await;
        let is_flushing = self.draft.led.is_flushing();
        // A flush never merges. It causes an early sweep only for the listing that must precede any manifest.
        if is_manifest_due || (is_flushing && !self.draft.base.is_inspected) {
            let may_merge = !is_flushing && matches!(uploaded, Ok(Uploaded::Nothing | Uploaded::All));
            self.keep_up(may_merge).await;
        }
        if is_flushing {
            self.publisher.waive_interval();
        }
        if (is_manifest_due || is_flushing) && self.publisher.step(&mut self.draft).await? {
            self.manifest_at = clock::now() + self.draft.led.context.manifest_interval();
        }
        uploaded
    }

    async fn keep_up(&mut self, may_merge: bool) {
        if self.retry.as_ref().is_some_and(|retry| clock::now() < retry.at) {
            return;
        }
        let swept = self.sweeper.step(&mut self.draft).await;
        let replaced = self.replacer.step(&mut self.draft, may_merge).await;
        let former = self.retry.take();
        let Err(error) = swept.and(replaced) else { return };

        self.reporter.report(&error);
        let is_repeated = former.is_some();
        let mut backoff = former.map_or_else(|| self.draft.led.context.backoff(), |former| former.backoff);
        let at = clock::now() + backoff.next_pause();
        self.retry = Some(UpkeepRetry { backoff, at, is_repeated });
    }
}

/// Returns whether the store may have a manifest that the metadata does not know yet.
fn needs_look(led: &LedPartition, snapshot: &Snapshot, is_manifest_due: bool) -> bool {
    // The original of this cluster keeps replacing the manifest that readers need.
    let is_stale = snapshot.tier.is_outdated || (snapshot.is_superseded() && is_manifest_due);
    snapshot.topic.is_tiered() && (is_stale || may_have_forgotten(led, snapshot))
}
