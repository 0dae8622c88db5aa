//! Proves that all live brokers reach the same store, before a topic becomes tiered. One broker writes a marker with a random id, and
//! each reads it back. The metadata then keeps that id, and each broker tries the other operations.

use bytes::Bytes;
use futures::future::{join_all, join3};
use norn_core::{
    controller::{Failure, Request, TierRequest},
    metadata::{Image, TIERED_SETTING},
    tier::{FencingToken, ObjectName, closed_name, generations::trial_name, store_folder, topic_folder},
};
use norn_env::{
    clock::{self, Duration, Instant},
    objects::StoreErrorKind,
    rand,
};
use norn_node::{
    controller::Controller,
    rpc::{CallResult, Handler, ProbeStoreRequest, ProbeStoreResponse},
};
use norn_protocol::{
    ErrorCode,
    types::{NodeId, TopicId},
};
use tracing::{info, warn};
use uuid::Uuid;

use super::{TierContext, error::TierError};

/// A store that takes longer than this for a few bytes counts as unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of names that are read to tell whether a folder is in use. The first few may not be Norn's objects.
const NAMES_CHECKED: usize = 1000;

/// Whether this setting of a request makes a topic tiered.
pub fn enables_tiering(name: &str, value: Option<&str>) -> bool {
    name == TIERED_SETTING && value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

/// Runs the probe. The error is for the client that wants a tiered topic.
pub async fn probe_store(controller: &Controller, deadline: Instant) -> Result<(), Failure> {
    ask(controller, controller.node(), ProbeStoreRequest::default(), deadline).await
}

/// Checks that an existing topic's folder is empty before the topic becomes tiered. In a cluster from a backup, the folder may
/// have objects that the original has uploaded since, and a first manifest would turn them into garbage.
pub async fn probe_folder(controller: &Controller, topic: &str, deadline: Instant) -> Result<(), Failure> {
    let unused =
        controller.image().topic_by_name(topic).filter(|topic| !topic.uses_store()).map(|topic| topic.id);
    let Some(id) = unused else { return Ok(()) };
    // After a recovery the disks lack such records, and the leaders adopt them: see `finding`.
    if controller.members().recovery() != 0 {
        return Ok(());
    }
    let request = ProbeStoreRequest { topic: id.0.as_bytes().to_vec(), ..Default::default() };
    ask(controller, controller.node(), request, deadline).await
}

async fn ask(
    controller: &Controller,
    node: NodeId,
    request: ProbeStoreRequest,
    deadline: Instant,
) -> Result<(), Failure> {
    let Some(ProbeStoreResponse { code, message }) = controller.calls().ask(node, request, deadline).await
    else {
        let message = format!(
            "Broker {node} did not report in time whether it can reach the remote storage: try again."
        );
        return Err(Failure { code: ErrorCode::RequestTimedOut, message });
    };
    ErrorCode::try_from_code(code as i16).map_or(Ok(()), |code| Err(Failure { code, message }))
}

impl Handler<ProbeStoreRequest> for TierContext {
    async fn handle(&self, request: ProbeStoreRequest, deadline: Instant) -> CallResult<ProbeStoreRequest> {
        let probed = match Uuid::from_slice(&request.store).ok() {
            _ if !self.settings.is_enabled => {
                Err(refusal(self, &"it has remote.log.storage.system.enable=false"))
            }
            Some(id) if request.tries_all => {
                try_all(self, id, deadline).await.map_err(|error| refusal(self, &error))
            }
            Some(id) => {
                read_marker(self, id, in_time_for(deadline)).await.map_err(|error| refusal(self, &error))
            }
            None => match Uuid::from_slice(&request.topic) {
                Ok(id) => {
                    check_folder(self, TopicId(id), deadline).await.map_err(|error| refusal(self, &error))
                }
                Err(_) => conduct(self, deadline).await,
            },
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
    match image.tier_store() {
        None => register(context, &image, deadline).await?,
        Some(store) => match read_marker(context, store.id, in_time_for(deadline)).await {
            // The operator has chosen another store.
            Err(TierError::OtherStore { .. }) if !image.uses_store() => {
                register(context, &image, deadline).await?
            }
            read => read.map_err(|error| refusal(context, &error))?,
        },
    }

    // Another probe may have registered a store first. The controller rejects a tiered topic while the cluster has no store.
    let image = controller.image();
    let Some(store) = image.tier_store() else { return Ok(()) };
    // A cluster that was started from a backup must only read, and may have only read permission.
    let request = ProbeStoreRequest {
        store: store.id.as_bytes().to_vec(),
        tries_all: !store.is_superseded,
        topic: vec![],
    };
    ask_all(controller, &image, request, deadline).await?;
    Ok(super::reach::record_probe(controller, &image, deadline).await?)
}

/// Registers the store at this broker's URL as the cluster's store, if all brokers find a newly written marker there.
async fn register(context: &TierContext, image: &Image, deadline: Instant) -> Result<(), Failure> {
    let controller = &context.controller;
    let replaces = image.tier_store().map(|store| store.id);
    // Each attempt has its own id. Otherwise attempts on all brokers would leave the marker in each unshared directory.
    let id = Uuid::from_bytes(rand::uuid_bytes());
    let objects = &context.store.objects;
    let marker = marker_name(context, id);
    let put = objects.put(&marker, vec![Bytes::from(id.to_string())], in_time_for(deadline)).await;
    put.map_err(|error| refusal(context, &error))?;

    let request = ProbeStoreRequest { store: id.as_bytes().to_vec(), ..Default::default() };
    let read = ask_all(controller, image, request, deadline).await;
    if read.is_ok() {
        controller.request(Request::Tier(TierRequest::RegisterStore { id, replaces }), deadline).await?;
    }
    if controller.image().tier_store().is_some_and(|store| store.id == id) {
        if replaces.is_some() {
            warn!(
                "{} lacks this cluster's marker, and replaces the former remote storage, which no topic used",
                objects.location()
            );
        }
        info!("tiered topics use the remote storage {}", objects.location());
    } else {
        // A leftover marker does no harm.
        let _ = objects.delete(&[marker], in_time_for(deadline)).await;
    }
    read
}

async fn ask_all(
    controller: &Controller,
    image: &Image,
    request: ProbeStoreRequest,
    deadline: Instant,
) -> Result<(), Failure> {
    let mut calls = vec![];
    for broker in image.brokers().filter(|broker| broker.is_active()) {
        calls.push(ask(controller, broker.node, request.clone(), deadline));
    }
    join_all(calls).await.into_iter().collect()
}

/// Tries each operation that a tiered topic needs, since a store may permit them separately.
async fn try_all(context: &TierContext, id: Uuid, deadline: Instant) -> Result<(), TierError> {
    let objects = &context.store.objects;
    let folder = store_folder(&context.cluster, id);
    let trial = if objects.is_directory() {
        [FencingToken::TRIAL.name(&folder, rand::u64())]
    } else {
        let committed =
            context.controller.image().tier_store().map(|store| store.fencing_token).unwrap_or_default();
        [trial_name(&folder, committed, rand::u64())]
    };
    // This name sorts after all leases, so the listing skips none of their delete markers.
    let after_leases = closed_name(&folder);
    // A broker without permission to delete finds that out before it has uploaded an object.
    let (read, listed, deleted) = join3(
        read_marker(context, id, in_time_for(deadline)),
        objects.list(&folder, Some(&after_leases), 1, in_time_for(deadline)),
        objects.delete(&trial, in_time_for(deadline)),
    )
    .await;
    read?;
    listed.and(deleted)?;

    // The store has answered, but a put may be queued behind uploads.
    let patiently = || halfway_to(deadline).min(context.store.deadline());
    match objects.put(&trial[0], vec![Bytes::from_static(b"probe\n")], patiently()).await {
        // In a directory, a renewal of the fencing token may have removed the unfinished file.
        Err(error) if error.kind() == StoreErrorKind::NotFound => {
            read_marker(context, id, in_time_for(deadline)).await
        }
        Err(error) => Err(error.into()),
        Ok(()) => Ok(objects.delete(&trial, patiently()).await?),
    }
}

async fn check_folder(context: &TierContext, topic: TopicId, deadline: Instant) -> Result<(), TierError> {
    let folder = topic_folder(&context.cluster, topic);
    let list =
        async { Ok(context.store.objects.list(&folder, None, NAMES_CHECKED, in_time_for(deadline)).await?) };
    if while_mounted(context, list).await?.iter().all(|object| ObjectName::parse(&object.name).is_none()) {
        return Ok(());
    }
    // Another request may have tiered the topic meanwhile.
    if context.controller.current_image(deadline).await?.topic(topic).is_some_and(|topic| topic.uses_store())
    {
        Ok(())
    } else {
        Err(TierError::UnknownObjects(folder))
    }
}

/// Reads a part of the marker, because some stores fail only on range requests.
async fn read_marker(context: &TierContext, id: Uuid, deadline: Instant) -> Result<(), TierError> {
    match context.store.objects.get(&marker_name(context, id), 1..9, deadline).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == StoreErrorKind::NotFound => Err(other_store(context, id)),
        Err(error) => Err(error.into()),
    }
}

/// Runs an operation whose result is valid only if it came from the cluster's store. Unmounting a volume leaves an empty
/// directory, in which puts succeed and all objects seem lost. The marker must therefore exist both before and after the
/// operation.
pub(super) async fn while_mounted<T>(
    context: &TierContext,
    operation: impl Future<Output = Result<T, TierError>>,
) -> Result<T, TierError> {
    if !context.store.objects.is_directory() {
        return operation.await;
    }
    check_marker(context).await?;
    let result = operation.await;
    check_marker(context).await.and(result)
}

/// Puts an object that a partition is going to depend on.
pub(super) async fn put_while_mounted(
    context: &TierContext,
    name: &str,
    parts: Vec<Bytes>,
) -> Result<(), TierError> {
    while_mounted(context, context.store.put(name, parts)).await
}

/// Recreates a missing marker. `check` runs afterwards and must fail in an empty mount point, from which the marker is then
/// deleted again.
pub(super) async fn put_marker_back(
    context: &TierContext,
    id: Uuid,
    check: impl Future<Output = Result<(), TierError>>,
) -> Result<(), TierError> {
    let store = &context.store;
    let marker = marker_name(context, id);
    store.put(&marker, vec![Bytes::from(id.to_string())]).await?;
    let checked = check.await;
    // A failed request is no evidence of an unmount.
    if !matches!(checked, Ok(()) | Err(TierError::Store(_))) {
        store.objects.delete(&[marker], store.deadline()).await?;
    }
    checked
}

/// Fails unless the store has the marker that the metadata names.
pub(super) async fn check_marker(context: &TierContext) -> Result<(), TierError> {
    let id = context.controller.image().tier_store().map(|store| store.id).unwrap_or_default();
    read_marker(context, id, context.store.deadline()).await
}

fn marker_name(context: &TierContext, id: Uuid) -> String {
    norn_core::tier::marker_name(&store_folder(&context.cluster, id))
}

pub(super) fn other_store(context: &TierContext, id: Uuid) -> TierError {
    let location = context.store.objects.location().to_owned();
    let marker = marker_name(context, id);
    let image = context.controller.image();
    if image.uses_store() && !image.topics().any(|topic| topic.is_tiered()) {
        TierError::PendingDeletions { location, marker, id }
    } else {
        TierError::OtherStore { location, marker }
    }
}

/// Returns the deadline for one request to the store. It leaves enough time to tell the client that the store caused the
/// failure.
fn in_time_for(deadline: Instant) -> Instant {
    halfway_to(deadline).min(clock::now() + REQUEST_TIMEOUT)
}

fn halfway_to(deadline: Instant) -> Instant {
    let now = clock::now();
    now + deadline.saturating_duration_since(now) / 2
}
