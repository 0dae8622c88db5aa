//! The role of a replica whose log is offline, after a failed write or because it may lack committed records. It ends when the
//! log is opened again.

use norn_protocol::types::LeaderEpoch;

use super::message::{Action, LogStatus};
use super::peer::{Body, Message};
use super::shared::Shared;
use crate::metadata::Partition;
use norn_protocol::types::NodeId;

/// Remembers the last epoch that the replica has resigned from.
#[derive(Clone, Debug, Default)]
pub(super) struct Offline {
    resigned: Option<LeaderEpoch>,
}

impl Offline {
    /// Resigns once from each epoch in which the image makes this replica the leader.
    pub fn follow_image(&mut self, shared: &Shared, partition: &Partition, actions: &mut Vec<Action>) {
        let epoch = partition.leader_epoch;
        if partition.leader == Some(shared.node) && self.resigned < Some(epoch) {
            self.resigned = Some(epoch);
            actions.push(Action::Resign { epoch, log: LogStatus::Offline });
        }
    }

    /// Answers an Open, so that the leader removes this replica from the ISR at once.
    pub fn receive(&self, from: NodeId, message: &Message, actions: &mut Vec<Action>) {
        if let Body::Open { .. } = message.body {
            let message = Message { id: message.id, body: Body::Offline };
            actions.push(Action::Send { to: from, message });
        }
    }
}
