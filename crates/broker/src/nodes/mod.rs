//! Removes and drains nodes, balances replicas, and repairs their placement, as `norn_core::nodes` decides.
//!
//! Any broker accepts the operator's `commands` and records them in the metadata. The `supervisor` on the controller's node
//! then carries out what the metadata requests, and otherwise repairs the placement. Each node measures its disks for both
//! (`meter`). One broker reports the removals that are `blocked`.

mod blocked;
mod commands;
mod meter;
mod supervisor;

use norn_core::nodes::Roster;
use norn_node::controller::Controller;
use norn_protocol::types::NodeId;

pub(crate) use blocked::report_blocked_removals;
pub(crate) use commands::{execute, promote, unregister};
pub(crate) use meter::Meter;
pub(crate) use supervisor::supervise;

/// The members of the quorum, as this node has applied them.
fn roster(controller: &Controller) -> Roster {
    let members = controller.members();
    let id = |node: u64| NodeId(node as i32);
    Roster {
        members: members.raft_ids().filter_map(|raft_id| members.node_id(raft_id)).map(id).collect(),
        voters: members.voting_nodes().into_iter().map(id).collect(),
        controller: controller.quorum().leader.map(id),
    }
}

/// Completes when this node has to shut down because its removal is almost complete. The image may have skipped that stage.
pub(crate) async fn dismissed(controller: &Controller) {
    let mut images = controller.images();
    let node = controller.node();
    let is_dismissed =
        images.wait_for(|image| image.is_stopping(node) || image.broker(node).is_none()).await.is_ok();
    if !is_dismissed {
        // The quorum has ended, and reports why.
        std::future::pending::<()>().await;
    }
}
