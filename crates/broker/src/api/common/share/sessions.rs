//! Opens and looks up share sessions. Ending a session releases its acquired records.

use std::sync::Arc;

use norn_core::controller::Failure;
use norn_protocol::ErrorCode;

use super::{request::ShareRequest, session::Session};
use crate::api::common::partitions::sessions::Lease;

/// The epoch of a request that opens a session, and of one that closes it.
pub(in crate::api) const INITIAL_EPOCH: i32 = 0;
pub(in crate::api) const FINAL_EPOCH: i32 = -1;

/// The ids of a group and of its member.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId {
    pub group: Arc<str>,
    pub member: Arc<str>,
}

/// Opens a session, replacing any earlier session of the member.
pub(in crate::api) fn open(request: &ShareRequest) -> Result<Lease<Session>, Failure> {
    let ShareRequest { id, client, sessions, .. } = request;
    // Close the earlier session first, so that its memory is free.
    sessions.close(client, id.clone());
    let session = Session::new(id, sessions)?;
    sessions.open(client, id.clone(), session).map_err(|_| Failure {
        code: ErrorCode::ShareSessionLimitReached,
        message: format!(
            "This broker has reached its limit of {} share sessions (group.share.max.share.sessions).",
            sessions.limit()
        ),
    })
}

/// Continues the member's session with the request of this epoch.
pub(in crate::api) async fn take(request: &ShareRequest, epoch: i32) -> Result<Lease<Session>, Failure> {
    let Some(mut session) = request.sessions.take(&request.client, request.id.clone()).await else {
        let message = format!(
            "This broker has no share session for this member and user: open one with epoch {INITIAL_EPOCH}."
        );
        return Err(Failure { code: ErrorCode::ShareSessionNotFound, message });
    };
    session.advance_epoch(epoch)?;
    Ok(session)
}
