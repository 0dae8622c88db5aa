//! Batches the requests of many partitions into one.
//!
//! An item is sent at once if no other is in flight. Otherwise it joins the next batch, which waits for the response to the
//! previous one. The callers poll their batch, so no task is needed, and each partition bounds its own items.

use std::sync::Arc;

use futures::{
    FutureExt,
    future::{BoxFuture, Shared, WeakShared},
};
use norn_env::clock::{self, Duration};
use norn_env::sync::Mutex;

/// How long a batch waits for the previous one, whose response may be lost.
const GATHERING_MAX: Duration = Duration::from_millis(50);

/// The maximum number of items per batch. The controller decides on that many in a few milliseconds.
pub(super) const ITEMS_MAX: usize = 1000;

/// The future of a batch in flight, which yields an outcome for each item.
type Sending<O> = BoxFuture<'static, Arc<[O]>>;

/// The items of a batch; `None` once it is sent.
type Gathered<T> = Arc<Mutex<Option<Vec<T>>>>;

type Latest<T, O> = Option<(Gathered<T>, WeakShared<Sending<O>>)>;

/// Gathers concurrent items into batches, and holds the latest one.
pub(super) struct Batches<T, O>(Mutex<Latest<T, O>>);

impl<T, O> Default for Batches<T, O> {
    fn default() -> Self {
        Batches(Mutex::new(None))
    }
}

impl<T: Send + 'static, O: Send + Sync + 'static> Batches<T, O> {
    /// Returns the item's position in its batch, and the batch. `send` is called if the item starts a new batch.
    pub fn join<F>(
        &self,
        item: T,
        send: impl FnOnce(Vec<T>) -> F + Send + 'static,
    ) -> (usize, Shared<Sending<O>>)
    where
        F: Future<Output = Arc<[O]>> + Send + 'static,
    {
        let mut latest = self.0.lock();
        let previous = latest.as_ref().and_then(|(_, batch)| batch.upgrade());
        if let (Some((gathered, _)), Some(batch)) = (&*latest, &previous)
            && let Some(items) = gathered.lock().as_mut().filter(|items| items.len() < ITEMS_MAX)
        {
            items.push(item);
            return (items.len() - 1, batch.clone());
        }

        let gathered: Gathered<T> = Arc::new(Mutex::new(Some(vec![item])));
        let own = gathered.clone();
        let sending: Sending<O> = Box::pin(async move {
            if let Some(previous) = previous {
                let _ = clock::wait_until(clock::now() + GATHERING_MAX, previous).await;
            }
            let items = own.lock().take().unwrap_or_default();
            send(items).await
        });
        let batch = sending.shared();
        *latest = batch.downgrade().map(|batch| (gathered, batch));
        (0, batch)
    }
}
