//! Transactions whose marker may be lost, and producers that another table has forgotten.

use norn_protocol::types::{Offset, ProducerEpoch, ProducerId};

use super::transaction_tests::{batch, end, marker, prepared, write};
use super::{Fate, ProducerTable, Suspect, Suspects, Suspicion};
use crate::Millis;
use crate::txn::TxnCoordinatorState;

/// Producer 1 has a transaction open in epoch 3.
fn with_open() -> ProducerTable {
    let mut table = ProducerTable::new();
    write(&mut table, batch(1, 3, 0));
    table
}

#[test]
fn an_inherited_transaction_holds_batches_and_commits_back_until_it_is_cleared() {
    let table = with_open();
    let mut suspects = Suspects::new(table.end());
    let commit = prepared(marker(1, 3, true), 9);
    let abort = prepared(marker(1, 3, false), 9);
    assert!(suspects.is_any(&table) && suspects.holds_batch(&table, &batch(1, 3, 1)));
    assert!(suspects.holds_marker(&table, &commit) && !suspects.holds_marker(&table, &abort));
    assert!(!suspects.holds_batch(&table, &batch(2, 0, 0)));
    let suspect = suspects.list(&table, Offset::ZERO)[0];
    assert_eq!(suspect.suspicion, Suspicion::Inherited);
    suspects.clear(&suspect);
    assert!(!suspects.is_any(&table) && !suspects.holds_batch(&table, &batch(1, 3, 1)));
    assert!(!suspects.holds_marker(&table, &commit));
    assert_eq!(suspects.list(&table, table.end())[0].suspicion, Suspicion::Overdue);
}

#[test]
fn a_later_epoch_never_joins_an_open_transaction() {
    let mut table = with_open();
    let mut suspects = Suspects::default();
    assert!(
        !suspects.holds_marker(&table, &prepared(marker(1, 4, true), 9)),
        "its own marker raises the epoch"
    );
    assert!(Suspects::default().holds_marker(&table, &prepared(marker(1, 5, true), 9)));
    assert!(!suspects.is_any(&table) && suspects.holds_batch(&table, &batch(1, 4, 0)));
    let suspect = suspects.list(&table, Offset::ZERO)[0];
    suspects.clear(&suspect);
    assert!(suspects.is_any(&table), "an answer from before that batch does not clear it");
    end(&mut table, marker(1, 3, false));
    assert!(!suspects.is_any(&table) && !suspects.holds_batch(&table, &batch(1, 4, 0)));
}

#[test]
fn a_suspect_stays_open_or_commits_only_if_no_abort_can_have_been_its_own() {
    use {Fate::*, Suspicion::*};
    let listed = Suspects::default().list(&with_open(), Offset(1))[0];
    // The epoch that is open at the coordinator, whether it is of version 2, and the last epoch that may have aborted batches.
    let cases = [
        (Inherited, Some(3), false, Some(2), Open),
        (Inherited, Some(3), false, Some(3), Doubtful),
        (Inherited, Some(3), false, None, Doubtful),
        (Inherited, Some(3), true, Some(3), Open),
        (Inherited, Some(4), true, Some(2), Committed),
        (Inherited, Some(5), true, Some(4), Aborted),
        (Inherited, None, false, Some(2), Committed),
        (Inherited, None, false, Some(3), Aborted),
        (Inherited, None, false, None, Aborted),
        (Superseded, Some(3), true, Some(2), Aborted),
        (Superseded, Some(4), true, Some(2), Committed),
        (Overdue, Some(3), false, Some(3), Open),
        (Overdue, Some(4), false, Some(3), Aborted),
    ];
    for (suspicion, epoch, has_own_epoch, aborted_until, fate) in cases {
        let epoch = epoch.map(ProducerEpoch);
        let aborted_until = aborted_until.map(ProducerEpoch);
        let begun_until = epoch.or(Some(listed.producer_epoch));
        let coordinator_state = TxnCoordinatorState {
            is_open: epoch.is_some(),
            epoch,
            has_own_epoch,
            aborted_until,
            begun_until,
        };
        assert_eq!(
            Suspect { suspicion, ..listed }.fate(&coordinator_state),
            fate,
            "{suspicion:?} {coordinator_state:?}"
        );
    }
}

#[test]
fn a_transaction_that_its_coordinator_never_began_is_aborted() {
    let suspect = Suspects::default().list(&with_open(), Offset(1))[0];
    let innocent =
        TxnCoordinatorState { aborted_until: Some(ProducerEpoch::NONE), ..TxnCoordinatorState::default() };
    let fate =
        |epoch| suspect.fate(&TxnCoordinatorState { begun_until: Some(ProducerEpoch(epoch)), ..innocent });
    assert_eq!([2, 3].map(fate), [Fate::Aborted, Fate::Committed]);
}

#[test]
fn an_open_transaction_of_no_known_epoch_clears_no_suspect() {
    let overdue = Suspects::default().list(&with_open(), Offset(1))[0];
    let inherited = Suspect { suspicion: Suspicion::Inherited, ..overdue };
    let of_last_release = TxnCoordinatorState { is_open: true, ..TxnCoordinatorState::default() };
    let being_aborted = TxnCoordinatorState { aborted_until: Some(ProducerEpoch(3)), ..of_last_release };
    for coordinator_state in [of_last_release, being_aborted] {
        assert_eq!(
            [inherited, overdue].map(|suspect| suspect.fate(&coordinator_state)),
            [Fate::Aborted, Fate::Open]
        );
    }
}

#[test]
fn a_copy_forgets_the_producers_that_its_source_has_forgotten_and_no_others() {
    // All batches have the timestamp 17, and are recorded at 1,000.
    let mut copy = with_open();
    for producer in 2..5 {
        end(&mut copy, marker(producer, 0, true));
    }
    let mut source = copy.clone();
    source.producers.remove(&ProducerId(2));
    assert_eq!(source.active_from(), Offset(2));
    assert_eq!(copy.expire_below(source.active_from(), Millis(1_000), 990), 0, "its timestamp is recent");
    assert!(copy.has_seemingly_idle(Millis(1_000), 500) && !copy.has_seemingly_idle(Millis(1_000), 990));
    assert_eq!(copy.expire_below(source.active_from(), Millis(1_000), 500), 1);
    assert!(copy.ids().eq(source.ids()));
}
