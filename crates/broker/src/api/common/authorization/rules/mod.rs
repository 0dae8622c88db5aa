//! The authorization rules that a row of the handler table can name. Each runs before the handler, and returns the error response
//! if the request is denied.

mod refusals;

use kafka_protocol::{messages as m, protocol::Request};
use norn_core::acl::{Operation, Resource};
use norn_protocol::ErrorCode;

use super::access::Need;
use crate::{api::Call, server::Reply};

/// A request that is denied as a whole.
pub(in crate::api) trait Refusable: Request {
    fn refusal(&self, version: i16, error: ErrorCode) -> Self::Response;
}

/// A request about one group.
pub(in crate::api) trait OfGroup: Refusable {
    fn group_id(&self) -> &str;
}

/// A request about one transactional id.
pub(in crate::api) trait OfTransaction: Refusable {
    fn transactional_id(&self) -> &str;
}

macro_rules! named_by {
    ($trait:ident, $field:ident: $($request:ident),*) => {$(
        impl $trait for m::$request {
            fn $field(&self) -> &str {
                self.$field.as_str()
            }
        }
    )*};
}

named_by!(OfGroup, group_id: OffsetCommitRequest, JoinGroupRequest, HeartbeatRequest, LeaveGroupRequest, SyncGroupRequest);
named_by!(OfGroup, group_id: ConsumerGroupHeartbeatRequest);
named_by!(OfGroup, group_id: OffsetDeleteRequest, AddOffsetsToTxnRequest, TxnOffsetCommitRequest);
named_by!(OfGroup, group_id: ShareGroupHeartbeatRequest, AlterShareGroupOffsetsRequest, DeleteShareGroupOffsetsRequest);
named_by!(OfTransaction, transactional_id: AddOffsetsToTxnRequest, EndTxnRequest, TxnOffsetCommitRequest);

/// Names the group of a share group's request. The group id may be null, which the handlers reject.
macro_rules! of_share_group {
    ($($request:ident),*) => {$(
        impl OfGroup for m::$request {
            fn group_id(&self) -> &str {
                self.group_id.as_ref().map_or("", |id| id.as_str())
            }
        }
    )*};
}

of_share_group!(ShareFetchRequest, ShareAcknowledgeRequest);

/// Requires no permission: every client may send the request.
pub(in crate::api) async fn nothing<R>(_call: &Call, _request: &R) -> Option<Reply> {
    None
}

/// Leaves authorization to the handler, through [`Call::access`]. Used when the response has a result per resource, or the rule
/// depends on request fields.
pub(in crate::api) async fn items<R>(_call: &Call, _request: &R) -> Option<Reply> {
    None
}

pub(in crate::api) async fn cluster<R: Refusable>(
    call: &Call,
    request: &R,
    operation: Operation,
) -> Option<Reply> {
    refuse_without(call, request, Need::new(operation, Resource::CLUSTER)).await
}

/// Like [`cluster`], but enforced even in audit mode.
pub(in crate::api) async fn security<R: Refusable>(
    call: &Call,
    request: &R,
    operation: Operation,
) -> Option<Reply> {
    refuse_without(call, request, Need::new(operation, Resource::CLUSTER).strict()).await
}

pub(in crate::api) async fn group<R: OfGroup>(
    call: &Call,
    request: &R,
    operation: Operation,
) -> Option<Reply> {
    refuse_without(call, request, Need::new(operation, Resource::group(request.group_id()))).await
}

pub(in crate::api) async fn transaction<R: OfTransaction>(
    call: &Call,
    request: &R,
    operation: Operation,
) -> Option<Reply> {
    let resource = Resource::transactional_id(request.transactional_id());
    refuse_without(call, request, Need::new(operation, resource)).await
}

pub(in crate::api) async fn refuse_without<R: Refusable>(
    call: &Call,
    request: &R,
    need: Need<'_>,
) -> Option<Reply> {
    match call.access.require(need).await {
        Ok(()) => None,
        Err(error) => Some(call.ready(&request.refusal(call.version, error))),
    }
}
