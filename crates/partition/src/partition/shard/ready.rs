//! The partitions of a shard that have something to do, in the order in which they were woken.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Wake, Waker},
};

use norn_env::sync::Mutex;
use tokio::sync::Notify;

/// The slots to visit. Each partition is in it at most once.
#[derive(Default)]
pub(super) struct ReadyQueue {
    slots: Mutex<VecDeque<usize>>,
    added: Notify,
}

impl ReadyQueue {
    /// Waits until the queue has a slot. Cancel-safe.
    pub async fn wait(&self) {
        while self.slots.lock().is_empty() {
            self.added.notified().await;
        }
    }

    pub fn count(&self) -> usize {
        self.slots.lock().len()
    }

    pub fn pop(&self) -> Option<usize> {
        self.slots.lock().pop_front()
    }

    /// The slot that the next [`Self::pop`] returns.
    pub fn peek(&self) -> Option<usize> {
        self.slots.lock().front().copied()
    }

    fn push(&self, slot: usize) {
        let mut slots = self.slots.lock();
        let is_first = slots.is_empty();
        slots.push_back(slot);
        drop(slots);
        if is_first {
            self.added.notify_one();
        }
    }
}

/// The waker that puts one partition into its shard's queue. Every future that the partition waits for gets this waker.
pub(super) struct SlotWaker {
    slot: usize,
    queue: Arc<ReadyQueue>,
    is_queued: AtomicBool,
}

impl SlotWaker {
    pub fn new(slot: usize, queue: Arc<ReadyQueue>) -> Arc<Self> {
        Arc::new(Self { slot, queue, is_queued: AtomicBool::new(false) })
    }

    /// Must be called before each visit, so that an event during the visit causes another one.
    pub fn rearm(self: &Arc<Self>) -> Waker {
        // Unlike a store, a swap also makes visible the writes that preceded a wake-up that found the slot already queued.
        self.is_queued.swap(false, Ordering::AcqRel);
        Waker::from(self.clone())
    }
}

impl Wake for SlotWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::AcqRel) {
            self.queue.push(self.slot);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_partition_is_queued_once_and_behind_the_others() {
        let queue = Arc::new(ReadyQueue::default());
        let [busy, other] = [0, 1].map(|slot| SlotWaker::new(slot, queue.clone()));
        for waker in [&busy, &busy, &other, &busy] {
            waker.wake_by_ref();
        }
        assert_eq!(queue.pop(), Some(0));
        busy.rearm().wake();
        assert_eq!([queue.pop(), queue.pop(), queue.pop()], [Some(1), Some(0), None]);
    }
}
