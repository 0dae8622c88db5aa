//! Invariants that relate the replication limits to their settings.

use super::{Limit, Limits, Rates, Throttle};

pub(super) fn check_limits(rates: &Rates, throttle: Throttle, limits: Limits) {
    let [leader, follower, move_out, move_in] = rates.0.map(|rate| rate.is_some());
    let holds = |wanted: Limit| limits.iter().any(|limit| limit == wanted);
    assert_eq!(
        holds(Limit::Leader),
        leader && throttle.is_leader_listed,
        "the leader throttle rate must apply exactly to the listed leader replicas"
    );
    assert_eq!(
        holds(Limit::Follower),
        follower && throttle.is_follower_listed,
        "the follower throttle rate must apply exactly to the listed follower replicas"
    );

    let is_other_move = throttle.is_move && !holds(Limit::Leader) && !holds(Limit::Follower);
    assert_eq!(
        [Limit::MoveOut, Limit::MoveIn].map(holds),
        [move_out && is_other_move, move_in && is_other_move],
        "reassignment.rate must apply exactly to the reassignments that Kafka's throttle settings do not \
         cover"
    );
}
