//! What has gone wrong in a round. A round goes on after most errors, so that one topic or broker does not hold up the others.

use std::collections::BTreeMap;

use norn_core::{
    acl::Operation,
    health::Partitions,
    mirror::{definition::one_line, status::shortened},
};
use norn_protocol::ErrorCode;

/// Each finding concerns the topic of its key, or all topics. Only the first of each is kept.
type ByTopic = BTreeMap<Option<String>, String>;

#[derive(Default)]
pub(super) struct Findings {
    errors: ByTopic,
    /// What is normal for a mirror, and yet prevents a planned promotion.
    obstacles: ByTopic,
    /// The first error that is a missing grant.
    pub denial: Option<String>,
}

impl Findings {
    pub fn error(&mut self, topic: Option<&str>, text: &str) {
        self.errors.entry(topic.map(str::to_owned)).or_insert_with(|| one_line(text));
    }

    pub fn obstacle(&mut self, topic: Option<&str>, text: &str) {
        self.obstacles.entry(topic.map(str::to_owned)).or_insert_with(|| one_line(text));
    }

    pub fn deny(&mut self, topic: Option<&str>, operation: Operation, resource: &str) {
        let text = one_line(&format!("the mirror's user needs {operation} on {resource} at the source"));
        self.error(topic, &text);
        self.denial.get_or_insert(text);
    }

    /// Whether the source's code is a success. `operation` and `resource` are the grant that the request needs.
    pub fn check(&mut self, topic: Option<&str>, code: i16, operation: Operation, resource: &str) -> bool {
        use ErrorCode::{ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed};
        match ErrorCode::try_from_code(code) {
            None => return true,
            Some(ClusterAuthorizationFailed | GroupAuthorizationFailed | TopicAuthorizationFailed) => {
                self.deny(topic, operation, resource);
            }
            Some(code) => self.error(topic, &format!("the source answers {code:?} for {resource}")),
        }
        false
    }

    /// Whether an error concerns this topic.
    pub fn has_error(&self, topic: &str) -> bool {
        self.errors.contains_key(&None::<String>) || self.errors.contains_key(&Some(topic.to_owned()))
    }

    pub fn errors(&self) -> Vec<String> {
        lines(self.errors.iter())
    }

    /// What the promotion of these topics waits for. Without any, it is that of all.
    pub fn waits(&self, topics: &[String]) -> Vec<String> {
        let concerns = |topic: &Option<String>| {
            topics.is_empty() || topic.as_ref().is_none_or(|name| topics.contains(name))
        };
        let all = self.errors.iter().chain(&self.obstacles);
        lines(all.filter(|(topic, _)| concerns(topic)))
    }
}

/// Topics with the same finding share a line.
fn lines<'a>(findings: impl Iterator<Item = (&'a Option<String>, &'a String)>) -> Vec<String> {
    let mut by_text: BTreeMap<(bool, &String), Partitions> = BTreeMap::new();
    for (topic, text) in findings {
        let names = by_text.entry((topic.is_some(), text)).or_default();
        if let Some(topic) = topic {
            names.add(topic);
        }
    }
    shortened(by_text.into_iter().map(|((_, text), names)| match names.count {
        0 => text.clone(),
        1 => format!("topic {names}: {text}"),
        _ => format!("each of the topics {names}: {text}"),
    }))
}
