//! The permissions that Produce needs. They are checked before a batch is looked at, and before its partition is looked up.

use norn_core::acl::{Operation, Resource};
use norn_node::controller::Controller;
use norn_protocol::{ErrorCode, produce::TopicRef};

use crate::api::Access;

pub(super) async fn check_transaction(
    access: &Access,
    transactional_id: Option<&str>,
) -> Result<(), ErrorCode> {
    match transactional_id {
        Some(id) => access.check(Operation::Write, Resource::transactional_id(id)).await,
        None => Ok(()),
    }
}

pub(super) async fn check_topic(
    access: &Access,
    controller: &Controller,
    topic: &TopicRef,
) -> Result<(), ErrorCode> {
    match topic {
        _ if !access.is_restricted() => Ok(()),
        TopicRef::Name(name) => access.check(Operation::Write, Resource::topic(name.as_str())).await,
        TopicRef::Id(id) => {
            // Reject an unknown id here, because a later lookup might find a topic that was not authorized.
            let topic = controller.image().topic(*id).cloned().ok_or(ErrorCode::UnknownTopicId)?;
            access.check(Operation::Write, Resource::topic(&topic.name)).await
        }
    }
}
