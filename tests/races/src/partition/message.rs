//! Replaces the broker's `partition/mailbox/message.rs`.

use std::sync::Arc;

/// One message fills the queue, so that a few threads reach its bound.
pub const QUEUE_LEN: usize = 1;

/// A numbered message. The reference count shows whether it was dropped, which in the broker closes its reply channel.
pub type Message = Arc<usize>;

/// Each message of the checks counts as a request.
pub fn is_request(_: &Message) -> bool {
    true
}
