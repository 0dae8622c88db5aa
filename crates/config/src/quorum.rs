//! How a node finds the metadata quorum, and the listener to which other nodes connect.

use std::collections::BTreeMap;

use norn_core::metadata::list;

use super::error::ConfigError;
use super::findings::{invalid, unsupported};
use super::identity::{has_role, node_id, set_controller_directory};
use super::listener::{self, Endpoint, Listener, NamedEndpoint, SecurityProtocol};
use super::typed::Config;
use super::values::Values;

pub(super) const VOTERS: &str = "controller.quorum.voters";
pub(super) const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";
const CONTROLLER_LISTENERS: &str = "controller.listener.names";
/// The bootstrap server in the files that come with Kafka.
const KAFKAS_BOOTSTRAP_SERVER: &str = "localhost:9093";
/// The default replication factor is the number of initial voters, but at most this limit. By default, all but one replica must
/// be in sync.
const REPLICAS_MAX: usize = 3;

/// The other nodes of a cluster, and where they find this one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Quorum {
    /// `controller.quorum.voters`: the peer address of each initial voter, by node id. These nodes bootstrap a new cluster
    /// together. An existing cluster takes its voters from the metadata log.
    pub voters: BTreeMap<i32, Endpoint>,
    /// `controller.quorum.bootstrap.servers`: the peer addresses of some nodes of an existing cluster.
    pub bootstrap_servers: Vec<Endpoint>,
    /// The listener to which other nodes connect.
    pub listener: Listener,
    /// Whether the operating system chooses that listener's port.
    pub takes_any_port: bool,
    /// The protocol configured for that listener, if Norn cannot use it. `None` for PLAINTEXT, and for TLS with a key.
    pub unsupported_protocol: Option<String>,
}

impl Quorum {
    /// Makes this node the only initial voter, if the bootstrap servers list only this node's own listener.
    pub(super) fn found_if_only_server(&mut self, node: i32) {
        let Listener { bind, advertised, .. } = &self.listener;
        let is_own = |server: &Endpoint| {
            let is_at =
                |own: &Endpoint| own.port == server.port && own.host.eq_ignore_ascii_case(&server.host);
            let is_bound = match server.socket_addr() {
                Some(address) if bind.is_all_interfaces() => {
                    address.ip().is_loopback() && server.port == bind.port
                }
                address => address.is_some() && address == bind.socket_addr(),
            };
            is_at(advertised) || is_at(bind) || is_bound
        };
        if self.voters.is_empty()
            && self.bootstrap_servers.iter().all(is_own)
            && let Some(own) = self.bootstrap_servers.drain(..).next()
        {
            self.voters.insert(node, own);
        }
    }
}

impl Config {
    /// Returns whether the settings name no other voter, so that this node bootstraps a new cluster on an empty disk.
    pub fn bootstraps_alone(&self) -> bool {
        self.quorum.as_ref().is_none_or(|quorum| quorum.voters.keys().eq([&self.node_id]))
    }
}

/// Returns the quorum settings, or `None` for a standalone node. A single voter still has quorum settings, because non-voting
/// brokers may join it.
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

    let bootstrap_servers = bootstrap_servers(values)?;
    if voters.is_empty() && bootstrap_servers.is_empty() {
        return Ok(None);
    }

    let node = node_id(values);
    let listener = controller_listener(values, &voters, node)
        .or_else(|| Some(voter_listener(values, voters.get(&node)?)));
    let is_combined = has_role(values, "controller") && has_role(values, "broker");
    // Detect Kafka's stock single-node configuration file, with its listeners overridden.
    let is_kafkas =
        values.is_stated("process.roles") && values.list(BOOTSTRAP_SERVERS) == [KAFKAS_BOOTSTRAP_SERVER];
    if listener.is_none() && voters.is_empty() && is_combined && is_kafkas {
        return Ok(None);
    }

    // A node that is missing from the configured voters, but has the controller role, most likely has a wrong id.
    let may_choose = voters.is_empty() || !has_role(values, "controller");
    let listener = listener.or_else(|| may_choose.then(|| on_any_port(values)));
    let listener = listener.ok_or_else(|| {
        let reason = format!(
            "none of them is this node, whose node.id is {node}: correct node.id, or, for a broker that does not vote, add \
             CONTROLLER://HOST:PORT to listeners, where other nodes reach it, and set {CONTROLLER_LISTENERS}=CONTROLLER"
        );
        Box::new(unsupported(values, VOTERS, reason))
    })?;
    let unsupported_protocol = unsupported_protocol(values, &listener.name);
    let takes_any_port = listener.bind.port == 0 && listener.advertised.port == 0;
    let has_voters = !voters.is_empty();
    let mut quorum = Quorum { voters, bootstrap_servers, listener, takes_any_port, unsupported_protocol };
    quorum.found_if_only_server(node);
    // A single node leaves the peer port closed, instead of opening it with less security than the settings request.
    let is_single = is_combined && !has_voters && quorum.bootstrap_servers.is_empty();
    if is_single && quorum.unsupported_protocol.is_some() {
        return Ok(None);
    }
    Ok(Some(quorum))
}

fn bootstrap_servers(values: &Values) -> Result<Vec<Endpoint>, Box<ConfigError>> {
    let servers = values.list(BOOTSTRAP_SERVERS);
    // As in Kafka, an address may have a listener name as its prefix.
    let parsed = servers.iter().map(|server| parse_address(server.rsplit("://").next().unwrap_or_default()));
    let allowed = "a list of host:port, separated by commas, where nodes of the cluster accept other nodes";
    parsed.collect::<Option<Vec<_>>>().ok_or_else(|| Box::new(invalid(values, BOOTSTRAP_SERVERS, allowed)))
}

/// Sets the defaults that depend on other settings of the quorum. Explicitly set values are kept.
pub(super) fn set_defaults(values: &mut Values) {
    if let Some(election) =
        values.stated("controller.quorum.election.timeout.ms").map(|stated| stated.value.clone())
    {
        values.set_default("controller.quorum.fetch.timeout.ms", &election);
    }
    if !values.list(BOOTSTRAP_SERVERS).is_empty() || !has_role(values, "broker") {
        values.set_default(CONTROLLER_LISTENERS, "CONTROLLER");
    }
    set_controller_directory(values);
    let initial_voters = values.list(VOTERS).len();
    set_replica_defaults(values, initial_voters);
}

/// Sets the replication defaults for topics from the number of initial voters.
pub(super) fn set_replica_defaults(values: &mut Values, initial_voters: usize) {
    let replicas = initial_voters.min(REPLICAS_MAX);
    if replicas > 1 {
        values.set_default("default.replication.factor", &replicas.to_string());
        values.set_default("offsets.topic.replication.factor", &replicas.to_string());
        values.set_default("min.insync.replicas", &(replicas - 1).to_string());
    }
    let of_offsets = values.number("offsets.topic.replication.factor").unwrap_or(1);
    for topic in ["transaction.state.log", "share.coordinator.state.topic"] {
        let factor = format!("{topic}.replication.factor");
        values.set_default(&factor, &of_offsets.to_string());
        let min_isr = if values.number(&factor) >= Some(3) { "2" } else { "1" };
        values.set_default(&format!("{topic}.min.isr"), min_isr);
    }
}

/// Returns the controller listener, if there is one. Among several, prefers the listener on this voter's port, and otherwise
/// takes the first.
fn controller_listener(values: &Values, voters: &BTreeMap<i32, Endpoint>, node: i32) -> Option<Listener> {
    let names = values.list(CONTROLLER_LISTENERS);
    let parse = |name: &str| values.value(name).and_then(listener::parse_list).unwrap_or_default();
    let own = voters.get(&node);
    let NamedEndpoint { name, endpoint: mut bind } = parse("listeners")
        .into_iter()
        .filter(|listener| names.iter().any(|name| name.eq_ignore_ascii_case(&listener.name)))
        .min_by_key(|listener| own.is_some_and(|own| own.port != listener.endpoint.port))?;
    if let Some(own) = own
        && bind.port == 0
        && voters.len() > 1
    {
        // The other voters can only find this node on its port in the voter list.
        bind.port = own.port;
    }

    let stated = parse("advertised.listeners")
        .into_iter()
        .find(|other| other.name == name)
        .map(|other| other.endpoint);
    let advertised = match (stated, own.filter(|own| is_for_others(own, &bind, voters))) {
        (Some(stated), _) if !stated.is_all_interfaces() => stated,
        (_, Some(own)) => own.clone(),
        (stated, None) => named_or_this_machine(stated.unwrap_or_else(|| bind.clone())),
    };
    Some(Listener { name, bind, advertised })
}

/// Returns whether other nodes reach this voter at `own`, its address in the list of voters. A node may call itself `localhost`
/// or `0.0.0.0` there, while the others have another list.
fn is_for_others(own: &Endpoint, bind: &Endpoint, voters: &BTreeMap<i32, Endpoint>) -> bool {
    let is_one_machine =
        voters.values().all(Endpoint::is_loopback) && (bind.is_loopback() || bind.is_all_interfaces());
    !own.is_all_interfaces() && (!own.is_loopback() || is_one_machine)
}

/// Returns the endpoint to advertise for this one. An empty host stands for this machine's name.
fn named_or_this_machine(mut endpoint: Endpoint) -> Endpoint {
    if endpoint.is_all_interfaces() {
        endpoint.host.clear();
    }
    endpoint
}

/// Returns the peer listener of a voter that has no controller listener. It binds the voter's address from the voter list.
fn voter_listener(values: &Values, endpoint: &Endpoint) -> Listener {
    let mut bind = endpoint.clone();
    if bind.socket_addr().is_none() {
        // The host is a name for other nodes to resolve, so bind all interfaces.
        bind.host.clear();
    }
    Listener { name: listener_name(values), bind, advertised: named_or_this_machine(endpoint.clone()) }
}

/// Returns a peer listener on a free port, for a node without a controller listener, as Kafka's brokers are configured. The host
/// is taken from the inter-broker listener. If no listener has that name, it is taken from a listener with the inter-broker
/// protocol, which is PLAINTEXT by default.
fn on_any_port(values: &Values) -> Listener {
    let parse = |name: &str| values.value(name).and_then(listener::parse_list).unwrap_or_default();
    let named = values.value("inter.broker.listener.name").filter(|name| !name.is_empty());
    let for_brokers = named.or(values.value("security.inter.broker.protocol")).unwrap_or_default();
    let wanted = values.protocol_of(for_brokers).or(SecurityProtocol::parse(for_brokers));
    let chosen = parse("listeners").into_iter().min_by_key(|candidate| {
        (!candidate.name.eq_ignore_ascii_case(for_brokers), values.protocol_of(&candidate.name) != wanted)
    });
    let advertised = chosen
        .as_ref()
        .and_then(|chosen| listener::advertised_endpoint(chosen, &parse("advertised.listeners")));
    let any_port =
        |at: Option<Endpoint>| Endpoint { host: at.map(|at| at.host).unwrap_or_default(), port: 0 };
    Listener {
        name: listener_name(values),
        bind: any_port(chosen.map(|chosen| chosen.endpoint)),
        advertised: any_port(advertised),
    }
}

pub(super) fn listener_name(values: &Values) -> String {
    values.list(CONTROLLER_LISTENERS).first().map_or("CONTROLLER", String::as_str).to_ascii_uppercase()
}

/// See [`Quorum::unsupported_protocol`]. As in Kafka, PLAINTEXT is the default of a listener for controllers.
fn unsupported_protocol(values: &Values, name: &str) -> Option<String> {
    let protocol = values.protocol_of(name).filter(|protocol| *protocol != SecurityProtocol::Plaintext)?;
    let own = values.of_listener(name);
    let is_set = |name: &str| own.value(name).is_some_and(|value| !value.is_empty());
    let has_key = is_set("ssl.keystore.location") || is_set("ssl.keystore.key");
    let is_unsupported = !protocol.has_tls() || !has_key;
    is_unsupported.then(|| protocol.to_string())
}

fn parse_voter(voter: &str) -> Option<(i32, Endpoint)> {
    let (id, address) = voter.split_once('@')?;
    let id: i32 = id.trim().parse().ok()?;
    if id < 0 {
        return None;
    }
    Some((id, parse_address(address)?))
}

fn parse_address(address: &str) -> Option<Endpoint> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.strip_circumfix('[', ']').unwrap_or(host);
    let port = port.parse().ok().filter(|port| *port > 0)?;
    if host.is_empty() || host.contains('@') {
        return None;
    }
    Some(Endpoint { host: host.to_owned(), port })
}

#[cfg(test)]
mod tests {
    use crate::{Config, Layer, Source};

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
