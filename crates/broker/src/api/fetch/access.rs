//! Authorizes Fetch. It needs READ on the topic regardless of `replica_id`, since Norn's followers do not fetch (CVE-2018-1288).

use norn_core::acl::{Operation, Resource};
use norn_protocol::ErrorCode;

use super::subscription::Subscription;
use crate::api::{Access, Replicas};

/// Authorizes a subscribed partition, and returns whether there is a new permission to cache. Nothing is cached for an unknown
/// topic id, since it has no partition to read yet.
pub(super) async fn check(
    access: &Access,
    replicas: &Replicas,
    subscription: &Subscription,
) -> Result<bool, ErrorCode> {
    if subscription.is_granted || !access.is_restricted() {
        return Ok(false);
    }
    let name = match subscription.topic_name() {
        Some(name) => name.clone(),
        None => match replicas.controller.image().topic(subscription.key.id) {
            Some(topic) => topic.name.clone(),
            None => return Ok(false),
        },
    };
    access.check(Operation::Read, Resource::topic(&name)).await.map(|()| true)
}
