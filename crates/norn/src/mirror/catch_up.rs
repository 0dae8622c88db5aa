//! `norn mirror create --wait`: polls the mirror's status until the mirror has caught up or has failed.

use std::collections::BTreeSet;

use norn_core::mirror::api::{Command, MirrorStatus, TopicState};
use norn_core::mirror::incompatibility::IncompatibilityKind;
use norn_env::clock::{self, Duration, Instant};

use super::session::Session;
use super::{POLL_PAUSE, only, report};
use crate::columns::Format;
use crate::failed::Failed;
use crate::output::{Meter, printable, warn};

/// How long the mirror may report errors without making progress. This is longer than a broker restart takes.
const STALL_MAX: Duration = Duration::from_secs(120);
/// How long the command waits for group offsets after the records are copied. This covers several mirror rounds at the default
/// interval.
const OFFSETS_WAIT_MAX: Duration = Duration::from_secs(30);

/// Waits until the mirror has passed the source's end offsets as first measured. The end offsets of a busy source keep moving.
/// `probed` is the response to the create command, which was sent at `requested_at`.
pub(super) async fn wait(
    session: &mut Session,
    probed: &MirrorStatus,
    requested_at: Instant,
    format: Format,
) -> Result<MirrorStatus, Failed> {
    let name = &probed.name;
    let probed_open = probed.unaccepted();
    if let Some(open) = &probed_open {
        warn(&open.to_string());
    }

    let mut meter = Meter::start();
    let mut first = None;
    let mut former_left = None;
    let mut healthy_at = clock::now();
    loop {
        let waited = clock::now().saturating_duration_since(requested_at);
        let status = only(session.ask(&Command::Status { name: Some(name.clone()) }).await?);
        let awaited = awaited(&status);
        if let Some((topic, reason)) =
            awaited.topics.iter().find_map(|topic| Some((&topic.name, topic.halt.as_ref()?)))
        {
            return Err(report::failure(&status, format, &format!("topic {topic} has halted: {reason}")));
        }

        // An existing mirror's status may predate this command, and so may not reflect the operator's latest fixes.
        let is_newer = awaited.last_contact_ms.is_some_and(|ms| Duration::from_millis(ms) <= waited);
        // A mirror round with errors may have missed an incompatibility that the create command found.
        let replaces_probe = is_newer && awaited.errors.is_empty();
        let agrees_with_probe = status.unaccepted() == probed_open && has_all_topics(&status, probed);
        let mut left = None;
        if report::is_measured(&awaited) && (first.is_some() || replaces_probe || agrees_with_probe) {
            left = Some(report::left(first.get_or_insert_with(|| awaited.clone()), &awaited));
        }
        if left == Some(0) {
            // A first round with errors may have counted no group.
            if status.groups == 0 && probed.groups == 0 {
                return Ok(status);
            }
            meter.show(|| "waiting for the offsets of groups".to_owned());
            return wait_for_offsets(session, status).await;
        }

        match awaited.errors.first() {
            Some(error) if left == former_left => {
                if healthy_at + STALL_MAX <= clock::now() {
                    let seconds = STALL_MAX.as_secs();
                    let error =
                        format!("mirror {name} is still retrying, but has failed for {seconds} s: {error}");
                    return Err(report::failure(&status, format, &error));
                }
            }
            _ => healthy_at = clock::now(),
        }
        meter.show(|| printable(&progress(&awaited, left, left == former_left)));
        former_left = left;
        clock::sleep(POLL_PAUSE).await;
    }
}

/// Waits for the mirror round that copies the group offsets. The mirror withholds offsets, with a warning, until a round finds that
/// their records are copied.
async fn wait_for_offsets(session: &mut Session, mut status: MirrorStatus) -> Result<MirrorStatus, Failed> {
    let command = Command::Status { name: Some(status.name.clone()) };
    let copied_at = clock::now();
    while !status.warnings.is_empty() || !status.errors.is_empty() {
        clock::sleep(POLL_PAUSE).await;
        let waited = clock::now().saturating_duration_since(copied_at);
        status = only(session.ask(&command).await?);
        let is_newer = status.last_contact_ms.is_some_and(|ms| Duration::from_millis(ms) <= waited);
        if (is_newer && status.errors.is_empty()) || waited >= OFFSETS_WAIT_MAX {
            break;
        }
    }
    Ok(status)
}

/// Returns the status without the topics and partitions that this cluster rejects. They would never catch up.
fn awaited(status: &MirrorStatus) -> MirrorStatus {
    let rejections = status
        .incompatibilities
        .iter()
        .filter(|listed| listed.incompatibility.kind() == IncompatibilityKind::Rejected.word());
    let rejected: BTreeSet<&String> = rejections.flat_map(|listed| &listed.incompatibility.topics).collect();

    let mut status = status.clone();
    status.topics.retain(|topic| topic.state != TopicState::New || !rejected.contains(&topic.name));
    for topic in status.topics.iter_mut().filter(|topic| rejected.contains(&topic.name)) {
        topic.behind.retain(|lag| lag.partition < topic.partitions);
    }
    status
}

fn has_all_topics(status: &MirrorStatus, probed: &MirrorStatus) -> bool {
    let known: BTreeSet<&String> = status.topics.iter().map(|topic| &topic.name).collect();
    probed.topics.iter().all(|topic| known.contains(&topic.name))
}

/// Returns the progress line. If copying stalls without an error, the line points to the warnings, which may name a cause such as
/// an open transaction.
fn progress(status: &MirrorStatus, left: Option<u64>, is_stalled: bool) -> String {
    match (status.errors.first(), left) {
        (Some(error), _) => format!("waiting: {error}"),
        (None, Some(left)) if is_stalled && !status.warnings.is_empty() => {
            format!("{left} offsets are left to copy: `norn mirror status {}` has warnings", status.name)
        }
        (None, Some(left)) => format!("{left} offsets are left to copy"),
        (None, None) => "waiting for the topics' leaders".to_owned(),
    }
}
