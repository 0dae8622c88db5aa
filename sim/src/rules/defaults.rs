//! `defaults`: each default that depends on other settings is the one that the manual states.

use std::time::Duration;

use norn_env::clock;

use crate::report::Finding;
use crate::world::Cluster;

/// Most nodes serve by this time.
const CHECKED_AFTER: Duration = Duration::from_secs(3);
const OFFSETS_FACTOR: &str = "offsets.topic.replication.factor";
const TRANSACTIONS_FACTOR: &str = "transaction.state.log.replication.factor";
const SHARES_FACTOR: &str = "share.coordinator.state.topic.replication.factor";

/// Checks the settings of only one host, because parsing them is expensive.
pub async fn check(seed: u64, Cluster { hosts, fault_log }: Cluster) {
    clock::sleep(CHECKED_AFTER).await;
    let host = &hosts[seed as usize % hosts.len()];
    if !host.serves() {
        return;
    }

    if let Some(flaw) = super::settings::flaw(seed, &host.secured_settings(), &host.settings()) {
        fault_log.lock().findings.push(Finding::new("settings", format!("{}: {flaw}", host.name())));
    }

    let config = host.config();
    let values = config.values();
    let number =
        |name: &str| values.value(name).and_then(|text| text.parse::<usize>().ok()).unwrap_or_default();
    let voters = values.value("controller.quorum.voters").unwrap_or_default().split(',').count();
    for (name, expected) in documented(voters, number) {
        let found = number(name);
        if found != expected && host.setting(name).is_none() {
            let detail = format!("{}: the default of {name} is {found}, not {expected}", host.name());
            fault_log.lock().findings.push(Finding::new("defaults", detail));
        }
    }
}

/// The defaults for this number of initial voters. `number` gives the value of another setting.
fn documented(voters: usize, number: impl Fn(&str) -> usize) -> [(&'static str, usize); 8] {
    let min_isr = |replicas: usize| if replicas >= 3 { 2 } else { 1 };
    [
        ("default.replication.factor", voters.min(3)),
        ("min.insync.replicas", min_isr(voters)),
        (OFFSETS_FACTOR, voters.min(3)),
        (TRANSACTIONS_FACTOR, number(OFFSETS_FACTOR)),
        (SHARES_FACTOR, number(OFFSETS_FACTOR)),
        ("transaction.state.log.min.isr", min_isr(number(TRANSACTIONS_FACTOR))),
        ("share.coordinator.state.topic.min.isr", min_isr(number(SHARES_FACTOR))),
        ("controller.quorum.fetch.timeout.ms", number("controller.quorum.election.timeout.ms")),
    ]
}
