//! Invariants of the pending logins table, checked after each change.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{LARGE_REQUEST_BYTES_MAX, Table};

/// Debug builds check a table of up to this number of connections after each change.
const CHECKED_CONNECTIONS_MAX: usize = 32;

pub(super) fn check_table(table: &Table, connections_max: usize) {
    assert!(table.entries.len() <= connections_max, "pending logins stay within their limit");
    assert!(table.large_bytes <= LARGE_REQUEST_BYTES_MAX, "large requests stay within their limit");
    if table.entries.len() > CHECKED_CONNECTIONS_MAX {
        return;
    }

    let mut waiting = 0;
    let mut large = BTreeSet::new();
    for (&id, entry) in &table.entries {
        assert!(id < table.next_id, "no two connections get the same id");
        let is_waiting = table.waiting.contains(&(entry.grace_ends, id));
        assert!(
            is_waiting || entry.earns_grace,
            "a connection must become evictable after its last grace period"
        );
        waiting += usize::from(is_waiting);
        if entry.large_bytes > 0 {
            large.insert((entry.large_bytes, Reverse(id)));
        }
    }

    assert_eq!(
        table.waiting.len(),
        waiting,
        "each tracked grace period must be the current one of a connection"
    );
    assert_eq!(table.large, large, "the index of large requests agrees with the connections");
    let bytes: usize = large.iter().map(|(bytes, _)| bytes).sum();
    assert_eq!(
        table.large_bytes, bytes,
        "the byte total of large requests must equal the sum of their sizes"
    );
}
