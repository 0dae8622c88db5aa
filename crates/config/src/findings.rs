//! Builds errors and warnings about a setting, with its value and source.

use super::error::{ConfigError, Warning};
use super::source::Source;
use super::values::{Stated, Values};

/// Returns the value of `name`, or its default.
fn value_with_source(values: &Values, name: &str) -> Stated {
    values.stated(name).cloned().unwrap_or_else(|| Stated {
        value: values.value(name).unwrap_or_default().to_owned(),
        source: Source::Default,
    })
}

pub(super) fn invalid(values: &Values, name: &str, allowed: impl Into<String>) -> ConfigError {
    let Stated { value, source } = value_with_source(values, name);
    ConfigError::Invalid {
        at: source,
        name: values.stated_name(name).to_owned(),
        value,
        allowed: allowed.into(),
    }
}

pub(super) fn unsupported(values: &Values, name: &str, reason: impl Into<String>) -> ConfigError {
    let Stated { value, source } = value_with_source(values, name);
    ConfigError::Unsupported {
        at: source,
        name: values.stated_name(name).to_owned(),
        value,
        reason: reason.into(),
    }
}

pub(super) fn note(values: &Values, name: &str, note: impl Into<String>) -> Warning {
    let Stated { value, source } = value_with_source(values, name);
    Warning::Note { at: source, name: values.stated_name(name).to_owned(), value, note: note.into() }
}
