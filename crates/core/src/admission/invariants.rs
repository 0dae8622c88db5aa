//! What holds for each batch that a leader accepts, whatever the order of its checks.

use super::{Admission, Batch, Sender, Verdict};

pub(super) fn check_accepted(admission: &Admission<'_>, batch: &Batch, verdict: Verdict) {
    assert!(admission.is_current && admission.replica.is_ok(), "only the present leader accepts records");
    assert!(!admission.config.is_frozen, "a frozen topic accepts no records");
    assert!(admission.has_space || verdict != Verdict::New, "a full disk gets no new records");
    if batch.header.producer_id.is_some() {
        assert!(!admission.blocks_producers, "idempotent producers wait while their states lack records");
    }
    if admission.sender != Sender::Coordinator {
        assert!(
            batch.bytes.len() <= admission.config.max_message_bytes.max(0) as usize,
            "a batch fits max.message.bytes"
        );
    }
}
