//! Collects the problems that a round finds. A round continues after most errors, so that one topic or broker does not block
//! the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
};

use norn_core::{
    acl::Operation,
    metadata::Image,
    mirror::{
        acceptance,
        definition::one_line,
        incompatibility::{Incompatibilities, Incompatibility},
        losses,
        status::{Copies, lines_by_text},
    },
};
use norn_protocol::{ErrorCode, types::TopicId};

/// Findings by topic, where the key `None` means all topics. Only the first finding per key is kept.
type ByTopic = BTreeMap<Option<String>, String>;

#[derive(Default)]
pub(super) struct Findings {
    errors: ByTopic,
    /// Conditions that are normal for a mirror, but block a planned promotion.
    obstacles: ByTopic,
    /// The first error that is a missing grant.
    pub denial: Option<String>,
    incompatibilities: Incompatibilities,
    warnings: Vec<String>,
    health_issues: Vec<String>,
    /// The incompatibilities that the round's promotion request accepts, in addition to those accepted in the metadata.
    accepted: BTreeSet<String>,
    /// The topics in which a leader has skipped offsets.
    skipped: BTreeSet<TopicId>,
}

impl Findings {
    /// The findings with which a supervisor's round begins.
    pub fn new(accepted: BTreeSet<String>, skipped: BTreeSet<TopicId>) -> Findings {
        Findings { accepted, skipped, ..Findings::default() }
    }

    pub fn error(&mut self, topic: Option<&str>, text: impl Display) {
        self.errors.entry(topic.map(str::to_owned)).or_insert_with(|| one_line(&text.to_string()));
    }

    pub fn obstacle(&mut self, topic: Option<&str>, text: impl Display) {
        self.obstacles.entry(topic.map(str::to_owned)).or_insert_with(|| one_line(&text.to_string()));
    }

    pub fn difference(&mut self, incompatibility: Incompatibility) {
        self.incompatibilities.add(incompatibility);
    }

    /// Adds a line to the status, and to the output of any promotion.
    pub fn warning(&mut self, text: impl Display) {
        self.warnings.push(one_line(&text.to_string()));
    }

    /// Adds a warning that also appears in the health report if it persists. It does not delay a promotion.
    pub fn health_issue(&mut self, text: impl Display) {
        self.health_issues.push(one_line(&text.to_string()));
    }

    /// Takes note of the offsets that the leaders have skipped.
    pub fn note_skipped(&mut self, copies: &Copies) {
        self.skipped.extend(losses::skipped(copies));
    }

    pub fn deny(&mut self, topic: Option<&str>, operation: Operation, resource: &str) {
        let text = one_line(&format!("the mirror's user needs {operation} on {resource} at the source"));
        self.error(topic, &text);
        self.denial.get_or_insert(text);
    }

    /// Returns whether the source's error code means success, and records an error otherwise. `operation` and `resource` name
    /// the permission that the request needs.
    pub fn check(&mut self, topic: Option<&str>, code: i16, operation: Operation, resource: &str) -> bool {
        use ErrorCode::{ClusterAuthorizationFailed, GroupAuthorizationFailed, TopicAuthorizationFailed};
        match ErrorCode::try_from_code(code) {
            None => return true,
            Some(ClusterAuthorizationFailed | GroupAuthorizationFailed | TopicAuthorizationFailed) => {
                self.deny(topic, operation, resource);
            }
            Some(code) => self.error(topic, format!("the source returned {code:?} for {resource}")),
        }
        false
    }

    /// Whether an error concerns this topic.
    pub fn has_error(&self, topic: &str) -> bool {
        self.errors.contains_key(&None::<String>) || self.errors.contains_key(&Some(topic.to_owned()))
    }

    pub fn has_errors(&self) -> bool {
        !self.errors.is_empty()
    }

    /// Returns whether the round has read everything about these topics and about the mirror as a whole.
    pub fn has_compared(&self, topics: &[String]) -> bool {
        !self.errors.contains_key(&None::<String>) && !topics.iter().any(|topic| self.has_error(topic))
    }

    pub fn incompatibilities(&self) -> Vec<Incompatibility> {
        self.incompatibilities.iter().cloned().collect()
    }

    /// Returns the incompatibilities, including those for records that the mirror's topics have lost.
    pub fn incompatibilities_and_losses(&self, image: &Image, mirror: &str) -> Incompatibilities {
        self.incompatibilities()
            .into_iter()
            .chain(losses::incompatibilities(image, mirror, &self.skipped))
            .collect()
    }

    /// Returns all warnings, starting with those that are health issues.
    pub fn warnings(&self) -> Vec<String> {
        self.health_issues.iter().chain(&self.warnings).cloned().collect()
    }

    pub fn health_issues(&self) -> &[String] {
        &self.health_issues
    }

    pub fn skipped(&self) -> &BTreeSet<TopicId> {
        &self.skipped
    }

    /// Returns whether a planned promotion of these topics is allowed. An empty list means all topics. `image` must include
    /// what the round has stored.
    pub fn permits(&self, image: &Image, mirror: &str, topics: &[String]) -> bool {
        let incompatibilities = self.incompatibilities_and_losses(image, mirror);
        self.waits(topics).is_empty()
            && acceptance::check_promotion(image, mirror, &incompatibilities, &self.accepted, topics).is_ok()
    }

    pub fn errors(&self) -> Vec<String> {
        lines(self.errors.iter())
    }

    /// Returns what the promotion of these topics is waiting for. An empty list means all topics.
    pub fn waits(&self, topics: &[String]) -> Vec<String> {
        let concerns = |topic: &Option<String>| {
            topics.is_empty() || topic.as_ref().is_none_or(|name| topics.contains(name))
        };
        let all = self.errors.iter().chain(&self.obstacles);
        lines(all.filter(|(topic, _)| concerns(topic)))
    }
}

fn lines<'a>(findings: impl Iterator<Item = (&'a Option<String>, &'a String)>) -> Vec<String> {
    lines_by_text(findings.map(|(topic, text)| (topic.as_deref(), text.as_str())))
}
