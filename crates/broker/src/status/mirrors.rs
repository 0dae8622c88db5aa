//! What the supervisor of a mirror shows in health and in metrics.

use std::sync::Arc;

use norn_core::mirror::difference::Differences;
use norn_env::clock::Instant;

/// The outcome of a mirror's last round.
#[derive(Clone, Debug)]
pub(crate) struct MirrorHealth {
    /// When the source has last answered, or else when the supervisor has started.
    pub contact_at: Instant,
    /// The wall time up to which each topic that is being copied has the source's records.
    pub caught_up_at_ms: Option<i64>,
    pub skipped_groups: usize,
    /// The offsets that the source has got after planned promotions.
    pub late_offsets: u64,
    /// Whether several rounds in a row have had errors.
    pub is_failing: bool,
    pub lasting_warnings: usize,
    /// They include the accepted ones, so that an acceptance takes effect without another round.
    pub differences: Arc<Differences>,
    pub problems: Vec<String>,
}
