//! Invariants of each batch that a leader accepts, regardless of the order of the checks.

use super::{Admission, Batch, Sender, Verdict};

pub(super) fn check_accepted(admission: &Admission<'_>, batch: &Batch, verdict: Verdict) {
    assert!(admission.is_current && admission.replica.is_ok(), "only the current leader may accept records");
    assert!(!admission.config.is_frozen, "a frozen topic accepts no records");
    assert!(admission.has_space || verdict != Verdict::New, "a full disk must not accept new records");
    if batch.header.producer_id.is_some() {
        assert!(
            !admission.blocks_producers,
            "idempotent producers must be blocked while the producer state is incomplete"
        );
    }
    if admission.sender != Sender::Coordinator {
        assert!(
            batch.bytes.len() <= admission.config.max_message_bytes.max(0) as usize,
            "a batch fits max.message.bytes"
        );
    }
}
