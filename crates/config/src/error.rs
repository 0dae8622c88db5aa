//! Errors and warnings about a configuration. Each message contains the location, the value, and how to correct it.

use std::fmt;

use super::source::Source;

/// A problem that prevents startup. All problems are reported together.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// Neither Norn nor Kafka 4 has this setting.
    #[error("{at}: unknown setting {name}{}", Hint(nearest))]
    Unknown { at: Source, name: String, nearest: Option<String> },
    /// An unknown name, which is not shown since it may be a part of the secret above it.
    #[error(
        "{at}: this line follows {secret}, and is not a setting; if it continues that value, end the line above with a backslash"
    )]
    AfterSecret { at: Source, secret: String },
    /// A topic-level setting was used instead of the broker setting for its default.
    #[error("{at}: {name} is a setting of topics; the default for all topics is {broker_name}")]
    TopicSetting { at: Source, name: String, broker_name: String },
    /// Kafka 4 no longer has this setting.
    #[error("{at}: {name} was removed in Kafka 4: {reason}")]
    Removed { at: Source, name: String, reason: String },
    /// The value has the wrong type or is out of bounds.
    #[error("{at}: {name} = {value:?}: must be {allowed}")]
    Invalid { at: Source, name: String, value: String, allowed: String },
    /// Norn does not support the value, and ignoring it would make the broker less safe than requested, or change what clients see.
    #[error("{at}: {name} = {value:?}: not supported, {reason}")]
    Unsupported { at: Source, name: String, value: String, reason: String },
    /// Two settings contradict each other.
    #[error("{at}: {name} = {value:?}: contradicts {other} ({other_at}): {reason}")]
    Conflict { at: Source, name: String, value: String, other: String, other_at: Source, reason: String },
}

struct Hint<'a>(&'a Option<String>);

impl fmt::Display for Hint<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(name) => write!(f, "; did you mean {name}?"),
            None => Ok(()),
        }
    }
}

/// A problem that does not prevent startup.
#[derive(Clone, Debug, PartialEq, Eq, strum::Display)]
pub enum Warning {
    /// Norn does not support this setting of Kafka 4, so the value has no effect.
    #[strum(to_string = "{at}: {name} = {value:?} has no effect: {reason}")]
    Ignored { at: Source, name: String, value: String, reason: String },
    /// The same source sets a setting twice. The later value is used.
    #[strum(to_string = "{used}: {name} was already set at {first}; the later value is used")]
    Repeated { name: String, first: Source, used: Source },
    /// The value has an effect that the operator may not expect.
    #[strum(to_string = "{at}: {name} = {value:?}: {note}")]
    Note { at: Source, name: String, value: String, note: String },
}
