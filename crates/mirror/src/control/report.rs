//! The entries that both a round and a probe add to their reports.

use norn_core::mirror::{api::TopicStatus, plan::Plan, topics::found};

use super::{findings::Findings, reader::View};

pub(super) fn new_topics(view: &View, names: &[String]) -> Vec<TopicStatus> {
    let status = |name: &String| {
        Some(TopicStatus {
            name: name.clone(),
            partitions: found(&view.topics, name)?.leaders.len(),
            ..TopicStatus::default()
        })
    };
    names.iter().filter_map(status).collect()
}

pub(super) fn note_plan(plan: Plan, findings: &mut Findings) {
    for warning in plan.warnings() {
        findings.warning(warning);
    }
    for topic in &plan.disputed {
        findings.obstacle(Some(topic), "the source's brokers disagree about its settings");
    }
    for (topic, failure) in &plan.errors {
        findings.error(Some(topic), failure);
    }
    for incompatibility in plan.incompatibilities {
        findings.difference(incompatibility);
    }
}
