//! A subscription by pattern. Kafka's syntax is RE2's, in which matching takes linear time.

use std::sync::Arc;

use regex_lite::{Regex, RegexBuilder};

use super::re2::{self, Subject};

/// The longest pattern, in bytes.
const LEN_MAX: usize = 16 << 10;
/// The most memory of a compiled pattern, which also bounds the time for a match. A list of 200 names of 30 characters fits.
const COMPILED_BYTES_MAX: usize = 256 << 10;
/// The maximum number of capturing groups. A match takes memory for each group in each state of the compiled pattern.
const GROUPS_MAX: usize = 200;

/// A compiled pattern for the names of topics.
#[derive(Clone, Debug)]
pub struct Pattern {
    text: Arc<str>,
    whole_name: Arc<Regex>,
}

/// The reason why a string is not a valid pattern. Clients get INVALID_REGULAR_EXPRESSION.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PatternError {
    #[error("SubscribedTopicRegex has {len} bytes, but the maximum is {LEN_MAX}.")]
    TooLong { len: usize },
    #[error(
        "SubscribedTopicRegex has {groups} capturing groups, but the maximum is {GROUPS_MAX}: write them \
         as `(?:...)`."
    )]
    TooManyGroups { groups: usize },
    #[error("SubscribedTopicRegex `{text}` is not a valid regular expression: {reason}.")]
    Invalid { text: String, reason: String },
}

impl Pattern {
    pub fn compile(text: &str) -> Result<Pattern, PatternError> {
        Pattern::compile_within(text, COMPILED_BYTES_MAX)
    }

    /// Compiles a pattern that may also be matched against other names, such as the ids of groups.
    pub(crate) fn compile_for_any_text(text: &str) -> Result<Pattern, PatternError> {
        Pattern::build(text, Subject::AnyText, COMPILED_BYTES_MAX)
    }

    /// Compiles a pattern whose compiled form takes at most `bytes_max`.
    pub(crate) fn compile_within(text: &str, bytes_max: usize) -> Result<Pattern, PatternError> {
        Pattern::build(text, Subject::TopicNames, bytes_max)
    }

    fn build(text: &str, subject: Subject, bytes_max: usize) -> Result<Pattern, PatternError> {
        if text.len() > LEN_MAX {
            return Err(PatternError::TooLong { len: text.len() });
        }

        let build = |source: &str| {
            let regex = RegexBuilder::new(source).size_limit(bytes_max).build();
            regex.map_err(|error| PatternError::Invalid { text: text.to_owned(), reason: error.to_string() })
        };
        let source = re2::translate(text, subject);
        // Compile the text without anchors first, since unbalanced text such as `a)|(b` would compile once it is wrapped in them.
        let groups = build(&source)?.captures_len().saturating_sub(1);
        if groups > GROUPS_MAX {
            return Err(PatternError::TooManyGroups { groups });
        }
        Ok(Pattern { text: text.into(), whole_name: Arc::new(build(&format!(r"\A(?:{source})\z"))?) })
    }

    /// Whether the pattern matches the whole name.
    pub fn matches(&self, topic: &str) -> bool {
        self.whole_name.is_match(topic)
    }

    /// Returns a copy with its own scratch memory. A pattern keeps the scratch memory of its matches until it is dropped.
    pub(crate) fn with_own_scratch(&self) -> Pattern {
        Pattern { text: self.text.clone(), whole_name: Arc::new(Regex::clone(&self.whole_name)) }
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The regular expression that `matches` evaluates, with anchors and in the syntax of `regex_lite`.
    pub(crate) fn whole_name_regex(&self) -> &str {
        self.whole_name.as_str()
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
    }
}

impl Eq for Pattern {}
