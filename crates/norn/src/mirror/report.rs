//! Formats the output of `norn mirror`. This module does no I/O.

use std::collections::BTreeMap;

use norn_core::health::Partitions;
use norn_core::mirror::api::{Behind, ListedIncompatibility, MirrorStatus, TopicState, TopicStatus};
use serde_json::json;

use crate::columns::{Columns, Format, count};
use crate::failed::Failed;
use crate::output::{printable, size};

/// The maximum number of incompatibilities of each kind in the text output.
const SHOWN_OF_KIND: usize = 10;

/// Returns the status as JSON, or as text that ends with `last`.
pub(super) fn output(status: &MirrorStatus, format: Format, last: &str) -> String {
    format.either(|| json!(status), || self::status(status) + last)
}

/// Returns a failure that prints the status first.
pub(super) fn failure(status: &MirrorStatus, format: Format, error: &str) -> Failed {
    Failed { output: output(status, format, ""), error: printable(error) }
}

pub(super) fn status(status: &MirrorStatus) -> String {
    let options = &status.options;
    let mut columns = Columns::new(&["TOPIC", "STATE", "PARTITIONS", "LAG"]);
    for topic in &status.topics {
        columns.values(json!([topic.name, topic.state, topic.partitions, topic.lag]));
    }

    let contact = status
        .last_contact_ms
        .map_or("no contact yet".to_owned(), |ms| format!("last contact {} s ago", ms / 1000));
    let mut facts = vec![format!("topics {}", options.topics)];
    for (noun, pattern) in [("topics", &status.exclusions.topics), ("groups", &status.exclusions.groups)] {
        if !pattern.is_empty() {
            facts.push(format!("without {noun} {pattern}"));
        }
    }
    let is_copying =
        status.topics.iter().any(|topic| matches!(topic.state, TopicState::New | TopicState::Copying));
    if is_copying {
        facts.push(format!("offsets of {}", count(status.groups, "group")));
    }
    if options.acls {
        facts.push(count(status.acls, "ACL"));
    }
    if let Some(rate) = options.rate {
        facts.push(format!("at most {}/s", size(rate)));
    }

    let head =
        [format!("mirror {} of cluster {}, {contact}", status.name, status.source_cluster), facts.join(", ")];
    let halts = status
        .topics
        .iter()
        .filter_map(|topic| Some(format!("halted: topic {}: {}", topic.name, topic.halt.as_ref()?)));
    let errors = status.errors.iter().map(|error| format!("error: {error}"));
    let notes = halts.chain(errors).chain(deleted(status)).chain(accepted(status));
    format!("{}{columns}{}{}", lines(head), lines(notes), left_behind(status))
}

/// Returns the lines about data and settings that exist at the source but may be missing on this cluster.
fn left_behind(status: &MirrorStatus) -> String {
    let MirrorStatus { topics, warnings, .. } = status;
    let promoted =
        topics.iter().filter(|topic| matches!(topic.state, TopicState::Promoted | TopicState::Forced));
    // Skip the warning that summarizes the incompatibilities, since they are listed.
    let summary = status.unaccepted().map(|open| open.to_string());
    let others = warnings.iter().filter(|warning| Some(*warning) != summary.as_ref());
    let warnings = others.map(|warning| format!("warning: {warning}"));
    lines(promoted.flat_map(missing).chain(unaccepted(status)).chain(warnings))
}

/// Formats the result of `norn mirror delete`. It includes the mirror's last errors, such as an unreadable topic, because nothing
/// reports them afterwards.
pub(super) fn deletion(name: &str, mut last: MirrorStatus, format: Format) -> String {
    last.warnings.append(&mut last.errors);
    let json = || json!({ "name": name, "differences": last.incompatibilities, "warnings": last.warnings });
    format.either(json, || format!("{}deleted mirror {name}\n", left_behind(&last)))
}

/// Formats the result of `norn mirror accept`.
pub(super) fn acceptance(status: &MirrorStatus) -> String {
    let last = match status.unaccepted() {
        Some(open) => open.to_string(),
        None => format!("each known difference of mirror {} is accepted", status.name),
    };
    lines(accepted(status).into_iter().chain(unaccepted(status)).chain([last]))
}

/// Lists the first few unaccepted incompatibilities of each kind, so that a kind with many incompatibilities does not hide the other kinds.
fn unaccepted(status: &MirrorStatus) -> Vec<String> {
    let mut by_kind = BTreeMap::<&str, Vec<&ListedIncompatibility>>::new();
    for listed in status.incompatibilities.iter().filter(|listed| !listed.accepted) {
        by_kind.entry(listed.incompatibility.kind()).or_default().push(listed);
    }

    let mut shown = vec![];
    for (kind, all) in by_kind {
        for listed in all.iter().take(SHOWN_OF_KIND) {
            shown
                .push(format!("difference {}: {}", listed.incompatibility.name, listed.incompatibility.text));
        }
        if all.len() > SHOWN_OF_KIND {
            let more = all.len() - SHOWN_OF_KIND;
            shown.push(format!("and {more} more of this kind: --json lists all, and '{kind}:*' accepts all"));
        }
    }
    shown
}

fn accepted(status: &MirrorStatus) -> Option<String> {
    let accepted = status.incompatibilities.iter().filter(|listed| listed.accepted);
    let names = first_names(accepted.map(|listed| &listed.incompatibility.name))?;
    Some(format!("accepted: {names}"))
}

fn deleted(status: &MirrorStatus) -> Option<String> {
    let names = first_names(status.deleted_topics.iter())?;
    Some(format!("promoted and then deleted here, so only `norn mirror recopy` copies them again: {names}"))
}

fn first_names<'a>(all: impl Iterator<Item = &'a String>) -> Option<Partitions> {
    let mut names = Partitions::default();
    for name in all {
        names.add(name);
    }
    (names.count > 0).then_some(names)
}

fn lines(all: impl IntoIterator<Item = String>) -> String {
    all.into_iter().map(|line| printable(&line) + "\n").collect()
}

fn missing(topic: &TopicStatus) -> impl Iterator<Item = String> {
    topic.behind.iter().map(|Behind { partition, copied, source_end }| {
        format!(
            "not copied at the last check: {}-{partition}, offsets {copied} to {} of the source",
            topic.name,
            source_end.saturating_sub(1)
        )
    })
}

/// Returns whether all topics exist, and their lag is known.
pub(super) fn is_measured(status: &MirrorStatus) -> bool {
    let is_due = |topic: &&TopicStatus| matches!(topic.state, TopicState::New | TopicState::Copying);
    status.last_contact_ms.is_some() && status.topics.iter().filter(is_due).all(|topic| topic.lag.is_some())
}

/// Returns how many of the offsets that were missing in the status `first` are still not copied.
pub(super) fn left(first: &MirrorStatus, now: &MirrorStatus) -> u64 {
    fn behind(status: &MirrorStatus) -> BTreeMap<(&str, usize), &Behind> {
        let copying = status.topics.iter().filter(|topic| topic.state == TopicState::Copying);
        copying
            .flat_map(|topic| topic.behind.iter().map(|lag| ((topic.name.as_str(), lag.partition), lag)))
            .collect()
    }
    let targets = behind(first);
    let mut total: u64 = 0;
    for (key, lag) in behind(now) {
        let Some(target) = targets.get(&key) else { continue };
        let remaining = target.source_end.saturating_sub(lag.copied);
        total = total.saturating_add(u64::try_from(remaining).unwrap_or(0));
    }
    total
}

/// Formats the result of a finished promotion. A promotion without `force` fails if the source received late records.
pub(super) fn promotion(
    status: &MirrorStatus,
    force: bool,
    dry_run: bool,
    format: Format,
) -> Result<String, Failed> {
    let output = |last: String| output(status, format, &last);
    let verb = if dry_run { "would promote" } else { "promoted" };
    let topics = count(status.topics.iter().filter(|topic| topic.state != TopicState::New).count(), "topic");
    if force {
        let behind = status.topics.iter().flat_map(|topic| &topic.behind);
        let lost = behind.map(|lag| lag.source_end.abs_diff(lag.copied)).fold(0, u64::saturating_add);
        let unknown = status.topics.iter().filter(|topic| topic.lag.is_none());
        let unknown = lines(
            unknown.map(|topic| format!("warning: it is unknown how much of topic {} is lost", topic.name)),
        );
        return Ok(output(format!(
            "{unknown}{verb} {topics} by force, without up to {lost} known offsets and whatever the source has received since the last contact\n"
        )));
    }
    if status.topics.iter().any(|topic| topic.state == TopicState::Promoted && !topic.behind.is_empty()) {
        let error = "the topics are promoted, but the source has received late records: stop its producers, and resend the missing records to this cluster";
        return Err(failure(status, format, error));
    }
    if status.topics.is_empty() && status.incompatibilities.is_empty() && status.deleted_topics.is_empty() {
        let error = "the mirror has no topic to promote: check its --topics and --exclude-topics, and its user's permissions at the source";
        return Err(failure(status, format, error));
    }
    let advice = if dry_run { "" } else { ": start their clients on this cluster" };
    Ok(output(format!("{verb} {topics}{advice}\n")))
}
