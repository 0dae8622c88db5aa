//! Identifies the member that sent a ShareFetch or a ShareAcknowledge, and performs the checks common to both.

use std::sync::Arc;

use kafka_protocol::{messages::GroupId, protocol::StrBytes};
use norn_coordinators::share::Shares;
use norn_core::{
    acl::{Operation, Resource},
    controller::Failure,
    metadata::GroupSettings,
};
use norn_partition::partition::Partition;
use norn_protocol::{
    ErrorCode,
    types::{LeaderEpoch, PartitionId},
};

use super::{session::ShareSessions, sessions::SessionId};
use crate::api::{Access, Call, Client, Replicas, common::partitions::lookup::PartitionLookup};

/// The longest member id. Clients choose a UUID.
const MEMBER_ID_LEN_MAX: usize = 255;

/// The request state that the pending response needs.
pub(in crate::api) struct ShareRequest {
    pub id: SessionId,
    /// The group's settings at the time when the request arrived.
    pub settings: GroupSettings,
    pub client: Arc<Client>,
    pub access: Access,
    pub replicas: Arc<Replicas>,
    pub shares: Arc<Shares>,
    pub sessions: Arc<ShareSessions>,
}

impl ShareRequest {
    pub fn new(
        call: &Call,
        group: &Option<GroupId>,
        member: &Option<StrBytes>,
        replicas: &Arc<Replicas>,
        shares: &Arc<Shares>,
        sessions: &Arc<ShareSessions>,
    ) -> Result<Self, Failure> {
        let image = replicas.controller.image();
        let group = group.as_ref().map_or("", |id| id.as_str());
        let member = member.as_ref().map_or("", |id| id.as_str());
        if group.is_empty() || group.len() > i16::MAX as usize {
            return Err(invalid("The group id must have 1 to 32,767 bytes."));
        }
        if member.is_empty() || member.len() > MEMBER_ID_LEN_MAX {
            return Err(invalid(format!("The member id must have 1 to {MEMBER_ID_LEN_MAX} bytes.")));
        }
        Ok(ShareRequest {
            id: SessionId { group: group.into(), member: member.into() },
            settings: shares.settings(&image, group),
            client: call.client.clone(),
            access: call.access.clone(),
            replicas: replicas.clone(),
            shares: shares.clone(),
            sessions: sessions.clone(),
        })
    }

    /// Returns the duration of the locks that this request acquires or renews.
    pub fn lock_timeout_ms(&self) -> i32 {
        i32::try_from(self.settings.share_record_lock_duration.as_millis()).unwrap_or(i32::MAX)
    }

    /// To fetch and to acknowledge, a member needs READ on the topic.
    pub(super) async fn authorize(&self, id: PartitionId) -> Result<(), ErrorCode> {
        if !self.access.is_restricted() {
            return Ok(());
        }
        let name = self.replicas.controller.image().topic(id.topic).map(|topic| topic.name.clone());
        let name = name.ok_or(ErrorCode::UnknownTopicId)?;
        self.access.check(Operation::Read, Resource::topic(&name)).await
    }

    /// The partition with its leader epoch, if this broker leads it.
    pub(super) fn led(&self, id: PartitionId) -> Result<(Arc<Partition>, LeaderEpoch), ErrorCode> {
        let partition = PartitionLookup::new(&self.replicas).resolve(None, id.topic, id.index.0)?;
        let view = partition.view();
        match view.unavailable {
            None => Ok((partition, view.epoch)),
            Some(ErrorCode::KafkaStorageError) => Err(ErrorCode::KafkaStorageError),
            Some(_) => Err(ErrorCode::NotLeaderOrFollower),
        }
    }
}

pub(in crate::api) fn invalid(message: impl Into<String>) -> Failure {
    Failure { code: ErrorCode::InvalidRequest, message: message.into() }
}
