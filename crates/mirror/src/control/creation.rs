//! Executes `norn mirror create`: each broker probes the source, and then the controller stores the mirror.

use std::collections::BTreeSet;

use futures::future::join_all;
use norn_core::{
    controller::{Failure, MirrorRequest, NoteChange},
    metadata::{Exclusions, Image, Mirror, MirrorOptions},
    mirror::{
        acceptance,
        api::MirrorStatus,
        definition::{self, Selection, one_line},
        incompatibility::Incompatibilities,
        losses,
        status::{Copies, describe},
    },
};
use norn_env::{clock::Instant, rand};
use norn_protocol::ErrorCode;
use uuid::Uuid;

use super::{
    Mirrors,
    calls::{Call, ProbeFailure},
    probe::Probed,
};

/// The mirror that the operator asks for.
pub(super) struct Creation {
    pub name: String,
    pub options: MirrorOptions,
    pub exclusions: Exclusions,
    pub accept: Vec<String>,
    pub replace: bool,
    pub dry_run: bool,
}

pub(super) async fn create(
    mirrors: &Mirrors,
    image: &Image,
    creation: Creation,
    deadline: Instant,
) -> Result<MirrorStatus, Failure> {
    Selection::of(&creation.name, &creation.options)?.excluding(&creation.exclusions)?;

    let probed = probe_all(mirrors, image, &creation, deadline).await?;
    let Creation { name, options, exclusions, accept, replace, dry_run } = creation;
    let mirror = Mirror {
        name: name.clone(),
        id: Uuid::from_bytes(rand::uuid_bytes()),
        source_cluster: probed.cluster_id,
        options,
        epoch: 0,
        was_promoted: false,
    };
    definition::check_excluding(image, &mirror, &exclusions, replace)?;

    let lost = losses::incompatibilities(image, &name, &BTreeSet::new());
    let incompatibilities: Incompatibilities = probed.incompatibilities.into_iter().chain(lost).collect();
    let accepted = acceptance::resolve(image, &name, &incompatibilities, &accept)?;
    let described = describe(image, &mirror, &probed.report, &Copies::new());
    let mut status = MirrorStatus { acls: probed.acls, exclusions: exclusions.clone(), ..described };
    status.list_incompatibilities(image, &incompatibilities.bounded(image, &name), &accepted);
    if dry_run {
        return Ok(status);
    }

    let mirror = Box::new(mirror);
    mirrors.record(MirrorRequest::CreateExcluding { mirror, exclusions, replace }, deadline).await?;
    if !accepted.is_empty() {
        // An existing mirror has kept its id.
        let image = mirrors.controller.current_image(deadline).await?;
        let id = definition::find(&image, &name)?.id;
        mirrors.store_notes(id, &accepted, NoteChange::Accept, deadline).await?;
    }
    Ok(status)
}

/// Makes each broker probe the source, because each has its own config file and its own network path. Returns the result of the
/// broker with the lowest id, which will supervise the mirror.
async fn probe_all(
    mirrors: &Mirrors,
    image: &Image,
    creation: &Creation,
    deadline: Instant,
) -> Result<Probed, Failure> {
    let nodes: Vec<_> =
        image.brokers().filter(|broker| broker.is_active()).map(|broker| broker.node).collect();
    let mut calls = vec![];
    for node in &nodes {
        let call = Call::Probe {
            name: creation.name.clone(),
            options: creation.options.clone(),
            exclusions: creation.exclusions.clone(),
        };
        calls.push(mirrors.ask::<Result<Probed, ProbeFailure>>(*node, call, deadline));
    }

    let retry = |message: String| Failure { code: ErrorCode::RequestTimedOut, message };
    let mut first: Option<Probed> = None;
    for (response, node) in join_all(calls).await.into_iter().zip(nodes) {
        let unusable = |reason: &str| Failure {
            code: ErrorCode::BrokerNotAvailable,
            message: one_line(&format!("broker {node} cannot use the source: {reason}")),
        };
        let response = response.ok_or_else(|| retry(format!("broker {node} does not answer")))?;
        let probed = response.map_err(|ProbeFailure(reason)| unusable(&reason))?;
        if first.as_ref().is_some_and(|first| first.cluster_id != probed.cluster_id) {
            return Err(unusable(
                "it finds another cluster at that address than the one that the other brokers find",
            ));
        }
        first.get_or_insert(probed);
    }
    first.ok_or_else(|| retry("all brokers are fenced".to_owned()))
}
