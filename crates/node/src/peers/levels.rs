//! Feature level negotiation between nodes: which nodes this one accepts, and at which level a new cluster starts.
//!
//! A new cluster begins at the highest level that all initial voters support. It begins at the previous release's level in
//! one rare case: one voter stays silent during the bootstrap, and all the others restart.

use std::{collections::BTreeMap, sync::Arc};

use norn_core::metadata::{FeatureLevel, Image};
use norn_env::{
    clock::{self, Duration},
    task::wait,
};
use norn_quorum::{
    Quorum,
    bootstrap::{Identity, ProtocolVersions},
};
use tokio::sync::watch;

/// How long a node that has not heard from all initial voters waits, so that a node that has can send the new cluster's first
/// request.
const INITIAL_VOTERS_TIMEOUT: Duration = Duration::from_secs(3);

/// Compares the feature levels of other nodes with those of this node and its cluster.
pub struct Levels {
    own: ProtocolVersions,
    image: watch::Receiver<Arc<Image>>,
    /// The highest level in the last Hello of each node, until the cluster is formed.
    heard: watch::Sender<BTreeMap<u64, u16>>,
}

impl Levels {
    pub(super) fn new(own: &Identity, image: watch::Receiver<Arc<Image>>) -> Levels {
        let heard = watch::Sender::new(BTreeMap::from([(own.node, own.protocol.max)]));
        Levels { own: own.protocol, image, heard }
    }

    /// Returns the protocol versions that this node speaks now. A build that does not support the cluster's level shares none of
    /// them, so its Raft messages are rejected and it gets no vote.
    pub(super) fn protocol(&self) -> ProtocolVersions {
        ProtocolVersions { min: self.own.min.max(self.image.borrow().feature_level().0), ..self.own }
    }

    /// Records a node's highest level. Must be called with the Hello of each other node.
    pub(super) fn heard(&self, from: &Identity) {
        if self.image.borrow().cluster_id().is_none() {
            self.heard.send_modify(|heard| {
                heard.insert(from.node, from.protocol.max);
            });
        }
    }

    /// Returns the highest level that all initial voters support, for a cluster that is not formed yet. Each initial voter has
    /// heard from all others, unless it has restarted since. A voter that stays silent may run the previous release.
    pub async fn for_initial_voters(&self, quorum: &Quorum) -> FeatureLevel {
        let initial_voters: Vec<u64> = quorum.members().borrow().initial_voters().keys().copied().collect();
        let common = || {
            let heard = self.heard.borrow();
            initial_voters.iter().map(|node| heard.get(node).copied()).min().flatten()
        };
        if common().is_none() {
            let mut image = self.image.clone();
            let formed = async { image.wait_for(|image| image.cluster_id().is_some()).await.is_ok() };
            let formed = clock::wait_until(clock::now() + INITIAL_VOTERS_TIMEOUT, formed);
            let _formed = wait(|| "another founder to form the cluster".into(), formed).await;
        }
        common().map_or(FeatureLevel::LOWEST_SERVED, FeatureLevel)
    }
}
