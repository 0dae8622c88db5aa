//! Derives the settings of a secured broker from those of its tape. This module performs no I/O.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::keys;
use crate::tape::{BOOTSTRAP_SERVERS, ClientAuth, Security, Tls};

/// The ports for clients, usual and after an `address-change`: that of the secured listener, and that of the old one beside it.
const PORTS: [(u16, u16); 2] = [(9092, 9090), (9093, 9091)];

/// The steps in which a running cluster is secured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stage {
    /// Only the old listener, `PLAINTEXT`.
    Open,
    /// Both listeners, and nodes accept each other with and without TLS.
    Mixed,
    /// Only the secured listener, `CLIENT`.
    #[default]
    Secured,
}

type Settings = BTreeMap<String, String>;

/// The address of the old listener of the broker that listens here.
pub(super) fn for_old_listener(addr: SocketAddr) -> SocketAddr {
    let old = PORTS.iter().find(|(secured, _)| *secured == addr.port());
    SocketAddr::new(addr.ip(), old.map_or(addr.port(), |(_, old)| *old))
}

/// The address of the same broker's secured listener.
pub(super) fn for_secured_listener(addr: SocketAddr) -> SocketAddr {
    let secured = PORTS.iter().find(|(_, old)| *old == addr.port());
    SocketAddr::new(addr.ip(), secured.map_or(addr.port(), |(secured, _)| *secured))
}

/// Sets what the tape does not set itself.
pub(super) fn set(settings: &mut Settings, name: &str, value: impl Into<String>) {
    settings.entry(name.to_owned()).or_insert_with(|| value.into());
}

/// Completes the settings of the host with this `index`, in a world with this number of `hosts`.
pub(super) fn add(security: &Security, stage: Stage, index: usize, hosts: usize, settings: &mut Settings) {
    for name in ["listeners", "advertised.listeners"] {
        if let Some(list) = settings.get_mut(name) {
            *list = list.split(',').map(|listener| at_stage(listener, stage)).collect::<Vec<_>>().join(",");
        }
    }
    if stage == Stage::Open {
        return;
    }

    let has_login = security.auth.is_some();
    let of_nodes = if security.tls.is_some() { "SSL" } else { "PLAINTEXT" };
    let of_clients = if has_login { format!("SASL_{of_nodes}") } else { of_nodes.to_owned() };
    let protocols = format!("PLAINTEXT:PLAINTEXT,CLIENT:{of_clients},CONTROLLER:{of_nodes}");
    set(settings, "listener.security.protocol.map", protocols);
    if let Some(plan) = &security.auth {
        super::auth::add_settings(plan, stage, settings);
    }
    if let Some(tls) = &security.tls {
        add_tls(tls, index, settings);
        if ["controller.quorum.voters", BOOTSTRAP_SERVERS].iter().any(|name| settings.contains_key(*name)) {
            add_peer_port(tls, stage, hosts, settings);
        }
    }
}

/// Returns the listeners that replace one listener of the tape at this stage.
fn at_stage(listener: &str, stage: Stage) -> String {
    let addr = listener.strip_prefix("PLAINTEXT://").and_then(|addr| addr.parse::<SocketAddr>().ok());
    match (addr, stage) {
        (None, _) => listener.to_owned(),
        (Some(addr), Stage::Open) => format!("PLAINTEXT://{}", for_old_listener(addr)),
        (Some(addr), Stage::Mixed) => format!("PLAINTEXT://{},CLIENT://{addr}", for_old_listener(addr)),
        (Some(addr), Stage::Secured) => format!("CLIENT://{addr}"),
    }
}

fn add_tls(tls: &Tls, index: usize, settings: &mut Settings) {
    set(settings, "ssl.keystore.type", "PEM");
    set(settings, "ssl.keystore.location", keys::key_store(index));
    set(settings, "ssl.truststore.type", "PEM");
    set(settings, "ssl.truststore.location", keys::trust_store(index));
    set(settings, "internal.ssl.reload.interval.ms", tls.reload_ms.to_string());
    let client_auth = match tls.client_auth {
        ClientAuth::None => "none",
        ClientAuth::Requested => "requested",
        ClientAuth::Required => "required",
    };

    // On a listener with SASL, only the setting with its prefix counts.
    set(settings, "listener.name.client.ssl.client.auth", client_auth);
    if tls.is_old_version {
        set(settings, "ssl.enabled.protocols", "TLSv1.2");
    }
}

fn add_peer_port(tls: &Tls, stage: Stage, hosts: usize, settings: &mut Settings) {
    set(settings, "controller.listener.names", "CONTROLLER");
    if tls.names_peers {
        let principals = (0..hosts).map(|index| format!("User:CN={}", keys::subject(tls, index)));
        set(settings, "peer.principals", principals.collect::<Vec<_>>().join(";"));
    }
    if stage == Stage::Mixed {
        set(settings, "peer.tls.optional", "true");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tape::Tape;
    use crate::world::broker::is_accepted;

    #[test]
    fn brokers_accept_the_settings_of_each_stage() {
        for tape in (0..300).map(Tape::draw).filter(|tape| !tape.world.security.is_off()) {
            let world = &tape.world;
            for (index, host) in world.brokers.iter().enumerate() {
                for stage in [Stage::Open, Stage::Mixed, Stage::Secured] {
                    let mut settings = host.config.clone();
                    add(&world.security, stage, index, world.brokers.len(), &mut settings);
                    assert_eq!(is_accepted(&settings), Ok(()), "seed {}, {stage:?}", tape.seed);
                }
            }
        }
    }
}
