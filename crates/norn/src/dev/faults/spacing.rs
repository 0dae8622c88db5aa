//! Keeps two changes of a partition's leader apart, as clients see them.
//!
//! librdkafka 2.16 hands a partition from one broker's thread to another's asynchronously. If it hears meanwhile that the first broker
//! leads again, it ignores that, and takes the second for a preferred replica from then on. A delayed response brings the two changes
//! together however far apart they were. So the relays delay nothing while a leader may be moving back.

use norn_env::clock::Duration;

use super::HEALING_TIMEOUT;
use super::injection::Injection;

/// The time in which clients act on the responses that were delayed, before the leaders change again.
const CATCH_UP_PERIOD: Duration = Duration::from_millis(250);
/// A node that has been down for this time has lost its leaderships. The controller fences it after two silent seconds.
const FAILOVER_PERIOD: Duration = Duration::from_secs(5);

/// Suspends the delays if the fault could undo an earlier change of leaders. They resume when the fault ends, at the latest.
pub async fn let_clients_catch_up(injection: &Injection) {
    let has_other_nodes = injection.nodes.ids().len() > 1;
    if has_other_nodes
        && injection.shared_schedule.read(|schedule| schedule.may_move_leaders_back(injection.fault.id))
    {
        injection.shared_schedule.update(|schedule| schedule.suspends_delays = true);
        injection.pause(CATCH_UP_PERIOD).await;
    }
}

/// As [`Injection::persist`], for a node that is down. During a long outage, the other nodes can be slow again.
pub async fn persist_outage(injection: &Injection, effect: String) {
    let duration = injection.fault.spec.duration();
    injection.struck(effect);
    injection.pause(duration.min(FAILOVER_PERIOD)).await;

    let is_in_force =
        injection.shared_schedule.read(|schedule| schedule.fault(injection.fault.id).is_in_force);
    if is_in_force && duration > FAILOVER_PERIOD {
        injection.shared_schedule.update(|schedule| schedule.suspends_delays = false);
        injection.pause(duration.saturating_sub(FAILOVER_PERIOD)).await;
    }
}

/// As [`Injection::persist`], for a fault that delays responses. Its duration must not run out before it has had an effect.
pub async fn persist_delay(injection: &Injection, effect: String) {
    let id = injection.fault.id;
    let resumed = injection
        .shared_schedule
        .wait(HEALING_TIMEOUT, move |schedule| !schedule.suspends_delays || !schedule.fault(id).is_in_force);
    resumed.await;
    injection.persist(effect).await;
}
