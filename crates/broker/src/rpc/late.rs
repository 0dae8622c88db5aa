//! Lets a simulation deliver a call again, after later ones.
//!
//! A caller repeats a call when its connection breaks, while the first attempt may still be in the network. That attempt reaches only the
//! process that has accepted the connection. Its timeout counts from its arrival, and nobody reads its answer.

use std::sync::Arc;

use futures::{future::BoxFuture, stream, FutureExt, StreamExt};
use norn_env::{
    clock::{self, Duration, Instant},
    rand, task,
};
use tokio::sync::mpsc;

use super::{Method, Services};

/// Well below the silence after which a node closes the connection of a caller.
const DELAY_MS_MAX: u64 = 3_000;
/// The late calls of one connection that are under way at once.
const CALLS_MAX: usize = 32;

/// Takes the late calls of one connection.
#[derive(Clone)]
pub(super) struct LateCalls(mpsc::Sender<BoxFuture<'static, ()>>);

impl LateCalls {
    /// Also returns the future that delivers the calls. It runs as long as any clone exists.
    pub fn open() -> (LateCalls, BoxFuture<'static, ()>) {
        let (sender, mut receiver) = mpsc::channel::<BoxFuture<'static, ()>>(1);
        let calls = stream::poll_fn(move |cx| receiver.poll_recv(cx));
        (LateCalls(sender), calls.buffer_unordered(CALLS_MAX).collect::<()>().boxed())
    }

    /// Delivers a copy of the request later, if its caller could have repeated it.
    pub fn add<M: Method>(&self, services: Arc<Services>, request: M, deadline: Instant) {
        if !M::IS_REPEATABLE {
            return;
        }

        // Short delays meet the caller's next step, and long ones a later epoch.
        let delay = Duration::from_millis(rand::below(DELAY_MS_MAX) >> rand::below(5));
        let arrives_at = clock::now() + delay;
        let call = async move {
            task::idle(|| "a late call".into(), clock::idle_until(arrives_at)).await;
            let _ = services.answer(request, deadline + delay).await;
        };
        // A call for which there is no capacity is lost.
        let _ = self.0.try_send(call.boxed());
    }
}
