//! What waits for a write, and the lease between two leaders.

use std::time::{Duration, Instant};

use super::some_instant;
use crate::share::{WriteNumber, Writes};

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A leader whose first write takes no time.
fn serving(is_successor: bool, now: Instant) -> Writes {
    let mut writes = Writes::default();
    writes.loaded(is_successor);
    assert!(!writes.permits_delivery(WriteNumber::default(), now) && writes.begin(now));
    writes.succeeded(now);
    writes
}

#[test]
fn a_change_waits_for_a_write_that_begins_after_it() {
    let now = some_instant();
    let mut writes = serving(false, now);
    assert!(writes.is_idle(now) && !writes.begin(now));
    let first = writes.require();
    assert!(writes.begin(now));
    let second = writes.require();
    let third = writes.require();
    assert!(!writes.begin(now) && !writes.permits_confirmation(first, now));
    writes.succeeded(now);
    assert!(writes.permits_confirmation(first, now) && !writes.permits_confirmation(second, now));
    assert!(!writes.permits_delivery(second, now) && writes.begin(now));
    writes.succeeded(now);
    assert!(writes.permits_confirmation(third, now) && writes.is_idle(now));
}

#[test]
fn a_deposed_leader_delivers_nothing_once_its_successor_confirms() {
    let now = some_instant();
    let mut deposed = serving(false, now);
    let mut successor = serving(true, now);
    let acknowledged = successor.require();
    assert!(successor.begin(now));
    successor.succeeded(now);
    let times = || (0..1000).map(|at| now + ms(at));
    let delivers_until = times().filter(|at| deposed.permits_delivery(WriteNumber::default(), *at)).max();
    let confirms_from = times().find(|at| successor.permits_confirmation(acknowledged, *at));
    assert!(delivers_until.unwrap() < confirms_from.unwrap());
    assert!(!successor.is_idle(now) && successor.permits_delivery(acknowledged, now));
}

#[test]
fn a_write_that_outlasts_the_lease_still_serves_those_who_requested_before_it() {
    let now = some_instant();
    let mut writes = serving(false, now);
    let requested = now + ms(5000);
    assert!(!writes.permits_delivery(WriteNumber::default(), requested) && writes.begin(requested));
    writes.succeeded(requested + ms(2000));
    assert!(writes.permits_delivery(WriteNumber::default(), requested));
    assert!(!writes.permits_delivery(WriteNumber::default(), requested + ms(2000)));
}
