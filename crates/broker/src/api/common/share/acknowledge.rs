//! Passes the acknowledgements of a request to their share-partitions, and waits until all are stored.

use norn_coordinators::share::{Acknowledged, LinkError};
use norn_core::{
    metadata::may_renew_locks,
    share::{AckError, Acks},
};
use norn_env::{
    clock::{self, Duration, Instant},
    task,
};
use norn_protocol::ErrorCode;
use norn_protocol::types::PartitionId;

use super::{
    request::ShareRequest,
    results::{PartitionResults, Unconfirmed},
    session::Session,
};
use crate::api::Yielder;

/// How long storing acknowledgements may take. This covers a failover of the share coordinator. Together with the reads that
/// follow, it is less than the 30 s for which clients wait.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(12);

/// The acknowledgements of one partition in a request.
pub(in crate::api) type PartitionAcks = (PartitionId, Result<Acks, AckError>);

/// Parses the acknowledgements of a partition. Only a request with the flag `is_renew_ack` may renew locks.
pub(in crate::api) fn parse<'a>(
    batches: impl Iterator<Item = (i64, i64, &'a [i8])>,
    is_renew_ack: bool,
) -> Result<Acks, AckError> {
    if is_renew_ack { Acks::parse_with_renewals(batches) } else { Acks::parse(batches) }
}

pub(in crate::api) async fn acknowledge_all(
    request: &ShareRequest,
    session: &mut Session,
    all: Vec<PartitionAcks>,
    responses: &mut PartitionResults,
) {
    let deadline = clock::now() + CONFIRM_TIMEOUT;
    let mut yielder = Yielder::default();
    let mut sent = Vec::with_capacity(all.len());
    for (id, acks) in all {
        yielder.tick().await;
        sent.push((id, send(request, session, id, acks, deadline).await));
    }
    for (id, sent) in sent {
        let confirmed = match sent {
            Ok(Some(acknowledged)) => confirmation(acknowledged, deadline).await,
            other => other.map(drop),
        };
        // A request may name a partition twice.
        let response = responses.entry(id);
        response.unconfirmed = response.unconfirmed.or(confirmed.err());
    }
}

/// Sends the acknowledgements of one partition. Returns `None` if there is nothing to acknowledge.
async fn send(
    request: &ShareRequest,
    session: &mut Session,
    id: PartitionId,
    acks: Result<Acks, AckError>,
    deadline: Instant,
) -> Result<Option<Acknowledged>, Unconfirmed> {
    request.authorize(id).await.map_err(Unconfirmed::Failed)?;
    let acks = acks.map_err(Unconfirmed::Rejected)?;
    if acks.is_empty() {
        return Ok(None);
    }

    let renewed_until = clock::now() + request.settings.share_record_lock_duration;
    if acks.has_renewals() {
        if !may_renew_locks(&request.replicas.controller.image(), &request.id.group) {
            return Err(Unconfirmed::RenewalsDisabled);
        }
        session.keep_until(id, renewed_until);
    }

    let Some(link) = session.link(id) else {
        request.led(id).map_err(Unconfirmed::Failed)?;
        return Err(Unconfirmed::Rejected(acks.without_locks()));
    };
    link.acknowledge(acks, renewed_until, deadline).await.map(Some).map_err(|error| match error {
        LinkError::Closed => Unconfirmed::Failed(ErrorCode::NotLeaderOrFollower),
        LinkError::Failed(code) => Unconfirmed::Failed(code),
    })
}

async fn confirmation(acknowledged: Acknowledged, deadline: Instant) -> Result<(), Unconfirmed> {
    let confirming = clock::timeout_at(deadline, acknowledged);
    match task::wait(|| "acknowledgements to be stored".into(), confirming).await {
        Ok(Ok(result)) => result.map_err(Unconfirmed::Rejected),
        Ok(Err(_)) => Err(Unconfirmed::Failed(ErrorCode::NotLeaderOrFollower)),
        Err(_) => Err(Unconfirmed::Failed(ErrorCode::RequestTimedOut)),
    }
}
