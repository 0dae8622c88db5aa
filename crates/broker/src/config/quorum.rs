//! The voters of the metadata quorum, and the listener to which other nodes connect.

use std::collections::BTreeMap;

use norn_core::metadata::list;

use super::cluster::{invalid, node_id, unsupported};
use super::error::ConfigError;
use super::listener::{self, Endpoint, Listener};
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
    let listener = controller_listener(values).or_else(|| of_voter(voters.get(&node)?));
    let listener = listener.ok_or_else(|| {
        let reason = format!(
            "none of them is this node, whose node.id is {node}: correct node.id, or, for a broker that does not vote, add \
             CONTROLLER://HOST:PORT to listeners, where other nodes reach it, and set {CONTROLLER_LISTENERS}=CONTROLLER"
        );
        Box::new(unsupported(values, VOTERS, reason))
    })?;
    Ok(Some(Quorum { voters, listener }))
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

/// The first listener for controllers, if there is one.
fn controller_listener(values: &Values) -> Option<Listener> {
    let names = values.list(CONTROLLER_LISTENERS);
    let parse = |name: &str| values.value(name).and_then(listener::parse_list).unwrap_or_default();
    let found = parse("listeners")
        .into_iter()
        .find(|listener| names.iter().any(|name| name.eq_ignore_ascii_case(&listener.name)))?;
    let advertised = listener::advertised_endpoint(&found, &parse("advertised.listeners"))?;
    Some(Listener { name: found.name, bind: found.endpoint, advertised })
}

/// A voter without a listener for controllers listens where the others connect.
fn of_voter(endpoint: &Endpoint) -> Option<Listener> {
    let mut bind = endpoint.clone();
    if bind.socket_addr().is_none() {
        // A name, which other nodes resolve.
        bind.host.clear();
    }
    Some(Listener { name: "CONTROLLER".to_owned(), bind, advertised: endpoint.clone() })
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
