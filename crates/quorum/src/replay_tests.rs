//! Replays with overwritten suffixes, with both kinds of snapshots, and with contradictions.

use super::*;
use proptest::prelude::*;

fn entry(index: u64, term: u64) -> Record {
    Record::Entry(Entry { index, term, ..Entry::default() })
}

fn state(term: u64, commit: u64) -> Record {
    Record::HardState(HardState { term, commit, ..HardState::default() })
}

fn snapshot(index: u64, term: u64) -> SnapshotMetadata {
    let mut snapshot = SnapshotMetadata { index, term, ..SnapshotMetadata::default() };
    snapshot.mut_conf_state().voters.push(4);
    snapshot
}

fn local(index: u64, term: u64) -> Record {
    Record::Local(snapshot(index, term))
}

/// Replays the records with a snapshot of (index, term).
fn replay(beside: (u64, u64), records: &[Record]) -> Result<Replayed, ReplayError> {
    let mut replay = Replay::default();
    records.iter().cloned().try_for_each(|record| replay.record(record))?;
    replay.finish(Some(snapshot(beside.0, beside.1)))
}

fn log(replayed: &Replayed) -> Vec<(u64, u64)> {
    replayed.entries.iter().map(|entry| (entry.index, entry.term)).collect()
}

#[test]
fn a_later_entry_replaces_the_suffix() {
    let records = [local(1, 1), entry(2, 1), entry(3, 1), entry(4, 1), entry(3, 2), state(2, 1)];
    assert_eq!(log(&replay(BOOTSTRAP_ENTRY, &records).unwrap()), [(2, 1), (3, 2)]);
}

#[test]
fn entries_before_the_snapshot_are_kept_for_followers() {
    let records = [local(1, 1), entry(2, 1), entry(3, 1), entry(4, 1), state(1, 1)];
    let found = replay((3, 1), &records).unwrap();
    assert_eq!((found.base, log(&found), found.hard_state.commit), ((1, 1), vec![(2, 1), (3, 1), (4, 1)], 3));
    assert_eq!(found.snapshot.get_conf_state().voters, [4]);
    // The term of the entry before the first remaining one is unknown.
    let found = replay((3, 1), &records[2..]).unwrap();
    assert_eq!((found.base, log(&found)), ((3, 1), vec![(4, 1)]));
}

#[test]
fn the_wal_may_begin_with_the_record_of_an_older_snapshot() {
    // Entries 5 and 6 were written before that record, and removed.
    let records = [local(4, 1), state(1, 4), entry(7, 1), entry(8, 1)];
    let found = replay((7, 1), &records).unwrap();
    assert_eq!((found.base, log(&found)), ((7, 1), vec![(8, 1)]));
    assert!(replay((5, 1), &records).is_err());
    let records = [local(4, 1), state(1, 4), local(6, 1), state(1, 6)];
    let found = replay((6, 1), &records).unwrap();
    assert_eq!((found.base, log(&found)), ((6, 1), vec![]));
}

#[test]
fn an_installed_snapshot_voids_the_entries_before_it_and_a_local_one_does_not() {
    let before = [local(1, 1), entry(2, 1), entry(3, 1), entry(9, 1)];
    let before = [&before[..3], &(4..10).map(|index| entry(index, 1)).collect::<Vec<_>>()].concat();
    let installed = [before.clone(), vec![Record::Installed(snapshot(6, 3)), state(3, 6)]].concat();
    let found = replay((6, 3), &installed).unwrap();
    assert_eq!((found.base, log(&found), found.hard_state.commit), ((6, 3), vec![], 6));
    let followed = [installed, vec![entry(7, 3)]].concat();
    assert_eq!(log(&replay((6, 3), &followed).unwrap()), [(7, 3)]);
    let kept = [before, vec![local(6, 1), state(1, 6)]].concat();
    assert_eq!(log(&replay((6, 1), &kept).unwrap()).last(), Some(&(9, 1)));
}

#[test]
fn contradictions_between_records_are_errors_with_their_index() {
    let bootstrapped = |records: &[Record]| replay(BOOTSTRAP_ENTRY, &[&[local(1, 1)], records].concat());
    assert_eq!(bootstrapped(&[entry(2, 1), entry(4, 1)]).unwrap_err().index, 4);
    assert_eq!(bootstrapped(&[local(9, 1)]).unwrap_err().index, 9);
    assert_eq!(bootstrapped(&[entry(2, 1), state(1, 3)]).unwrap_err().index, 3);
    assert_eq!(
        bootstrapped(&[entry(2, 4), entry(3, 3)]).unwrap_err().what,
        "the term of the entries decreases"
    );
    assert_eq!(bootstrapped(&[entry(2, 4), state(3, 1)]).unwrap_err().index, 2);
    assert!(replay((3, 1), &[]).is_err());
    assert!(replay((3, 1), &[entry(5, 1), state(1, 1)]).is_err(), "entry 4 is missing");
    assert!(replay((3, 1), &[entry(2, 1), state(1, 1)]).is_err(), "entry 3 is missing");
    assert!(replay((3, 2), &[entry(3, 1), entry(4, 1), state(2, 1)]).is_err(), "another term at 3");
    assert_eq!(replay(BOOTSTRAP_ENTRY, &[]), Ok(Replayed::default()), "the founding was not finished");
}

#[test]
fn the_last_hard_state_counts_and_term_and_vote_are_checked() {
    let state = |term, vote| Record::HardState(HardState { term, vote, ..HardState::default() });
    let bootstrapped = |records: &[Record]| replay(BOOTSTRAP_ENTRY, &[&[local(1, 1)], records].concat());
    assert_eq!(bootstrapped(&[state(1, 1), state(4, 4)]).unwrap().hard_state.vote, 4);
    assert!(bootstrapped(&[state(4, 4), state(1, 1)]).is_err());
    assert!(bootstrapped(&[state(4, 4), state(4, 3)]).is_err());
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn replay_equals_a_model_that_overwrites_suffixes(
        writes in prop::collection::vec((any::<prop::sample::Index>(), 1..5usize), 1..20), at in 0..6usize,
    ) {
        let mut model: Vec<(u64, u64)> = Vec::new();
        let mut records = vec![local(1, 1)];
        for (n, (from, count)) in writes.into_iter().enumerate() {
            // As in Raft, entries that a snapshot covers are committed and never overwritten.
            let low = at.min(model.len());
            let term = n as u64 + 1;
            model.truncate(low + from.index(model.len() - low + 1));
            for _ in 0..count {
                model.push((model.len() as u64 + 2, term));
                records.push(entry(model.len() as u64 + 1, term));
            }
            records.push(state(term, 1));
        }
        prop_assume!(model.len() >= at);

        let beside = at.checked_sub(1).map_or(BOOTSTRAP_ENTRY, |last| model[last]);
        let found = replay(beside, &records).unwrap();
        prop_assert_eq!(found.base, (1, 1));
        prop_assert_eq!(log(&found), model);
    }
}
