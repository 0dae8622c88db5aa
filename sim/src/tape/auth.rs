//! Generates worlds with authentication, ACLs and quotas, and the clients that test them.

use norn_clients::check::ProviderPlan;
use norn_clients::client::sasl::{Framing, Mechanism};
use norn_clients::client::{ClientOptions, VersionChoice};
use norn_clients::workload::access_plan::{AccessPlan, AccessRole};
use norn_clients::workload::{ClientPlan, Role};
use norn_env::sim::Stream;

use super::Tape;
use super::schedule::QUIET_MS;

/// Each client with the share of these worlds that have it, and its longest pause.
const CLIENTS: [(AccessRole, f64, u64); 5] = [
    (AccessRole::Admin, 1.0, 1_400),
    (AccessRole::Guest, 1.0, 250),
    (AccessRole::Guest, 0.5, 500),
    (AccessRole::Careless, 0.7, 1_200),
    (AccessRole::Throttled, 0.5, 2_500),
];
/// Longer than a login may wait for the provider's keys.
const REQUEST_TIMEOUT_MS: u64 = 10_000;

/// Gives the world SASL and an authorizer.
pub(super) fn draw(rng: &Stream, tape: &mut Tape) {
    let session_ms = if rng.chance(0.6) { rng.range(10_000..25_000) } else { 0 };
    let provider = provider(rng, tape.world.phases.chaos().end - QUIET_MS);
    let scram = *rng.pick(&[Mechanism::ScramSha256, Mechanism::ScramSha512]);
    let mut mechanisms = vec![Mechanism::Plain, scram, scram];

    // A broker that starts during an outage has no keys.
    if provider.outages_ms.is_empty() {
        mechanisms.push(Mechanism::Oauthbearer);
    }
    // Older clients do not learn that their sessions end.
    let framings = &Framing::ALL[if session_ms > 0 { 2 } else { 0 }..];
    let entities: [&[&str]; 3] = [&["user"], &["client-id"], &["user", "client-id"]];
    tape.world.security.auth = Some(AccessPlan {
        logins: (0..rng.range(1..6))
            .map(|_| (*rng.pick(&mechanisms), *rng.pick(framings)))
            .collect::<Vec<_>>(),
        is_super: rng.chance(0.35),
        allows_without_acl: rng.chance(0.4),
        session_ms,
        login_frame_bytes: 1 << rng.range(11..15),
        skew_s: rng.range(1..6),
        provider,
        quota_entity: rng.pick(&entities).iter().map(|kind| (*kind).to_owned()).collect(),
        quota_windows: rng.range(2..7),
    });
    if tape.is_secured_later() {
        return;
    }
    for (acts_as, _, think_ms) in CLIENTS.into_iter().filter(|(_, share, _)| rng.chance(*share)) {
        let style = ClientOptions { versions: VersionChoice::Newest, request_timeout_ms: REQUEST_TIMEOUT_MS };
        let number = tape.clients.client_count();
        let role = Role::Access { acts_as };
        tape.clients.clients.push(ClientPlan { number, style, think_ms, idle_ms: vec![], role });
    }
}

/// Rotations and outages, which end by this time.
fn provider(rng: &Stream, end_ms: u64) -> ProviderPlan {
    let mut rotations_ms: Vec<_> = (0..rng.below(6)).map(|_| rng.below(end_ms)).collect();
    rotations_ms.sort_unstable();
    let outage = |_| {
        let start = rng.below(end_ms);
        start..end_ms.min(start + rng.range(500..20_000))
    };
    let outage_count = *rng.pick(&[0, 0, 1, 2]);
    let outages_ms: Vec<_> = (0..outage_count).map(outage).collect();
    ProviderPlan { rotations_ms, outages_ms, refresh_ms: *rng.pick(&[3_000, 10_000, 3_600_000]) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workloads_use_each_mechanism() {
        let plans: Vec<_> = (0..400).filter_map(|seed| Tape::draw(seed).world.security.auth).collect();
        for mechanism in Mechanism::ALL {
            let uses = |plan: &&AccessPlan| plan.logins.iter().any(|(used, _)| *used == mechanism);
            assert!(plans.iter().filter(uses).count() > 20, "{mechanism:?}");
        }
    }
}
