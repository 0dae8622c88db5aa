//! The encoding of responses with tagged fields, for the outcomes in the metadata log and for forwarding between nodes.

use bytes::Bytes;
use norn_protocol::ErrorCode;
use norn_protocol::types::{BrokerEpoch, LeaderEpoch, ProducerId, TopicId};
use prost::Message;
use uuid::Uuid;

use super::message::{CreatedTopic, Failure, Response};
use crate::metadata::PartitionEpoch;

/// A longer response is stored without its error messages, since it is part of a log entry and remains in the state.
const OUTCOME_BYTES_MAX: usize = 1 << 20;

#[derive(Clone, PartialEq, Message)]
struct ResponseFields {
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6, 7, 8")]
    kind: Option<Kind>,
    /// Above 0 for [`Response::Throttled`].
    #[prost(uint32, tag = "15")]
    delay_ms: u32,
}

#[derive(Clone, PartialEq, prost::Oneof)]
enum Kind {
    #[prost(message, tag = "1")]
    Done(Nothing),
    #[prost(string, tag = "2")]
    ClusterFormed(String),
    #[prost(int64, tag = "3")]
    BrokerRegistered(i64),
    #[prost(message, tag = "4")]
    Topics(Items),
    #[prost(message, tag = "5")]
    Items(Items),
    #[prost(message, tag = "6")]
    ProducerIds(ProducerIds),
    #[prost(message, tag = "7")]
    PartitionChanged(Epochs),
    #[prost(message, tag = "8")]
    Failed(FailureFields),
}

#[derive(Clone, PartialEq, Message)]
struct Nothing {}

#[derive(Clone, PartialEq, Message)]
struct Items {
    #[prost(message, repeated, tag = "1")]
    items: Vec<Item>,
}

/// The result of one item: a failure, a created topic, or success.
#[derive(Clone, PartialEq, Message)]
struct Item {
    #[prost(message, optional, tag = "1")]
    failure: Option<FailureFields>,
    #[prost(message, optional, tag = "2")]
    topic: Option<TopicFields>,
}

#[derive(Clone, PartialEq, Message)]
struct TopicFields {
    #[prost(bytes = "vec", tag = "1")]
    id: Vec<u8>,
    #[prost(int32, tag = "2")]
    partitions: i32,
    #[prost(int32, tag = "3")]
    replication_factor: i32,
    #[prost(message, repeated, tag = "4")]
    configs: Vec<ConfigFields>,
}

#[derive(Clone, PartialEq, Message)]
struct ConfigFields {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    value: String,
}

#[derive(Clone, PartialEq, Message)]
struct FailureFields {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
}

#[derive(Clone, PartialEq, Message)]
struct ProducerIds {
    #[prost(int64, tag = "1")]
    first: i64,
    #[prost(int32, tag = "2")]
    count: i32,
}

#[derive(Clone, PartialEq, Message)]
struct Epochs {
    #[prost(int32, tag = "1")]
    leader_epoch: i32,
    #[prost(int32, tag = "2")]
    partition_epoch: i32,
}

impl Response {
    /// Encodes the response for [`Response::decode`] on any node. If it is too long, error messages and the settings of topics
    /// are dropped.
    pub fn encode(&self) -> Bytes {
        let delay_ms = if let Response::Throttled { delay_ms, .. } = self { *delay_ms } else { 0 };
        let mut fields = ResponseFields { kind: Some(kind(self)), delay_ms };
        if fields.encoded_len() > OUTCOME_BYTES_MAX
            && let Some(Kind::Topics(items) | Kind::Items(items)) = &mut fields.kind
        {
            for item in &mut items.items {
                if let Some(failure) = &mut item.failure {
                    failure.message.clear();
                }
                if let Some(topic) = &mut item.topic {
                    topic.configs.clear();
                }
            }
        }
        fields.encode_to_vec().into()
    }

    /// Decodes the output of [`Response::encode`]. A response of a newer build that this one cannot read becomes a failure with
    /// that reason.
    pub fn decode(bytes: &[u8]) -> Response {
        let ResponseFields { kind, delay_ms } = ResponseFields::decode(bytes).unwrap_or_default();
        let decoded = kind.and_then(response).map(|response| match delay_ms {
            0 => response,
            _ => Response::Throttled { delay_ms, response: Box::new(response) },
        });
        decoded.unwrap_or_else(|| {
            let message =
                "the request was executed, but this node cannot decode its result: upgrade this node";
            Response::Failed(Failure { code: ErrorCode::UnknownServerError, message: message.to_owned() })
        })
    }
}

fn kind(response: &Response) -> Kind {
    match response {
        Response::Done => Kind::Done(Nothing {}),
        Response::ClusterFormed { cluster_id } => Kind::ClusterFormed(cluster_id.clone()),
        Response::BrokerRegistered { epoch } => Kind::BrokerRegistered(epoch.0),
        Response::Topics(topics) => Kind::Topics(Items {
            items: topics
                .iter()
                .map(|topic| Item {
                    failure: topic.as_ref().err().map(failure),
                    topic: topic.as_ref().ok().map(topic_fields),
                })
                .collect(),
        }),
        Response::Items(items) => Kind::Items(Items {
            items: items
                .iter()
                .map(|item| Item { failure: item.as_ref().err().map(failure), topic: None })
                .collect(),
        }),
        Response::ProducerIds { first, count } => {
            Kind::ProducerIds(ProducerIds { first: first.0, count: *count })
        }
        Response::PartitionChanged { leader_epoch, partition_epoch } => Kind::PartitionChanged(Epochs {
            leader_epoch: leader_epoch.0,
            partition_epoch: partition_epoch.0,
        }),
        Response::Throttled { response, .. } => kind(response),
        Response::Failed(failed) => Kind::Failed(failure(failed)),
    }
}

fn topic_fields(topic: &CreatedTopic) -> TopicFields {
    let config = |(name, value): &(String, String)| ConfigFields { name: name.clone(), value: value.clone() };
    TopicFields {
        id: topic.id.0.as_bytes().to_vec(),
        partitions: topic.partitions,
        replication_factor: topic.replication_factor.into(),
        configs: topic.configs.iter().map(config).collect(),
    }
}

fn failure(failure: &Failure) -> FailureFields {
    FailureFields { code: failure.code.code().into(), message: failure.message.clone() }
}

/// The response, or `None` if a part of it is not known here.
fn response(kind: Kind) -> Option<Response> {
    Some(match kind {
        Kind::Done(Nothing {}) => Response::Done,
        Kind::ClusterFormed(cluster_id) => Response::ClusterFormed { cluster_id },
        Kind::BrokerRegistered(epoch) => Response::BrokerRegistered { epoch: BrokerEpoch(epoch) },
        Kind::Topics(topics) => {
            Response::Topics(topics.items.into_iter().map(created).collect::<Option<_>>()?)
        }
        Kind::Items(items) => {
            let item = |item: Item| match item.failure {
                Some(failure) => Err(failed(failure)),
                None => Ok(()),
            };
            Response::Items(items.items.into_iter().map(item).collect())
        }
        Kind::ProducerIds(ids) => Response::ProducerIds { first: ProducerId(ids.first), count: ids.count },
        Kind::PartitionChanged(epochs) => Response::PartitionChanged {
            leader_epoch: LeaderEpoch(epochs.leader_epoch),
            partition_epoch: PartitionEpoch(epochs.partition_epoch),
        },
        Kind::Failed(failure) => Response::Failed(failed(failure)),
    })
}

fn created(item: Item) -> Option<Result<CreatedTopic, Failure>> {
    if let Some(failure) = item.failure {
        return Some(Err(failed(failure)));
    }
    let topic = item.topic?;
    Some(Ok(CreatedTopic {
        id: TopicId(Uuid::from_slice(&topic.id).ok()?),
        partitions: topic.partitions,
        replication_factor: i16::try_from(topic.replication_factor).ok()?,
        configs: topic.configs.into_iter().map(|config| (config.name, config.value)).collect(),
    }))
}

fn failed(fields: FailureFields) -> Failure {
    let code = i16::try_from(fields.code).ok().and_then(ErrorCode::try_from_code);
    Failure { code: code.unwrap_or(ErrorCode::UnknownServerError), message: fields.message }
}
