//! Validates the node's id, roles, voters and listeners. Kafka spreads them over ten settings, which must agree.

use super::error::{ConfigError, Warning};
use super::findings::{invalid, note, unsupported};
use super::identity::{CLUSTER_ID, has_role, node_id};
use super::listener::{self, Listener, NamedEndpoint, SecurityProtocol};
use super::peer_port::peer_tls;
use super::quorum::{self, Quorum};
use super::values::{Stated, Values};

const PROTOCOL_MAP: &str = "listener.security.protocol.map";
const CLUSTER_ID_BYTES_MAX: usize = 128;
const AT_LEAST_ONE: &str = "a list with at least one listener that is not for controllers";

/// Returns the listeners to open, with their advertised endpoints.
///
/// Controller listeners are omitted, because only a node with a quorum opens them. A dedicated controller has no other listeners.
pub(super) fn listeners(
    values: &Values,
    has_quorum: bool,
    warnings: &mut Vec<Warning>,
) -> Result<Vec<Listener>, Vec<ConfigError>> {
    let parse = |name: &str| match values.value(name) {
        Some(list) => {
            listener::parse_list(list).ok_or_else(|| vec![invalid(values, name, listener::ALLOWED)])
        }
        None => Ok(Vec::new()),
    };
    let stated = parse("listeners")?;
    let advertised = parse("advertised.listeners")?;
    let controller_names: Vec<String> =
        values.list("controller.listener.names").iter().map(|name| name.to_ascii_uppercase()).collect();
    if !has_role(values, "broker") {
        return check_none_for_clients(values, &stated, &controller_names).map(|()| Vec::new());
    }

    let mut errors = Vec::new();
    let mut open = Vec::new();
    for listener in &stated {
        if controller_names.contains(&listener.name) {
            if !has_quorum {
                let text = format!("{} is not opened: this is a single-node cluster", listener.name);
                warnings.push(note(values, "listeners", text));
            }
            continue;
        }
        if let Some(error) =
            check_not_for_peers(values, listener).or_else(|| check_protocol(values, listener))
        {
            errors.push(error);
            continue;
        }
        match listener::advertised_endpoint(listener, &advertised) {
            Some(advertised) => {
                let name = listener.name.clone();
                let bind = listener.endpoint.clone();
                open.push(Listener { name, bind, advertised });
            }
            None => errors.push(not_reachable(values, listener)),
        }
    }
    for extra in advertised.iter().filter(|one| !stated.iter().any(|other| other.name == one.name)) {
        if !controller_names.contains(&extra.name) {
            let allowed = format!("a list of names in listeners, which does not contain {}", extra.name);
            errors.push(invalid(values, "advertised.listeners", allowed));
        }
    }
    if open.is_empty() && errors.is_empty() {
        errors.push(invalid(values, "listeners", AT_LEAST_ONE));
    }
    errors.extend(check_inter_broker(values, &stated));
    if errors.is_empty() { Ok(open) } else { Err(errors) }
}

/// Checks the listeners of a dedicated controller.
fn check_none_for_clients(
    values: &Values,
    listeners: &[NamedEndpoint],
    controller_names: &[String],
) -> Result<(), Vec<ConfigError>> {
    if !values.is_stated("listeners") {
        return Ok(());
    }
    let for_clients = listeners.iter().find(|listener| !controller_names.contains(&listener.name));
    let Some(NamedEndpoint { name, .. }) = for_clients else {
        return Ok(());
    };
    let allowed = format!(
        "a list of names in controller.listener.names, since process.roles lacks broker: remove {name}, or add that role"
    );
    Err(vec![invalid(values, "listeners", allowed)])
}

/// Returns an error if `controller.listener.names` is missing, although this listener is meant for other nodes and cannot serve
/// clients.
fn check_not_for_peers(values: &Values, listener: &NamedEndpoint) -> Option<ConfigError> {
    let NamedEndpoint { name, endpoint } = listener;
    if SecurityProtocol::parse(name).is_some() || !values.list("controller.listener.names").is_empty() {
        return None;
    }

    let quorum = quorum::quorum(values).ok().flatten();
    let at_same_port = quorum.filter(|quorum| {
        let bind = &quorum.listener.bind;
        let shares_host =
            bind.host == endpoint.host || bind.is_all_interfaces() || endpoint.is_all_interfaces();
        shares_host && bind.port == endpoint.port && bind.port != 0
    });
    let is_for_peers = if values.protocol_of(name).is_none() {
        at_same_port.is_some() || name.contains("CONTROLLER")
    } else {
        // A single node does not open a peer port that it cannot secure, so this listener may then use the port.
        at_same_port.is_some_and(|quorum| {
            quorum.unsupported_protocol.is_none() && peer_tls(values, &quorum, &[]).is_ok()
        })
    };
    if !is_for_peers {
        return None;
    }

    let allowed = format!(
        "a list in which the controller listener is identified: set controller.listener.names={name}. If \
         {name} is for clients, it needs a port of its own and a protocol"
    );
    Some(invalid(values, "listeners", allowed))
}

/// Returns an error if the protocol of a listener is unknown.
fn check_protocol(values: &Values, listener: &NamedEndpoint) -> Option<ConfigError> {
    let map = values.value(PROTOCOL_MAP).and_then(listener::parse_protocol_map)?;
    map.iter().all(|(name, _)| *name != listener.name).then(|| {
        let allowed = format!(
            "a list of names in {PROTOCOL_MAP}; add {}:PLAINTEXT to that setting, or name the listener PLAINTEXT",
            listener.name
        );
        invalid(values, "listeners", allowed)
    })
}

fn not_reachable(values: &Values, listener: &NamedEndpoint) -> ConfigError {
    let name = match values.stated("advertised.listeners") {
        Some(_) => "advertised.listeners",
        None => "listeners",
    };
    let allowed = format!(
        "an address that clients can connect to, which 0.0.0.0 and [::] are not; set \
         advertised.listeners={}://HOST:{}",
        listener.name, listener.endpoint.port
    );
    invalid(values, name, allowed)
}

fn check_inter_broker(values: &Values, listeners: &[NamedEndpoint]) -> Option<ConfigError> {
    let name = values.value("inter.broker.listener.name")?.to_ascii_uppercase();
    let known = listeners.iter().any(|listener| listener.name == name);
    if known {
        return None;
    }
    Some(invalid(values, "inter.broker.listener.name", "the name of one of the listeners"))
}

/// Checks that roles, ids and voters agree.
pub(super) fn check(
    values: &Values,
    quorum: Option<&Quorum>,
    warnings: &mut Vec<Warning>,
    errors: &mut Vec<ConfigError>,
) {
    let is_broker = has_role(values, "broker");
    let is_controller = has_role(values, "controller");
    let names_others =
        [quorum::VOTERS, quorum::BOOTSTRAP_SERVERS].iter().any(|name| !values.list(name).is_empty());
    if !is_broker && !is_controller {
        errors.push(invalid(values, "process.roles", "broker, controller, or both"));
    } else if !is_broker && !names_others {
        let reason = "no broker could reach this controller: set controller.quorum.bootstrap.servers to its own listener, or to \
                      that of a node of its cluster";
        errors.push(unsupported(values, "process.roles", reason));
    } else if !is_controller
        && quorum.map_or(!names_others, |quorum| quorum.voters.contains_key(&node_id(values)))
    {
        warnings.push(note(values, "process.roles", "this node is also the controller"));
    }
    if quorum.is_none() && errors.is_empty() && names_others {
        warnings.push(note(
            values,
            quorum::BOOTSTRAP_SERVERS,
            "this is a single-node cluster, without a port for other nodes",
        ));
    }
    errors.extend(check_ids(values));
    errors.extend(check_cluster_id(values));
    errors.extend(check_protocol_map(values));
    note_unopened(values, warnings);
}

/// Checks that each listener name maps to exactly one protocol. Otherwise a listener, even a dedicated controller's, could be
/// plaintext by mistake.
fn check_protocol_map(values: &Values) -> Option<ConfigError> {
    let Some(map) = values.value(PROTOCOL_MAP).and_then(listener::parse_protocol_map) else {
        let allowed =
            "a list of NAME:PROTOCOL, with the protocols PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL";
        return Some(invalid(values, PROTOCOL_MAP, allowed));
    };
    let (name, _) = map.iter().find(|(name, protocol)| values.protocol_of(name) != Some(*protocol))?;
    Some(invalid(values, PROTOCOL_MAP, format!("a list with each name once, and {name} has two protocols")))
}

/// Warns about settings for a listener that is in the protocol map but is not opened. They may be meant for another node, or for
/// a listener with another name.
fn note_unopened(values: &Values, warnings: &mut Vec<Warning>) {
    let listeners = values.value("listeners").and_then(listener::parse_list).unwrap_or_default();
    let is_open = |name: &str| {
        name == quorum::listener_name(values) || listeners.iter().any(|listener| listener.name == name)
    };
    for (scope, name, Stated { value, source }) in
        values.scoped().filter(|(scope, ..)| !is_open(&scope.listener))
    {
        let reason = format!("this node has no listener {}", scope.listener);
        warnings.push(Warning::Ignored {
            at: source.clone(),
            name: name.to_owned(),
            value: value.clone(),
            reason,
        });
    }
}

/// Checks `cluster.id`. The id is written to `meta.properties` and to RPC headers, which allow only a few kinds of characters.
fn check_cluster_id(values: &Values) -> Option<ConfigError> {
    let id = values.value(CLUSTER_ID)?;
    let is_valid = id.len() <= CLUSTER_ID_BYTES_MAX
        && id.chars().all(|c| c.is_ascii_alphanumeric() || "-_.+/=".contains(c));
    (!is_valid).then(|| {
        invalid(
            values,
            CLUSTER_ID,
            format!("at most {CLUSTER_ID_BYTES_MAX} letters, digits and characters from -_.+/="),
        )
    })
}

fn check_ids(values: &Values) -> Option<ConfigError> {
    let old = values.stated("broker.id")?;
    let new = values.stated("node.id")?;
    let differ = old.value.parse::<i32>() != new.value.parse::<i32>() && old.value != "-1";
    differ.then(|| ConfigError::Conflict {
        at: old.source.clone(),
        name: "broker.id".to_owned(),
        value: old.value.clone(),
        other: format!("node.id = {}", new.value),
        other_at: new.source.clone(),
        reason: "both are the id of this node".to_owned(),
    })
}
