//! Values that the fields of several records contain, and their conversions.

use std::collections::{BTreeMap, BTreeSet};

use norn_protocol::types::{LeaderEpoch, NodeId, TopicId};
use uuid::Uuid;

use super::super::broker::Endpoint;
use super::fields::Invalid;

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct EndpointFields {
    #[prost(string, tag = "1")]
    pub host: String,
    #[prost(uint32, tag = "2")]
    pub port: u32,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct ListenerFields {
    #[prost(string, tag = "1")]
    pub name: String,
    #[prost(message, optional, tag = "2")]
    pub endpoint: Option<EndpointFields>,
}

pub(super) fn endpoint_fields(endpoint: &Endpoint) -> EndpointFields {
    EndpointFields { host: endpoint.host.clone(), port: endpoint.port.into() }
}

pub(super) fn endpoint(fields: EndpointFields) -> Result<Endpoint, Invalid> {
    Ok(Endpoint { host: fields.host, port: number(fields.port)? })
}

pub(super) fn listener_fields(name: &str, endpoint: &Endpoint) -> ListenerFields {
    ListenerFields { name: name.to_owned(), endpoint: Some(endpoint_fields(endpoint)) }
}

/// Endpoints by the names of their listeners, whose encoding is ascending and names each once.
pub(super) fn endpoints(listeners: Vec<ListenerFields>) -> Result<BTreeMap<String, Endpoint>, Invalid> {
    if !listeners.is_sorted_by(|one, next| one.name < next.name) {
        return Err(Invalid("its listeners are not in order".to_owned()));
    }
    let named = listeners.into_iter().map(|listener| {
        let fields = listener.endpoint.ok_or_else(|| Invalid("a listener has no endpoint".to_owned()))?;
        Ok((listener.name, endpoint(fields)?))
    });
    named.collect()
}

pub(super) fn bytes(id: TopicId) -> Vec<u8> {
    id.0.as_bytes().to_vec()
}

pub(super) fn topic(bytes: &[u8]) -> Result<TopicId, Invalid> {
    uuid(bytes).map(TopicId)
}

pub(super) fn uuid(bytes: &[u8]) -> Result<Uuid, Invalid> {
    Uuid::from_slice(bytes).map_err(|_| Invalid(format!("an id of {} bytes", bytes.len())))
}

pub(super) fn uuids_as_bytes(ids: &[Uuid]) -> Vec<Vec<u8>> {
    ids.iter().map(|id| id.as_bytes().to_vec()).collect()
}

pub(super) fn uuids(ids: &[Vec<u8>]) -> Result<Vec<Uuid>, Invalid> {
    ids.iter().map(|id| uuid(id)).collect()
}

pub(super) fn epoch(epoch: LeaderEpoch) -> Option<i32> {
    (epoch != LeaderEpoch::NONE).then_some(epoch.0)
}

/// A set of nodes, whose encoding is ascending and names each once.
pub(super) fn ascending(nodes: Vec<i32>) -> Result<BTreeSet<NodeId>, Invalid> {
    if nodes.is_sorted_by(|one, next| one < next) {
        Ok(nodes.into_iter().map(NodeId).collect())
    } else {
        Err(Invalid("its ISR or ELR is not in order".to_owned()))
    }
}

pub(super) fn number<T: TryFrom<u32>>(value: u32) -> Result<T, Invalid> {
    T::try_from(value).map_err(|_| Invalid(format!("{value} is out of bounds")))
}
