//! What `norn mirror` prints. Pure.

use std::collections::BTreeMap;

use norn_core::mirror::api::{Behind, MirrorStatus, TopicState, TopicStatus};
use serde_json::json;

use crate::columns::{count, Columns, Format};
use crate::failed::Failed;
use crate::output::{printable, size};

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
    let promoted =
        status.topics.iter().filter(|topic| matches!(topic.state, TopicState::Promoted | TopicState::Forced));
    let notes = halts
        .chain(promoted.flat_map(missing))
        .chain(status.errors.iter().map(|error| format!("error: {error}")))
        .chain(status.warnings.iter().map(|warning| format!("warning: {warning}")));
    format!("{}{columns}{}", lines(head), lines(notes))
}

fn lines(all: impl IntoIterator<Item = String>) -> String {
    all.into_iter().map(|line| printable(&line) + "\n").collect()
}

fn missing(topic: &TopicStatus) -> impl Iterator<Item = String> + '_ {
    topic.behind.iter().map(|Behind { partition, copied, source_end }| {
        format!(
            "not copied at the last check: {}-{partition}, offsets {copied} to {} of the source",
            topic.name,
            source_end.saturating_sub(1)
        )
    })
}

/// Whether all topics exist, and their lag is known.
pub(super) fn is_measured(status: &MirrorStatus) -> bool {
    let is_due = |topic: &&TopicStatus| matches!(topic.state, TopicState::New | TopicState::Copying);
    status.last_contact_ms.is_some() && status.topics.iter().filter(is_due).all(|topic| topic.lag.is_some())
}

/// How many of the offsets that were not copied at `first` are still not copied.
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

/// The outcome of a promotion that waits for nothing more. A planned one fails if the source has late records.
pub(super) fn promotion(
    after: &MirrorStatus,
    force: bool,
    dry_run: bool,
    format: Format,
) -> Result<String, Failed> {
    let output = |last: String| format.either(|| json!(after), || status(after) + &last);
    let verb = if dry_run { "would promote" } else { "promoted" };
    let topics = count(after.topics.iter().filter(|topic| topic.state != TopicState::New).count(), "topic");
    if force {
        let behind = after.topics.iter().flat_map(|topic| &topic.behind);
        let lost = behind.map(|lag| lag.source_end.abs_diff(lag.copied)).fold(0, u64::saturating_add);
        let unknown = after.topics.iter().filter(|topic| topic.lag.is_none());
        let unknown = lines(
            unknown.map(|topic| format!("warning: it is unknown how much of topic {} is lost", topic.name)),
        );
        return Ok(output(format!(
            "{unknown}{verb} {topics} by force, without up to {lost} known offsets and whatever the source has got since the last contact\n"
        )));
    }
    if after.topics.iter().any(|topic| topic.state == TopicState::Promoted && !topic.behind.is_empty()) {
        let error = "the topics are promoted, but the source has got late records: stop its producers, and send those that are missing here again";
        return Err(Failed { output: output(String::new()), error: error.to_owned() });
    }
    let advice = if dry_run { "" } else { ": start their clients on this cluster" };
    Ok(output(format!("{verb} {topics}{advice}\n")))
}
