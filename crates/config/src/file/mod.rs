//! Parses the configuration file of a broker or a client into layers.

mod properties;
pub mod providers;

use norn_env::text;
pub use properties::parse as parse_properties;
pub(super) use properties::{join_lines, unescape};
use providers::ProviderError;

use super::{Layer, Source};

/// One setting in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The number of its first line, from 1.
    pub line: usize,
    pub key: String,
    pub value: String,
}

/// An error in the syntax of a file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {reason}")]
pub struct SyntaxError {
    pub line: usize,
    pub reason: String,
}

/// Why the settings could not be read.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("could not read {path}: {source}")]
    Read { path: String, source: std::io::Error },
    #[error("{path}:{line}: {reason}")]
    Syntax { path: String, line: usize, reason: String },
    #[error("the value of {var} is not UTF-8")]
    EnvNotUtf8 { var: String },
    #[error("--set {arg}: use --set key=value, such as --set num.partitions=3")]
    Set { arg: String },
    #[error(transparent)]
    Provider(#[from] ProviderError),
}

/// Returns the settings that `parse` finds in a file. `path` is only used for messages.
pub fn layers(
    path: &str,
    content: &[u8],
    parse: impl FnOnce(&str) -> Result<Vec<Entry>, SyntaxError>,
) -> Result<Vec<Layer>, SettingsError> {
    let parsed = match text::decode(content) {
        Ok(text) => parse(&text),
        Err(error) => Err(SyntaxError { line: error.line, reason: "not UTF-8".to_owned() }),
    };
    let entries = parsed.map_err(|SyntaxError { line, reason }| SettingsError::Syntax {
        path: path.to_owned(),
        line,
        reason,
    })?;
    let layer = |entry: Entry| {
        let source = Source::File { path: path.to_owned(), line: entry.line };
        Layer::new(source, entry.key, entry.value)
    };
    Ok(entries.into_iter().map(layer).collect())
}
