//! Tests from this broker the requests that a new mirror will send to its source, without changing anything.

use kafka_protocol::messages::GroupId;
use norn_client::str_bytes;
use norn_core::{
    acl::Operation,
    metadata::MirrorOptions,
    mirror::{
        acls,
        definition::{Selection, prefixes},
        incompatibility::Incompatibility,
        status::{Report, shortened},
        topics::{Listed, compare},
    },
};
use norn_env::clock::{self, Duration};
use serde::{Deserialize, Serialize};

use super::{
    Mirrors,
    defaults::KnownDefaults,
    error::RoundError,
    findings::Findings,
    follow::{make_plan, note_unreadable},
    groups::{self, GroupReader, SourceOffsets},
    reader::{Reader, SOURCE_TIMEOUT, View},
    report::{new_topics, note_plan},
    uncopied,
};

/// The timeout of a probe. It exceeds the timeout of one request, so that the error names the unresponsive address.
const PROBE_TIMEOUT: Duration = SOURCE_TIMEOUT.saturating_add(Duration::from_secs(4));
/// The name to request if a pattern has no literal prefix.
const ANY_NAME: &str = "any";
const ALL_ACLS: &str = "--acls also copies ACLs on the cluster and on other topics, so the source's administrators decide who may use this cluster";

/// The result of a probe, which describes what the mirror would copy.
#[derive(Serialize, Deserialize)]
pub(super) struct Probed {
    pub cluster_id: String,
    pub report: Report,
    pub acls: usize,
    #[serde(rename = "differences")]
    pub incompatibilities: Vec<Incompatibility>,
}

pub(super) async fn run(
    mirrors: &Mirrors,
    name: &str,
    options: &MirrorOptions,
    selection: &Selection,
) -> Result<Probed, RoundError> {
    let probed =
        clock::timeout_at(clock::now() + PROBE_TIMEOUT, probe(mirrors, name, options, selection)).await;
    probed.map_err(|_| RoundError::SlowProbe { seconds: PROBE_TIMEOUT.as_secs() })?
}

async fn probe(
    mirrors: &Mirrors,
    name: &str,
    options: &MirrorOptions,
    selection: &Selection,
) -> Result<Probed, RoundError> {
    let _permit = mirrors.mailboxes.probing.acquire(1).await;
    let mut reader = Reader::connect(&mirrors.sources, name, options.from.as_deref(), None).await?;
    let view = reader.view(selection).await?;
    for broker in &view.brokers {
        let reached = reader.offset_fetch_version(*broker).await;
        reached.map_err(|cause| RoundError::Advertised { broker: *broker, cause: Box::new(cause) })?;
    }

    let mut findings = Findings::default();
    let image = mirrors.controller.image();
    let defaults = KnownDefaults::default().refresh(mirrors, &image).await;
    let compared = compare(&image, name, selection, &view.topics);
    note_unreadable(&view.topics, &compared.unreadable, &mut findings);
    find_hidden_topics(&mut reader, &view, &options.topics, &mut findings).await?;
    let names = [&compared.new[..], &compared.continued].concat();
    if names.is_empty() {
        findings.warning(format!(
            "no topic to copy matches {}; the pattern must match the whole topic name",
            options.topics
        ));
    }
    let settings = reader.configs(&view, None, &names, &mut findings).await?;
    let mut plan = make_plan(&image, &defaults, &compared, &view, &settings);
    plan.rehearse(&mirrors.config, &image, name);
    let new = new_topics(&view, &plan.new);
    note_plan(plan, &mut findings);

    let mut groups = 0;
    if !options.groups.is_empty() {
        let counts = groups::probe(mirrors, &mut reader, &view, selection, &names, &mut findings).await;
        groups = counts.with_offsets;
        if counts.matched == 0 {
            find_hidden_groups(mirrors, &mut reader, &view, &options.groups, &mut findings).await?;
        }
    }

    // Without --acls, the mirror's user need not be allowed to list them.
    let mut ignored = Findings::default();
    let listed = reader.acls(None, if options.acls { &mut findings } else { &mut ignored }).await;
    if let Some(denial) = findings.denial.take() {
        return Err(RoundError::Denied { denial });
    }
    let mut acls = 0;
    if options.acls {
        let listed = listed?;
        acls = listed.known.len();
        findings.warning(ALL_ACLS);
        for incompatibility in acls::incompatibilities(&image, &defaults, &listed.known, listed.unknown) {
            findings.difference(incompatibility);
        }
    } else if listed.is_ok_and(|listed| listed.known.iter().any(|acl| !image.acls().contains(acl))) {
        findings.warning("the source's authorizer has ACLs that this cluster lacks: --acls copies them");
    }

    uncopied::note(&mut reader, &view, selection, &image, &mut findings).await;

    let report = Report {
        last_contact_ms: Some(0),
        new,
        groups,
        errors: findings.errors(),
        warnings: shortened(findings.warnings()),
        ..Report::default()
    };
    Ok(Probed { cluster_id: view.cluster_id, report, acls, incompatibilities: findings.incompatibilities() })
}

/// Explicitly requests the alternatives of the topic pattern for which the source lists no topic.
async fn find_hidden_topics(
    reader: &mut Reader,
    view: &View,
    pattern: &str,
    findings: &mut Findings,
) -> Result<(), RoundError> {
    let mut unseen = prefixes(pattern);
    unseen.retain(|prefix| {
        view.topics.range(prefix.clone()..).next().is_none_or(|(name, _)| !name.starts_with(prefix))
    });
    let names: Vec<_> = unseen.into_iter().map(or_any).collect();
    if reader.look_up(view, None, &names).await?.values().any(|listed| *listed == Listed::Denied) {
        findings.deny(None, Operation::Read, &format!("the topics that match {pattern}"));
    }
    Ok(())
}

/// Explicitly requests the alternatives of the group pattern for which the source lists no group.
async fn find_hidden_groups(
    mirrors: &Mirrors,
    reader: &mut Reader,
    view: &View,
    pattern: &str,
    findings: &mut Findings,
) -> Result<(), RoundError> {
    let Some(broker) = view.brokers.first() else { return Ok(()) };
    let ids: Vec<_> =
        prefixes(pattern).into_iter().map(|prefix| GroupId(str_bytes(&or_any(prefix)))).collect();
    let mut read = SourceOffsets::new();
    let mut probed = Findings::default();
    GroupReader::new(mirrors, reader, &mut read, &mut probed, false).read_offsets(*broker, &ids).await?;
    if probed.denial.is_some() {
        findings.deny(None, Operation::Describe, &format!("the groups that match {pattern}"));
    }
    Ok(())
}

fn or_any(prefix: String) -> String {
    if prefix.is_empty() { ANY_NAME.to_owned() } else { prefix }
}
