//! Writes the log to standard error, as text or JSON. `NORN_LOG` sets the initial filter, and clients can change the levels at
//! runtime.

use std::io::{self, IsTerminal};
use std::time::Duration;

use norn_broker::{Loggers, expand_log_filter};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::{EnvFilter, filter::Targets, fmt, prelude::*, reload};

use super::log_queue::LogQueue;

/// The environment variable with the filter, such as `debug` or `info,norn_log=trace`.
const FILTER_VARIABLE: &str = "NORN_LOG";
const DEFAULT_FILTER: &str = "info";

/// How long the end of the process waits until the last lines are written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

static QUEUE: LogQueue = LogQueue::new();

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    Text,
    Json,
}

/// Why logging could not start.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{FILTER_VARIABLE}={value}: {reason}; use error, warn, info, debug, trace, or target=level,...")]
    Filter { value: String, reason: String },
    #[error("could not start the thread that writes the log: {0}")]
    Thread(io::Error),
}

/// Starts to write log lines to standard error.
pub fn start(format: LogFormat) -> Result<Loggers, LogError> {
    let value = std::env::var(FILTER_VARIABLE).ok().filter(|value| !value.is_empty());
    let value = value.unwrap_or_else(|| DEFAULT_FILTER.to_owned());
    let (layer, handle) = reload::Layer::new(filter(&value)?);
    let writer = std::thread::Builder::new().name("norn-log".into());
    writer.spawn(|| QUEUE.write_to(&mut io::stderr(), log_lost_lines)).map_err(LogError::Thread)?;

    // The queue counts lost lines, so the subscriber need not report errors.
    let lines = fmt::layer().log_internal_errors(false).with_writer(&QUEUE);
    let subscriber = tracing_subscriber::registry().with(layer);
    match format {
        LogFormat::Text => subscriber.with(lines.with_ansi(io::stderr().is_terminal())).init(),
        LogFormat::Json => subscriber.with(lines.json().flatten_event(true)).init(),
    }
    Ok(Loggers::new(levels(&value), move |levels| {
        // Of two directives for one target, the later one counts. A reload fails only once the subscriber is gone.
        let _ = handle.reload(EnvFilter::new(expand_log_filter(&format!("{value},{levels}"))));
    }))
}

/// Returns the levels of a filter by target, without its directives for spans and fields.
fn levels(filter: &str) -> Vec<(String, LevelFilter)> {
    let plain =
        filter.split(',').filter(|directive| !directive.is_empty() && !directive.contains(['[', ']']));
    let of_one = |targets: Targets| {
        targets.default_level().map(|level| (String::new(), level)).into_iter().chain(targets)
    };
    plain.filter_map(|directive| directive.trim().parse().ok()).flat_map(of_one).collect()
}

/// Waits until all previous lines are written, or for a short time if nobody reads them. Call it before the process ends.
pub fn flush() {
    QUEUE.flush(FLUSH_TIMEOUT);
}

fn log_lost_lines(lines: u64) {
    tracing::warn!(lines, "log lines were lost: standard error could not be written fast enough or failed");
}

fn filter(value: &str) -> Result<EnvFilter, LogError> {
    let invalid = |reason: String| LogError::Filter { value: value.to_owned(), reason };
    EnvFilter::builder().parse(expand_log_filter(value)).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::filter;

    #[test]
    fn filters_are_levels_or_targets_with_levels() {
        assert!(filter("debug").is_ok());
        assert!(filter("info,norn_log=trace").is_ok());
        let error = filter("norn_log=loud").expect_err("no such level").to_string();
        assert!(error.starts_with("NORN_LOG=norn_log=loud: "), "{error}");
    }
}
