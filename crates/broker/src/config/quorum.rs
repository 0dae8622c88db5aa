//! The voters of the metadata quorum, and the listener to which other nodes connect.

use std::collections::BTreeMap;

use norn_core::metadata::list;

use super::cluster::{invalid, node_id, unsupported};
use super::error::ConfigError;
use super::listener::{self, Endpoint, Listener, NamedEndpoint};
use super::values::Values;

pub(super) const VOTERS: &str = "controller.quorum.voters";
const CONTROLLER_LISTENERS: &str = "controller.listener.names";
/// In a cluster, topics have one replica for each voter by default, but no more than these. All but one have to be in sync.
const REPLICAS_MAX: usize = 3;

/// The other nodes of a cluster, and where they find this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// `controller.quorum.voters`: where other nodes connect to each voter, by node id.
    pub voters: BTreeMap<i32, Endpoint>,
    /// Where other nodes connect to this one.
    pub listener: Listener,
    /// The protocol that the settings ask of that listener, unless it is PLAINTEXT. Only a node that has run before starts with one.
    pub unsupported_protocol: Option<String>,
}

/// The quorum of a cluster; `None` for a node that is alone. A single voter is not: brokers without a vote may join it.
pub(super) fn quorum(values: &Values) -> Result<Option<Quorum>, Box<ConfigError>> {
    let mut voters = BTreeMap::new();
    for voter in list(values.value(VOTERS).unwrap_or_default()) {
        let parsed = parse_voter(voter);
        let (id, endpoint) =
            parsed.ok_or_else(|| invalid(values, VOTERS, "a list of id@host:port, separated by commas"))?;
        if voters.insert(id, endpoint).is_some() {
            let allowed = format!("a list with each id once, and {id} is in it twice");
            return Err(Box::new(invalid(values, VOTERS, allowed)));
        }
    }
    if voters.is_empty() {
        return Ok(None);
    }
    let node = node_id(values);
    let listener =
        controller_listener(values, &voters, node).or_else(|| Some(of_voter(values, voters.get(&node)?)));
    let listener = listener.ok_or_else(|| {
        let reason = format!(
            "none of them is this node, whose node.id is {node}: correct node.id, or, for a broker that does not vote, add \
             CONTROLLER://HOST:PORT to listeners, where other nodes reach it, and set {CONTROLLER_LISTENERS}=CONTROLLER"
        );
        Box::new(unsupported(values, VOTERS, reason))
    })?;
    let unsupported_protocol = unsupported_protocol(values, &listener.name);
    Ok(Some(Quorum { voters, listener, unsupported_protocol }))
}

/// Sets the defaults that depend on other settings of the quorum. Stated values remain.
pub(super) fn set_defaults(values: &mut Values) {
    if let Some(election) =
        values.stated("controller.quorum.election.timeout.ms").map(|stated| stated.value.clone())
    {
        values.set_default("controller.quorum.fetch.timeout.ms", &election);
    }
    let replicas = list(values.value(VOTERS).unwrap_or_default()).len().min(REPLICAS_MAX);
    if replicas > 1 {
        values.set_default("default.replication.factor", &replicas.to_string());
        values.set_default("offsets.topic.replication.factor", &replicas.to_string());
        values.set_default("min.insync.replicas", &(replicas - 1).to_string());
    }
}

/// The listener for controllers, if there is one. Of several, the one at this voter's port, or else the first.
fn controller_listener(values: &Values, voters: &BTreeMap<i32, Endpoint>, node: i32) -> Option<Listener> {
    let names = values.list(CONTROLLER_LISTENERS);
    let parse = |name: &str| values.value(name).and_then(listener::parse_list).unwrap_or_default();
    let own = voters.get(&node);
    let NamedEndpoint { name, endpoint: mut bind } = parse("listeners")
        .into_iter()
        .filter(|listener| names.iter().any(|name| name.eq_ignore_ascii_case(&listener.name)))
        .min_by_key(|listener| own.is_some_and(|own| own.port != listener.endpoint.port))?;
    if let Some(own) = own.filter(|_| bind.port == 0 && voters.len() > 1) {
        // The other voters would find no other port.
        bind.port = own.port;
    }
    let stated =
        parse("advertised.listeners").into_iter().find(|other| other.name == name).map(|it| it.endpoint);
    let advertised = match (stated, own.filter(|own| is_for_others(own, &bind, voters))) {
        (Some(stated), _) if !stated.is_all_interfaces() => stated,
        (_, Some(own)) => own.clone(),
        (stated, None) => named_or_this_machine(stated.unwrap_or_else(|| bind.clone())),
    };
    Some(Listener { name, bind, advertised })
}

/// Whether other nodes reach this voter at `own`, its address in the list of voters. A node may call itself `localhost` or `0.0.0.0`
/// there, while the others have another list.
fn is_for_others(own: &Endpoint, bind: &Endpoint, voters: &BTreeMap<i32, Endpoint>) -> bool {
    let is_one_machine =
        voters.values().all(Endpoint::is_loopback) && (bind.is_loopback() || bind.is_all_interfaces());
    !own.is_all_interfaces() && (!own.is_loopback() || is_one_machine)
}

/// The endpoint to advertise for this one. An empty host stands for this machine's name.
fn named_or_this_machine(mut endpoint: Endpoint) -> Endpoint {
    if endpoint.is_all_interfaces() {
        endpoint.host.clear();
    }
    endpoint
}

/// A voter without a listener for controllers listens where the others connect.
fn of_voter(values: &Values, endpoint: &Endpoint) -> Listener {
    let mut bind = endpoint.clone();
    if bind.socket_addr().is_none() {
        // A name, which other nodes resolve.
        bind.host.clear();
    }
    let name =
        values.list(CONTROLLER_LISTENERS).first().map_or("CONTROLLER", String::as_str).to_ascii_uppercase();
    Listener { name, bind, advertised: named_or_this_machine(endpoint.clone()) }
}

/// The protocol of the listener for controllers, unless it is PLAINTEXT. As in Kafka, that is the default for such a listener.
fn unsupported_protocol(values: &Values, name: &str) -> Option<String> {
    let map = listener::parse_protocol_map(values.value("listener.security.protocol.map")?)?;
    map.into_iter()
        .find(|(listener, protocol)| listener == name && protocol != "PLAINTEXT")
        .map(|(_, protocol)| protocol)
}

fn parse_voter(voter: &str) -> Option<(i32, Endpoint)> {
    let (id, address) = voter.split_once('@')?;
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let port = port.parse().ok().filter(|port| *port > 0)?;
    let id = id.trim().parse().ok().filter(|id| *id >= 0)?;
    (!host.is_empty()).then(|| (id, Endpoint { host: host.to_owned(), port }))
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, Layer, Source};

    #[test]
    fn the_fetch_timeout_follows_the_election_timeout_unless_it_is_stated() {
        let timeouts = |stated: &[(&str, &str)]| {
            let layer = |(name, ms): &(&str, &str)| {
                Layer::new(Source::Default, format!("controller.quorum.{name}.timeout.ms"), *ms)
            };
            let (config, warnings) = Config::from_layers(stated.iter().map(layer).collect()).unwrap();
            assert!(warnings.is_empty(), "{warnings:?}");
            (config.quorum_timeouts.election.as_millis(), config.quorum_timeouts.fetch.as_millis())
        };
        assert_eq!(timeouts(&[]), (300, 300));
        assert_eq!(timeouts(&[("election", "1000")]), (1000, 1000));
        assert_eq!(timeouts(&[("fetch", "2000")]), (300, 2000));
        assert_eq!(timeouts(&[("election", "1000"), ("fetch", "2000")]), (1000, 2000));
    }
}
