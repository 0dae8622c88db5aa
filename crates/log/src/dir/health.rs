//! Whether a data directory is online.

use super::error::DirError;
use std::sync::Arc;
use tokio::sync::watch;

/// State of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    Online,
    /// Nothing can be made durable in it any more. The reason names the file and the error. Its logs are offline until the next
    /// startup.
    Offline(Arc<str>),
    /// Closed, with a clean-shutdown marker unless one of its logs failed or is still open.
    Closed,
}

/// The sending half, held by the directory's task.
#[derive(Debug)]
pub(super) struct HealthSender(pub watch::Sender<Health>);

impl HealthSender {
    pub fn offline(&self, error: &DirError) {
        let reason = match error {
            DirError::Offline { reason, .. } => reason.as_str().into(),
            other => other.to_string().into(),
        };
        self.0.send_replace(Health::Offline(reason));
    }

    pub fn closed(&self) {
        self.0.send_replace(Health::Closed);
    }
}
