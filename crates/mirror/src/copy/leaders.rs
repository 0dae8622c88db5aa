//! Looks up the leaders of the partitions at a source, and halts a topic that is suspected of diverging once all
//! brokers of the source confirm the leader that caused the suspicion.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use kafka_protocol::messages::{MetadataRequest, MetadataResponse, metadata_request::MetadataRequestTopic};
use norn_client::{Client, ClientError, Connector, Grant, host_port, until};
use norn_core::{
    acl::Operation,
    controller::{MirrorRequest, Request},
    metadata::Mirror,
};
use norn_env::clock::{self, Duration};
use norn_protocol::{
    ErrorCode,
    client::topic_name,
    types::{LeaderEpoch, TopicId},
};

use super::Node;
use crate::source::{explain, require_cluster};

/// After this timeout, any other broker may answer instead of the one whose turn it is.
const TURN_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the source may take to accept a connection, or to name its leaders. No new leader is learned meanwhile.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
const HALT_TIMEOUT: Duration = Duration::from_secs(10);

/// A partition at the source.
#[derive(Clone)]
pub(super) struct Original {
    pub topic: Arc<str>,
    /// The topic's id at the source, or `NONE` if the source had no ids when the topic was first copied.
    pub topic_id: TopicId,
    pub index: i32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Leader {
    pub broker: i32,
    /// The leader epoch, or `NONE` if the source's metadata has no epochs.
    pub epoch: LeaderEpoch,
}

impl Leader {
    /// Returns whether a cursor moves from the `known` leader to this one. A broker with stale metadata cannot move a cursor away
    /// from a leader that is serving it. A source without epochs reports the same epoch for each new leader.
    pub fn replaces(self, known: Leader) -> bool {
        self != known && self.epoch >= known.epoch
    }
}

/// The leaders of some topics, as reported by one broker of the source.
pub(super) struct Leaders {
    pub connector: Arc<Connector>,
    pub addresses: BTreeMap<i32, String>,
    topics: BTreeMap<String, Topic>,
}

struct Topic {
    error_code: i16,
    id: TopicId,
    leaders: BTreeMap<i32, Leader>,
}

impl Leaders {
    fn new(client: &Client, response: MetadataResponse, mirror: &Mirror) -> Result<Leaders, ClientError> {
        require_cluster(&response, &mirror.source_cluster)?;
        let topics = response.topics.iter().filter_map(|topic| {
            let leaders = topic.partitions.iter().map(|partition| {
                (
                    partition.partition_index,
                    Leader { broker: partition.leader_id.0, epoch: LeaderEpoch(partition.leader_epoch) },
                )
            });
            let error_code = topic.error_code;
            let id = TopicId(topic.topic_id);
            Some((topic.name.as_ref()?.0.to_string(), Topic { error_code, id, leaders: leaders.collect() }))
        });
        Ok(Leaders {
            connector: client.settings().clone(),
            addresses: response
                .brokers
                .iter()
                .map(|broker| (broker.node_id.0, host_port(&broker.host, broker.port)))
                .collect(),
            topics: topics.collect(),
        })
    }

    pub fn for_partition(&self, original: &Original) -> Result<Leader, ClientError> {
        let what = || format!("topic {} at the source", original.topic);
        let error = |code, message: &str| ClientError::Rejected {
            what: what(),
            code,
            message: Some(message.to_owned()),
        };
        let topic = self.topics.get(&*original.topic);
        let topic = topic.ok_or_else(|| error(ErrorCode::UnknownTopicOrPartition, "it is not listed"))?;
        Grant::topic(Operation::Read, &original.topic).check(what, topic.error_code, None)?;
        if original.topic_id != TopicId::NONE && topic.id != original.topic_id {
            return Err(error(
                ErrorCode::InconsistentTopicId,
                "its topic id differs from that of the topic that was copied",
            ));
        }
        let leader =
            topic.leaders.get(&original.index).filter(|leader| self.addresses.contains_key(&leader.broker));
        leader.copied().ok_or_else(|| error(ErrorCode::LeaderNotAvailable, "the partition has no leader now"))
    }
}

pub(super) fn request<'a>(topics: impl IntoIterator<Item = &'a Arc<str>>) -> MetadataRequest {
    let topics =
        topics.into_iter().map(|name| MetadataRequestTopic::default().with_name(Some(topic_name(name))));
    MetadataRequest::default().with_topics(Some(topics.collect())).with_allow_auto_topic_creation(false)
}

async fn connect(node: &Node, mirror: &Mirror) -> Result<Client, ClientError> {
    let from = mirror.options.from.as_deref();
    let cluster = Some(mirror.source_cluster.as_str());
    node.sources.connect(&mirror.name, from, cluster).await
}

/// Reads the leaders of some topics. The brokers are queried in turn, because an isolated broker keeps reporting itself as
/// leader without an error.
pub(super) async fn read(
    node: &Node,
    mirror: &Mirror,
    client: Option<Client>,
    topics: &BTreeSet<Arc<str>>,
    turn: Option<i32>,
) -> Result<(Client, Leaders), ClientError> {
    let is_current = match &client {
        Some(client) => node.sources.is_current(&mirror.name, client).await,
        None => false,
    };
    let mut client = match client {
        Some(client) if is_current => client,
        _ => until(clock::now() + LOOKUP_TIMEOUT, connect(node, mirror)).await?,
    };
    if let Some(broker) = turn {
        until(clock::now() + TURN_TIMEOUT, client.prefer(broker)).await;
    }
    let request = request(topics);
    let response = until(clock::now() + LOOKUP_TIMEOUT, client.metadata(&request)).await?;
    let leaders = Leaders::new(&client, response, mirror)?;
    Ok((client, leaders))
}

/// A reason to halt a topic, and the leader whose response caused it.
pub(super) struct Suspicion {
    pub topic: TopicId,
    pub original: Original,
    pub leader: Leader,
    pub reason: Arc<str>,
}

/// Halts the topic if all brokers of the source report that same leader. A deposed leader may lack records without knowing it.
pub(super) async fn halt_if_confirmed(node: &Node, mirror: &Mirror, suspicion: Suspicion) {
    match is_confirmed(node, mirror, &suspicion).await {
        Ok(true) => {
            norn_env::sometimes!("mirror confirms that its source has diverged");
            let halt = MirrorRequest::Halt { topic: suspicion.topic, reason: suspicion.reason.to_string() };
            // The partition stays suspected until the image shows the halt, so a failed request is retried.
            let _ = node.controller.request(Request::ChangeMirrors(halt), clock::now() + HALT_TIMEOUT).await;
        }
        Ok(false) => {}
        Err(error) => tracing::debug!(
            "could not confirm that the topic must be halted: {}",
            explain(&mirror.name, &error)
        ),
    }
}

async fn is_confirmed(node: &Node, mirror: &Mirror, suspicion: &Suspicion) -> Result<bool, ClientError> {
    let mut client = connect(node, mirror).await?;
    let brokers = client.brokers().await?;
    let request = request([&suspicion.original.topic]);
    for broker in &brokers {
        let response = client.broker(*broker).await?.call(&request).await?;
        let said = Leaders::new(&client, response, mirror)?;
        if said.for_partition(&suspicion.original)? != suspicion.leader || !said.addresses.keys().eq(&brokers)
        {
            return Ok(false);
        }
    }
    Ok(!brokers.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_follows_each_change_of_the_leader_unless_the_epoch_falls() {
        let leader = |broker, epoch| Leader { broker, epoch: LeaderEpoch(epoch) };
        let without_epoch = |broker| Leader { broker, epoch: LeaderEpoch::NONE };
        for (known, reported, is_followed) in [
            (leader(1, 5), leader(2, 4), false),
            (leader(1, 5), leader(1, 5), false),
            (leader(1, 5), leader(1, 6), true),
            (leader(1, 5), leader(2, 6), true),
            (without_epoch(1), without_epoch(2), true),
        ] {
            assert_eq!(reported.replaces(known), is_followed, "{reported:?} after {known:?}");
        }
    }
}
