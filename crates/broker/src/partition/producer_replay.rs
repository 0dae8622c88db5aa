//! Rebuilds the producers' states from a log: when it is opened, and after a truncation.

use std::collections::BTreeSet;

use norn_core::{producer::ProducerTable, Millis};
use norn_log::{LogId, Visit};
use norn_protocol::types::Offset;
use tracing::warn;

/// Adds a producer snapshot or a batch of the log to the producers' states. The offsets of corrupt records, which the states
/// then lack, are added to `hidden`.
pub(super) fn visit_producers(
    (producers, hidden): (&mut ProducerTable, &mut BTreeSet<Offset>),
    found: Visit<'_>,
    now: Millis,
    log: &LogId,
) {
    match found {
        Visit::Snapshot { bytes, has_gap, is_rejected, .. } => match ProducerTable::decode(bytes) {
            Ok(snapshot) => {
                *producers = snapshot;
                if has_gap {
                    producers.accept_gaps();
                }
            }
            Err(cause) => {
                *is_rejected = true;
                warn!(%log, "a producer snapshot cannot be decoded: {cause}");
            }
        },
        Visit::Batch(header) => producers.visit(header, now),
        Visit::Corrupt { at } => {
            hidden.insert(at);
            producers.accept_gaps();
        }
    }
}
