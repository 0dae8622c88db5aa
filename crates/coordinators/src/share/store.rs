//! Reads and writes the state of a share-partition at its share coordinator, one call at a time.

use std::mem::DropGuard;
use std::sync::Arc;

use futures::{FutureExt, future::BoxFuture};
use norn_core::{
    metadata::OffsetReset,
    share::SharePartition,
    share_state::{Progress, Snapshot, StateError, Version},
};
use norn_env::{
    clock::{self, Duration, Instant},
    stall::{Awaited, Retries},
    task,
};
use norn_node::observation::ShareStep;
use norn_partition::partition::View;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, Offset},
};
use tracing::{error, info, warn};

use super::{context::Led, state::ShareStates};

/// The timeout of one attempt. After it the call is retried, and health checks report the share-partition until a call succeeds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between a call that has failed and the next one.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The timeout for the search of a start offset by time.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(20);

/// The outcome of a call to the share coordinator.
pub(super) enum Stored {
    Loaded {
        records: Box<SharePartition>,
        version: Version,
        is_of_earlier_leader: bool,
    },
    /// The state cannot be loaded now. Members get this error.
    Refused(ErrorCode),
    Written(Version),
    /// The write is rejected: the stored state is no longer the one that was read.
    Fenced,
}

pub(super) struct Store {
    led: Arc<Led>,
    call: Option<BoxFuture<'static, Stored>>,
}

impl Store {
    /// Creates the store, and starts loading the state.
    pub fn new(led: Arc<Led>) -> Self {
        Store { call: Some(load(led.clone()).boxed()), led }
    }

    pub fn load(&mut self) {
        self.call = Some(load(self.led.clone()).boxed());
    }

    /// Loads the state again after a pause.
    pub fn load_again(&mut self) {
        let led = self.led.clone();
        self.call = Some(clock::sleep(RETRY_PAUSE).then(move |()| load(led)).boxed());
    }

    /// Repeats the write until it succeeds or is rejected.
    pub fn write(&mut self, replaces: Version, progress: Progress) {
        self.call = Some(write(self.led.clone(), replaces, progress).boxed());
    }

    pub fn is_calling(&self) -> bool {
        self.call.is_some()
    }

    /// Waits for the current call to complete. Cancellation safe.
    pub async fn next(&mut self) -> Stored {
        let Some(call) = &mut self.call else { return std::future::pending().await };
        let stored = task::unless_named(|| "the share coordinator".into(), call).await;
        self.call = None;
        stored
    }
}

async fn load(led: Arc<Led>) -> Stored {
    let states = ShareStates::new(led.context.controller.clone());
    let snapshot = match until_answered(&led, |deadline| states.read(&led.key, deadline)).await {
        Ok(snapshot) if snapshot.leader_epoch <= led.epoch => snapshot,
        // Share consumers know no better error, and retry after this one.
        Err(StateError::Missing) => return Stored::Refused(ErrorCode::UnknownTopicOrPartition),
        Ok(_) | Err(_) => return Stored::Refused(ErrorCode::NotLeaderOrFollower),
    };
    let Snapshot { version, leader_epoch, progress } = snapshot;
    let start = match progress.start_offset {
        Some(start) => start,
        None => match choose_start(&led).await {
            Ok(start) => start,
            Err(error) => return Stored::Refused(error),
        },
    };
    let view = led.partition.view();
    if view.epoch != led.epoch {
        return Stored::Refused(ErrorCode::NotLeaderOrFollower);
    }

    let unchanged_below = match unchanged_below(&led, &view, leader_epoch).await {
        Ok(offset) => offset,
        Err(error) => return Stored::Refused(error),
    };
    if progress.batches.last().map_or(start, |last| last.last.plus(1)) > unchanged_below.max(view.log_start) {
        warn!(
            "share-partition {} has a state for offsets from {unchanged_below} on, which this log lacks \
             or has replaced: all records from that offset on will be delivered",
            led.name()
        );
    }

    let records = Box::new(SharePartition::restore(start, &progress.batches, unchanged_below));
    Stored::Loaded {
        records,
        version,
        is_of_earlier_leader: leader_epoch != LeaderEpoch::NONE && leader_epoch < led.epoch,
    }
}

/// Returns the offset up to which this log matches that of the leader in epoch `writer`. Only an unclean election can leave
/// stored state above it.
async fn unchanged_below(led: &Led, view: &View, writer: LeaderEpoch) -> Result<Offset, ErrorCode> {
    if writer == LeaderEpoch::NONE || writer == view.epoch {
        return Ok(view.log_end);
    }
    Ok(match led.remote(view).end_of_epoch(writer, clock::now() + SEARCH_TIMEOUT).await? {
        (_, Offset::NONE) => view.epoch_start,
        (_, end) => end.min(view.epoch_start),
    })
}

/// Applies `share.auto.offset.reset`.
async fn choose_start(led: &Led) -> Result<Offset, ErrorCode> {
    // Wait for current metadata. With a stale image, the default policy would skip records that a newly changed setting asks for.
    let image = led.context.controller.catch_up().await;
    let reset = led.context.defaults.of(&image, &led.key.group).share_auto_offset_reset;
    if !matches!(reset, OffsetReset::Earliest) {
        led.partition.await_high_watermark(Offset::NONE, clock::now() + ATTEMPT_TIMEOUT).await?;
    }

    let view = led.partition.view();
    debug_assert!(
        matches!(reset, OffsetReset::Earliest)
            || view.epoch != led.epoch
            || view.unavailable.is_some()
            || view.high_watermark >= view.epoch_start,
        "a start offset does not come from a stale high watermark"
    );
    let age = match reset {
        OffsetReset::Earliest => return Ok(view.log_start),
        OffsetReset::Latest => return Ok(view.high_watermark),
        OffsetReset::ByDuration(age) => age,
    };
    let since = clock::wall_ms().saturating_sub(i64::try_from(age.as_millis()).unwrap_or(i64::MAX)).max(0);
    let decoding = led.context.budgets.decoding();
    let deadline = clock::now() + SEARCH_TIMEOUT;
    if let Some(found) = led.remote(&view).offset_for_timestamp(since, decoding, deadline).await? {
        return Ok(found.offset.min(view.high_watermark));
    }
    let is_lost = |first: Offset| view.is_lost(first);
    let searched = clock::timeout_at(deadline, view.log.search_timestamp(since, decoding, &is_lost)).await;
    match searched {
        Ok(Ok(found)) => Ok(found.map_or(view.high_watermark, |found| found.offset.min(view.high_watermark))),
        Ok(Err(cause)) => {
            led.partition.log_read_error(&cause);
            Err(ErrorCode::KafkaStorageError)
        }
        Err(_) => Err(ErrorCode::KafkaStorageError),
    }
}

async fn write(led: Arc<Led>, replaces: Version, progress: Progress) -> Stored {
    let states = ShareStates::new(led.context.controller.clone());
    let attempt = |deadline| states.write(&led.key, replaces, led.epoch, &progress, deadline);
    match until_answered(&led, attempt).await {
        Ok(version) => {
            norn_env::observe!(ShareStep::Written { task: led.task(), progress: progress.clone() });
            return Stored::Written(version);
        }
        Err(cause @ StateError::Invalid) => {
            error!(code = "share-state-invalid", "share-partition {} cannot be stored: {cause}", led.name())
        }
        Err(cause) => {
            info!("share-partition {} drops its locks, and reads its state again: {cause}", led.name())
        }
    }
    Stored::Fenced
}

/// Repeats a call while the coordinator is unavailable.
async fn until_answered<T, F: Future<Output = Result<T, StateError>>>(
    led: &Led,
    attempt: impl Fn(Instant) -> F,
) -> Result<T, StateError> {
    let began = clock::now();
    let mut stalled = None;
    let mut retries = Retries::begin("use the state of a share-partition", Awaited::Anything);
    loop {
        match attempt(clock::now() + ATTEMPT_TIMEOUT).await {
            Err(StateError::Unavailable) => {}
            response => return response,
        }
        if clock::now() >= began + ATTEMPT_TIMEOUT {
            stalled.get_or_insert_with(|| report_stall(led));
        }
        retries.pause(RETRY_PAUSE).await;
    }
}

/// Reports a share-partition as a health issue of the node until the returned guard is dropped.
fn report_stall(led: &Led) -> impl Sized {
    let status = &led.context.shared_status;
    status.set_stalled_share(led.name(), true);
    DropGuard::new((), move |()| status.set_stalled_share(led.name(), false))
}
