//! The requests for records of one share-partition. They are served one at a time, so that no two members read the same
//! batches.

use std::{collections::VecDeque, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use norn_core::share::Plan;
use norn_env::{
    clock::{self, Duration},
    task,
};
use norn_partition::partition::View;
use norn_protocol::ErrorCode;

use super::{
    context::Led,
    message::{Acquire, Waker},
    reader::{LocatedBatches, Reader},
};

const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The estimated record size before the first read.
const BYTES_PER_RECORD: u64 = 128;

type Read = BoxFuture<'static, Result<LocatedBatches, ErrorCode>>;

pub(super) struct Reads {
    /// The requests that wait for a read. Each belongs to a session that still waits, which bounds their number.
    queued: VecDeque<Acquire>,
    current: Option<(Acquire, Read)>,
    bytes_per_record: u64,
}

impl Reads {
    pub fn new() -> Self {
        Reads { queued: VecDeque::new(), current: None, bytes_per_record: BYTES_PER_RECORD }
    }

    pub fn add(&mut self, request: Acquire) {
        self.queued.retain(|earlier| !earlier.reply.is_closed());
        self.queued.push_back(request);
    }

    /// The request whose turn it is. `None` during a read.
    pub fn next_request(&mut self) -> Option<Acquire> {
        self.current.is_none().then(|| self.queued.pop_front()).flatten()
    }

    pub fn begin(
        &mut self,
        request: Acquire,
        waker: Option<Waker>,
        led: Arc<Led>,
        view: Arc<View>,
        plan: Plan,
    ) {
        let reader =
            Reader { led, view, plan, waker, want: request.want, bytes_per_record: self.bytes_per_record };
        let read = async move {
            let found = clock::timeout_at(clock::now() + READ_TIMEOUT, reader.find()).await;
            found.unwrap_or(Err(ErrorCode::KafkaStorageError))
        };
        self.current = Some((request, read.boxed()));
    }

    /// Cancels the current read, and puts its request back at the front of the queue.
    pub fn cancel(&mut self) {
        if let Some((request, _)) = self.current.take() {
            self.queued.push_front(request);
        }
    }

    /// Waits for the current read to complete. Cancellation safe.
    pub async fn next(&mut self) -> (Acquire, Result<LocatedBatches, ErrorCode>) {
        let Some((_, read)) = &mut self.current else { return std::future::pending().await };
        let found = task::unless_named(|| "a read for a share group".into(), read).await;
        if let Some(bytes) =
            found.as_ref().ok().and_then(|found| found.bytes.checked_div(found.records as u64))
        {
            self.bytes_per_record = bytes + 1;
        }
        let (request, _) = self.current.take().expect("a read has just ended");
        (request, found)
    }
}
