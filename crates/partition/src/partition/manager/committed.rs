//! Compares the logs of a starting broker with the high watermarks of the other replicas, before it can be elected.
//!
//! A disk snapshot of a running node looks like a crash to the node itself. But a replica in the ISR or ELR has flushed every
//! committed record, so a higher high watermark elsewhere proves a loss. Replicas that do not answer in time prove nothing, and
//! startup continues.
//!
//! The comparison misses a loss in these cases:
//!
//! - No other replica knows that the missing records were committed. A follower learns the high watermark up
//!   to 250 ms late.
//! - The replicas that know are down, or do not respond within 3 s.
//! - The topic has `flush.mode=async`, or was mirrored and has had an unclean election.
//! - The log takes more than 60 s to open.
//! - The metadata was rolled back together with the logs, as in the restore of a whole cluster.

use std::collections::BTreeMap;

use futures::future::join_all;
use norn_core::{
    metadata::{FlushMode, Image},
    replica::EpochEnd,
};
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_node::{
    effective_config::EffectiveConfig,
    rpc::{CallResult, CommittedEnds, Handler, PartitionValue},
};
use norn_protocol::types::{LeaderEpoch, NodeId, Offset, PartitionId};
use tracing::warn;

use crate::partition::{PartitionService, View, wait_until_all_open};

/// How long startup waits for the other replicas, which may be starting too.
const ASK_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of partitions per call, which bounds the call's size.
const PARTITIONS_MAX: usize = 10_000;

/// A log that lacks committed records, in a partition that no other replica may lead.
pub struct ShortLog {
    /// The index of its data directory.
    pub dir: usize,
    /// The evidence of the loss, as a message for the operator.
    pub evidence: String,
}

/// A replica here that may be elected.
struct Candidate {
    name: String,
    dir: usize,
    end: EpochEnd,
    last_unclean_epoch: LeaderEpoch,
    /// The other replicas that run a version which supports the call.
    others: Vec<NodeId>,
}

impl Handler<CommittedEnds> for PartitionService {
    async fn handle(&self, requested: CommittedEnds, deadline: Instant) -> CallResult<CommittedEnds> {
        // The rest of the time is for the response, which then has the logs that are open.
        let now = clock::now();
        let until = now + deadline.saturating_duration_since(now) * 3 / 4;
        let opening =
            wait_until_all_open(self.controller.images(), self.controller.node(), self.tables.clone());
        let _may_time_out = clock::timeout_at(until, opening).await;

        let table = self.table();
        let mut response = CommittedEnds::default();
        for id in requested.partitions.iter().filter_map(PartitionValue::id) {
            let Some(partition) = table.find(id) else { continue };
            let view = partition.view();
            let committed = position(&view, view.high_watermark);
            if committed.epoch != LeaderEpoch::NONE {
                response.partitions.push(PartitionValue::new(id, committed.end.0));
                response.epochs.push(committed.epoch.0);
            }
        }
        Ok(response)
    }
}

impl PartitionService {
    /// Takes the replicas that lack committed records out of ISR and ELR. Returns those that the controller still relies on.
    pub async fn find_short_logs(&self, config: &EffectiveConfig) -> Vec<ShortLog> {
        let mut candidates = self.candidates(&self.controller.image(), config);
        let mut short = vec![];
        for (node, response) in self.ask_other_replicas(&candidates).await {
            for (value, epoch) in response.partitions.into_iter().zip(response.epochs) {
                let Some(id) = value.id() else { continue };
                let Some(own) = candidates.get(&id) else { continue };
                let committed = EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(value.value) };
                if !lacks_committed(own.end, committed, own.last_unclean_epoch) {
                    continue;
                }

                norn_env::sometimes!("log lacks records that another replica knows as committed");
                let evidence = format!(
                    "{} ends at offset {}, but node {node} has committed records up to {}",
                    own.name, own.end.end, committed.end
                );
                let dir = own.dir;
                candidates.remove(&id);
                if self.resign(id).await {
                    warn!("{evidence}: this replica can become leader again once it has caught up");
                } else {
                    short.push(ShortLog { dir, evidence });
                }
            }
        }
        short
    }

    fn candidates(&self, image: &Image, config: &EffectiveConfig) -> BTreeMap<PartitionId, Candidate> {
        let node = self.controller.node();
        let table = self.table();
        let mut candidates = BTreeMap::new();
        for topic in image.topics() {
            let mut flush_mode = None;
            for (index, assigned) in topic.partitions() {
                if assigned.replicas.len() == 1 || !assigned.is_electable(node) {
                    continue;
                }
                let id = PartitionId::new(topic.id, index);
                let Some(partition) = table.find(id) else { continue };
                let view = partition.view();
                // With `flush.mode=async`, a power loss may lose committed records. A log that is being restored has reported
                // its loss.
                let mode = *flush_mode.get_or_insert_with(|| config.topic_config(image, topic).flush_mode);
                if mode == FlushMode::Async || view.is_restoring {
                    continue;
                }
                // Mirrored records have the epochs of their source, which do not tell whether they precede an unclean election.
                if topic.mirrored().is_some() && assigned.last_unclean_epoch != LeaderEpoch::NONE {
                    continue;
                }

                let candidate = Candidate {
                    name: format!("{}-{}", partition.topic(), index.0),
                    dir: partition.dir(),
                    end: position(&view, view.log_end),
                    last_unclean_epoch: assigned.last_unclean_epoch,
                    others: assigned.replicas.iter().copied().filter(|other| *other != node).collect(),
                };
                candidates.insert(id, candidate);
            }
        }
        candidates
    }

    async fn ask_other_replicas(
        &self,
        candidates: &BTreeMap<PartitionId, Candidate>,
    ) -> Vec<(NodeId, CommittedEnds)> {
        let mut by_node: BTreeMap<NodeId, Vec<PartitionValue>> = BTreeMap::new();
        for (id, candidate) in candidates {
            for node in &candidate.others {
                by_node.entry(*node).or_default().push(PartitionValue::new(*id, 0));
            }
        }

        let deadline = clock::now() + ASK_TIMEOUT;
        let mut calls = vec![];
        for (node, partitions) in by_node {
            for chunk in partitions.chunks(PARTITIONS_MAX) {
                let request = CommittedEnds { partitions: chunk.to_vec(), epochs: vec![] };
                calls.push(async move {
                    let response = self.controller.calls().ask(node, request, deadline).await?;
                    Some((node, response))
                });
            }
        }
        let responses = task::wait(|| "the high watermarks of other replicas".into(), join_all(calls)).await;
        responses.into_iter().flatten().collect()
    }

    /// Leaves ISR and ELR. Returns false if no other replica may lead.
    async fn resign(&self, id: PartitionId) -> bool {
        self.controller.replica_lost(id).await;
        let image = self.controller.image();
        image.partition(id).is_none_or(|partition| !partition.is_electable(self.controller.node()))
    }
}

/// An offset of a log, with the epoch of the record before it.
fn position(view: &View, end: Offset) -> EpochEnd {
    let epoch = if end > view.log.start { view.log.epoch_at(Offset(end.0 - 1)) } else { None };
    EpochEnd { epoch: epoch.unwrap_or(LeaderEpoch::NONE), end }
}

/// Returns whether a log that ends at `own` lacks records that another replica knows to be `committed`. A replica that was
/// offline may still have records that the cluster has since discarded. Their epoch is lower than that of an unclean election,
/// or than that of later records.
fn lacks_committed(own: EpochEnd, committed: EpochEnd, last_unclean_epoch: LeaderEpoch) -> bool {
    committed.end > own.end && committed.epoch >= own.epoch.max(last_unclean_epoch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_committed_records_that_were_not_given_up_prove_a_loss() {
        let at = |epoch, end| EpochEnd { epoch: LeaderEpoch(epoch), end: Offset(end) };
        let clean = LeaderEpoch::NONE;
        assert!(lacks_committed(at(3, 10), at(3, 11), clean));
        assert!(lacks_committed(at(-1, 0), at(0, 1), clean));
        assert!(lacks_committed(at(3, 10), at(4, 20), LeaderEpoch(4)));
        assert!(!lacks_committed(at(3, 10), at(3, 10), clean));
        assert!(!lacks_committed(at(3, 10), at(2, 20), clean));
        assert!(!lacks_committed(at(3, 10), at(3, 20), LeaderEpoch(4)));
    }
}
