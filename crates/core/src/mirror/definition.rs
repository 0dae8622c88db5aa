//! Validates mirror definitions, evaluates their patterns, and defines the errors of mirror commands.

use std::sync::Arc;

use norn_protocol::ErrorCode;

use super::widening::{self, TopicPatterns};
use crate::assignor::{Pattern, PatternError};
use crate::controller::Failure;
use crate::metadata::{Exclusions, Image, Mirror, MirrorOptions, is_internal};

/// The maximum number of mirrors in a cluster. Each has its own tasks, connections and metric series.
pub const MIRRORS_MAX: usize = 32;
/// The first mirror advances the cluster's next producer id to a multiple of this, beyond the ids of any Kafka cluster.
pub const PRODUCER_ID_STEP: i64 = 1 << 40;
/// The topics that a new mirror leaves out, as MirrorMaker does. Services keep their own state in them.
const EXCLUDED_BY_DEFAULT: &str = "__.*";
const NAME_BYTES_MAX: usize = 64;
const ADDRESSES_BYTES_MAX: usize = 4096;
/// The maximum length in characters of a message that may quote a source.
const LINE_CHARS_MAX: usize = 600;

/// The reason why a request about mirrors is rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MirrorError {
    #[error(
        "a mirror's name must have 1 to {NAME_BYTES_MAX} letters, digits, '.', '_' and '-', and begin \
         with a letter or a digit"
    )]
    Name,
    #[error("--from takes HOST:PORT, or several with commas, in at most {ADDRESSES_BYTES_MAX} bytes")]
    Addresses,
    #[error("--rate must be above 0: leave it out for no limit")]
    Rate,
    #[error("--{flag} is not a valid regular expression: {reason}")]
    Pattern { flag: &'static str, reason: String },
    #[error(
        "the source has this cluster's own id: a cluster cannot mirror itself. Check --from and --bootstrap-server. If two \
         clusters were given the same CLUSTER_ID, set up the new one again with empty data directories, and with another id or none"
    )]
    OwnCluster,
    #[error("mirror {name} exists with other options: pass --replace to change them")]
    Exists { name: String },
    #[error("mirror {name} exists, and copies from another cluster: choose another name")]
    OtherSource { name: String },
    #[error("the cluster has {MIRRORS_MAX} mirrors, which is the maximum")]
    TooMany,
    #[error("there is no mirror {name}: `norn mirror status` lists all")]
    Unknown { name: String },
    #[error("mirror {name} has no topic {topic}: `norn mirror status {name}` lists its topics")]
    UnknownTopic { name: String, topic: String },
    #[error(
        "mirror {name} still has topics, such as {first}: promote them first, with --force if the source is gone"
    )]
    HasTopics { name: String, first: String },
    #[error(
        "topic {topic} has halted: {reason}. Accepting a difference does not end a halt. Promote this topic alone with --force, and then the others as planned, or delete it to have it copied again"
    )]
    Halted { topic: String, reason: String },
    #[error("another broker has become the mirror's supervisor")]
    Fenced,
    #[error("a topic has changed since it was compared with the source")]
    Changed,
}

impl MirrorError {
    pub fn code(&self) -> ErrorCode {
        use MirrorError as E;
        match self {
            E::Name | E::Addresses | E::Rate | E::Pattern { .. } | E::OwnCluster => ErrorCode::InvalidRequest,
            E::Exists { .. } | E::OtherSource { .. } => ErrorCode::DuplicateResource,
            E::TooMany | E::HasTopics { .. } | E::Halted { .. } => ErrorCode::PolicyViolation,
            E::Unknown { .. } => ErrorCode::ResourceNotFound,
            E::UnknownTopic { .. } => ErrorCode::UnknownTopicOrPartition,
            E::Fenced | E::Changed => ErrorCode::FencedLeaderEpoch,
        }
    }
}

impl From<MirrorError> for Failure {
    fn from(error: MirrorError) -> Failure {
        Failure { code: error.code(), message: error.to_string() }
    }
}

/// The compiled patterns of a mirror.
#[derive(Clone, Debug)]
pub struct Selection {
    topics: Pattern,
    groups: Pattern,
    excluded_topics: Option<Pattern>,
    excluded_groups: Option<Pattern>,
    has_default_exclusion: bool,
    named: NamedServiceTopics,
}

impl Selection {
    /// The selection that a mirror's options describe. Also validates the other options, and the name, which becomes a file name.
    pub fn of(name: &str, options: &MirrorOptions) -> Result<Selection, MirrorError> {
        let begins_well = name.starts_with(|c: char| c.is_ascii_alphanumeric());
        if !begins_well || name.len() > NAME_BYTES_MAX || !name.chars().all(is_name_char) {
            return Err(MirrorError::Name);
        }

        // This also keeps `user:password@host` out of the metadata and the log.
        let is_address_char = |c: char| is_name_char(c) || ":,/[]% ".contains(c);
        let is_valid = |from: &String| {
            from.contains(':') && from.len() <= ADDRESSES_BYTES_MAX && from.chars().all(is_address_char)
        };
        if !options.from.iter().all(is_valid) {
            return Err(MirrorError::Addresses);
        }
        if options.rate == Some(0) {
            return Err(MirrorError::Rate);
        }
        Ok(Selection {
            topics: compile("topics", &options.topics)?,
            groups: compile("groups", &options.groups)?,
            excluded_topics: None,
            excluded_groups: None,
            has_default_exclusion: false,
            named: NamedServiceTopics::new(&options.topics),
        })
    }

    /// The selection without the excluded topics and groups.
    pub fn excluding(self, exclusions: &Exclusions) -> Result<Selection, MirrorError> {
        let optional = |flag, text: &str| (!text.is_empty()).then(|| compile(flag, text)).transpose();
        Ok(Selection {
            excluded_topics: optional("exclude-topics", &exclusions.topics)?,
            excluded_groups: optional("exclude-groups", &exclusions.groups)?,
            has_default_exclusion: exclusions.topics == EXCLUDED_BY_DEFAULT,
            ..self
        })
    }

    /// Whether a topic of this name is to be created here. A topic that the mirror already has follows its source in any case.
    pub fn has_topic(&self, name: &str) -> bool {
        self.is_candidate(name) && !self.excludes_topic(name)
    }

    /// Whether only the default exclusion keeps a topic of this name from being created here.
    pub fn excludes_by_default(&self, name: &str) -> bool {
        self.has_default_exclusion && self.is_candidate(name) && self.excludes_topic(name)
    }

    fn is_candidate(&self, name: &str) -> bool {
        // Kafka's tiered storage keeps its state in a topic that it does not flag as internal.
        if is_internal(name) || name == "__remote_log_metadata" {
            return false;
        }
        self.topics.matches(name)
    }

    fn excludes_topic(&self, name: &str) -> bool {
        // The default must not remove a topic that the operator has named.
        if self.has_default_exclusion && self.named.contains(name) {
            return false;
        }
        self.excluded_topics.as_ref().is_some_and(|pattern| pattern.matches(name))
    }

    pub fn has_group(&self, name: &str) -> bool {
        self.groups.matches(name)
            && self.excluded_groups.as_ref().is_none_or(|pattern| !pattern.matches(name))
    }

    /// Whether the patterns select a topic name that those of `former` do not. Patterns that are too complex to compare do not,
    /// which leaves this cluster's ACLs alone.
    pub(super) fn widens(&self, former: &Selection) -> bool {
        let mut former_patterns = former.topic_patterns();
        // An operator's own exclusion replaces the default one as a side effect, which adds no application topics.
        if former.has_default_exclusion && !self.has_default_exclusion && self.excluded_topics.is_some() {
            former_patterns.excluded = None;
        }
        widening::adds_names(&former_patterns, &self.topic_patterns()).unwrap_or(false)
    }

    fn topic_patterns(&self) -> TopicPatterns {
        TopicPatterns {
            included: self.topics.whole_name_regex().to_owned(),
            excluded: self.excluded_topics.as_ref().map(|pattern| pattern.whole_name_regex().to_owned()),
            exempt: if self.has_default_exclusion { self.named.regex() } else { None },
        }
    }
}

/// The exclusions that a `create` with these flags asks for. Without a flag, an existing mirror keeps its pattern.
pub fn exclusions(image: &Image, name: &str, topics: Option<String>, groups: Option<String>) -> Exclusions {
    let mut implied = image.mirror_exclusions(name);
    if image.mirror(name).is_none() {
        implied.topics = EXCLUDED_BY_DEFAULT.to_owned();
    }

    Exclusions { topics: topics.unwrap_or(implied.topics), groups: groups.unwrap_or(implied.groups) }
}

/// The topics with two leading underscores that a pattern selects on purpose. It holds the plain text with which such alternatives
/// begin, so `.*|__mine` names `__mine` and not `__amazon_msk_canary`.
#[derive(Clone, Debug)]
pub(super) struct NamedServiceTopics(Vec<String>);

impl NamedServiceTopics {
    pub fn new(pattern: &str) -> NamedServiceTopics {
        let plain = pattern.replace(r"\Q", "").replace(r"\_", "_").replace("[_]", "_").replace("_{2}", "__");
        let alternatives = plain.split(['|', '(', ')', ':', '^']);
        let mut beginnings = vec![];
        for alternative in alternatives.filter(|alternative| alternative.starts_with("__")) {
            let mut literal: String =
                alternative.chars().take_while(|c| is_name_char(*c) && *c != '.').collect();
            let is_last_optional = alternative[literal.len()..].starts_with(['?', '*', '{']);
            if is_last_optional {
                literal.pop();
            }
            beginnings.push(literal);
        }
        NamedServiceTopics(beginnings)
    }

    pub fn contains(&self, topic: &str) -> bool {
        self.0.iter().any(|beginning| topic.starts_with(beginning.as_str()))
    }

    /// A regular expression for these topics, if there are any. The beginnings contain no character that needs an escape.
    fn regex(&self) -> Option<String> {
        if self.0.is_empty() {
            return None;
        }
        Some(format!(r"\A(?:{}).*\z", self.0.join("|")))
    }
}

pub(super) fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

fn compile(flag: &'static str, text: &str) -> Result<Pattern, MirrorError> {
    // The id of a group may contain a line end, which `.*` has to match too.
    Pattern::compile_for_any_text(&format!("(?s){text}")).map_err(|error| {
        let reason = match error {
            PatternError::Invalid { reason, .. } => reason,
            PatternError::TooLong { len } => format!("{len} bytes exceed the maximum length"),
            PatternError::TooManyGroups { groups } => format!("{groups} capturing groups exceed the maximum"),
        };
        MirrorError::Pattern { flag, reason }
    })
}

/// Returns the literal prefix of each alternative of a pattern. A source hides topics that the user may not describe, so only a
/// request for such a name reveals the missing permission.
pub fn prefixes(pattern: &str) -> Vec<String> {
    let prefix = |alternative: &str| {
        let literal =
            alternative.split(".*").next().unwrap_or_default().split(".+").next().unwrap_or_default();
        literal.replace(r"\.", ".").trim_start_matches('^').chars().take_while(|c| is_name_char(*c)).collect()
    };
    alternatives(pattern).into_iter().map(prefix).collect()
}

/// Whether replacing `former` by `mirror` with these exclusions selects further topic names.
pub(crate) fn adds_topics(
    image: &Image,
    former: &Mirror,
    mirror: &Mirror,
    exclusions: &Exclusions,
) -> Result<bool, MirrorError> {
    let selection = Selection::of(&mirror.name, &mirror.options)?.excluding(exclusions)?;
    let former_selection = Selection::of(&former.name, &former.options)
        .and_then(|selection| selection.excluding(&image.mirror_exclusions(&former.name)));
    // A stored definition that this version rejects must remain replaceable.
    Ok(former_selection.is_ok_and(|former| selection.widens(&former)))
}

/// A pattern with groups counts as one alternative.
fn alternatives(pattern: &str) -> Vec<&str> {
    if pattern.contains('(') { vec![pattern] } else { pattern.split('|').collect() }
}

/// Whether the cluster may get this mirror.
pub fn check(image: &Image, mirror: &Mirror, replace: bool) -> Result<(), MirrorError> {
    Selection::of(&mirror.name, &mirror.options)?;
    let name = mirror.name.clone();
    match image.mirror(&name) {
        _ if image.cluster_id() == Some(&mirror.source_cluster) => Err(MirrorError::OwnCluster),
        Some(former) if former.source_cluster != mirror.source_cluster => {
            Err(MirrorError::OtherSource { name })
        }
        Some(former) if former.options != mirror.options && !replace => Err(MirrorError::Exists { name }),
        None if image.mirrors().len() >= MIRRORS_MAX => Err(MirrorError::TooMany),
        _ => Ok(()),
    }
}

/// Whether the cluster may get this mirror with these exclusions.
pub fn check_excluding(
    image: &Image,
    mirror: &Mirror,
    exclusions: &Exclusions,
    replace: bool,
) -> Result<(), MirrorError> {
    check(image, mirror, replace)?;
    let name = mirror.name.clone();
    Selection::of(&name, &mirror.options)?.excluding(exclusions)?;
    if image.mirror(&name).is_some() && image.mirror_exclusions(&name) != *exclusions && !replace {
        return Err(MirrorError::Exists { name });
    }
    Ok(())
}

/// Fails if the mirror has a topic that is not promoted.
pub fn check_unused(image: &Image, name: &str) -> Result<(), MirrorError> {
    match image.topics_of_mirror(name).into_iter().find(|(topic, _)| topic.mirrored().is_some()) {
        Some((topic, _)) => {
            Err(MirrorError::HasTopics { name: name.to_owned(), first: topic.name.to_string() })
        }
        None => Ok(()),
    }
}

pub fn find<'a>(image: &'a Image, name: &str) -> Result<&'a Arc<Mirror>, MirrorError> {
    image.mirror(name).ok_or_else(|| MirrorError::Unknown { name: one_line(name) })
}

/// Sanitizes text from a source or a client for use in the log, the health report and the metadata.
pub fn one_line(text: &str) -> String {
    text.chars().take(LINE_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect()
}
