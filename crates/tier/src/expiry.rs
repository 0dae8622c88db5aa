//! Retention for a tiered partition that this broker leads. It runs concurrently with the copier. Total retention does not need
//! the store, so it continues while the store is down.

use std::{ops::Range, sync::atomic::Ordering::Relaxed};

use norn_core::{
    metadata::{Partition, Tier},
    tier::{ObjectEntry, TierChange},
};
use norn_env::{clock, select, watched_task::WatchedTask};
use norn_node::{metrics::GaugeShare, status::TierWork};
use norn_protocol::types::Offset;
use tokio::sync::Notify;
use tracing::info;

use super::{
    error::TierError,
    led::{LedPartition, Snapshot, segments_from, spans_from},
    probe::while_mounted,
    reporter::Reporter,
};

/// Runs total and local retention. `changed` signals a new partition state in the image, because a reassignment must not wait
/// for the next tick.
pub(super) async fn run(led: &LedPartition, changed: &Notify) {
    futures::future::join(run_total(led), run_local(led, changed)).await;
}

async fn run_total(led: &LedPartition) {
    let metrics = &led.context.metrics.tier;
    let mut lag = GaugeShare::new(&metrics.lag, 0);
    let mut bytes = GaugeShare::new(&metrics.bytes, 0);
    let mut expire_at = clock::now();
    let watched_task = WatchedTask::about("tier retention rounds", || led.id());
    loop {
        watched_task.due_in(led.context.manifest_interval());
        if let Some(now) = led.snapshot().filter(|now| !now.tier.is_outdated) {
            let awaiting = now.view.high_watermark.0 - now.tier.end.max(now.view.log_start).0;
            lag.set(if now.config.copies { awaiting.max(0) as usize } else { 0 });
            bytes.set(now.tier.bytes as usize);
            // A clone must not hide records by settings that the owner may have changed since.
            let may_expire = is_owned(led);
            if now.has_deleted_tier(led.index) && may_expire {
                Box::pin(complete_deletion(led, now)).await;
            } else if now.topic.is_tiered() && may_expire && expire_at <= clock::now() {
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
    let watched_task = WatchedTask::about("local retention rounds", || led.id());
    loop {
        watched_task.due_in(led.context.manifest_interval());
        let wanted = led.snapshot().filter(|now| !now.tier.is_outdated).and_then(|now| {
            // The start stays fixed during a reassignment, because each increase would make the new replica restart its copy.
            move_start = is_moved_from_tier(led, &now).then(|| move_start.unwrap_or(now.tier.end));
            Some(now.view.stored_start..wanted_start(led, &now, move_start)?)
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

/// Deletes these offsets from the local disks, as far as their uploaded copies are verified. The copier repairs an object that
/// fails verification.
async fn discard_local(
    led: &LedPartition,
    offsets: Range<Offset>,
    move_start: Option<Offset>,
) -> Result<(), TierError> {
    let Some(Unproven { tier, objects, mut end }) = unproven(led, offsets.clone()).await? else {
        return Ok(());
    };
    let mut outcome = Ok(true);
    for (name, object) in &objects {
        outcome = prove(led, name, object).await;
        if !matches!(outcome, Ok(true)) {
            end = object.first;
            break;
        }
    }

    if end > offsets.start {
        led.context.confirm_owner().await?;
        // The settings may have changed meanwhile.
        let snapshot = led.snapshot().filter(|snapshot| snapshot.tier.generation == tier.generation);
        let Some(snapshot) = snapshot else { return Ok(()) };
        if let Some(start) = wanted_start(led, &snapshot, move_start) {
            snapshot.partition.want_local_start(led.epoch, start.min(end));
        }
    }
    outcome.map(drop)
}

/// The objects, with their names, that must be verified before the local records below `end` can be deleted.
struct Unproven {
    tier: Tier,
    objects: Vec<(String, ObjectEntry)>,
    end: Offset,
}

/// Returns the objects to verify. It reads the committed manifest, because the objects would be useless without it.
async fn unproven(led: &LedPartition, offsets: Range<Offset>) -> Result<Option<Unproven>, TierError> {
    let _permit = led.context.permits.acquire(1).await;
    let Some(tier @ Tier { manifest: Some(id), .. }) = led.tier() else { return Ok(None) };
    let manifest = match led.context.store.manifest(&led.prefix, id).await {
        Err(error) if error.is_lost_object() => {
            led.is_manifest_in_doubt.store(true, Relaxed);
            return Ok(None);
        }
        read => read?,
    };
    let offsets = offsets.start.max(tier.start)..offsets.end.min(tier.end);
    let (objects, end) = led.proofs.lock().plan(&manifest, offsets, clock::now());
    let objects = objects.iter().map(|object| (manifest.name_of(object), *object)).collect();
    Ok(Some(Unproven { tier, objects, end }))
}

/// Returns whether the store has the object intact.
async fn prove(led: &LedPartition, name: &str, object: &ObjectEntry) -> Result<bool, TierError> {
    let context = &led.context;
    let is_footer_enough = led.proofs.lock().is_footer_enough(object.id, clock::now());
    if is_footer_enough {
        let _permit = context.permits.acquire(1).await;
        if context.store.footer(name, object).await?.is_some() {
            return Ok(true);
        }
    }

    let _memory = context.buffer.acquire(object.object_bytes() as usize).await;
    let _permit = context.permits.acquire(1).await;
    let is_intact = while_mounted(context, context.store.object(name, object)).await?.is_some();
    if is_intact {
        led.proofs.lock().proven(object, clock::now());
    } else {
        led.proofs.lock().suspect(object.id);
    }
    Ok(is_intact)
}

fn is_owned(led: &LedPartition) -> bool {
    led.context.may_change() && !led.context.is_taken(led.prefix.topic_id)
}

/// Returns whether a reassignment is adding a replica that need not copy the records that the store has (KIP-1023).
fn is_moved_from_tier(led: &LedPartition, now: &Snapshot) -> bool {
    let is_copying = |partition: &Partition| partition.adding().any(|node| !partition.isr.contains(&node));
    now.topic.partition(led.index).is_some_and(|partition| is_copying(partition))
        && led.context.effective_config.follows_from_tiered_end(&now.image)
}

/// Returns a higher local log start offset, if one is due. The replica follows the tier's start offset on its own.
fn wanted_start(led: &LedPartition, now: &Snapshot, move_start: Option<Offset>) -> Option<Offset> {
    // A store that is missing, or that another cluster owns, may not keep these records.
    if !is_owned(led) || led.is_manifest_in_doubt.load(Relaxed) {
        return None;
    }

    let limit = now.tier.end.min(now.view.last_stable);
    // The store serves corrupt records that no replica could repair.
    let copied = now.view.log.start..limit;
    let is_corrupt = match &now.view.missing {
        Some(missing) => missing.iter().any(|at| copied.contains(at)),
        // A partition with a single replica never searches for a repair.
        None => copied.contains(&now.partition.last_corrupt()),
    };
    let wanted =
        now.locally_expired(clock::wall_ms(), limit).max(move_start).max(is_corrupt.then_some(limit));
    wanted.map(|start| start.min(limit)).filter(|start| *start > now.view.stored_start.max(now.tier.start))
}

/// Commits the local log start offset, which the former leader did not know when it began to upload.
async fn complete_deletion(led: &LedPartition, now: Snapshot) {
    let start = now.view.log.start;
    let tier = now.tier;
    drop(now);
    info!(
        log = %led.name,
        log_start = %start,
        "completing a record deletion that was requested before the topic was tiered"
    );
    led.commit(&tier, TierChange::Start(start)).await;
}

/// Applies total retention as far as the sizes and timestamps in the metadata show it. A higher start offset triggers a new
/// manifest, which does the rest.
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
    // The view keeps the files of deleted segments open.
    drop(view);
    led.commit(&tier, TierChange::Start(start)).await;
    if led.tier().is_some_and(|tier| tier.start >= start) {
        norn_env::sometimes!("retention raised the start of a tier");
        info!(log = %led.name, log_start = %start, "retention deleted records of a tiered partition");
    }
}
