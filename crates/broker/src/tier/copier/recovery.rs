//! Reads the committed manifest, and makes up for one that the store has lost.

use std::{collections::BTreeSet, sync::atomic::Ordering::Relaxed};

use norn_core::{
    metadata::Tier,
    tier::{
        Amendments, EpochSearch, EpochStart, FormatError, Ledger, Manifest, ObjectKind, ObjectName,
        TierChange, Uploads,
    },
};
use norn_env::{
    clock::{self, Instant},
    rand,
};
use tracing::warn;

use super::publisher::Publisher;
use crate::tier::{
    error::TierError,
    finding::{begin_anew, continues, find_manifest},
    forks,
    led::{LedPartition, Snapshot},
    probe::{check_marker, while_mounted},
    store::{manifest_ids, put_ledger},
};

/// A rebuild reads all footers. One that fails is repeated after this multiple of its time, or of the manifest interval.
const PAUSE_FACTOR: u32 = 10;

#[derive(Default)]
pub(super) struct Recovery {
    rebuild_at: Option<Instant>,
}

impl Recovery {
    /// The tier's ledger. A tier without records may have none, and then gets the newest readable one, whose objects it drops.
    pub async fn read(
        &mut self,
        led: &LedPartition,
        snapshot: &Snapshot,
        uploads: &mut Uploads,
    ) -> Result<Ledger, TierError> {
        let tier = &snapshot.tier;
        let cause = match while_mounted(&led.context, read_base(led, tier)).await {
            Err(cause @ TierError::Corrupt { cause: FormatError::Version(_), .. }) => return Err(cause),
            Err(cause) if cause.is_lost_object() => cause,
            read => return read.inspect(|_| led.is_manifest_in_doubt.store(false, Relaxed)),
        };

        led.is_manifest_in_doubt.store(true, Relaxed);
        let local_start = snapshot.view.log.start;
        if tier.start >= local_start {
            begin_anew(led, snapshot).await?;
        } else {
            find_manifest(led, snapshot).await?;
            let is_due = led.context.is_guarded() && self.rebuild_at.is_none_or(|at| at <= clock::now());
            if is_due && led.still_leads(tier).await? {
                let began = clock::now();
                rebuild(led, tier, uploads).await?;
                let pause = PAUSE_FACTOR * (clock::now() - began).max(led.context.manifest_interval());
                self.rebuild_at = Some(clock::now() + pause);
            }
        }
        Err(TierError::LostManifest { cause: Box::new(cause), local_start })
    }
}

async fn read_base(led: &LedPartition, tier: &Tier) -> Result<Ledger, TierError> {
    let store = &led.context.store;
    match tier.manifest {
        Some(id) => match store.ledger(&led.prefix, id).await {
            Err(error) if error.is_lost_object() && !tier.has_records() => {}
            read => return read,
        },
        None if tier.generation == 0 => return Ok(Ledger::empty(&led.prefix)),
        None => {}
    }
    let ids = manifest_ids(&store.listing(&led.prefix).await?);
    let newest = store.newest_readable(&led.prefix, ids).await?;
    Ok(newest.unwrap_or_else(|| Ledger::empty(&led.prefix)))
}

/// Commits a manifest of the objects that are left, if they and the disks have all records of the tier.
async fn rebuild(led: &LedPartition, tier: &Tier, uploads: &mut Uploads) -> Result<(), TierError> {
    let context = &led.context;
    check_marker(context).await?;
    let Some(mut ledger) = while_mounted(context, gather(led, tier)).await? else { return Ok(()) };
    let Some(snapshot) = led.snapshot() else { return Ok(()) };
    ledger.manifest.id = uploads.next_id(rand::u64());
    ledger.describe(Publisher::default().describe(led, &snapshot));

    // The mark causes a further manifest, which has the producers' states.
    let newest = Tier { is_trimmed: true, ..Tier::of(&ledger.manifest) };
    let log = &snapshot.view.log;
    let has_same_end = newest.end < tier.end || newest.end_epoch == tier.end_epoch;
    if !has_same_end || newest.end < log.start.min(tier.end) || !continues(log, &newest) {
        return Ok(());
    }
    put_ledger(context, &ledger).await?;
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

async fn gather(led: &LedPartition, tier: &Tier) -> Result<Option<Ledger>, TierError> {
    let store = &led.context.store;
    let listed = store.listing(&led.prefix).await?;
    let older = store.newest_readable(&led.prefix, manifest_ids(&listed)).await?;
    let mut older = older.unwrap_or_else(|| Ledger::empty(&led.prefix));
    if Some(older.manifest.id) == tier.manifest {
        // It has been put back meanwhile.
        return Ok(None);
    }
    let forked = forks::discover(&led.context, &older).await?;
    Amendments::default().preserve(forked, &mut older);

    let mut known: BTreeSet<_> = older.manifest.objects.iter().map(|object| object.id).collect();
    known.extend(older.annex.dropped.iter().map(|dropped| dropped.object.id));
    let mut found = vec![];
    for object in &listed {
        let Some(ObjectName { id, kind: ObjectKind::Records, .. }) = ObjectName::parse(&object.name) else {
            continue;
        };
        if !known.contains(&id) {
            found.extend(store.entry_of(object, id).await?);
        }
    }

    let Some(local_start) = led.snapshot().map(|snapshot| snapshot.view.log.start) else { return Ok(None) };
    let Some(mut ledger) = older.rebuilt(found, tier, local_start, clock::wall_ms()) else { return Ok(None) };
    ledger.manifest.epochs = find_epochs(led, &ledger.manifest).await?;
    Ok(Some(ledger))
}

/// Reads one chunk at a time. The caller has a permit, and so must not wait for the buffer.
async fn find_epochs(led: &LedPartition, manifest: &Manifest) -> Result<Vec<EpochStart>, TierError> {
    let store = &led.context.store;
    let mut search = EpochSearch::new(manifest.objects.len());
    while let Some(index) = search.take_next() {
        let object = &manifest.objects[index];
        let name = manifest.name_of(object);
        let footer = store.footer(&name, object).await?.unwrap_or_default();
        for chunk in &footer.chunks {
            let batches = store.chunk(&name, chunk).await?.unwrap_or_default();
            search.add(index, object, &batches);
        }
    }
    Ok(search.finish())
}
