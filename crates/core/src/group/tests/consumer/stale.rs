//! The earlier states of the model's clients, whose requests arrive late, and which of those requests the group must fence.

use norn_protocol::{ErrorCode, LeaderEpoch, Offset, PartitionId};

use super::CLASSIC_TOPIC;
use super::client::{CLASSIC_TOPIC_ID, Client, GROUP, Partitions};
use crate::group::tests::world::{plain_commit, transaction};
use crate::group::*;

/// A request that a client has sent in an earlier state.
#[derive(Clone, Copy, Debug)]
pub(super) enum Late {
    /// A classic member sends SyncGroup instead, if that is due.
    Heartbeat,
    Leave,
    Commit(PartitionId),
}

/// A client as it was after a response.
#[derive(Clone, Debug)]
pub(super) struct Former {
    pub(super) client: Client,
    /// The partitions of the client that other members have owned since.
    lost: Partitions,
    /// The first higher epoch that the client has received since.
    next_epoch: Option<i32>,
}

/// Adds the state of a client that has received a response, unless that state is known.
pub(super) fn remember(formers: &mut Vec<Former>, client: &Client) {
    let is_known = |Former { client: known, .. }: &Former| {
        known.id == client.id && known.epoch == client.epoch && known.owned == client.owned
    };
    if client.epoch == 0 || formers.iter().any(is_known) {
        return;
    }

    for former in &mut *formers {
        if former.client.id != client.id {
            former.lost.extend(former.client.owned.intersection(&client.owned));
        } else if former.client.epoch < client.epoch {
            former.next_epoch.get_or_insert(client.epoch);
        }
    }
    formers.push(Former { client: client.clone(), lost: Partitions::new(), next_epoch: None });
}

impl Former {
    pub(super) fn requests(&self) -> Vec<Late> {
        let committed = self.client.owned.iter().filter(|id| id.topic == CLASSIC_TOPIC_ID);
        committed.copied().map(Late::Commit).chain([Late::Heartbeat, Late::Leave]).collect()
    }

    pub(super) fn event(&self, late: Late, slot: Slot) -> Event {
        match late {
            Late::Heartbeat => {
                // A classic member with news would join, which is never stale.
                let has_news = !self.client.is_classic;
                Client { sends_all: false, has_news, ..self.client.clone() }.request(slot)
            }
            Late::Leave => self.client.leave(slot),
            Late::Commit(id) => Event::CommitOffsets { slot, request: self.commit(id) },
        }
    }

    /// The offsets of odd partitions are committed in a transaction.
    fn commit(&self, id: PartitionId) -> CommitRequest {
        let commit = PartitionCommit {
            partition: id.index,
            offset: Offset(1),
            leader_epoch: LeaderEpoch::NONE,
            metadata: None,
        };
        let topic =
            TopicCommits { topic: CLASSIC_TOPIC.into(), topic_id: id.topic, partitions: vec![commit] };
        CommitRequest {
            generation: self.client.epoch,
            member_id: self.client.id.clone(),
            instance_id: self.client.instance_id.clone(),
            transaction: (id.index.0 % 2 == 1).then(|| transaction(1)),
            ..plain_commit(GROUP, vec![topic])
        }
    }

    /// The sender in the group, unless it has been removed or replaced.
    fn member<'a>(&self, group: &'a DescribedConsumerGroup) -> Option<&'a DescribedConsumer> {
        group.members.iter().find(|member| member.member_id == self.client.id)
    }

    /// Whether the group must fence the request. The group must have no uncommitted changes.
    pub(super) fn is_stale(&self, late: Late, group: &DescribedConsumerGroup) -> bool {
        let Some(member) = self.member(group) else { return true };
        let is_assigned =
            |id: &PartitionId| member.assigned.get(&id.topic).is_some_and(|all| all.contains(&id.index));
        match late {
            Late::Leave => false,
            _ if member.epoch == self.client.epoch => false,
            _ if member.is_classic || member.epoch < self.client.epoch => true,
            // The commit would overwrite the progress of a later owner.
            Late::Commit(id) => self.lost.contains(&id),
            // Only the loss of one response that has revoked nothing explains an earlier epoch.
            Late::Heartbeat => {
                self.next_epoch.is_some_and(|next| next < member.epoch)
                    || !self.client.owned.iter().all(is_assigned)
            }
        }
    }

    /// Checks that only a member in its current epoch may fetch offsets.
    pub(super) fn check_fetch(&self, coordinator: &Coordinator) {
        let Ok(group) = coordinator.describe_consumer_group(GROUP) else { return };
        let is_current = self.member(&group).is_some_and(|member| member.epoch == self.client.epoch);
        let fetched = coordinator.validate_fetch(GROUP, &self.client.id, self.client.epoch);
        assert_eq!(fetched.is_ok(), is_current, "only a current member may fetch offsets: {self:?}");
    }
}

/// Whether a step has done nothing but reject its request as stale.
pub(super) fn is_fenced(actions: &[Action]) -> bool {
    let [Action::Reply { response, .. }] = actions else { return false };
    let error = match response {
        Response::ConsumerHeartbeat(Err(refusal)) => Some(refusal.code),
        Response::Heartbeat(result) => result.err(),
        Response::Sync(sync) => sync.error,
        Response::Leave(Ok(left)) => left[0].error,
        Response::CommitOffsets(offsets) => offsets.topics[0].1[0].error,
        _ => None,
    };
    matches!(
        error,
        Some(
            ErrorCode::UnknownMemberId
                | ErrorCode::FencedInstanceId
                | ErrorCode::FencedMemberEpoch
                | ErrorCode::StaleMemberEpoch
                | ErrorCode::IllegalGeneration
        )
    )
}
