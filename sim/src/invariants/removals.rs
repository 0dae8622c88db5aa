//! `removal-lasts`: a removed node stays removed, even after snapshots and restarts (KAFKA-19850). No world reuses its node id.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::Image;
use norn_protocol::types::NodeId;
use norn_quorum::{Member, Members};

use super::{Checked, ensure};

const CHECKER: &str = "removal-lasts";

#[derive(Default)]
pub(super) struct RemovalCheck {
    /// The newest members that any node has applied.
    members: Members,
    /// The data directories of the nodes that have left the quorum, with the last Raft id of the first members without them.
    ended: BTreeMap<Member, u64>,
    unregistered: BTreeSet<NodeId>,
}

impl RemovalCheck {
    /// Checks the members that a node has applied.
    pub fn members(&mut self, node: NodeId, members: &Members) -> Checked {
        if members.last_raft_id() > self.members.last_raft_id() {
            let former = std::mem::replace(&mut self.members, members.clone());
            for member in former.raft_ids().filter_map(|raft_id| former.get(raft_id)) {
                if members.has_ended(member) {
                    self.ended.insert(member.clone(), members.last_raft_id());
                }
            }
        }
        for (member, _) in self.ended.iter().filter(|(_, since)| **since <= members.last_raft_id()) {
            let is_out =
                members.has_ended(member) && members.raft_id(member.node, member.directory).is_none();
            ensure(is_out, CHECKER, || {
                format!("node {node} no longer records that node {} was removed from the quorum", member.node)
            })?;
        }
        Ok(())
    }

    /// Checks `next`, the newest image after `former`.
    pub fn follow(&mut self, former: &Image, next: &Image) -> Checked {
        let back = self.unregistered.iter().copied().find(|node| next.broker(*node).is_some());
        let gone = former.registrations().map(|node| node.node).filter(|node| next.broker(*node).is_none());
        self.unregistered.extend(gone);
        ensure(back.is_none(), CHECKER, || {
            format!("{back:?} was removed from the cluster, but is registered again")
        })
    }

    /// Compares the state of two nodes at the same index. One may have restored it from a snapshot, whose checksum cannot reveal
    /// omitted data.
    pub fn compare(node: NodeId, first: &Image, own: &Image) -> Checked {
        let expected = first.node_changes();
        let found = own.node_changes();
        ensure(expected == found, CHECKER, || {
            format!("the node changes differ: node {node} has {found:?}, but another node has {expected:?}")
        })
    }
}
