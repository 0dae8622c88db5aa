//! `mirror-status`: the response to a command matches the mirror's metadata, and its numbers are consistent with each other.
//!
//! Commands read the newest metadata. So whatever is equal before and after a command must be in its response, whatever the faults.

use norn_core::metadata::{Image, MirrorStage, Topic};
use norn_core::mirror::api::{Command, MirrorResponse, MirrorStatus, TopicState, TopicStatus};

use super::{Checked, NAME, STATUS, Shared};
use crate::report::Finding;

/// Checks the response to a command that was sent when `before` was the newest image.
pub(super) fn check(
    shared: &Shared,
    before: &Image,
    command: &Command,
    response: &MirrorResponse,
) -> Checked {
    let after = shared.mirror.image();
    let named = match command {
        Command::Promote { topics, .. } => topics.as_slice(),
        _ => &[],
    };
    let is_promoted = matches!(command, Command::Promote { dry_run: false, .. })
        && response.error_code == 0
        && response.waits.is_empty();

    for status in &response.mirrors {
        let mut flaws = vec![flaw_of_listing(status, named, before, &after), flaw_of_warnings(status)];
        for topic in &status.topics {
            flaws.push(flaw_of_lag(topic));
            if is_promoted && named.contains(&topic.name) && is_same_copy(&topic.name, before, &after) {
                flaws.push(Some("a topic is still listed as mirrored after its promotion"));
            }
        }
        if let Some(flaw) = flaws.into_iter().flatten().next() {
            return Err(Finding::new(
                STATUS,
                format!("{flaw}\n  the response to {command:?} was {status:?}"),
            ));
        }
    }
    Ok(())
}

fn is_same_copy(name: &str, before: &Image, after: &Image) -> bool {
    let later = before.topic_by_name(name).and_then(|topic| after.topic(topic.id));
    later.is_some_and(|topic| topic.mirrored().is_some())
}

/// The part of a topic's status that follows from the metadata alone.
fn implied(topic: &Topic) -> Option<TopicStatus> {
    let (state, halt) = match &topic.origin()?.stage {
        MirrorStage::Copying => (TopicState::Copying, None),
        MirrorStage::Halted { reason } => (TopicState::Halted, Some(reason.clone())),
        MirrorStage::Promoted { is_forced: false, .. } => (TopicState::Promoted, None),
        MirrorStage::Promoted { is_forced: true, .. } => (TopicState::Forced, None),
    };
    let partitions = topic.partition_count() as usize;
    Some(TopicStatus { name: topic.name.to_string(), state, partitions, halt, ..TopicStatus::default() })
}

/// `named` has the topics that the command is about, or is empty for all.
fn flaw_of_listing(
    status: &MirrorStatus,
    named: &[String],
    before: &Image,
    after: &Image,
) -> Option<&'static str> {
    let is_meant = |topic: &TopicStatus| named.is_empty() || named.contains(&topic.name);
    if !status.topics.iter().all(is_meant) {
        return Some("the response lists a topic that the command did not request");
    }

    for (topic, _) in before.topics_of_mirror(NAME) {
        let Some(expected) = implied(topic).filter(is_meant) else { continue };
        if after.topic(topic.id).and_then(|later| implied(later)).as_ref() != Some(&expected) {
            continue;
        }
        let listed = status.topics.iter().filter(|listed| listed.name == expected.name);
        let listed: Vec<_> =
            listed.map(|listed| TopicStatus { lag: None, behind: vec![], ..listed.clone() }).collect();
        if listed != [expected] {
            return Some("a topic is not listed exactly once with the correct state and partitions");
        }
    }
    None
}

fn flaw_of_lag(topic: &TopicStatus) -> Option<&'static str> {
    if topic.behind.iter().any(|behind| !(0..behind.source_end).contains(&behind.copied)) {
        return Some("a partition is listed as behind without a known lag");
    }
    if topic.state == TopicState::Halted && topic.lag.is_some() {
        return Some("a halted topic has a lag, although no leader reports it");
    }
    let sum: u64 = topic.behind.iter().map(|behind| behind.source_end.abs_diff(behind.copied)).sum();
    topic.lag.is_some_and(|lag| lag != sum).then_some("a topic's lag is not the sum of its partitions' lags")
}

/// A script may check only the warnings, so one of them names the first incompatibility.
fn flaw_of_warnings(status: &MirrorStatus) -> Option<&'static str> {
    let open = status.incompatibilities.iter().find(|listed| !listed.accepted)?;
    let is_named = status.warnings.iter().any(|warning| warning.contains(&open.incompatibility.name));
    (!is_named).then_some("no warning mentions an incompatibility that has not been accepted")
}

#[cfg(test)]
mod tests {
    use norn_core::mirror::api::Behind;

    use super::*;

    fn is_flawed(lag: Option<u64>, copied: i64) -> bool {
        let behind = vec![Behind { partition: 0, copied, source_end: 9 }];
        flaw_of_lag(&TopicStatus { lag, behind, ..TopicStatus::default() }).is_some()
    }

    #[test]
    fn a_lag_is_unknown_or_the_sum_of_known_lags() {
        assert!(!is_flawed(Some(5), 4) && !is_flawed(None, 4));
        assert!(is_flawed(Some(0), 4) && is_flawed(Some(0), 9) && is_flawed(Some(10), -1));
    }

    #[test]
    fn a_promotion_lists_only_its_topics() {
        let topics = vec![TopicStatus { name: "a".to_owned(), ..TopicStatus::default() }];
        let status = MirrorStatus { topics, ..MirrorStatus::default() };
        let image = Image::default();
        assert_eq!(flaw_of_listing(&status, &["a".to_owned()], &image, &image), None);
        assert!(flaw_of_listing(&status, &["b".to_owned()], &image, &image).is_some());
    }
}
