//! The state that a mirror's supervisor publishes for health checks and metrics.

use std::sync::Arc;

use norn_core::mirror::incompatibility::Incompatibilities;
use norn_env::clock::Instant;

/// The outcome of a mirror's last round.
#[derive(Clone, Debug)]
pub struct MirrorHealth {
    /// When the source has last answered, or else when the supervisor has started.
    pub contact_at: Instant,
    /// The wall time up to which each topic that is being copied has the source's records.
    pub caught_up_at_ms: Option<i64>,
    pub skipped_groups: usize,
    /// The number of offsets that were written to the source after planned promotions.
    pub late_offsets: u64,
    /// Whether several rounds in a row have had errors.
    pub is_failing: bool,
    pub lasting_warnings: usize,
    /// The incompatibilities with the source. Accepted ones are included, so that an acceptance takes effect without another
    /// check of the source.
    pub incompatibilities: Arc<Incompatibilities>,
    pub problems: Vec<String>,
}
