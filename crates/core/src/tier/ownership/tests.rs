//! The cases that `histories` lacks or rarely reaches: several brokers, feature level 6, and epochs that were never created.

use uuid::Uuid;

use super::*;

const FOLDER: &str = "c/store-1";
const INTERVAL: Duration = Duration::from_secs(1);
const FENCING_TOKEN: FencingToken = FencingToken(5 << 32);

struct Broker {
    watch: OwnerWatch,
    facts: OwnerFacts,
    now: Instant,
}

impl Broker {
    /// A broker that has just started with this owner epoch in its metadata.
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    fn new(epoch: u64) -> Broker {
        let store = TierStore {
            id: Uuid::nil(),
            fencing_token: FENCING_TOKEN,
            is_superseded: false,
            is_inherited: false,
        };
        let facts = OwnerFacts::new(store, OwnerEpoch::new(epoch, 1));
        Broker { watch: OwnerWatch::new(INTERVAL, INTERVAL), facts, now: Instant::now() }
    }

    /// Lists the marker, the epoch unless it is 0, and one lease or claim.
    fn check(&mut self, epoch: u64, lease: String) -> OwnerStep {
        let mut names = vec![marker_name(FOLDER), lease];
        if epoch > 0 {
            names.push(OwnerEpoch::new(epoch, 1).name(FOLDER));
        }
        self.now += INTERVAL;
        self.facts.is_named = epoch > 0 && epoch == self.facts.epoch.number;
        self.watch.step(&OwnerListing::new(FOLDER, names), &self.facts, self.now)
    }

    fn await_silence(&mut self, epoch: u64) -> OwnerStep {
        for _ in 0..SILENT_CHECKS {
            assert_eq!(self.check(epoch, held(epoch, 0)), OwnerStep::Wait);
        }
        self.check(epoch, held(epoch, 0))
    }
}

fn lease(epoch: u64, renewal: u64, state: LeaseState, fencing_token: FencingToken) -> String {
    let mut lease = Lease::new(7, INTERVAL);
    lease.fencing_token = fencing_token;
    lease.epoch = epoch;
    lease.renewal = renewal;
    lease.state = state;
    lease.name(FOLDER)
}

fn held(epoch: u64, renewal: u64) -> String {
    lease(epoch, renewal, LeaseState::Held, FENCING_TOKEN)
}

#[test]
fn the_last_renewals_of_a_former_peer_show_no_clone_but_a_further_one_does() {
    let mut broker = Broker::new(3);
    let steps = [1, 9, 9, 10].map(|renewal| broker.check(3, held(3, renewal)));
    assert_eq!(steps, [OwnerStep::Wait, OwnerStep::Wait, OwnerStep::Wait, OwnerStep::Resign]);
}

#[test]
fn an_isolated_peer_is_neither_a_clone_nor_silent() {
    let mut broker = Broker::new(3);
    for renewal in 0..30 {
        assert_eq!(broker.check(3, lease(3, renewal, LeaseState::Isolated, FENCING_TOKEN)), OwnerStep::Wait);
    }
}

#[test]
fn a_store_of_level_6_gets_its_first_epoch_once_its_fencing_token_is_silent() {
    let mut broker = Broker::new(0);
    let fencing_token = || FENCING_TOKEN.name(FOLDER, 1);
    for _ in 0..SILENT_CHECKS {
        assert_eq!(broker.check(0, fencing_token()), OwnerStep::Wait);
    }
    assert_eq!(broker.check(0, fencing_token()), OwnerStep::Acquire { number: 1, above: FENCING_TOKEN });

    broker.facts.is_member = true;
    broker.facts.epoch.number = 1;
    assert_eq!([0, 1].map(|epoch| broker.check(epoch, fencing_token())), [OwnerStep::Create, OwnerStep::Own]);
}

#[test]
fn a_backup_of_level_6_resigns_if_its_original_has_a_higher_fencing_token_or_still_renews_it() {
    assert_eq!(Broker::new(0).check(0, FENCING_TOKEN.next(0).name(FOLDER, 1)), OwnerStep::Resign);

    let mut broker = Broker::new(0);
    let steps = [1, 2, 3, 4].map(|nonce| broker.check(0, FENCING_TOKEN.name(FOLDER, nonce)));
    assert_eq!(steps, [OwnerStep::Wait, OwnerStep::Wait, OwnerStep::Wait, OwnerStep::Resign]);
}

#[test]
fn a_new_epoch_waits_until_a_silent_owner_has_seen_it() {
    let mut broker = Broker::new(4);
    broker.facts.is_member = true;
    assert_eq!(broker.await_silence(3), OwnerStep::Create);
    // The wait for one epoch does not count for the next.
    for epoch in [4, 5] {
        broker.facts.epoch.number = epoch;
        for _ in 0..CONFIRMED_INTERVALS {
            assert_eq!(broker.check(epoch, held(3, 0)), OwnerStep::Wait);
        }
        assert_eq!(broker.check(epoch, held(3, 0)), OwnerStep::Own);
    }
}

#[test]
fn an_epoch_that_was_never_created_hides_no_later_change_and_leaves_no_gap() {
    let mut broker = Broker::new(4);
    let above = FENCING_TOKEN.just_above(u16::MAX);
    broker.facts.store.fencing_token = above;
    assert_eq!(broker.check(3, lease(3, 0, LeaseState::Released, FENCING_TOKEN.next(0))), OwnerStep::Resign);
    broker.facts.store.is_superseded = true;
    assert_eq!(broker.await_silence(3), OwnerStep::Acquire { number: 4, above });
}

#[test]
fn a_lease_shows_a_later_epoch_whose_object_has_expired() {
    assert_eq!(Broker::new(3).check(0, held(4, 0)), OwnerStep::Resign);
}

#[test]
fn an_owner_ignores_the_leases_of_earlier_epochs_and_keeps_the_highest_fencing_token_of_its_own() {
    let mut broker = Broker::new(4);
    broker.facts.is_member = true;
    broker.facts.is_named = true;
    broker.facts.written = Lease::of_name(&held(4, 2));
    let listing = |other: &str| {
        let epoch = OwnerEpoch::new(4, 1).name(FOLDER);
        OwnerListing::new(FOLDER, vec![marker_name(FOLDER), epoch, held(4, 2), other.to_owned()])
    };

    let higher = FENCING_TOKEN.next(0);
    let of_former_owner = lease(3, 9, LeaseState::Held, higher);
    assert_eq!(broker.watch.step(&listing(&of_former_owner), &broker.facts, broker.now), OwnerStep::Own);

    let highest = lease(4, 1, LeaseState::Held, higher);
    for (other, is_obsolete) in [(of_former_owner, true), (held(4, 1), true), (highest, false)] {
        let obsolete = broker.watch.obsolete(&listing(&other), &broker.facts);
        assert_eq!(obsolete.contains(&other), is_obsolete, "{other}");
    }

    broker.facts.epoch.number = 5;
    let obsolete = broker.watch.obsolete(&listing(&held(4, 1)), &broker.facts);
    assert!(obsolete.is_empty(), "the broker has no lease of the new epoch yet");
}
