//! What holds for the searches for corrupt records.

use norn_protocol::types::Offset;

use super::{CorruptRecords, Restored, Search};

pub(super) fn check_search(records: &CorruptRecords, search: &Search) {
    assert!(
        search.leader.is_none() || records.is_restoring(),
        "only a log that is being restored depends on its leader"
    );
    if let Some(source) = records.source.filter(|source| search.replicas.contains(source)) {
        assert_eq!(
            search.replicas.first(),
            Some(&source),
            "the replica that had the last records is asked first"
        );
    }
}

/// Checks the end of a round of searches. Before it, the producers' states lacked the records from `hidden_from` on.
pub(super) fn check_end(records: &CorruptRecords, restored: Restored, hidden_from: Option<Offset>) {
    assert!(records.deadline.is_none(), "the next round waits anew for silent replicas");
    assert!(!records.blocks_producers(), "producers wait only during a round of searches");
    assert!(!(restored.log && records.is_restoring()), "a log is restored once");

    if records.missing.is_empty() {
        assert!(
            !records.is_restoring() && records.hidden_from().is_none(),
            "a log without missing records is complete"
        );
        assert_eq!(
            restored.producers,
            hidden_from.is_some(),
            "the producers are read again if they lacked records"
        );
    } else {
        assert_eq!(records.hidden_from(), hidden_from, "missing records stay hidden from the producers");
        assert!(!restored.producers, "the producers are incomplete while records are missing");
    }
}
