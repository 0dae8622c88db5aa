//! Reads the committed manifest, and rebuilds it if the store has lost it.

use std::sync::atomic::Ordering::Relaxed;

use norn_core::{
    metadata::Tier,
    tier::{FormatError, Manifest, TierChange, Uploads},
};
use norn_env::{
    clock::{self, Instant},
    rand,
};
use tracing::warn;

use super::publisher::Publisher;
use crate::{
    error::TierError,
    finding::{begin_anew, continues, find_manifest},
    footers::{find_epochs, gather},
    led::{LedPartition, Snapshot},
    probe::{check_marker, while_mounted},
    store::{manifest_ids, put_manifest},
};

/// A rebuild reads all footers. A failed rebuild is retried after this multiple of its duration, or of the manifest interval.
const PAUSE_FACTOR: u32 = 10;

#[derive(Default)]
pub(super) struct Recovery {
    rebuild_at: Option<Instant>,
}

impl Recovery {
    /// Returns the tier's manifest. A tier without records may have none. It then gets the newest readable one, with all
    /// objects dropped.
    pub async fn read(
        &mut self,
        led: &LedPartition,
        snapshot: &Snapshot,
        uploads: &mut Uploads,
    ) -> Result<Manifest, TierError> {
        let tier = &snapshot.tier;
        let cause = match while_mounted(&led.context, read_base(led, tier)).await {
            Err(cause @ TierError::Corrupt { cause: FormatError::Version(_), .. }) => return Err(cause),
            Err(cause) if cause.is_lost_object() => cause,
            read => return read.inspect(|_| led.is_manifest_in_doubt.store(false, Relaxed)),
        };

        led.is_manifest_in_doubt.store(true, Relaxed);
        let local_start = snapshot.view.log.start;
        if tier.start >= local_start && continues(&snapshot.view.log, tier) {
            begin_anew(led, snapshot).await?;
        } else {
            find_manifest(led, snapshot).await?;
            let is_due = self.rebuild_at.is_none_or(|at| at <= clock::now());
            if is_due && led.still_leads(tier).await? {
                let began = clock::now();
                rebuild(led, tier, uploads).await?;
                let pause = PAUSE_FACTOR * (clock::now() - began).max(led.context.manifest_interval());
                self.rebuild_at = Some(clock::now() + pause);
            }
        }
        if snapshot.view.is_padded()
            && let Some(id) = tier.manifest
        {
            return Err(TierError::LostBeforePadding(led.prefix.manifest(id)));
        }
        Err(TierError::LostManifest { cause: Box::new(cause), local_start })
    }
}

async fn read_base(led: &LedPartition, tier: &Tier) -> Result<Manifest, TierError> {
    let store = &led.context.store;
    match tier.manifest {
        Some(id) => match store.manifest(&led.prefix, id).await {
            Err(error) if error.is_lost_object() && !tier.has_records() => {}
            read => return read,
        },
        None if tier.generation == 0 => return Ok(Manifest::empty(&led.prefix)),
        None => {}
    }
    let ids = manifest_ids(&store.listing(&led.prefix).await?);
    let newest = store.newest_readable(&led.prefix, ids).await?;
    Ok(newest.unwrap_or_else(|| Manifest::empty(&led.prefix)))
}

/// Commits a manifest of the remaining objects, if those objects and the local disks together have all records of the tier.
async fn rebuild(led: &LedPartition, tier: &Tier, uploads: &mut Uploads) -> Result<(), TierError> {
    let context = &led.context;
    check_marker(context).await?;
    let Some(mut manifest) = while_mounted(context, assemble(led, tier)).await? else { return Ok(()) };
    let Some(snapshot) = led.snapshot() else { return Ok(()) };
    manifest.id = uploads.next_id(rand::u64());
    manifest.describe(Publisher::default().describe(led, &snapshot));

    // Setting `is_trimmed` triggers another manifest, which includes the producer state.
    let newest = Tier { is_trimmed: true, ..Tier::of(&manifest) };
    let log = &snapshot.view.log;
    let has_same_end = newest.end < tier.end || newest.end_epoch == tier.end_epoch;
    if !has_same_end || newest.end < log.start.min(tier.end) || !continues(log, &newest) {
        return Ok(());
    }
    put_manifest(context, &manifest).await?;
    warn!(log = %led.name, start = %newest.start, end = %newest.end, "rebuilt the lost manifest from the objects in the remote storage");
    context.note_change();
    // Only `Found` may lower the tier's end, but it also begins another leader epoch.
    let change = if newest.end < tier.end {
        TierChange::Found { newest, is_continued: true }
    } else {
        TierChange::Manifest { base: tier.manifest, written: newest }
    };
    led.commit(tier, change).await;
    Ok(())
}

async fn assemble(led: &LedPartition, tier: &Tier) -> Result<Option<Manifest>, TierError> {
    let (older, found) = gather(led).await?;
    if Some(older.id) == tier.manifest {
        // The manifest has been restored in the meantime.
        return Ok(None);
    }

    let Some(local_start) = led.snapshot().map(|snapshot| snapshot.view.log.start) else { return Ok(None) };
    let Some(mut manifest) = older.rebuilt(found, tier, local_start, clock::wall_ms()) else {
        return Ok(None);
    };
    manifest.epochs = find_epochs(led, &manifest).await?;
    Ok(Some(manifest))
}
