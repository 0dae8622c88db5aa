//! Checks for valid values that contradict each other, or that have an effect which the operator may not expect.

use norn_core::metadata::list;

use super::error::{ConfigError, Warning};
use super::findings::unsupported;
use super::identity::{METADATA_LOG_DIR, has_role};
use super::quorum::{BOOTSTRAP_SERVERS, VOTERS};
use super::source::Source;
use super::table::settings;
use super::values::Values;

pub(super) const SELECTOR: &str = "replica.selector.class";
pub(super) const RACK_AWARE_SELECTOR: &str = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
const LEADER_SELECTOR: &str = "org.apache.kafka.common.replica.LeaderSelector";

/// Checks the settings of topics, storage and groups.
pub(super) fn check(values: &Values, warnings: &mut Vec<Warning>, errors: &mut Vec<ConfigError>) {
    check_session_timeouts(values, errors);
    check_flush(values, warnings, errors);
    check_directories(values, errors);
    note_metadata_directory(values, warnings);
    let is_combined = has_role(values, "broker") && has_role(values, "controller");
    if values.list(VOTERS).len() < 2 && values.list(BOOTSTRAP_SERVERS).is_empty() && is_combined {
        note_one_replica(values, warnings);
    }
    if values
        .value(SELECTOR)
        .is_some_and(|class| !["", LEADER_SELECTOR, RACK_AWARE_SELECTOR].contains(&class))
    {
        let reason = format!("Norn runs no Java classes; use {RACK_AWARE_SELECTOR}, or remove the setting");
        errors.push(unsupported(values, SELECTOR, reason));
    }
    for setting in settings().filter(|setting| values.value(setting.name) != setting.default) {
        if let Some(reason) = setting.without_effect {
            note(values, warnings, setting.name, &format!("has no effect, {reason}"));
        }
    }
}

fn note(values: &Values, warnings: &mut Vec<Warning>, name: &str, note: &str) {
    if let Some(stated) = values.stated(name) {
        warnings.push(Warning::Note {
            at: stated.source.clone(),
            name: name.to_owned(),
            value: stated.value.clone(),
            note: note.to_owned(),
        });
    }
}

/// Returns an error for a conflict between `name` and `other`, attributed to the setting that is explicitly set.
fn conflict(values: &Values, name: &str, other: &str, reason: &str) -> Option<ConfigError> {
    let (name, other) = if values.stated(name).is_some() { (name, other) } else { (other, name) };
    let stated = values.stated(name)?;
    let other_value = values.value(other).unwrap_or_default();
    let other_at = match values.stated(other) {
        Some(stated) => stated.source.clone(),
        None => Source::Default,
    };
    Some(ConfigError::Conflict {
        at: stated.source.clone(),
        name: name.to_owned(),
        value: stated.value.clone(),
        other: format!("{other} = {other_value}"),
        other_at,
        reason: reason.to_owned(),
    })
}

fn check_session_timeouts(values: &Values, errors: &mut Vec<ConfigError>) {
    let least = "group.min.session.timeout.ms";
    let most = "group.max.session.timeout.ms";
    if values.number(least) > values.number(most) {
        errors.extend(conflict(values, least, most, "the minimum is larger than the maximum"));
    }
}

/// Checks the flush intervals against `flush.mode`. With `sync`, every record is fsynced before it is acknowledged, which
/// satisfies any interval. With `async`, a power loss could lose records that the interval is meant to protect.
fn check_flush(values: &Values, warnings: &mut Vec<Warning>, errors: &mut Vec<ConfigError>) {
    for name in ["log.flush.interval.messages", "log.flush.interval.ms", "log.flush.scheduler.interval.ms"] {
        let Some(stated) = values.stated(name) else { continue };
        if stated.value.parse() == Ok(i64::MAX) {
            continue;
        }
        if values.value("flush.mode") == Some("async") {
            let reason = "flush.mode=async never syncs; remove one of the two";
            errors.extend(conflict(values, name, "flush.mode", reason));
        } else {
            let text = "flush.mode=sync syncs every record before it is acknowledged, whatever the interval";
            note(values, warnings, name, text);
        }
    }
}

/// Checks that there is at least one data directory, and that none is listed twice.
fn check_directories(values: &Values, errors: &mut Vec<ConfigError>) {
    let name = if values.stated("log.dirs").is_some() { "log.dirs" } else { "log.dir" };
    let Some(stated) = values.stated(name) else { return };
    let mut dirs = list(&stated.value);
    let stated_len = dirs.len();
    dirs.sort_unstable();
    dirs.dedup();
    if dirs.len() < stated_len || dirs.is_empty() {
        errors.push(ConfigError::Invalid {
            at: stated.source.clone(),
            name: name.to_owned(),
            value: stated.value.clone(),
            allowed: "a list of different directories, at least one".to_owned(),
        });
    }
}

/// Says where the metadata log is, if `metadata.log.dir` names another place.
fn note_metadata_directory(values: &Values, warnings: &mut Vec<Warning>) {
    let Some(first) = values.list("log.dirs").into_iter().next() else { return };
    if values.value(METADATA_LOG_DIR).is_some_and(|dir| !dir.is_empty() && dir != first) {
        let text = format!("has no effect: the metadata log is in {first}, the first directory of log.dirs");
        note(values, warnings, METADATA_LOG_DIR, &text);
    }
}

/// Warns about replication settings that one node cannot fulfil.
fn note_one_replica(values: &Values, warnings: &mut Vec<Warning>) {
    for name in [
        "default.replication.factor",
        "offsets.topic.replication.factor",
        "transaction.state.log.replication.factor",
        "share.coordinator.state.topic.replication.factor",
    ] {
        if values.is_stated(name) && values.number(name) > Some(1) {
            let text =
                "a cluster of one node has one replica of each partition; topics with more cannot be created";
            note(values, warnings, name, text);
        }
    }
    if values.number("min.insync.replicas") > Some(1) {
        let text = "a cluster of one node has one replica of each partition, so acks=all waits for one";
        note(values, warnings, "min.insync.replicas", text);
    }
}
