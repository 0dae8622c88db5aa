//! Fault injection for the simulator: delivers a duplicate of a call late, after later calls.
//!
//! A caller retries a call when its connection breaks, while the first attempt may still be in the network. That attempt reaches
//! only the process that accepted the connection. Its timeout counts from its arrival, and its response is discarded.

use std::sync::{Arc, OnceLock};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream};
use norn_env::{
    clock::{self, Duration, Instant},
    rand,
    sync::Mutex,
    task,
};
use tokio::sync::{Notify, mpsc};

use super::{Method, Services};

/// The maximum delay, well below the idle timeout after which a node closes a caller's connection.
const DELAY_MS_MAX: u64 = 3_000;
/// The maximum number of late calls in flight per connection.
const CALLS_MAX: usize = 32;

type Call = BoxFuture<'static, ()>;

/// The late calls of one connection. The first one opens the channel, so production allocates nothing.
#[derive(Default)]
pub(super) struct LateQueue {
    sender: OnceLock<mpsc::Sender<Call>>,
    /// Holds the receiver until [`LateQueue::deliver`] takes it.
    receiver: Mutex<Option<mpsc::Receiver<Call>>>,
    opened: Notify,
}

impl LateQueue {
    pub fn calls(&self) -> LateCalls {
        let sender = self.sender.get_or_init(|| {
            let (sender, receiver) = mpsc::channel(1);
            *self.receiver.lock() = Some(receiver);
            self.opened.notify_one();
            sender
        });
        LateCalls(sender.clone())
    }

    /// Delivers the calls, and never ends.
    pub async fn deliver(&self) {
        self.opened.notified().await;
        let receiver = self.receiver.lock().take().expect("an opened queue has a receiver");
        run_all(receiver).await;
    }
}

fn run_all(mut receiver: mpsc::Receiver<Call>) -> BoxFuture<'static, ()> {
    let calls = stream::poll_fn(move |cx| receiver.poll_recv(cx));
    calls.buffer_unordered(CALLS_MAX).collect::<()>().boxed()
}

/// Adds calls to a [`LateQueue`].
#[derive(Clone)]
pub(super) struct LateCalls(mpsc::Sender<Call>);

impl LateCalls {
    /// Delivers a copy of the request later, if its caller could have repeated it.
    pub fn add<M: Method>(&self, services: Arc<Services>, request: M, deadline: Instant) {
        if !M::IS_REPEATABLE {
            return;
        }

        // Vary the magnitude: short delays race with the caller's next step, and long ones arrive in a later epoch.
        let delay = Duration::from_millis(rand::below(DELAY_MS_MAX) >> rand::below(5));
        let arrives_at = clock::now() + delay;
        let call = async move {
            task::idle(|| "a late call".into(), clock::idle_until(arrives_at)).await;
            let _ = services.respond(request, deadline + delay).await;
        };
        // A call for which there is no capacity is lost.
        let _ = self.0.try_send(call.boxed());
    }
}
