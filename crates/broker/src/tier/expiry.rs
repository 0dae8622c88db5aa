//! Retention of a led partition. It runs beside the copier. Total retention needs no store, so it goes on while that is down.

use std::{ops::Range, sync::atomic::Ordering::Relaxed};

use norn_core::{
    metadata::{Partition, Tier},
    tier::TierChange,
};
use norn_env::{clock, objects::StoreErrorKind, select};
use norn_protocol::types::Offset;
use tokio::sync::Notify;
use tracing::info;

use super::{
    error::TierError,
    led::{segments_from, spans_from, LedPartition, Snapshot},
    reporter::{GaugePart, Reporter},
};
use crate::status::TierWork;

/// One deletion from the disks covers at most this number of objects. Its partition then lets others use the store.
const CONFIRMED_MAX: usize = 256;

/// `changed` tells of a new state of the partition in the image, since a move must not wait for the next tick.
pub(super) async fn run(led: &LedPartition, changed: &Notify) {
    futures::future::join(run_total(led), run_local(led, changed)).await;
}

async fn run_total(led: &LedPartition) {
    let metrics = &led.context.metrics.tier;
    let mut lag = GaugePart::of(&metrics.lag);
    let mut bytes = GaugePart::of(&metrics.bytes);
    let mut expire_at = clock::now();
    loop {
        if let Some(now) = led.snapshot().filter(|now| !now.tier.is_outdated) {
            let awaiting = now.view.high_watermark.0 - now.tier.end.max(now.view.log_start).0;
            lag.set(if now.config.copies { awaiting.max(0) } else { 0 });
            bytes.set(now.tier.bytes as i64);
            if now.topic.is_tiered() && expire_at <= clock::now() {
                Box::pin(expire(led, now)).await;
                expire_at = clock::now() + led.context.manifest_interval();
            }
        }
        led.context.tick().await;
    }
}

async fn run_local(led: &LedPartition, changed: &Notify) {
    let mut move_start = None;
    let mut reporter = None::<Reporter>;
    let new_reporter = || {
        let work = TierWork::Discard(led.prefix.topic_id, led.index.0);
        Reporter::new(&led.context, work, format!("the local retention of {}", led.name))
    };
    loop {
        let wanted = led.snapshot().filter(|now| !now.tier.is_outdated).and_then(|now| {
            // It stays during the move, since each higher one would make the new replica begin again.
            move_start = is_moved_from_tier(led, &now).then(|| move_start.unwrap_or(now.tier.end));
            Some(now.view.log.start..wanted_start(led, &now, move_start)?)
        });
        if let Some(offsets) = wanted {
            let reporter = reporter.get_or_insert_with(new_reporter);
            match Box::pin(discard_local(led, offsets, move_start)).await {
                Ok(()) => reporter.succeeded(),
                Err(error) => reporter.failed(error).await,
            }
        } else {
            reporter = None;
        }
        select! {
            () = changed.notified() => {}
            () = led.context.tick() => {}
        }
    }
}

/// Deletes these offsets from the disks, as far as the store has them now. After a wipe or a rollback, the disks may have the only copy.
async fn discard_local(
    led: &LedPartition,
    offsets: Range<Offset>,
    move_start: Option<Offset>,
) -> Result<(), TierError> {
    let _permit = led.context.permits.acquire(1).await;
    let Some(Tier { manifest: Some(id), generation, start, end, .. }) = led.tier() else { return Ok(()) };
    let manifest = match led.context.store.manifest(&led.prefix, id).await {
        Err(error) if error.is_lost_object() => {
            led.is_manifest_in_doubt.store(true, Relaxed);
            return Ok(());
        }
        read => read?,
    };
    let offsets = offsets.start.max(start)..offsets.end.min(end);
    let objects = manifest.objects_from(offsets.start);
    let due = objects.partition_point(|object| object.first < offsets.end);
    let (objects, later) = objects[..due].split_at(due.min(CONFIRMED_MAX));
    let unconfirmed = led.context.store.first_unconfirmed(&manifest, objects).await;
    let first_kept = unconfirmed.as_ref().map(|(object, _)| object).or(later.first());
    let confirmed = first_kept.map_or(offsets.end, |object| object.first);

    // The settings may have changed meanwhile, and total retention may have deleted objects.
    let Some(now) = led.snapshot().filter(|now| now.tier.generation == generation) else { return Ok(()) };
    if let Some(start) = wanted_start(led, &now, move_start) {
        if confirmed > offsets.start {
            now.partition.want_local_start(led.epoch, start.min(confirmed));
        }
    }
    match unconfirmed.filter(|(object, _)| object.next > now.tier.start) {
        Some((object, error))
            if matches!(error.kind(), StoreErrorKind::NotFound | StoreErrorKind::Length) =>
        {
            Err(TierError::LostRecords {
                name: manifest.name_of(&object),
                first: object.first.max(offsets.start),
                last: object.next.plus(-1),
            })
        }
        Some((_, error)) => Err(error.into()),
        None => Ok(()),
    }
}

/// Whether a new replica is being added that need not copy what the store has (KIP-1023).
fn is_moved_from_tier(led: &LedPartition, now: &Snapshot) -> bool {
    let is_copying = |partition: &Partition| partition.adding().any(|node| !partition.isr.contains(&node));
    now.topic.partition(led.index).is_some_and(|partition| is_copying(partition))
        && led.context.effective_config.follows_from_tiered_end(&now.image)
}

/// A higher local start, if one is due. The replica follows the tier's start by itself.
fn wanted_start(led: &LedPartition, now: &Snapshot, move_start: Option<Offset>) -> Option<Offset> {
    // A store that is missing or another's may not keep these records.
    if !led.context.may_change() || led.is_manifest_in_doubt.load(Relaxed) {
        return None;
    }

    let limit = now.tier.end.min(now.view.last_stable);
    // The store serves corrupt records that no replica could repair.
    let copied = now.view.log.start..limit;
    let is_corrupt = match &now.view.missing {
        Some(missing) => missing.iter().any(|at| copied.contains(at)),
        // The only replica searches for no repair.
        None => copied.contains(&now.partition.last_corrupt()),
    };
    let wanted =
        now.locally_expired(clock::wall_ms(), limit).max(move_start).max(is_corrupt.then_some(limit));
    wanted.map(|start| start.min(limit)).filter(|start| *start > now.view.log.start.max(now.tier.start))
}

/// Applies total retention as far as the metadata shows it. The next manifest, which a higher start causes, does the rest.
async fn expire(led: &LedPartition, now: Snapshot) {
    let Snapshot { view, tier, total, .. } = now;
    let mut spans = tier.spans();
    // A segment that lacks its newest records seems older than it is.
    if !view.is_restoring {
        let local = if total.is_exceeded_by(tier.bytes + view.log.size()) {
            spans_from(&view.log, tier.end).await
        } else {
            segments_from(&view.log, tier.end)
        };
        spans.extend(local);
    }

    let Some(start) = total.expired(&spans, clock::wall_ms(), view.high_watermark) else { return };
    // It keeps the files of deleted segments open.
    drop(view);
    led.commit(&tier, TierChange::Start(start)).await;
    if led.tier().is_some_and(|tier| tier.start >= start) {
        norn_env::sometimes!("retention raised the start of a tier");
        info!(log = %led.name, log_start = %start, "retention deleted records of a tiered partition");
    }
}
