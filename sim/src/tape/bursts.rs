//! Makes clients work in bursts around the faults, and slowly in quiet periods. Few requests in a quiet period reach anything
//! new, and a steady stream of them would hide a lost wake-up.

use std::ops::Range;

use norn_clients::workload::access_plan::AccessRole;
use norn_clients::workload::{ClientPlan, Role};
use norn_env::sim::Stream;

use super::Tape;
use super::quiet::{merged, total_ms};

/// How long all clients work at full pace once the cluster has started. The first producer goes on filling its logs.
const OPENING_MS: u64 = 600;
/// How long a burst lasts before and after each start or end of a fault.
const BEFORE_MS: u64 = 300;
const AFTER_MS: u64 = 600;
/// How long a burst goes on during a fault.
const DURING_MS: u64 = 1_000;
/// The longest time between the starts of two bursts. Clients should also race each other in quiet periods, when the checks are
/// strict.
const EVERY_MS: u64 = 11_000;
/// The length of the parts of a burst, each of which a client joins or skips.
const PART_MS: u64 = 1_500;
/// The pauses of a client in a quiet period. A member of a share group must keep its session.
const PAUSE_MS: Range<u64> = 1_500..7_000;
const MEMBER_PAUSE_MS: Range<u64> = 500..900;
/// The time between two pauses, in which a client begins an operation or two.
const AWAKE_MS: u64 = 50;
/// The probability that a client which tests its quota never pauses. An excess shows only after seconds.
const TIRELESS: f64 = 0.3;

/// The events that the chaos phase of a world should cost.
const EVENTS_BUDGET: u64 = 120_000;
/// About the events of an idle host in a second, and those of a client's action for each replica.
const EVENTS_PER_HOST_S: u64 = 700;
const EVENTS_PER_ACTION: u64 = 70;
/// About how long an action takes without its pause.
const ACTION_MS: u64 = 30;
/// The least share of the bursts that a client joins.
const JOINED_MIN: f64 = 0.5;
/// The number of the first producer, which joins all bursts.
const MAIN_PRODUCER: usize = 0;

impl Tape {
    /// Draws the times in which the clients are idle.
    pub(super) fn draw_bursts(&mut self, rng: &Stream) {
        let bursts = self.bursts();
        let share = self.affordable_share(total_ms(&bursts));
        let chaos = self.world.phases.chaos();
        let opened_ms = chaos.start.min(self.world.phases.start_ms + OPENING_MS);
        for client in &mut self.clients.clients {
            let pause_ms = match client.role {
                // Members would lose their sessions.
                Role::Member { .. } | Role::Grouped(_) | Role::SlowReader { .. } => continue,
                Role::Access { acts_as: AccessRole::Throttled } if rng.chance(TIRELESS) => continue,
                Role::Share(_) => MEMBER_PAUSE_MS,
                _ => PAUSE_MS,
            };

            let mut quiet_from = if client.number == MAIN_PRODUCER { chaos.start } else { opened_ms };
            for part in bursts.iter().flat_map(parts) {
                if client.number == MAIN_PRODUCER || rng.chance(share) {
                    client.idle_ms.extend(pauses(rng, quiet_from..chaos.start + part.start, &pause_ms));
                    quiet_from = chaos.start + part.end;
                }
            }
            // Requests should be in flight when the phase ends.
            client.idle_ms.extend(pauses(rng, quiet_from..chaos.end - BEFORE_MS, &pause_ms));
        }
    }

    /// The ordered bursts, in milliseconds of the chaos phase.
    fn bursts(&self) -> Vec<Range<u64>> {
        let chaos_ms = self.world.phases.chaos_ms;
        let around = |from_ms: u64, to_ms: u64| {
            from_ms.saturating_sub(BEFORE_MS).min(chaos_ms)..(to_ms + AFTER_MS).min(chaos_ms)
        };
        let mut bursts = vec![];
        for timed in &self.faults {
            let Range { start, end } = timed.span_ms();
            bursts.push(around(start, end.min(start + DURING_MS)));
            bursts.push(around(end, end));
        }
        for at_ms in (EVERY_MS / 2..chaos_ms).step_by(EVERY_MS as usize) {
            bursts.push(around(at_ms, at_ms));
        }
        merged(bursts)
    }

    /// The share of `bursts_ms` in which the clients can work within the budget.
    fn affordable_share(&self, bursts_ms: u64) -> f64 {
        let of_hosts = EVENTS_PER_HOST_S * self.host_count() * self.world.phases.chaos_ms / 1_000;
        let actions_of = |client: &ClientPlan| bursts_ms / (client.think_ms / 2 + ACTION_MS);
        let actions: u64 = self.clients.clients.iter().map(actions_of).sum();
        let replicas = u64::from(self.clients.replication_factor.unsigned_abs());
        let of_clients = EVENTS_PER_ACTION * actions * replicas;
        (EVENTS_BUDGET.saturating_sub(of_hosts) as f64 / of_clients.max(1) as f64).clamp(JOINED_MIN, 1.0)
    }
}

fn parts(burst: &Range<u64>) -> Vec<Range<u64>> {
    burst.clone().step_by(PART_MS as usize).map(|start| start..burst.end.min(start + PART_MS)).collect()
}

/// Fills a quiet period with pauses, between which the client wakes.
fn pauses(rng: &Stream, quiet_ms: Range<u64>, pause_ms: &Range<u64>) -> Vec<Range<u64>> {
    let mut pauses = vec![];
    let mut start = quiet_ms.start;
    while start < quiet_ms.end {
        let end = quiet_ms.end.min(start + rng.range(pause_ms.clone()));
        pauses.push(start..end);
        start = end + AWAKE_MS;
    }
    pauses
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::FaultKind;

    #[test]
    fn the_first_producer_works_at_each_fault_and_no_client_pauses_for_long() {
        for tape in (0..100).map(Tape::draw) {
            let clients = &tape.clients.clients;
            // The random requests are drawn after the bursts.
            for timed in tape.faults.iter().filter(|timed| timed.fault.kind() != FaultKind::Requests) {
                let at_ms = tape.world.phases.chaos().start + timed.at_ms;
                assert!(!clients[0].idle_ms.iter().any(|pause| pause.contains(&at_ms)), "seed {}", tape.seed);
            }
            let mut pauses = clients.iter().flat_map(|client| &client.idle_ms);
            assert!(pauses.all(|pause| pause.end - pause.start < PAUSE_MS.end), "seed {}", tape.seed);
        }
    }

    #[test]
    fn clients_skip_bursts_only_beyond_the_budget() {
        let tape = Tape::draw(1).with_one_broker();
        assert_eq!([100, 10_000_000].map(|bursts_ms| tape.affordable_share(bursts_ms)), [1.0, JOINED_MIN]);
    }
}
