//! Handles ZooKeeper-era settings that a node cannot simply ignore: its address, the timestamp limit, and `zookeeper.connect`.

use super::translation::{Given, Translation};
use crate::Endpoint;
use crate::identity::node_id;
use crate::listener::parse_list;
use crate::quorum::{BOOTSTRAP_SERVERS, VOTERS};

const DEFAULT_PORT: u16 = 9092;

/// Gives the values of removed settings to their successors, unless those are set.
pub(super) fn add_successors(translation: &mut Translation<'_>) -> Result<(), String> {
    let difference = stated(translation, "log.message.timestamp.difference.max.ms");
    translation.fill("log.message.timestamp.before.max.ms", difference.clone());
    translation.fill("log.message.timestamp.after.max.ms", difference);

    let everywhere = Endpoint { host: String::new(), port: DEFAULT_PORT };
    add_address(translation, "", everywhere)?;

    // The removed settings describe a broker with a single listener in plaintext.
    let listeners = translation.values().value("listeners").and_then(parse_list).unwrap_or_default();
    match listeners.into_iter().find(|listener| listener.name == "PLAINTEXT") {
        Some(listener) => add_address(translation, "advertised.", listener.endpoint),
        None => Ok(()),
    }
}

/// Sets `listeners` from `host.name` and `port`, each name after `prefix`. `endpoint` has the defaults.
fn add_address(
    translation: &mut Translation<'_>,
    prefix: &str,
    mut endpoint: Endpoint,
) -> Result<(), String> {
    let successor = format!("{prefix}listeners");
    if translation.is_set(&successor) {
        return Ok(());
    }

    let host = stated(translation, &format!("{prefix}host.name"));
    let port = stated(translation, &format!("{prefix}port"));
    if let Some(host) = &host {
        endpoint.host.clone_from(&host.value);
    }
    if let Some(Given { source, value }) = &port {
        endpoint.port = value
            .parse()
            .map_err(|_| format!("{source}: {prefix}port must be a whole number, 0 to 65535"))?;
    }
    translation.fill(&successor, host.or(port).map(|given| given.with(format!("PLAINTEXT://{endpoint}"))));
    Ok(())
}

/// Rejects a ZooKeeper configuration that suggests several brokers. A single broker can run without ZooKeeper, but several would
/// each form a separate cluster, and clients would be split between them.
pub(super) fn check_alone(translation: &Translation<'_>) -> Result<(), String> {
    let plain = translation.get("KAFKA_ZOOKEEPER_CONNECT")?;
    let of_bitnami = translation.get("KAFKA_CFG_ZOOKEEPER_CONNECT")?;
    let of_file = stated(translation, "zookeeper.connect");
    let Some(connect) = plain.or(of_bitnami).or(of_file) else { return Ok(()) };
    if stated(translation, VOTERS).is_some() || stated(translation, BOOTSTRAP_SERVERS).is_some() {
        return Ok(());
    }

    let values = translation.values();
    let factors = ["default.replication.factor", "offsets.topic.replication.factor"];
    let asks_for_replicas = |name: &&str| values.is_stated(name) && values.number(name) > Some(1);
    if node_id(&values) <= 1 && !factors.iter().any(asks_for_replicas) {
        return Ok(());
    }

    let (voters, remove) = if connect.source.is_of_image() {
        ("KAFKA_CONTROLLER_QUORUM_VOTERS", "unset the variable")
    } else {
        (VOTERS, "remove zookeeper.connect")
    };
    Err(format!(
        "{}: Norn does not use ZooKeeper, so this node would not find the other brokers that its id or replication factor suggests: \
         set {voters}=ID@HOST:PORT,... with a free port on each node, or {remove} to run alone",
        connect.source
    ))
}

/// Returns the last value of a setting that is not empty.
fn stated(translation: &Translation<'_>, name: &str) -> Option<Given> {
    let layer =
        translation.layers.iter().rfind(|layer| layer.key == name && !layer.value.trim().is_empty())?;
    Some(Given { source: layer.source.clone(), value: layer.value.trim().to_owned() })
}
