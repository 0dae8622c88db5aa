//! Exposes this node's health issues as gauges. Each gauge is 0 in a healthy cluster.

use std::{collections::BTreeSet, fmt, sync::Arc};

use norn_core::{health::Subject, metadata::Image, nodes::InternalFactors};
use norn_env::descriptors;
use norn_protocol::types::NodeId;
use prometheus_client::{collector::Collector, encoding::DescriptorEncoder};
use tokio::sync::watch;

use crate::{effective_config::OverruledRetention, metrics::encode_gauges, status::Board};

#[derive(Debug)]
pub(super) struct Gauges {
    pub node: NodeId,
    pub board: Arc<Board>,
    pub images: watch::Receiver<Arc<Image>>,
    pub factors: InternalFactors,
}

impl Gauges {
    /// Encodes the gauges that do not come from the watcher's report.
    fn encode_current(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let image = self.images.borrow().clone();
        let gauges = [
            (
                "norn_internal_partitions_short",
                "Partitions of internal topics with fewer replicas than the cluster could give them",
                self.factors.short_topics(&image).iter().map(|topic| topic.partitions).sum(),
            ),
            (
                "norn_repair_blocked_partitions",
                "Partitions led here that reject idempotent producers until a repair",
                self.board.awaiting_repair().count,
            ),
            (
                "norn_rejection_causes",
                "Above 0 if a connection, a topic auto-creation or new client state was rejected in the last 10 s",
                self.board.rejections.recent(&image).len(),
            ),
            (
                "norn_retention_overruled_settings",
                "Number of this broker's retention settings that do not apply because other brokers keep more",
                OverruledRetention::of(&image, self.node).map_or(0, |overruled| overruled.settings.len()),
            ),
        ];
        encode_gauges(encoder, gauges.map(|(name, help, value)| (name, help, value as i64)))
    }
}

impl Collector for Gauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let mut no_quorum = 0;
        let mut isolated = 0;
        let mut stuck = 0;
        let mut frozen = 0;
        let mut blocked = 0;
        let mut shares = 0;
        let mut alone = 0;
        let mut conflicts = 0;
        let mut fenced = BTreeSet::new();
        let mut unreachable = BTreeSet::new();
        for trouble in &self.board.report().troubles {
            match trouble.subject {
                Subject::NoQuorum => no_quorum = 1,
                Subject::Isolated => isolated = trouble.count,
                Subject::Fenced(node) => {
                    fenced.insert(node);
                }
                Subject::Unreachable(node, _) => {
                    unreachable.insert(node);
                }
                Subject::Stuck(_) => stuck += trouble.count,
                Subject::Frozen => frozen = trouble.count,
                Subject::BlockedRemoval(_) => blocked += 1,
                Subject::StalledShares => shares = trouble.count,
                Subject::BootstrapsAlone => alone = 1,
                Subject::Conflict(_) => conflicts += 1,
            }
        }

        self.encode_current(&mut encoder)?;
        let gauges = [
            ("norn_quorum_unreachable", "1 while this node reaches no metadata quorum", no_quorum),
            (
                "norn_unreachable_peers",
                "Nodes that this one cannot reach for Raft or replication",
                unreachable.len(),
            ),
            (
                "norn_fenced",
                "1 while this broker knows that it is fenced",
                fenced.contains(&self.node).into(),
            ),
            (
                "norn_fenced_brokers",
                "Fenced brokers that are voters or have replicas, according to this node's metadata",
                fenced.len(),
            ),
            ("norn_share_stalled_partitions", "Share-partitions whose state cannot be stored", shares),
            ("norn_stuck_replicas", "Followers of partitions led here that make no progress", stuck),
            (
                "norn_frozen_topics",
                "Topics with replicas here whose settings this node cannot honour",
                frozen,
            ),
            (
                "norn_blocked_removals",
                "Nodes whose removal is blocked; only one broker reports them",
                blocked,
            ),
            (
                "norn_bootstraps_alone",
                "1 if other nodes vote, but this node's settings would bootstrap a new cluster on an empty disk",
                alone,
            ),
            (
                "norn_conflicting_peers",
                "Nodes whose metadata conflicts with this node's, because a voter has lost its data",
                conflicts,
            ),
            (
                "norn_isolated_partitions",
                "Partitions that reject records, because this node is isolated and another broker may \
                 lead them",
                isolated,
            ),
            (
                "norn_descriptor_shortage",
                "1 while files take three quarters of the file descriptors",
                descriptors::shortage().is_some().into(),
            ),
        ];
        encode_gauges(&mut encoder, gauges.map(|(name, help, value)| (name, help, value as i64)))
    }
}
