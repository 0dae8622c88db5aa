//! Proves that all live brokers reach the same store, before a topic becomes tiered. One broker writes a marker with a random id, and
//! each reads it back. The metadata then keeps that id.

use bytes::Bytes;
use futures::future::join_all;
use norn_core::{
    controller::{Failure, Request, TierRequest},
    metadata::{FeatureLevel, Image, TIERED_SETTING},
    tier::store_folder,
};
use norn_env::{
    clock::{self, Duration, Instant},
    objects::StoreErrorKind,
    rand,
};
use norn_protocol::{types::NodeId, ErrorCode};
use tracing::info;
use uuid::Uuid;

use super::{error::TierError, TierContext};
use crate::{
    controller::Controller,
    rpc::{Answer, Handler, ProbeStoreRequest, ProbeStoreResponse},
};

/// A store that needs longer for a few bytes counts as unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether this setting of a request makes a topic tiered.
pub(crate) fn enables_tiering(name: &str, value: Option<&str>) -> bool {
    name == TIERED_SETTING && value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Runs the probe. The error is for the client that wants a tiered topic.
pub(crate) async fn probe_store(controller: &Controller, deadline: Instant) -> Result<(), Failure> {
    ask(controller, controller.node(), vec![], deadline).await
}

async fn ask(
    controller: &Controller,
    node: NodeId,
    store: Vec<u8>,
    deadline: Instant,
) -> Result<(), Failure> {
    let Some(ProbeStoreResponse { code, message }) =
        controller.calls().ask(node, ProbeStoreRequest { store }, deadline).await
    else {
        let message =
            format!("Broker {node} has not said in time whether it reaches the remote storage: try again.");
        return Err(Failure { code: ErrorCode::RequestTimedOut, message });
    };
    ErrorCode::try_from_code(code as i16).map_or(Ok(()), |code| Err(Failure { code, message }))
}

impl Handler<ProbeStoreRequest> for TierContext {
    async fn handle(&self, asked: ProbeStoreRequest, deadline: Instant) -> Answer<ProbeStoreRequest> {
        let probed = match Uuid::from_slice(&asked.store).ok() {
            _ if !self.settings.is_enabled => {
                Err(refusal(self, &"it has remote.log.storage.system.enable=false"))
            }
            Some(id) => read_marker(self, id, deadline).await.map_err(|error| refusal(self, &error)),
            None => conduct(self, deadline).await,
        };
        let failed =
            |Failure { code, message }: Failure| ProbeStoreResponse { code: code.code().into(), message };
        Ok(probed.err().map(failed).unwrap_or_default())
    }
}

fn refusal(context: &TierContext, cause: &dyn std::fmt::Display) -> Failure {
    let message = format!("Broker {} cannot use the remote storage: {cause}", context.controller.node());
    Failure { code: ErrorCode::InvalidConfig, message }
}

async fn conduct(context: &TierContext, deadline: Instant) -> Result<(), Failure> {
    let controller = &context.controller;
    let image = controller.current_image(deadline).await?;
    let level = image.require_level(FeatureLevel::TIERS_AND_MIRRORS, "remote.storage.enable=true");
    level.map_err(|too_low| Failure { code: ErrorCode::InvalidConfig, message: too_low.to_string() })?;
    let replaces = image.tier_store().map(|store| store.id);
    if let Some(id) = replaces {
        let is_used = image.topics().any(|topic| topic.is_tiered());
        match read_marker(context, id, deadline).await {
            Ok(()) => return read_everywhere(controller, &image, id, deadline).await,
            // The operator has chosen another store.
            Err(TierError::OtherStore { .. }) if !is_used => {}
            Err(error) => return Err(refusal(context, &error)),
        }
    }

    // Each attempt has its own id. Otherwise attempts on all brokers would leave the marker in each unshared directory.
    let (id, objects) = (Uuid::from_bytes(rand::uuid_bytes()), &context.store.objects);
    let marker = marker_name(context, id);
    let put = objects.put(&marker, vec![Bytes::from(id.to_string())], in_time_for(deadline)).await;
    put.map_err(|error| refusal(context, &error))?;
    let read = read_everywhere(controller, &image, id, deadline).await;
    if read.is_ok() {
        controller.request(Request::Tier(TierRequest::RegisterStore { id, replaces }), deadline).await?;
    }
    if controller.image().tier_store().is_some_and(|store| store.id == id) {
        info!("tiered topics use the remote storage {}", objects.location());
    } else {
        // A marker that stays does no harm.
        let _ = objects.delete(&[marker], in_time_for(deadline)).await;
    }
    read
}

async fn read_everywhere(
    controller: &Controller,
    image: &Image,
    id: Uuid,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut calls = vec![];
    for broker in image.brokers().filter(|broker| broker.is_active()) {
        calls.push(ask(controller, broker.node, id.as_bytes().to_vec(), deadline));
    }
    join_all(calls).await.into_iter().collect()
}

/// Reads a part of the marker, since some stores fail only at ranges.
pub(super) async fn read_marker(context: &TierContext, id: Uuid, deadline: Instant) -> Result<(), TierError> {
    match context.store.objects.get(&marker_name(context, id), 1..9, in_time_for(deadline)).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == StoreErrorKind::NotFound => Err(other_store(context, id)),
        Err(error) => Err(error.into()),
    }
}

pub(super) fn marker_name(context: &TierContext, id: Uuid) -> String {
    format!("{}/marker", store_folder(&context.cluster, id))
}

pub(super) fn other_store(context: &TierContext, id: Uuid) -> TierError {
    TierError::OtherStore {
        location: context.store.objects.location().to_owned(),
        marker: marker_name(context, id),
    }
}

/// The deadline for one request to the store, after which the client can still learn that the store was the cause.
fn in_time_for(deadline: Instant) -> Instant {
    let now = clock::now();
    now + REQUEST_TIMEOUT.min(deadline.saturating_duration_since(now) / 2)
}
