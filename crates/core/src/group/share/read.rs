//! Reads the committed state of share groups.

use std::sync::Arc;

use super::records::{MemberAssignment, MemberMetadata};
use super::requests::not_found;
use super::stored::StoredPartitions;
use crate::group::groups::Group;
use crate::group::{Coordinator, Refusal};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedShareGroup {
    pub state: &'static str,
    pub epoch: i32,
    pub assignment_epoch: i32,
    pub members: Vec<DescribedShareMember>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DescribedShareMember {
    pub id: Arc<str>,
    pub metadata: Arc<MemberMetadata>,
    pub current: MemberAssignment,
}

impl Coordinator {
    pub fn describe_share_group(&self, group_id: &str) -> Result<DescribedShareGroup, Refusal> {
        let group = match self.groups.get(group_id) {
            Some(Group::Share(group)) if group.committed().exists() => group,
            other => {
                let is_taken = matches!(other, Some(Group::Classic(_) | Group::Consumer(_)));
                return Err(not_found(group_id, is_taken));
            }
        };
        let members = group.committed().members.iter().map(|(id, member)| DescribedShareMember {
            id: id.clone(),
            metadata: member.metadata.clone(),
            current: member.current.clone(),
        });
        Ok(DescribedShareGroup {
            state: group.state_name(),
            epoch: group.committed().epoch,
            assignment_epoch: group.assignment_epoch(),
            members: members.collect(),
        })
    }

    /// The partitions for which a group has state. As in Kafka, an id without a share group has none.
    pub fn share_partitions(&self, group_id: &str) -> Arc<StoredPartitions> {
        match self.groups.get(group_id) {
            Some(Group::Share(group)) => group.committed().stored.clone(),
            _ => Arc::default(),
        }
    }
}
