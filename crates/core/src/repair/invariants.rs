//! Invariants of the searches for corrupt records.

use norn_protocol::types::Offset;

use super::{CorruptRecords, Restored, Search};

pub(super) fn check_search(records: &CorruptRecords, search: &Search) {
    assert!(
        search.leader.is_none() || records.is_restoring(),
        "only a log that is being restored may depend on its leader for repair"
    );
    if let Some(source) = records.source.filter(|source| search.replicas.contains(source)) {
        assert_eq!(
            search.replicas.first(),
            Some(&source),
            "the replica that supplied the last records must be asked first"
        );
    }
}

/// Checks the end of a round of searches. Before it, the producers' states lacked the records from `hidden_from` on.
pub(super) fn check_end(records: &CorruptRecords, restored: Restored, hidden_from: Option<Offset>) {
    assert!(
        records.deadline.is_none(),
        "the deadline for unresponsive replicas must be reset after a repair"
    );
    assert!(
        !records.blocks_producers(),
        "producers may be blocked only during a round of searches for missing records"
    );
    assert!(
        !(restored.log && records.is_restoring()),
        "a log that is reported as restored must no longer be restoring"
    );

    if records.missing.is_empty() {
        assert!(
            !records.is_restoring() && records.hidden_from().is_none(),
            "a log without missing records is complete"
        );
        assert_eq!(
            restored.producers,
            hidden_from.is_some(),
            "the producer state must be rebuilt exactly if it lacked records"
        );
    } else {
        assert_eq!(
            records.hidden_from(),
            hidden_from,
            "the offset from which the producer state lacks records must not change while records are \
             missing"
        );
        assert!(
            !restored.producers,
            "the producer state must not be reported as restored while records are missing"
        );
    }
}
