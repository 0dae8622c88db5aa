//! Checks the routing information in a response against a metadata image: the brokers and topics in Metadata, and the new leaders
//! that accompany errors (KIP-951). Clients recover from most omissions by retrying, so they would not notice them. This module
//! performs no I/O.

use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::{FetchResponse, MetadataResponse, ProduceResponse};
use norn_clients::client::ObservedResponse;
use norn_core::metadata::{Broker, Image};
use norn_protocol::ErrorCode;
use norn_protocol::types::PartitionIndex;

use super::responses::TopicKey;

/// The first versions with the addresses of new leaders.
const PRODUCE_SINCE: i16 = 10;
const FETCH_SINCE: i16 = 16;

/// A part of a response that one image must explain.
#[derive(Debug)]
pub enum Route<'a> {
    Brokers(Vec<Address<'a>>),
    NewLeaders {
        leaders: Vec<i32>,
        addresses: Vec<Address<'a>>,
    },
    /// An error sends the client elsewhere, and names no leader.
    NoLeader(TopicKey<'a>, i32),
    Topic {
        key: TopicKey<'a>,
        partitions: usize,
        is_internal: bool,
    },
    NoTopic(TopicKey<'a>),
}

#[derive(Debug)]
pub struct Address<'a> {
    node: i32,
    host: &'a str,
    port: i32,
    rack: Option<&'a str>,
}

/// Each API has its own type for a list of addresses.
macro_rules! addresses {
    ($nodes:expr) => {
        $nodes
            .iter()
            .map(|node| Address {
                node: node.node_id.0,
                host: node.host.as_str(),
                port: node.port,
                rack: node.rack.as_deref(),
            })
            .collect()
    };
}

pub fn read<'a>(reply: &ObservedResponse<'a>) -> Vec<Route<'a>> {
    let any = reply.response;
    if let (Some(response), PRODUCE_SINCE..) = (any.downcast_ref(), reply.version) {
        for_produce(response)
    } else if let (Some(response), FETCH_SINCE..) = (any.downcast_ref(), reply.version) {
        for_fetch(response)
    } else if let (Some(response), 1..) = (any.downcast_ref::<MetadataResponse>(), reply.version) {
        // Version 0 knows neither racks nor internal topics.
        let brokers = Route::Brokers(addresses!(response.brokers));
        response.topics.iter().filter_map(for_topic).chain([brokers]).collect()
    } else {
        vec![]
    }
}

fn for_topic(topic: &MetadataResponseTopic) -> Option<Route<'_>> {
    let key = TopicKey::new(topic.name.as_ref().map_or("", |name| name.as_str()), topic.topic_id);
    match ErrorCode::try_from_code(topic.error_code) {
        None => {
            Some(Route::Topic { key, partitions: topic.partitions.len(), is_internal: topic.is_internal })
        }
        Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId) => Some(Route::NoTopic(key)),
        Some(_) => None,
    }
}

fn is_led_elsewhere(code: i16) -> bool {
    code == ErrorCode::NotLeaderOrFollower.code() || code == ErrorCode::FencedLeaderEpoch.code()
}

fn for_produce(response: &ProduceResponse) -> Vec<Route<'_>> {
    let mut routes = vec![];
    let mut leaders = vec![];
    for topic in &response.responses {
        let key = TopicKey::new(topic.name.as_str(), topic.topic_id);
        for partition in topic.partition_responses.iter().filter(|one| is_led_elsewhere(one.error_code)) {
            match partition.current_leader.leader_id.0 {
                -1 => routes.push(Route::NoLeader(key, partition.index)),
                leader => leaders.push(leader),
            }
        }
    }
    if !leaders.is_empty() || !response.node_endpoints.is_empty() {
        routes.push(Route::NewLeaders { leaders, addresses: addresses!(response.node_endpoints) });
    }
    routes
}

fn for_fetch(response: &FetchResponse) -> Vec<Route<'_>> {
    let mut routes = vec![];
    let mut leaders = vec![];
    for topic in &response.responses {
        let key = TopicKey::new(topic.topic.as_str(), topic.topic_id);
        for partition in topic.partitions.iter().filter(|one| is_led_elsewhere(one.error_code)) {
            match partition.current_leader.leader_id.0 {
                // The error has arisen during the read, as from a truncation.
                -1 if partition.high_watermark != -1 => {}
                -1 => routes.push(Route::NoLeader(key, partition.partition_index)),
                leader => leaders.push(leader),
            }
        }
    }
    if !leaders.is_empty() || !response.node_endpoints.is_empty() {
        routes.push(Route::NewLeaders { leaders, addresses: addresses!(response.node_endpoints) });
    }
    routes
}

impl Route<'_> {
    pub fn is_in(&self, image: &Image) -> bool {
        let brokers = || image.brokers().collect::<Vec<_>>();
        match self {
            // A broker that has just died stays listed for a moment.
            Route::Brokers(addresses) => has_addresses(&brokers(), addresses, |broker, is_listed| {
                if broker.fenced { !(is_listed && broker.shutting_down) } else { is_listed }
            }),
            Route::NewLeaders { leaders, addresses } => {
                has_addresses(&brokers(), addresses, |broker, is_listed| {
                    is_listed == leaders.contains(&broker.node.0)
                })
            }
            Route::NoLeader(key, index) => {
                let partition = key.find(image).and_then(|topic| topic.partition(PartitionIndex(*index)));
                partition.is_none_or(|partition| partition.leader.is_none())
            }
            Route::Topic { key, partitions, is_internal } => key.find(image).is_some_and(|topic| {
                topic.partitions().len() == *partitions && topic.is_internal() == *is_internal
            }),
            Route::NoTopic(key) => key.find(image).is_none(),
        }
    }
}

/// Whether the addresses are those of one listener. `accepts` gets each broker with that listener, and whether it is listed.
fn has_addresses(
    brokers: &[&Broker],
    stated: &[Address<'_>],
    accepts: impl Fn(&Broker, bool) -> bool,
) -> bool {
    let mut listeners = brokers.iter().flat_map(|broker| broker.endpoints.keys());
    listeners.any(|listener| {
        let mut listed = 0;
        for &broker in brokers {
            let Some(endpoint) = broker.endpoints.get(listener) else { continue };
            let is_listed = stated.iter().any(|address| {
                address.node == broker.node.0
                    && address.host == endpoint.host
                    && address.port == i32::from(endpoint.port)
                    && address.rack == broker.rack.as_deref()
            });
            if !accepts(broker, is_listed) {
                return false;
            }
            listed += usize::from(is_listed);
        }
        listed == stated.len()
    })
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::Endpoint;
    use norn_protocol::types::NodeId;

    use super::*;

    #[test]
    fn a_broker_is_listed_once_with_its_present_address() {
        let endpoints = [("PLAIN".to_owned(), Endpoint { host: "a".to_owned(), port: 7 })].into();
        let broker = Broker { node: NodeId(1), endpoints, ..Broker::default() };
        let at = |port| Address { node: 1, host: "a", port, rack: None };
        let fits = |stated: &[Address<'_>]| has_addresses(&[&broker], stated, |_, is_listed| is_listed);
        assert!(fits(&[at(7)]));
        assert!(!fits(&[at(8)]));
        assert!(!fits(&[at(7), at(7)]));
        assert!(!fits(&[]));
    }

    #[test]
    fn a_topic_that_the_image_lacks_is_unknown_and_has_no_leader() {
        let key = TopicKey::Name("t");
        let image = Image::default();
        assert!(Route::NoTopic(key).is_in(&image));
        assert!(Route::NoLeader(key, 0).is_in(&image));
        assert!(!Route::Topic { key, partitions: 0, is_internal: false }.is_in(&image));
    }
}
