//! Stores in each manifest the producer state at its end offset, and loads that state into a leader whose log lacks it.
//!
//! Until the state is loaded, the leader rejects batches of idempotent producers, because each may be a retry of a batch that
//! only the store has.

use bytes::Bytes;
use norn_core::{
    Millis,
    metadata::{FeatureLevel, Image},
    producer::{Digests, ProducerTable, Rewind, StoredProducers, Trust},
    tier::{Manifest, ObjectId},
};
use norn_env::backoff::Backoff;
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_log::{Decoding, LogView, ReadError};
use norn_node::status::TierWork;
use norn_partition::partition::LeaderQuestion;
use norn_protocol::{
    batch::{Batch, BatchIter},
    types::Offset,
};
use tokio::sync::oneshot;
use tracing::{debug, info, warn};

use super::{
    TierContext,
    error::TierError,
    led::{LedPartition, Snapshot, WHOLE_LOG},
    probe::{check_marker, while_mounted},
    reporter::Reporter,
};

/// The timeout of a request to the partition.
const ASK_TIMEOUT: Duration = Duration::from_secs(10);
/// A manifest waits this long for the search for earlier batches, and as long again for digests. It is then written with
/// whatever was found.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(5);
/// The bytes that a search reads at once.
const READ_BYTES: u64 = 256 << 10;
/// Producer state with more producers, or more bytes, takes too long to process without blocking other tasks.
const LONG_PRODUCERS: usize = 1000;
const LONG_BYTES: usize = 128 << 10;
/// The backoff between checks of a replica that is not the leader yet.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Returns the encoded producer state for the manifest that follows the committed `base` and ends at `end`. Fails only while
/// the partition itself is unavailable. If records or the state in `base` are unreadable, the result merely omits batches that
/// no client will retry.
pub(super) async fn states_at(led: &LedPartition, base: &Manifest, end: Offset) -> Result<Bytes, TierError> {
    let Snapshot { image, topic, tier, view, .. } = led.snapshot().ok_or(TierError::PartitionUnavailable)?;
    let former = decode(base);
    let is_current = |former: &StoredProducers| former.end() == end && trust(former, &image) == Trust::All;
    if end == tier.end && former.as_ref().is_some_and(is_current) {
        return Ok(base.extension.producers.clone());
    }

    // Beyond the tier's end, the base may have the records of another clone.
    let former = former.unwrap_or_default().ending_at(tier.end.min(end));
    let live = if topic.mirrored().is_some() {
        // A mirror removes the producers from its batches.
        ProducerTable::new()
    } else {
        ask(led, |reply| LeaderQuestion::ProducersBefore { start: Offset(i64::MAX), reply }).await?
    };
    let is_long = live.len() > LONG_PRODUCERS || base.extension.producers.len() > LONG_BYTES;
    let log = &view.log;

    let mut rewind =
        task::compute(is_long, || Rewind::new(live, former.table(trust(&former, &image)), log.start, end));
    let searched = clock::timeout_at(clock::now() + SEARCH_TIMEOUT, search(log, &mut rewind)).await;
    let mut states = task::compute(is_long, || former.followed_by(rewind.finish(), image.tier_owner().epoch));

    // Version 0.6 compares only the compressed digest, which serves as well unless the topic recompresses its batches.
    let is_plain = image.has_level(FeatureLevel::SAFE_DEFAULTS) || view.record_rules.codec.is_some();
    let digests = add_digests(log, &led.context.decoding, &mut states, former.end().max(log.start), is_plain);
    let digested = clock::timeout_at(clock::now() + SEARCH_TIMEOUT, digests).await;
    if !matches!((searched, digested), (Ok(Ok(())), Ok(Ok(())))) {
        debug!(
            log = %led.name,
            %end,
            "a manifest omits older producer batches, because they could not be read in time"
        );
    }
    Ok(task::compute(is_long, || states.encode()))
}

async fn search(log: &LogView, rewind: &mut Rewind) -> Result<(), ReadError> {
    while let Some(offset) = rewind.next_offset() {
        let batches = read(log, offset, READ_BYTES).await?;
        rewind.push(&batches);
    }
    Ok(())
}

async fn add_digests(
    log: &LogView,
    decoding: &Decoding,
    states: &mut StoredProducers,
    from: Offset,
    is_plain: bool,
) -> Result<(), ReadError> {
    for offset in states.without_digest(from) {
        let batches = match read(log, offset, 1).await {
            Ok(batches) => batches,
            Err(ReadError::Corrupt { .. }) => continue,
            Err(cause) => return Err(cause),
        };
        let Some(Ok((header, bytes))) = BatchIter::new(&batches).next() else { continue };
        let batch = Batch { header, bytes: batches.slice_ref(bytes) };
        let records = batch.clone();
        if let Some(digests) = decoding.run(&batch, move |limit| Digests::of(&records, limit)).await {
            states.add_digest(&header, if is_plain { digests.plain } else { digests.compressed });
        }
    }
    Ok(())
}

/// Returns at least one verified batch, starting at `offset`.
async fn read(log: &LogView, offset: Offset, bytes_max: u64) -> Result<Bytes, ReadError> {
    // Reads from the page cache never yield, so they would block producers on this thread.
    tokio::task::yield_now().await;
    log.read_verified(offset, bytes_max, WHOLE_LOG).await?.ok_or(ReadError::Truncated)
}

/// Adjusts the producer state of a restored manifest so that it cannot affect this cluster's producers, which may have the same
/// ids.
pub(super) async fn prepare_restore(context: &TierContext, manifest: &mut Manifest) -> Result<(), TierError> {
    let ttl = context.effective_config.producer_id_expiration(&context.controller.image());
    let ttl_ms = i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX);
    let states = decode(manifest).map(|states| states.ending_at(manifest.end));
    let restored = states.map(|states| states.restored(Millis(clock::wall_ms()), ttl_ms).encode());
    manifest.extension.producers = restored.unwrap_or_default();
    Ok(())
}

/// Loads the producer state whenever the leader lacks it.
pub(super) async fn run(led: &LedPartition) {
    // The partition learns of its election a moment after this task, and producers should not wait for a whole tick.
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
    while led.snapshot().is_none_or(|snapshot| snapshot.tier.is_outdated) {
        task::idle(|| "a tiered partition to lead".into(), clock::idle_for(backoff.next_pause())).await;
    }

    loop {
        if awaiting(led).is_some() {
            // Boxed, so that an idle partition does not keep the memory of a load.
            Box::pin(load_until_known(led)).await;
        }
        led.context.tick().await;
    }
}

/// Returns the partition's snapshot if its leader is waiting for the producer state of the committed manifest.
fn awaiting(led: &LedPartition) -> Option<Snapshot> {
    led.snapshot().filter(|snapshot| snapshot.view.lacks_producers && !snapshot.tier.is_outdated)
}

async fn load_until_known(led: &LedPartition) {
    let work = TierWork::Producers(led.prefix.topic_id, led.index.0);
    let mut reporter = Reporter::new(&led.context, work, format!("the idempotent producers of {}", led.name));
    while let Err(cause) = load(led).await {
        reporter.failed(TierError::AwaitsProducers(Box::new(cause))).await;
    }
    reporter.succeeded();
}

async fn load(led: &LedPartition) -> Result<(), TierError> {
    let _permit = led.context.permits.acquire(1).await;
    let Some(tier) = awaiting(led).map(|snapshot| snapshot.tier) else { return Ok(()) };
    let states = match tier.manifest {
        Some(id) if tier.has_records() => read_states(led, id).await?,
        _ => None,
    };

    let trust =
        states.as_ref().map_or(Trust::Nobody, |states| trust(states, &led.context.controller.image()));
    let earlier = states.unwrap_or_default().ending_at(tier.end).table(trust);
    let producers = earlier.len();
    let is_complete = trust == Trust::All;
    ask(led, |reply| LeaderQuestion::Inherit { earlier: Box::new(earlier), is_complete, reply }).await?;
    norn_env::sometimes!("producers of a tier loaded from the store");
    info!(log = %led.name, producers, "idempotent producers no longer wait for the remote storage");
    Ok(())
}

/// Reads the producer state of the committed manifest. Returns `None` if it is unavailable and a retry would not help.
async fn read_states(led: &LedPartition, id: ObjectId) -> Result<Option<StoredProducers>, TierError> {
    let context = &led.context;
    let states = match while_mounted(context, context.store.manifest(&led.prefix, id)).await {
        Ok(manifest) => decode(&manifest),
        Err(cause) if cause.is_lost_object() => {
            // The manifest is also missing if this is a different store, or if a later commit has replaced it.
            check_marker(context).await?;
            context.controller.current_image(context.store.deadline()).await?;
            if led.tier().is_none_or(|tier| tier.manifest != Some(id)) {
                return Err(cause);
            }
            context.metrics.tier.errors.inc();
            None
        }
        Err(cause) => return Err(cause),
    };
    if states.is_none() {
        warn!(
            log = %led.name,
            "the manifest is lost or has no producer state: if a producer retries a batch that exists only \
             in the remote storage, the batch is appended again"
        );
    }
    Ok(states)
}

/// Decodes the producer state. Returns `None` if the manifest was written below feature level 7, or if this version cannot read
/// the state.
fn decode(manifest: &Manifest) -> Option<StoredProducers> {
    let bytes = &manifest.extension.producers;
    task::compute(bytes.len() > LONG_BYTES, || StoredProducers::decode(bytes).ok())
}

fn trust(states: &StoredProducers, image: &Image) -> Trust {
    image.tier_store().map_or(Trust::Nobody, |store| states.trust(&store, &image.tier_owner()))
}

async fn ask<T>(
    led: &LedPartition,
    question: impl FnOnce(oneshot::Sender<T>) -> LeaderQuestion,
) -> Result<T, TierError> {
    let partition = led.snapshot().ok_or(TierError::PartitionUnavailable)?.partition;
    let response = partition.ask_leader(led.epoch, question, clock::now() + ASK_TIMEOUT).await;
    response.map_err(|_| TierError::PartitionUnavailable)
}
