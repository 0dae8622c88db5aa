//! Sleeps: one queue of deadlines for the whole world. A dropped sleep leaves the queue.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use madsim::time::TimeHandle;

use super::alarm::Alarm;
use super::deadlines::{Deadlines, Key};
use super::node;
use super::trace::{Event, Trace};
use super::world::{World, world};
use crate::clock::Elapsed;
use crate::sync::Mutex;

/// The shortest sleep. A loop around sleeps that take no time would stop the virtual clock.
const SLEEP_MIN: Duration = Duration::from_micros(1);

pub(crate) struct Timers {
    time: TimeHandle,
    trace: Arc<Trace>,
    alarm: Alarm,
    /// The node and the waker of each sleep.
    queue: Mutex<Deadlines<(u64, Waker)>>,
}

impl Timers {
    pub(crate) fn new(time: TimeHandle, trace: Arc<Trace>) -> Self {
        Self { alarm: Alarm::new(&time), time, trace, queue: Mutex::new(Deadlines::new()) }
    }

    /// Spawns the task that ends the sleeps on the current (the main) node, which is never killed or paused.
    pub(crate) fn start(&self, world: &Arc<World>) {
        let world = world.clone();
        madsim::task::spawn(poll_fn(move |cx| {
            let timers = &world.timers;
            timers.alarm.drive(cx.waker());
            let now = timers.time.now_instant();
            while let Some((node, waker)) = timers.take_due(now) {
                timers.trace.fold(Event::Timer { node });
                waker.wake();
            }
            if let Some(next) = timers.earliest() {
                timers.alarm.arm(next, now);
            }
            Poll::<()>::Pending
        }));
    }

    fn take_due(&self, now: Instant) -> Option<(u64, Waker)> {
        self.queue.lock().take_due(now)
    }

    fn earliest(&self) -> Option<Instant> {
        self.queue.lock().earliest()
    }

    fn insert(&self, at: Instant, node: u64, waker: Waker, now: Instant) -> Key {
        let key = self.queue.lock().insert(at, (node, waker));
        self.alarm.arm(at, now);
        key
    }

    fn update(&self, key: Key, waker: &Waker) {
        let mut queue = self.queue.lock();
        let old = queue.get_mut(key).filter(|entry| !entry.1.will_wake(waker));
        let old = old.map(|entry| std::mem::replace(&mut entry.1, waker.clone()));
        drop(queue);
        drop(old);
    }

    fn remove(&self, key: Key) {
        let removed = self.queue.lock().remove(key);
        drop(removed);
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.queue.lock().len()
    }
}

/// A sleep of the running task's node. Always pending at its first poll.
pub(crate) struct Sleep {
    world: Arc<World>,
    node: u64,
    at: Instant,
    key: Option<Key>,
}

impl Sleep {
    pub(crate) fn until(at: Instant) -> Self {
        Self { world: world(), node: node::current(), at, key: None }
    }

    fn is_due(&self) -> bool {
        self.world.time().now_instant() >= self.at
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let now = self.world.time().now_instant();
        match self.key {
            None => {
                self.at = self.at.max(now + SLEEP_MIN);
                self.key = Some(self.world.timers.insert(self.at, self.node, cx.waker().clone(), now));
                Poll::Pending
            }
            Some(_) if now >= self.at => Poll::Ready(()),
            Some(key) => {
                self.world.timers.update(key, cx.waker());
                Poll::Pending
            }
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some(key) = self.key {
            self.world.timers.remove(key);
        }
    }
}

pin_project_lite::pin_project! {
    /// A future with a deadline. One that is ready at once sets no timer.
    pub(crate) struct Timeout<F> {
        #[pin]
        future: F,
        at: Instant,
        sleep: Option<Sleep>,
    }
}

impl<F> Timeout<F> {
    pub(crate) fn new(at: Instant, future: F) -> Self {
        Self { future, at, sleep: None }
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.future.poll(cx) {
            return Poll::Ready(Ok(output));
        }
        let sleep = this.sleep.get_or_insert_with(|| Sleep::until(*this.at));
        if sleep.is_due() {
            return Poll::Ready(Err(Elapsed));
        }
        Pin::new(sleep).poll(cx).map(|()| Err(Elapsed))
    }
}
