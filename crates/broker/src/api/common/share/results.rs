//! The results of one request for its partitions.

use std::collections::{BTreeMap, BTreeSet};

use norn_coordinators::share::Delivery;
use norn_core::{metadata::Endpoint, share::AckError};
use norn_protocol::{
    ErrorCode,
    fetch::NodeEndpoint,
    types::{LeaderEpoch, NodeId, PartitionId, TopicId},
};

use super::request::ShareRequest;
use crate::api::common::partitions::new_leader::{client_endpoint, new_leader};

/// Why acknowledgements are not confirmed.
#[derive(Clone, Copy)]
pub(in crate::api) enum Unconfirmed {
    Rejected(AckError),
    RenewalsDisabled,
    Failed(ErrorCode),
}

impl Unconfirmed {
    pub fn code(self) -> ErrorCode {
        match self {
            Unconfirmed::Rejected(error) => error.code(),
            Unconfirmed::RenewalsDisabled => ErrorCode::InvalidRecordState,
            Unconfirmed::Failed(code) => code,
        }
    }

    pub fn message(self) -> Option<String> {
        match self {
            Unconfirmed::Rejected(error) => Some(error.to_string()),
            Unconfirmed::RenewalsDisabled => Some(
                "The group forbids renewing locks: set its share.renew.acknowledge.enable to true."
                    .to_owned(),
            ),
            Unconfirmed::Failed(_) => None,
        }
    }
}

#[derive(Default)]
pub(in crate::api) struct PartitionResult {
    pub unconfirmed: Option<Unconfirmed>,
    /// The error of the fetch.
    pub error: Option<ErrorCode>,
    pub delivery: Delivery,
    /// [`NodeId::NONE`] unless an error names another leader (KIP-951).
    pub leader: (NodeId, LeaderEpoch),
}

#[derive(Default)]
pub(in crate::api) struct PartitionResults(BTreeMap<PartitionId, PartitionResult>);

/// The responses of one topic, each with the index of its partition.
pub(in crate::api) type TopicResults = (TopicId, Vec<(i32, PartitionResult)>);

impl PartitionResults {
    /// Returns the partition's result, adding the partition to the response if necessary.
    pub fn entry(&mut self, id: PartitionId) -> &mut PartitionResult {
        self.0.entry(id).or_default()
    }

    pub(super) fn clear_error(&mut self, id: PartitionId) {
        if let Some(response) = self.0.get_mut(&id) {
            response.error = None;
        }
    }

    /// Adds the leaders, and returns their addresses too.
    pub fn finish(self, request: &ShareRequest) -> (Vec<TopicResults>, Vec<NodeEndpoint>) {
        let controller = &request.replicas.controller;
        let mut topics = Vec::<TopicResults>::new();
        let mut leaders = BTreeSet::new();
        for (PartitionId { topic: topic_id, index }, mut response) in self.0 {
            let mut errors = response.error.into_iter().chain(response.unconfirmed.map(Unconfirmed::code));
            let leader = errors.find_map(|error| new_leader(&request.replicas, error, None, topic_id, index));
            if let Some((node, _)) = leader {
                leaders.insert(node);
            }
            response.leader = leader.unwrap_or((NodeId::NONE, LeaderEpoch::NONE));
            match topics.last_mut().filter(|(id, _)| *id == topic_id) {
                Some((_, partitions)) => partitions.push((index.0, response)),
                None => topics.push((topic_id, vec![(index.0, response)])),
            }
        }

        let endpoint = |node| {
            let (Endpoint { host, port }, rack) =
                client_endpoint(controller, &request.client.listener, node)?;
            Some(NodeEndpoint { node, host, port: port.into(), rack })
        };
        (topics, leaders.into_iter().filter_map(endpoint).collect())
    }
}
