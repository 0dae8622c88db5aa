//! Sends a message to the bounded queue of a task, with a deadline.

use norn_env::{
    clock::{self, Instant},
    task,
};
use tokio::sync::mpsc::{Sender, error::TrySendError};

/// Why a message is not in the queue.
#[derive(Debug)]
pub enum SendError {
    /// The queue's task has ended.
    Closed,
    /// The queue was full until the deadline.
    TimedOut,
}

/// Sends the message, and waits until the deadline while the queue is full. `what` names that wait in the wait-for report.
pub async fn send<T>(
    queue: &Sender<T>,
    message: T,
    deadline: Instant,
    what: impl Fn() -> String,
) -> Result<(), SendError> {
    // Most queues have space, and then the message needs no timer.
    let message = match queue.try_send(message) {
        Ok(()) => return Ok(()),
        Err(TrySendError::Closed(_)) => return Err(SendError::Closed),
        Err(TrySendError::Full(message)) => message,
    };
    match task::wait(what, clock::timeout_at(deadline, queue.send(message))).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) => Err(SendError::Closed),
        Err(_) => Err(SendError::TimedOut),
    }
}
