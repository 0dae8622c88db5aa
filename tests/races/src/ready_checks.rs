//! Checks of a shard's ready queue.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Wake,
};

use loom::{future::block_on, thread};

use crate::{
    Check, checks, poll_once,
    ready::{ReadyQueue, SlotWaker},
};

pub const ALL: &[Check] = checks![
    each_woken_slot_is_visited_once,
    concurrent_wakes_queue_a_slot_once,
    a_visit_follows_each_event_and_sees_it,
    a_cancelled_wait_loses_no_slot,
    a_concurrent_wake_does_not_change_the_next_slot,
];

/// Waits for the next slot, as a shard does.
pub fn next_slot(queue: &ReadyQueue) -> usize {
    block_on(queue.wait());
    queue.pop().expect("the wait ends only when a slot is queued")
}

fn spawn_wake(waker: Arc<SlotWaker>) -> thread::JoinHandle<()> {
    thread::spawn(move || waker.wake())
}

fn each_woken_slot_is_visited_once() {
    let queue = Arc::new(ReadyQueue::default());
    let threads = [0, 1].map(|slot| spawn_wake(SlotWaker::new(slot, queue.clone())));

    let mut visited = [next_slot(&queue), next_slot(&queue)];
    for thread in threads {
        thread.join().unwrap();
    }
    visited.sort_unstable();
    assert_eq!(visited, [0, 1]);
    assert_eq!(queue.pop(), None);
}

fn concurrent_wakes_queue_a_slot_once() {
    let queue = Arc::new(ReadyQueue::default());
    let waker = SlotWaker::new(0, queue.clone());
    let other = spawn_wake(waker.clone());
    waker.wake();
    other.join().unwrap();
    assert_eq!(queue.count(), 1);
}

/// The event uses relaxed ordering, so only the waker's own synchronization makes it visible to the visit.
fn a_visit_follows_each_event_and_sees_it() {
    let queue = Arc::new(ReadyQueue::default());
    let waker = SlotWaker::new(0, queue.clone());
    let has_happened = Arc::new(AtomicBool::new(false));
    // The event's wake-up can now come before, during or after a visit.
    waker.wake_by_ref();
    let source = thread::spawn({
        let waker = waker.clone();
        let has_happened = has_happened.clone();
        move || {
            has_happened.store(true, Ordering::Relaxed);
            waker.wake();
        }
    });

    loop {
        next_slot(&queue);
        waker.rearm();
        if has_happened.load(Ordering::Relaxed) {
            break;
        }
    }
    source.join().unwrap();
    assert!(queue.count() <= 1, "a slot is queued at most once");
}

fn a_cancelled_wait_loses_no_slot() {
    let queue = Arc::new(ReadyQueue::default());
    let source = spawn_wake(SlotWaker::new(0, queue.clone()));
    let _cancelled = poll_once(queue.wait());
    assert_eq!(next_slot(&queue), 0);
    source.join().unwrap();
}

fn a_concurrent_wake_does_not_change_the_next_slot() {
    let queue = Arc::new(ReadyQueue::default());
    let threads = [0, 1].map(|slot| spawn_wake(SlotWaker::new(slot, queue.clone())));

    block_on(queue.wait());
    let next = queue.peek();
    assert_eq!(queue.pop(), next);
    for thread in threads {
        thread.join().unwrap();
    }
}
