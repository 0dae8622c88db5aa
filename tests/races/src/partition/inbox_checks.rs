//! Checks of a partition's inbox.

use std::{
    future::poll_fn,
    sync::Arc,
    task::{Context, Poll, Wake},
};

use loom::{future::block_on, thread};
use tokio::sync::mpsc::error::TrySendError;

use super::{
    inbox::{Inbox, Messages},
    message::Message,
};
use crate::{
    Check, checks, poll_once,
    ready::{ReadyQueue, SlotWaker},
    ready_checks::next_slot,
};

pub const ALL: &[Check] = checks![
    each_message_of_two_senders_arrives_once,
    messages_wake_their_shard_and_arrive_in_order,
    concurrent_senders_do_not_exceed_the_bound,
    a_cancelled_send_returns_its_permit,
    a_request_wakes_a_partition_that_rejects_requests,
    closing_drops_or_rejects_a_concurrent_message,
    closing_ends_the_wait_of_a_sender,
    closing_wakes_all_who_wait_for_the_stop,
];

fn open() -> (Arc<Inbox>, Messages) {
    let inbox = Arc::new(Inbox::default());
    (inbox.clone(), Messages::new(inbox))
}

fn spawn_with<T: 'static>(
    inbox: &Arc<Inbox>,
    run: impl FnOnce(&Inbox) -> T + 'static,
) -> thread::JoinHandle<T> {
    let inbox = inbox.clone();
    thread::spawn(move || run(&inbox))
}

fn send(inbox: &Inbox, number: usize) -> bool {
    block_on(inbox.send(Message::new(number)))
}

fn receive(messages: &Messages) -> usize {
    messages.prefetch();
    *block_on(poll_fn(|cx| messages.take(cx).map_or(Poll::Pending, Poll::Ready)))
}

/// Asserts that the queue is empty, and has neither lost nor gained a permit.
fn assert_empty(inbox: &Inbox, messages: &Messages) {
    assert_eq!(messages.pop_if(|_| true), None);
    assert!(inbox.try_send(Message::new(0)).is_ok(), "a permit is lost");
    assert!(matches!(inbox.try_send(Message::new(0)), Err(TrySendError::Full(_))), "the bound is exceeded");
}

fn each_message_of_two_senders_arrives_once() {
    let (inbox, messages) = open();
    let senders = [0, 1].map(|number| spawn_with(&inbox, move |inbox| send(inbox, number)));

    let mut received = [receive(&messages), receive(&messages)];
    for sender in senders {
        assert!(sender.join().unwrap());
    }
    received.sort_unstable();
    assert_eq!(received, [0, 1]);
    assert_empty(&inbox, &messages);
}

/// Tests the inbox and the ready queue together, as `Shard::visit` uses them.
fn messages_wake_their_shard_and_arrive_in_order() {
    let (inbox, messages) = open();
    let queue = Arc::new(ReadyQueue::default());
    let slot = SlotWaker::new(0, queue.clone());
    slot.wake_by_ref();
    let sender = spawn_with(&inbox, |inbox| send(inbox, 0) && send(inbox, 1));

    let mut received = vec![];
    while received.len() < 2 {
        next_slot(&queue);
        let waker = slot.rearm();
        while let Some(message) = messages.take(&Context::from_waker(&waker)) {
            received.push(*message);
        }
    }
    assert!(sender.join().unwrap());
    assert_eq!(received, [0, 1]);
}

fn concurrent_senders_do_not_exceed_the_bound() {
    let (inbox, messages) = open();
    let other = spawn_with(&inbox, |inbox| inbox.try_send(Message::new(1)).is_ok());
    let is_accepted = inbox.try_send(Message::new(0)).is_ok();
    let is_other_accepted = other.join().unwrap();

    assert_ne!(is_accepted, is_other_accepted, "exactly one message fits");
    assert_eq!(receive(&messages), usize::from(is_other_accepted));
    assert_empty(&inbox, &messages);
}

/// A request's deadline can cancel a send just as the receiver frees a permit for it.
fn a_cancelled_send_returns_its_permit() {
    let (inbox, messages) = open();
    assert!(send(&inbox, 0));
    let sender = spawn_with(&inbox, |inbox| poll_once(inbox.send(Message::new(1))));

    assert_eq!(receive(&messages), 0);
    if sender.join().unwrap() == Poll::Ready(true) {
        assert_eq!(receive(&messages), 1);
    }
    assert_empty(&inbox, &messages);
}

fn a_request_wakes_a_partition_that_rejects_requests() {
    let (inbox, messages) = open();
    let sender = spawn_with(&inbox, |inbox| send(inbox, 0));

    let take = |cx: &mut Context<'_>| {
        messages.take_requests(cx, |_| true).pop_front().map_or(Poll::Pending, Poll::Ready)
    };
    assert_eq!(*block_on(poll_fn(take)), 0);
    assert!(sender.join().unwrap());
    assert_empty(&inbox, &messages);
}

/// A message that stayed in a closed queue would keep its sender waiting for the reply.
fn closing_drops_or_rejects_a_concurrent_message() {
    let (inbox, messages) = open();
    let message = Message::new(0);
    let sent = message.clone();
    let sender = spawn_with(&inbox, |inbox| matches!(inbox.try_send(sent), Err(TrySendError::Full(_))));

    drop(messages);
    assert!(!sender.join().unwrap(), "an empty queue is not full");
    assert_eq!(Arc::strong_count(&message), 1, "the closed queue holds a message");
}

fn closing_ends_the_wait_of_a_sender() {
    let (inbox, messages) = open();
    assert!(send(&inbox, 0));
    let sender = spawn_with(&inbox, |inbox| send(inbox, 1));

    drop(messages);
    assert!(!sender.join().unwrap(), "a full queue has accepted a message");
}

fn closing_wakes_all_who_wait_for_the_stop() {
    let (inbox, messages) = open();
    let watch = |inbox: &Inbox| {
        block_on(inbox.closed());
        assert!(matches!(inbox.try_send(Message::new(0)), Err(TrySendError::Closed(_))));
    };
    let watchers = [spawn_with(&inbox, watch), spawn_with(&inbox, watch)];

    drop(messages);
    for watcher in watchers {
        watcher.join().unwrap();
    }
}
