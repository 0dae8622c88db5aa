//! Checks the early expiry on a node without memory for more producers.

use norn_protocol::types::{LeaderEpoch, Offset, ProducerId};

use super::expiry::SHORT_EXPIRATION_MS;
use super::tests::{NOW, append, batch};
use super::transaction_tests::{self, marker, write};
use super::{Cause, Ending, MarkerVerdict, Markers, ProducerTable, Verdict, Verified};
use crate::Millis;

const LATER: Millis = Millis(NOW.0 + SHORT_EXPIRATION_MS);

#[test]
fn an_idle_producer_expires_early_and_may_continue() {
    let mut table = ProducerTable::new();
    append(&mut table, batch(1, 0, 0, 1), NOW);
    append(&mut table, batch(2, 0, 0, 1), Millis(NOW.0 + 1));
    write(&mut table, transaction_tests::batch(3, 0, 0));

    assert_eq!(table.expire_early(table.end(), LATER), 1);
    assert_eq!(table.ids().collect::<Vec<_>>(), [ProducerId(2), ProducerId(3)]);
    assert!(matches!(table.check(&batch(2, 0, 0, 1), table.end()), Verdict::Duplicate { .. }));
    append(&mut table, batch(1, 0, 1, 1), LATER);
}

#[test]
fn a_producer_without_batches_expires_once_its_marker_is_committed() {
    let mut table = ProducerTable::new();
    let abort = marker(1, 1, false);
    table.record_marker(&abort.batch(17).header, &abort, NOW);
    assert_eq!(table.expire_early(Offset(0), NOW), 0);
    assert_eq!(table.expire_early(Offset(1), NOW), 1);

    let late = transaction_tests::batch(1, 0, 0);
    let before_marker = Verified { since: Offset(0), coordinator_epoch: LeaderEpoch(2), bumps_epoch: true };
    assert!(!table.admits(&late, None));
    assert!(!table.admits(&late, Some(before_marker)));
}

#[test]
fn a_repeated_marker_is_recognised_until_the_short_expiration() {
    let leader_epoch = LeaderEpoch(0);
    let cause = Cause::Prepared { prepare_offset: Offset(5), leader_epoch };
    let ending = Ending { marker: marker(1, 0, false), cause };
    let mut markers = Markers::default();
    markers.record(&ending, Offset(0), NOW);

    markers.expire_early(Millis(LATER.0 - 1));
    let verdict = markers.check(&ProducerTable::new(), &ending, leader_epoch);
    assert_eq!(verdict, MarkerVerdict::Repeated(Offset(0)));
    markers.expire_early(LATER);
    assert_eq!(markers.memory_bytes(), 0);
}
