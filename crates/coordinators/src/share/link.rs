//! The handle with which one share session reaches one share-partition.

use norn_core::share::{Acks, Holder};
use norn_env::{
    clock::{self, Instant},
    task,
};
use norn_node::queue::{self, SendError};
use norn_protocol::ErrorCode;
use tokio::sync::{mpsc, oneshot};

use super::message::{Acknowledged, Acquire, Join, Message, Offer, Waker, Want};

/// A session's connection to one share-partition task. It holds the session's locks, and dropping it releases them.
pub struct Link {
    holder: Holder,
    queue: mpsc::Sender<Message>,
    _present: oneshot::Sender<()>,
}

#[derive(Clone, Copy, Debug)]
pub enum LinkError {
    /// The task has ended, and the locks with it.
    Closed,
    Failed(ErrorCode),
}

impl Link {
    /// Creates a link. Also returns the first message for the task.
    pub(super) fn new(holder: Holder, waker: Waker, queue: mpsc::Sender<Message>) -> (Link, Message) {
        let (_present, present) = oneshot::channel();
        (Link { holder, queue, _present }, Message::Join(Join { holder, waker, present }))
    }

    /// Requests records. Only a slow disk can keep the task from answering by the deadline.
    pub async fn acquire(&self, want: Want, deadline: Instant) -> Result<Offer, LinkError> {
        let (reply, mut offer) = oneshot::channel();
        self.send(Message::Acquire(Acquire { holder: self.holder, want, reply }), deadline).await?;
        let offering = clock::timeout_at(deadline, &mut offer);
        match task::wait(|| "the records of a share-partition".into(), offering).await {
            Ok(Ok(offer)) => offer.map_err(LinkError::Failed),
            Ok(Err(_)) => Err(LinkError::Closed),
            Err(_) => Err(LinkError::Failed(ErrorCode::KafkaStorageError)),
        }
    }

    /// Sends acknowledgements. The receiver gets success once they are stored.
    pub async fn acknowledge(
        &self,
        acks: Acks,
        renewed_until: Instant,
        deadline: Instant,
    ) -> Result<Acknowledged, LinkError> {
        let (reply, acknowledged) = oneshot::channel();
        self.send(Message::Acknowledge { holder: self.holder, acks, renewed_until, reply }, deadline).await?;
        Ok(acknowledged)
    }

    pub fn is_closed(&self) -> bool {
        self.queue.is_closed()
    }

    pub(super) async fn send(&self, message: Message, deadline: Instant) -> Result<(), LinkError> {
        let name = || "the full queue of a share-partition".to_owned();
        queue::send(&self.queue, message, deadline, name).await.map_err(|error| match error {
            SendError::Closed => LinkError::Closed,
            // Do not use REQUEST_TIMED_OUT, because share consumers throw an exception if a partition has that error.
            SendError::TimedOut => LinkError::Failed(ErrorCode::KafkaStorageError),
        })
    }
}
