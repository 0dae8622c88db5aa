//! Whether the planner may prepare more files of the journal. Pure.

/// Whether the ring may grow. After a failure, growth is retried only once, when the journal runs out of space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum RingGrowth {
    #[default]
    Allowed,
    /// Preparing a file has failed.
    Failed,
    /// Another attempt is due or under way, since the journal must record something and has no space.
    Retrying,
    /// The second attempt has failed too.
    RetryFailed,
}

impl RingGrowth {
    pub fn has_failed(self) -> bool {
        matches!(self, RingGrowth::Failed | RingGrowth::RetryFailed)
    }

    /// The state after an attempt has failed.
    pub fn after_failure(self) -> RingGrowth {
        match self {
            RingGrowth::Allowed | RingGrowth::Failed => RingGrowth::Failed,
            RingGrowth::Retrying | RingGrowth::RetryFailed => RingGrowth::RetryFailed,
        }
    }
}
