//! Tries on this broker what a new mirror will do at its source, and changes nothing.

use std::collections::BTreeMap;

use kafka_protocol::messages::GroupId;
use norn_core::{
    acl::Operation,
    metadata::MirrorOptions,
    mirror::{
        definition::{prefixes, Selection},
        progress::Reading,
        status::{shortened, Report},
        topics::{compare, Listed},
    },
};
use norn_env::clock::{self, Duration};
use serde::{Deserialize, Serialize};

use super::{
    findings::Findings,
    groups::GroupReader,
    reader::{Reader, View, SOURCE_TIMEOUT},
    report::{count_groups, new_topics, taken},
    round::note_unreadable,
    Mirrors,
};
use crate::client::str_bytes;

/// Longer than one request may take, so that the error names the silent address.
const PROBE_TIMEOUT: Duration = SOURCE_TIMEOUT.saturating_add(Duration::from_secs(4));
/// The time for the offsets of groups. Those that are read by then show the grants as well as all would.
const GROUPS_TIMEOUT: Duration = Duration::from_secs(3);
/// The name that is asked for if a pattern begins with no plain text.
const ANY_NAME: &str = "any";
const ALL_ACLS: &str = "--acls also copies ACLs on the cluster and on other topics, so the source's administrators decide who may use this cluster";

/// What the mirror would copy.
#[derive(Serialize, Deserialize)]
pub(super) struct Probed {
    pub cluster_id: String,
    pub report: Report,
    pub acls: usize,
}

pub(super) async fn run(mirrors: &Mirrors, name: &str, options: &MirrorOptions) -> Result<Probed, String> {
    let probed = clock::timeout_at(clock::now() + PROBE_TIMEOUT, probe(mirrors, name, options)).await;
    probed.map_err(|_| {
        format!("the source has not answered all requests within {} s", PROBE_TIMEOUT.as_secs())
    })?
}

async fn probe(mirrors: &Mirrors, name: &str, options: &MirrorOptions) -> Result<Probed, String> {
    let selection = Selection::of(name, options).map_err(|error| error.to_string())?;
    let _permit = mirrors.mailboxes.probing.acquire(1).await;
    let mut reader = Reader::connect(&mirrors.sources, name, options.from.as_deref(), None).await?;
    let view = reader.view().await?;
    let mut findings = Findings::default();
    for broker in &view.brokers {
        let reached = reader.offset_fetch_version(*broker).await;
        reached.map_err(|error| {
            format!("at the address that the source advertises for broker {broker}: {error}")
        })?;
    }
    let compared = compare(&mirrors.controller.image(), name, &selection, &view.topics);
    note_unreadable(&view.topics, &compared.unreadable, &mut findings);
    find_hidden_topics(&mut reader, &view, &options.topics, &mut findings).await?;
    reader.configs(None, &compared.new, &mut findings).await?;

    let names = [&compared.new[..], &compared.continued].concat();
    let mut readings: BTreeMap<_, _> = names.into_iter().map(|name| (name, Reading::default())).collect();
    let first_broker = if options.groups.is_empty() { None } else { view.brokers.first() };
    if let Some(first) = first_broker {
        let mut groups = GroupReader::new(&mut reader, &mut readings, &mut findings, false);
        if clock::timeout_at(clock::now() + GROUPS_TIMEOUT, groups.read_all(&view.brokers, &selection)).await
            == Ok(0)
        {
            let ids: Vec<_> = prefixes(&options.groups)
                .into_iter()
                .map(|prefix| GroupId(str_bytes(&or_any(prefix))))
                .collect();
            let mut probed = Findings::default();
            GroupReader::new(&mut reader, &mut readings, &mut probed, false)
                .read_offsets(*first, &ids)
                .await?;
            if probed.denial.is_some() {
                findings.deny(
                    None,
                    Operation::Describe,
                    &format!("the groups that match {}", options.groups),
                );
            }
        }
    }
    let acls =
        if options.acls { reader.acls(None, &mut findings).await.map(|acls| acls.len()) } else { Ok(0) };
    if let Some(denial) = findings.denial.take() {
        return Err(denial);
    }
    let none = readings
        .is_empty()
        .then(|| format!("no topic to copy has a whole name that matches {}", options.topics));
    let report = Report {
        last_contact_ms: Some(0),
        new: new_topics(&view, &compared.new),
        groups: count_groups(&readings),
        errors: findings.errors(),
        warnings: shortened(
            none.into_iter().chain(options.acls.then(|| ALL_ACLS.to_owned())).chain(taken(&compared.taken)),
        ),
        ..Report::default()
    };
    Ok(Probed { cluster_id: view.cluster_id, report, acls: acls? })
}

/// Asks for the alternatives of the pattern of which the source shows nothing.
async fn find_hidden_topics(
    reader: &mut Reader,
    view: &View,
    pattern: &str,
    findings: &mut Findings,
) -> Result<(), String> {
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

fn or_any(prefix: String) -> String {
    if prefix.is_empty() {
        ANY_NAME.to_owned()
    } else {
        prefix
    }
}
