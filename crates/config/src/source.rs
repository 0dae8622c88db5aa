//! The source of a value, for error messages and precedence.

use std::fmt;

/// Later variants take precedence.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Set by the program itself. Everything that an operator sets takes precedence.
    Default,
    File {
        path: String,
        /// The first line is 1.
        line: usize,
    },
    Env {
        var: String,
    },
    Flag {
        /// The argument, such as `num.partitions=3`.
        arg: String,
    },
    /// Changed while the broker runs (IncrementalAlterConfigs).
    Dynamic,
}

impl Source {
    /// Returns the precedence of the layer: file < variables of Kafka's images < other variables < flag < dynamic.
    pub(super) fn rank(&self) -> u8 {
        match self {
            Source::Default => 0,
            Source::File { .. } => 1,
            Source::Env { .. } if self.is_of_image() => 2,
            Source::Env { .. } => 3,
            Source::Flag { .. } => 4,
            Source::Dynamic => 5,
        }
    }

    /// Returns whether this is a variable of Kafka's images.
    pub(super) fn is_of_image(&self) -> bool {
        matches!(self, Source::Env { var } if var.starts_with("KAFKA_"))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Default => f.write_str("built-in"),
            Source::File { path, line } => write!(f, "{path}:{line}"),
            Source::Env { var } => f.write_str(var),
            // The argument may contain a secret. If it does not, the rest of the message shows its name and value.
            Source::Flag { .. } => f.write_str("--set"),
            Source::Dynamic => f.write_str("a dynamic setting"),
        }
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// One setting from one source, before validation.
#[derive(Clone, PartialEq, Eq)]
pub struct Layer {
    pub source: Source,
    pub key: String,
    pub value: String,
}

/// Omits the value, which may be a secret.
impl fmt::Debug for Layer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Layer").field("source", &self.source).field("key", &self.key).finish_non_exhaustive()
    }
}

impl Layer {
    pub fn new(source: Source, key: impl Into<String>, value: impl Into<String>) -> Layer {
        Layer { source, key: key.into(), value: value.into() }
    }
}

const ENV_PREFIX: &str = "NORN_";

/// Returns the setting of an environment variable: `NORN_LOG_DIRS` sets `log.dirs`. Returns `None` if the variable does not start
/// with `NORN_`. The names are unambiguous, since no setting contains an underscore.
pub fn property_of_env(var: &str) -> Option<String> {
    let rest = var.strip_prefix(ENV_PREFIX)?;
    if rest.is_empty() {
        return None;
    }
    Some(rest.to_ascii_lowercase().replace('_', "."))
}

/// Returns the environment variable that sets `property`.
pub fn env_of_property(property: &str) -> String {
    format!("{ENV_PREFIX}{}", property.to_ascii_uppercase().replace('.', "_"))
}
