//! The bounded queue of a partition's data requests. Unlike a channel, it takes almost no memory while it is empty, and its
//! receiver can leave a message in the queue if it does not belong to the next write.

use std::{collections::VecDeque, sync::Arc, task::Context};

use futures::task::AtomicWaker;
use norn_env::{memory, sync::Mutex};
use tokio::sync::{Notify, Semaphore, SemaphorePermit, TryAcquireError, mpsc::error::TrySendError};

use super::message::{Message, QUEUE_LEN, is_request};

/// An empty queue keeps its memory up to this capacity, which the requests of one producer fit into.
const KEPT_CAPACITY: usize = 8;

/// The sending side of a partition's queue.
#[derive(Debug)]
pub(in crate::partition) struct Inbox {
    messages: Mutex<VecDeque<Message>>,
    added: AtomicWaker,
    /// Woken only by requests, so that the leader's Appends do not wake a follower that is writing.
    request_added: AtomicWaker,
    /// One permit per free slot. Waiting senders are served in order. The semaphore is closed together with the queue.
    places: Semaphore,
    closing: Notify,
}

impl Default for Inbox {
    fn default() -> Self {
        Inbox {
            messages: Mutex::new(VecDeque::with_capacity(1)),
            added: AtomicWaker::new(),
            request_added: AtomicWaker::new(),
            places: Semaphore::new(QUEUE_LEN),
            closing: Notify::new(),
        }
    }
}

impl Inbox {
    pub fn try_send(&self, message: Message) -> Result<(), TrySendError<Message>> {
        match self.places.try_acquire() {
            Ok(place) => self.push(place, message),
            Err(TryAcquireError::NoPermits) => Err(TrySendError::Full(message)),
            Err(TryAcquireError::Closed) => Err(TrySendError::Closed(message)),
        }
    }

    /// Waits while the queue is full. Returns false if it is closed.
    pub async fn send(&self, message: Message) -> bool {
        let Ok(place) = self.places.acquire().await else { return false };
        self.push(place, message).is_ok()
    }

    fn push(&self, place: SemaphorePermit<'_>, message: Message) -> Result<(), TrySendError<Message>> {
        place.forget();
        let mut messages = self.messages.lock();
        // The queue may have been closed since the sender got its permit. The message would then never be dropped.
        if self.places.is_closed() {
            return Err(TrySendError::Closed(message));
        }
        let is_request = is_request(&message);
        messages.push_back(message);
        drop(messages);
        self.added.wake();
        if is_request {
            self.request_added.wake();
        }
        Ok(())
    }

    /// Returns once the partition has stopped.
    pub async fn closed(&self) {
        let closing = self.closing.notified();
        if !self.places.is_closed() {
            closing.await;
        }
    }
}

/// The receiving side. Dropping it closes the queue.
pub(in crate::partition) struct Messages(Arc<Inbox>);

impl Messages {
    pub fn new(inbox: Arc<Inbox>) -> Self {
        Self(inbox)
    }

    pub fn prefetch(&self) {
        memory::prefetch(&*self.0);
    }

    /// Takes the oldest message. If there is none, the next sender wakes the caller.
    pub fn take(&self, cx: &Context<'_>) -> Option<Message> {
        self.pop_if(|_| true).or_else(|| {
            self.0.added.register(cx.waker());
            self.pop_if(|_| true)
        })
    }

    /// Takes the oldest message if `accepts` says so.
    pub fn pop_if(&self, accepts: impl FnOnce(&mut Message) -> bool) -> Option<Message> {
        let mut messages = self.0.messages.lock();
        if !accepts(messages.front_mut()?) {
            return None;
        }
        let message = messages.pop_front();
        if messages.is_empty() {
            messages.shrink_to(KEPT_CAPACITY);
        }
        drop(messages);
        self.0.places.add_permits(1);
        message
    }

    /// Takes all matching requests, oldest first. The next request wakes the caller.
    pub fn take_requests(&self, cx: &Context<'_>, matches: impl Fn(&Message) -> bool) -> VecDeque<Message> {
        self.0.request_added.register(cx.waker());
        let mut messages = self.0.messages.lock();
        if !messages.iter().any(&matches) {
            return VecDeque::new();
        }

        let queued = std::mem::take(&mut *messages);
        let (taken, kept): (VecDeque<Message>, VecDeque<Message>) = queued.into_iter().partition(matches);
        *messages = kept;
        drop(messages);
        self.0.places.add_permits(taken.len());
        taken
    }

    /// Drops all messages, which closes their reply channels, and refuses further ones.
    pub fn close(&self) {
        self.0.places.close();
        let _dropped = std::mem::take(&mut *self.0.messages.lock());
        self.0.closing.notify_waiters();
    }
}

impl Drop for Messages {
    fn drop(&mut self) {
        self.close();
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use norn_protocol::types::Offset;
    use tokio::sync::oneshot;

    use super::*;

    fn numbered(number: usize) -> Message {
        Message::DeleteRecords { before: Offset(number as i64), reply: oneshot::channel().0 }
    }

    fn full() -> (Arc<Inbox>, Messages) {
        let inbox = Arc::new(Inbox::default());
        for number in 0..QUEUE_LEN {
            inbox.try_send(numbered(number)).unwrap();
        }
        (inbox.clone(), Messages::new(inbox))
    }

    #[test]
    fn waiting_senders_get_the_free_places_in_their_order() {
        let (inbox, messages) = full();
        let mut senders = [0, 1].map(|more| inbox.send(numbered(QUEUE_LEN + more)).boxed());
        assert!(senders.iter_mut().all(|sender| sender.now_or_never().is_none()));
        assert!(messages.pop_if(|_| false).is_none());

        for number in 0..QUEUE_LEN + 2 {
            let Some(Message::DeleteRecords { before, .. }) = messages.pop_if(|_| true) else {
                panic!("message {number} is missing");
            };
            assert_eq!(before, Offset(number as i64));
            if let Some(sender) = senders.get_mut(number) {
                assert!(inbox.try_send(numbered(0)).is_err(), "a later sender has taken the place");
                assert_eq!(sender.now_or_never(), Some(true));
            }
        }
        assert!(inbox.messages.lock().capacity() <= KEPT_CAPACITY);
    }

    #[test]
    fn the_end_of_the_receiver_ends_all_waits() {
        let (inbox, messages) = full();
        let mut sent = inbox.send(numbered(0)).boxed();
        let mut closed = inbox.closed().boxed();
        assert_eq!((&mut sent).now_or_never(), None);
        assert_eq!((&mut closed).now_or_never(), None);

        drop(messages);
        assert_eq!(sent.now_or_never(), Some(false));
        assert_eq!(closed.now_or_never(), Some(()));
        assert_eq!(inbox.closed().now_or_never(), Some(()));
    }
}
