//! Rebuilds the producer state from a log: when it is opened, after a truncation, and after a repair of transactions.

use std::collections::BTreeSet;

use norn_core::{Millis, producer::ProducerTable};
use norn_env::clock;
use norn_log::{LogError, LogId, PartitionLog, Visit};
use norn_protocol::types::Offset;
use tracing::warn;

/// Applies a producer snapshot or a batch of the log to the producer state. The offsets of corrupt records, which the state
/// then lacks, are added to `hidden`.
pub(in crate::partition) fn visit_producers(
    producers: &mut ProducerTable,
    hidden: &mut BTreeSet<Offset>,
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
                    producers.forget_open();
                }
            }
            Err(cause) => {
                *is_rejected = true;
                warn!(%log, "a producer snapshot cannot be decoded: {cause}");
            }
        },
        Visit::Batch(header) => producers.visit(header, now),
        Visit::Marker(header, marker) => producers.record_marker(header, &marker, now),
        Visit::Corrupt { at } => {
            hidden.insert(at);
            producers.skip_corrupt(at);
        }
    }
}

/// Returns the producer state according to the log, and the offsets of the corrupt records that it does not include.
pub(in crate::partition) async fn replay(
    log: &PartitionLog,
) -> Result<(ProducerTable, BTreeSet<Offset>), LogError> {
    let mut producers = ProducerTable::new();
    let mut hidden = BTreeSet::new();
    let now = Millis(clock::wall_ms());
    let mut visit = |found: Visit<'_>| visit_producers(&mut producers, &mut hidden, found, now, log.id());
    log.replay_producers(&mut visit).await?;
    Ok((producers, hidden))
}

/// Removes the aborted transactions that no longer have records in any segment. Records below the log start offset do not count
/// as gone, because they become readable again if its checkpoint is lost.
pub(in crate::partition) fn forget_aborted(producers: &mut ProducerTable, log: &PartitionLog) {
    producers.forget_aborted(log.first_stored().max(log.cleaning().cleaned));
}
