//! The settings of a node: those that place it behind its relays, defaults that suit tests, and the user's own.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use norn_config::Config;

use super::data;
use crate::output::warn;
use crate::settings::{self, SettingsError};

const DEFAULTS: &[(&str, &str)] = &[
    ("http.port", "-1"),
    // A killed process loses nothing that is in the page cache.
    ("flush.mode", "async"),
    // The temporary directory may be small, and filling large files would delay the start.
    ("log.dir.min.free.bytes", "0"),
    ("internal.reserve.bytes", "0"),
    ("internal.journal.file.bytes", "1048576"),
    // The first election is early, but the pauses of a busy machine do not cause another.
    ("controller.quorum.election.timeout.ms", "150"),
    ("controller.quorum.fetch.timeout.ms", "1000"),
    ("broker.heartbeat.interval.ms", "200"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("group.initial.rebalance.delay.ms", "0"),
    // Members learn of a new assignment from their heartbeats.
    ("group.consumer.heartbeat.interval.ms", "500"),
    ("group.consumer.min.heartbeat.interval.ms", "100"),
    ("group.share.heartbeat.interval.ms", "500"),
    ("group.share.min.heartbeat.interval.ms", "100"),
];

/// The settings that `--set` may not change, each with what to use instead.
const RESERVED: &[(&[&str], &str)] = &[
    (&["node.id", "broker.id", "process.roles"], "--nodes"),
    (&["controller.quorum.voters", "controller.quorum.bootstrap.servers"], "--nodes"),
    (&["listeners", "controller.listener.names"], "--host and --port"),
    (&["advertised.listeners"], "--advertised-host"),
    (&["listener.security.protocol.map"], "`norn serve` for TLS and SASL"),
    (&["log.dir", "log.dirs"], "--data"),
    (&["create.topics"], "--topic"),
];

/// Where a node listens, and where others reach it.
pub struct Addresses {
    pub id: i32,
    pub client: SocketAddr,
    /// The listener for the requests of `norn dev` itself. Its metadata lead past the relays.
    pub direct: SocketAddr,
    pub peer: SocketAddr,
    pub client_relay: String,
    pub peer_relay: SocketAddr,
}

#[derive(Debug, thiserror::Error)]
pub enum SettingError {
    #[error(transparent)]
    Unreadable(#[from] SettingsError),
    #[error("--set cannot change {name}, which norn dev chooses: use {instead}")]
    Reserved { name: String, instead: &'static str },
    #[error("{}", .0.join("\n"))]
    Invalid(Vec<String>),
}

/// All settings of a node, as `KEY=VALUE`.
pub(super) fn of_node(
    node: &Addresses,
    all: &[Addresses],
    directory: &Path,
    overrides: &[String],
) -> Vec<String> {
    let Addresses { id, client, direct, peer, client_relay, peer_relay } = node;
    let voters: Vec<String> = all.iter().map(|voter| format!("{}@{}", voter.id, voter.peer_relay)).collect();
    let mut settings = vec![
        format!("node.id={id}"),
        format!("log.dirs={}", data::of_node(directory, *id).display()),
        format!("listeners=PLAINTEXT://{client},DIRECT://{direct},CONTROLLER://{peer}"),
        format!(
            "advertised.listeners=PLAINTEXT://{client_relay},DIRECT://{direct},CONTROLLER://{peer_relay}"
        ),
        "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,DIRECT:PLAINTEXT,CONTROLLER:PLAINTEXT".to_owned(),
        "controller.listener.names=CONTROLLER".to_owned(),
        format!("controller.quorum.voters={}", voters.join(",")),
    ];
    for (name, value) in DEFAULTS {
        if !overrides.iter().any(|setting| name_of(setting) == *name) {
            settings.push(format!("{name}={value}"));
        }
    }
    settings.extend_from_slice(overrides);
    settings
}

fn name_of(setting: &str) -> &str {
    setting.split('=').next().unwrap_or_default().trim()
}

/// Validates `--set` before anything starts, and prints the warnings that would otherwise be only in the nodes' logs.
pub fn check_settings(nodes: u16, overrides: &[String]) -> Result<(), SettingError> {
    for warning in review(nodes, overrides)? {
        warn(&warning);
    }
    Ok(())
}

fn review(nodes: u16, overrides: &[String]) -> Result<Vec<String>, SettingError> {
    for setting in overrides {
        let name = name_of(setting);
        if let Some(&(_, instead)) = RESERVED.iter().find(|(names, _)| names.contains(&name)) {
            return Err(SettingError::Reserved { name: name.to_owned(), instead });
        }
    }

    let all: Vec<Addresses> = (1..=nodes).map(example_addresses).collect();
    let layers = settings::from_arguments(&of_node(&all[0], &all, Path::new("data"), overrides))?;
    match Config::from_layers(settings::resolve_placeholders(layers)?) {
        Ok((_, warnings)) => Ok(warnings.iter().map(ToString::to_string).collect()),
        Err(errors) => Err(SettingError::Invalid(errors.iter().map(ToString::to_string).collect())),
    }
}

/// Distinct addresses for the validation, which binds none.
fn example_addresses(id: u16) -> Addresses {
    let address = |base: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, base + id));
    Addresses {
        id: id.into(),
        client: address(10),
        direct: address(20),
        peer: address(30),
        client_relay: address(40).to_string(),
        peer_relay: address(50),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_and_a_change_of_one_cause_no_warning() {
        for nodes in 1..=5 {
            assert_eq!(review(nodes, &[]).unwrap(), [""; 0]);
            assert_eq!(review(nodes, &["flush.mode=sync".to_owned()]).unwrap(), [""; 0]);
        }
    }

    #[test]
    fn each_setting_that_places_a_node_is_reserved() {
        let all = [example_addresses(1)];
        for setting in of_node(&all[0], &all, Path::new("data"), &[]) {
            let is_default = DEFAULTS.iter().any(|(name, _)| *name == name_of(&setting));
            assert_eq!(review(1, std::slice::from_ref(&setting)).is_ok(), is_default, "{setting}");
        }
    }
}
