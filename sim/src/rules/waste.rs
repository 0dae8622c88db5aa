//! The rule `no-waste`: without a fault, no node does the same thing again and again.
//!
//! A loop that has lost its pause or its end still gives right answers. But it costs requests to the store, entries of the metadata
//! log, or connections. Work that makes progress has another subject each time, so the rule needs no model of the load.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use norn_env::clock;
use norn_env::duty::Effort;
use norn_env::sim::{node, world};
use norn_env::sync::Mutex;
use norn_env::task::Tasks;

use crate::faults::injector::FaultLog;
use crate::report::Finding;
use crate::world::tier::times::Times;
use crate::world::{observe, BrokerHost, Scope};

const WINDOW: Duration = Duration::from_secs(3);
/// The repetitions in a window that races and an operator's polls explain.
const REPETITIONS_MAX: u128 = 40;
/// The further repetitions in each interval of the store's lease.
const REPETITIONS_PER_INTERVAL: u128 = 2;

/// How often each effort was made in one window, by the key of its node.
type Counts = BTreeMap<(u64, Effort), u128>;

/// Applies the rule to these hosts until `tasks` is dropped.
pub fn watch(hosts: &Arc<Vec<BrokerHost>>, fault_log: &Arc<Mutex<FaultLog>>, tasks: &mut Tasks<()>) {
    let counts = Arc::new(Mutex::new(Counts::new()));
    let shared = counts.clone();
    observe(hosts, move |value: &dyn Any| {
        if let Some(effort) = value.downcast_ref::<Effort>() {
            *shared.lock().entry((node::current(), effort.clone())).or_default() += 1;
        }
    });
    tasks.spawn("rule on waste", run(counts, hosts.clone(), fault_log.clone()));
}

fn repetitions_max(lease_interval: Duration) -> u128 {
    REPETITIONS_MAX + REPETITIONS_PER_INTERVAL * WINDOW.as_millis() / lease_interval.as_millis().max(1)
}

/// Reports the first excess of each kind. A window waits until its troubles are known.
async fn run(counts: Arc<Mutex<Counts>>, hosts: Arc<Vec<BrokerHost>>, fault_log: Arc<Mutex<FaultLog>>) {
    let bound = repetitions_max(Times::of(&hosts[0]).lease_interval);
    let mut windows: VecDeque<(Duration, Counts)> = VecDeque::new();
    let mut reported = BTreeSet::new();
    loop {
        clock::idle_for(WINDOW).await;
        let mut excesses = std::mem::take(&mut *counts.lock());
        excesses.retain(|_, count| *count > bound);
        let mut log = fault_log.lock();
        if !log.troubles.is_sampled() {
            continue;
        }

        windows.push_back((world().elapsed(), excesses));
        let known_until = log.troubles.known_until();
        while let Some((to, excesses)) = windows.pop_front_if(|(to, _)| *to <= known_until) {
            let from = to.saturating_sub(WINDOW);
            for ((key, Effort { kind, subject, .. }), count) in excesses {
                let Some(host) = hosts.iter().find(|host| host.key == key) else { continue };
                let scopes = [Scope::Anything, Scope::Store(host.index)];
                let is_calm = scopes.iter().all(|scope| log.troubles.delay(scope, from..=to).is_zero());
                if !is_calm || !reported.insert(kind) {
                    continue;
                }
                let detail = format!(
                    "the same {kind} is repeated, and no fault explains it\n\
                     node: {}; subject: {subject:.300}; {count} times from {from:.3?} to {to:.3?}; bound: {bound}; nearest trouble: {}",
                    host.name(),
                    log.troubles.nearest(&Scope::Anything, to),
                );
                log.findings
                    .push(Finding { at_ms: Some(to.as_millis() as u64), ..Finding::new("no-waste", detail) });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_short_interval_explains_a_short_period() {
        let period = Duration::from_millis(40);
        let count = WINDOW.as_millis() / period.as_millis();
        assert!(count <= repetitions_max(period));
        assert!(count > repetitions_max(Duration::from_secs(1)));
    }
}
