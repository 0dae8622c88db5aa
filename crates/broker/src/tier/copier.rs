//! Copies a led partition to the store: objects, then a manifest, then its commit, and later the deletion of what that has replaced.
//!
//! It reads the partition's view like a Fetch, so no producer waits for it. It may be dropped at any point: the next leader continues
//! at the committed manifest, and its first sweep finds what was left.

use std::sync::atomic::Ordering::Relaxed;

use norn_core::{
    metadata::{ConfigMap, Tier, Topic},
    tier::{Span, TierChange, Uploads},
};
use norn_env::{
    clock::{self, Instant},
    rand, task,
};
use norn_protocol::types::Offset;
use tracing::{debug, info};

use super::{
    error::TierError,
    finding::{committed_manifest, find_forgotten, find_manifest, may_have_forgotten, reject_foreign},
    led::{spans_from, LedPartition, Snapshot},
    probe::{put_while_mounted, while_mounted},
    reporter::Reporter,
    source::Source,
    store::LONG_OBJECTS,
};
use crate::status::TierWork;

/// What a manifest says of its topic: partitions, replication factor and settings.
type Description = (i32, i16, ConfigMap);

struct Copier<'a> {
    led: &'a LedPartition,
    uploads: Uploads,
    source: Source,
    /// Since when stable records wait for their copy.
    waiting_since: Option<Instant>,
    /// The bytes between two offsets, as last measured.
    measured: Option<(Offset, Offset, u64)>,
    /// The description of the committed manifest; `None` if another manifest is needed in any case.
    described: Option<Description>,
    /// What the committed manifest has replaced.
    garbage: Vec<String>,
    /// When the garbage may go, and the next manifest may be written.
    manifest_at: Instant,
    sweep_at: Instant,
    /// How often in a row the deletion of garbage has failed. The steps between two attempts do not show that it works again.
    tidy_failures: u32,
    /// After the topic was switched off in this generation: when its emptied folder is listed again.
    emptied: Option<(u32, Instant)>,
}

pub(super) async fn run(led: &LedPartition) {
    let mut reporter =
        Reporter::new(&led.context, TierWork::Copy(led.prefix.topic_id, led.index.0), led.name.clone());
    let mut copier = Copier {
        led,
        uploads: Uploads::new(led.epoch),
        source: Source::default(),
        waiting_since: None,
        measured: None,
        described: None,
        garbage: vec![],
        manifest_at: clock::now(),
        sweep_at: clock::now(),
        tidy_failures: 0,
        emptied: None,
    };
    loop {
        // Boxed, so that an idle partition does not keep the memory of a step.
        match Box::pin(copier.step()).await {
            Ok(has_copied) => {
                // Stores fail single requests now and then.
                if copier.tidy_failures > 1 {
                    reporter.partly_succeeded();
                } else {
                    reporter.succeeded();
                }
                if !has_copied {
                    led.context.tick().await;
                }
            }
            Err(error) => reporter.failed(error).await,
        }
    }
}

impl Copier<'_> {
    /// Returns whether it has put an object, so that the next one may be due at once.
    async fn step(&mut self) -> Result<bool, TierError> {
        let context = &self.led.context;
        let Some(now) = self.snapshot() else { return Ok(false) };
        if !context.is_verified() {
            return Ok(false);
        }

        let is_manifest_due = self.manifest_at <= clock::now();
        let tier = now.tier;
        // The original of this cluster keeps replacing the manifest that readers need.
        let is_stale = tier.is_outdated || (!context.may_change() && is_manifest_due && tier.has_records());
        if is_stale || may_have_forgotten(self.led, &now) {
            drop(now);
            return self.find().await.map(|()| false);
        }
        if !context.may_change() {
            return Ok(false);
        }
        if !now.topic.is_tiered() {
            drop(now);
            self.tidy_failures = 0;
            return self.clear(&tier).await.map(|()| false);
        }

        // Neither a failed put nor a failed deletion may keep earlier objects from their commit.
        let copied = self.copy(now, is_manifest_due).await;
        if is_manifest_due {
            let tidied = self.tidy().await;
            self.tidy_failures = if tidied.is_ok() { 0 } else { self.tidy_failures.saturating_add(1) };
            self.publish().await?;
            tidied?;
        }
        copied
    }

    async fn find(&mut self) -> Result<(), TierError> {
        let _permit = self.led.context.permits.acquire(1).await;
        let Some(now) = self.snapshot() else { return Ok(()) };
        if may_have_forgotten(self.led, &now) {
            find_forgotten(self.led, &now).await?;
        } else {
            find_manifest(self.led, &now).await?;
        }
        self.manifest_at = clock::now() + self.led.context.manifest_interval();
        Ok(())
    }

    /// A snapshot keeps the files of deleted segments open. So none is held in a queue, which a slow store can make hours long.
    fn snapshot(&mut self) -> Option<Snapshot> {
        let now = self.led.snapshot()?;
        if self.uploads.follow(&now.tier, now.view.log.start) || !now.topic.is_tiered() {
            self.sweep_at = clock::now();
        }
        Some(now)
    }

    /// Puts the next object, if one is due. A short one is put only just before a manifest.
    async fn copy(&mut self, now: Snapshot, is_manifest_due: bool) -> Result<bool, TierError> {
        let context = &self.led.context;
        let first = self.uploads.next_offset(&now.tier, now.view.log.start);
        let stable = now.view.last_stable;
        if !now.may_copy() || first >= stable {
            self.waiting_since = None;
            return Ok(false);
        }
        let waited = clock::now() - *self.waiting_since.get_or_insert_with(clock::now);
        // This replica may have expired records just before the topic was tiered. Retention then closes the gap.
        if first < now.view.log.start && waited < 3 * context.manifest_interval() {
            return Ok(false);
        }
        let is_late = waited >= context.settings.copy_interval;
        let is_urgent = is_late || now.locally_expired(clock::wall_ms(), now.view.log_end) > Some(first);
        let bytes = self.measure(&now, first).await;
        if !((is_urgent && is_manifest_due) || bytes >= context.settings.object_bytes) {
            return Ok(false);
        }

        // Corrupt records hide the size.
        let bytes =
            if bytes == 0 { context.settings.object_bytes } else { bytes.min(context.settings.object_bytes) };
        drop(now);
        let _memory = context.buffer.acquire(bytes as usize).await;
        context.require_space().await?;
        let Some(now) = self.snapshot().filter(|now| now.may_copy() && context.may_change()) else {
            return Ok(false);
        };
        let first = self.uploads.next_offset(&now.tier, now.view.log.start);
        if first >= now.view.last_stable {
            return Ok(false);
        }
        let object =
            self.source.read(self.led, &now, self.uploads.next_id(rand::u64()), first, bytes).await?;
        drop(now);
        let entry = object.entry;
        context.pace(entry.bytes).await;
        let _permit = context.permits.acquire(1).await;
        let put = put_while_mounted(context, &self.led.prefix.records(entry.id), object.parts).await;
        put.inspect_err(|_| self.sweep_at = clock::now())?;

        norn_env::sometimes!("tier object put");
        context.metrics.tier.copied_objects.inc();
        context.metrics.tier.copied_bytes.inc_by(entry.bytes);
        if entry.bytes == 0 {
            context.metrics.tier.lost_offsets.inc_by(entry.next.0.abs_diff(entry.first.0));
        }
        self.uploads.add(entry, object.epochs);
        if entry.next >= stable {
            self.waiting_since = None;
        }
        Ok(true)
    }

    /// The bytes from `first` to the last stable offset. It reads nothing while the partition is idle.
    async fn measure(&mut self, now: &Snapshot, first: Offset) -> u64 {
        let log = &now.view.log;
        let stable = now.view.last_stable;
        if let Some((.., bytes)) = self.measured.filter(|(from, to, _)| (*from, *to) == (first, stable)) {
            return bytes;
        }
        let sum = |spans: Vec<Span>| spans.iter().map(|span| span.bytes).sum::<u64>();
        let unstable = sum(spans_from(log, stable).await);
        let bytes = sum(spans_from(log, first).await).saturating_sub(unstable);
        self.measured = Some((first, stable, bytes));
        bytes
    }

    /// Deletes the known garbage. At the start of the epoch, after a failed put and daily, it also lists the folder for more.
    async fn tidy(&mut self) -> Result<(), TierError> {
        let context = &self.led.context;
        let garbage = std::mem::take(&mut self.garbage);
        if !garbage.is_empty() && context.may_change() {
            let _permit = context.permits.acquire(1).await;
            while_mounted(context, context.store.delete(&garbage))
                .await
                .inspect_err(|_| self.sweep_at = clock::now())?;
        }
        if clock::now() < self.sweep_at && !self.led.is_manifest_in_doubt.load(Relaxed) {
            return Ok(());
        }

        let _permit = context.permits.acquire(1).await;
        let Some(now) = self.snapshot().filter(|now| now.tier.manifest.is_some() && context.may_change())
        else {
            return Ok(());
        };
        let manifest = committed_manifest(self.led, &now).await?;
        let is_lost = now.tier.manifest != Some(manifest.id);
        let later =
            if is_lost { vec![] } else { while_mounted(context, context.store.sweep(&manifest)).await? };

        // Orphans with later ids become garbage only through a still later manifest.
        if is_lost || later.iter().any(|name| self.uploads.passes_over(name.id)) {
            self.described = None;
            return Ok(());
        }
        self.described = Some((manifest.partitions, manifest.replication_factor, manifest.configs));
        reject_foreign(self.led, &later).await?;
        self.sweep_at = clock::now() + context.settings.sweep_interval;
        Ok(())
    }

    fn needs_manifest(&self, now: &Snapshot) -> bool {
        let is_current = now.tier.manifest.is_some()
            && !now.tier.is_trimmed
            && self.described == Some(describe(&now.topic));
        self.led.context.may_change() && now.topic.is_tiered() && !(is_current && self.uploads.is_empty())
    }

    /// Puts and commits the next manifest, if it would differ from the last.
    async fn publish(&mut self) -> Result<(), TierError> {
        let led = self.led;
        let context = &self.led.context;
        if !self.snapshot().is_some_and(|now| self.needs_manifest(&now)) {
            return Ok(());
        }
        let _permit = context.permits.acquire(1).await;
        let Some(now) = self.snapshot().filter(|now| self.needs_manifest(now)) else { return Ok(()) };
        let tier = now.tier;
        let base = committed_manifest(led, &now).await?;
        let mut next = self.uploads.next_manifest(&base, &tier, now.view.log.start);
        next.id = self.uploads.next_id(rand::u64());
        next.written_ms = clock::wall_ms();
        (next.partitions, next.replication_factor, next.configs) = describe(&now.topic);
        next.topic = now.topic.name.to_string();

        let mut spans: Vec<_> = next.objects.iter().map(Span::of).collect();
        let local = spans_from(&now.view.log, next.end).await;
        spans.extend(local);
        let start = now.total.expired(&spans, next.written_ms, next.end.min(now.view.high_watermark));
        let expired = next.trim(start.unwrap_or_default());
        drop(now);

        let put = put_while_mounted(context, &led.prefix.manifest(next.id), vec![next.encode()]).await;
        put.inspect_err(|_| self.sweep_at = clock::now())?;
        norn_env::sometimes!("tier manifest put");
        if let Some(delay) = norn_env::fail_point!("tier commit is late") {
            clock::sleep(delay).await;
        }
        led.commit(&tier, TierChange::Manifest { base: tier.manifest, written: Tier::of(&next) }).await;
        if led.tier().is_none_or(|tier| tier.manifest != Some(next.id)) {
            self.sweep_at = clock::now();
            // A new leader or setting is no failure.
            let is_overtaken = led.snapshot().is_none_or(|now| now.tier.generation != tier.generation);
            return if is_overtaken { Ok(()) } else { Err(TierError::Rejected) };
        }

        norn_env::sometimes!("tier manifest committed");
        debug!(log = %led.name, start = %next.start, end = %next.end, "manifest committed");
        let replaced = base.objects.iter().chain(&expired).map(|object| base.name_of(object));
        let replaced = replaced.chain(tier.manifest.map(|id| led.prefix.manifest(id)));
        self.garbage = task::compute(base.objects.len() > LONG_OBJECTS, || next.garbage_among(replaced));
        // Without the former manifest, only a listing shows what this one has replaced.
        if tier.manifest != Some(base.id) {
            self.sweep_at = clock::now();
        }
        self.uploads.committed();
        self.described = Some((next.partitions, next.replication_factor, next.configs));
        self.manifest_at = clock::now() + context.manifest_interval();
        Ok(())
    }

    /// Empties the folder of a partition that is no longer tiered. Whoever copies it again uses higher sequences.
    async fn clear(&mut self, tier: &Tier) -> Result<(), TierError> {
        let context = &self.led.context;
        let again_at =
            self.emptied.filter(|(generation, _)| *generation == tier.generation).map(|(_, at)| at);
        if again_at.is_some_and(|at| clock::now() < at) {
            return Ok(());
        }

        let _permit = context.permits.acquire(1).await;
        let purge = context.store.purge(&self.led.prefix, self.uploads.next_id(0).sequence);
        if while_mounted(context, purge).await? || again_at.is_none() {
            norn_env::sometimes!("tier emptied after it was switched off");
            info!(log = %self.led.name, "removed a partition that is no longer tiered from the remote storage");
            self.emptied = Some((tier.generation, clock::now() + context.settings.deletion_grace));
        } else {
            self.led.commit(tier, TierChange::Cleared).await;
        }
        Ok(())
    }
}

fn describe(topic: &Topic) -> Description {
    (topic.partition_count(), topic.replication_factor() as i16, topic.configs.clone())
}
