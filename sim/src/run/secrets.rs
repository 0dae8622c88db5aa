//! `no-secret`: no line that a broker logs contains a password or a key of its world.
//!
//! The check reads the levels that are on by default, and all lines of the code that handles secrets.

use std::cell::RefCell;

use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer};

use super::logs::Line;
use crate::report::Finding;

thread_local! {
    /// The name and the text of each secret of the world on this thread.
    static SECRETS: RefCell<Vec<(String, String)>> = const { RefCell::new(vec![]) };
    /// The first line with one of them.
    static LEAK: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Adds a text that must not be logged. `name` tells a reader of the finding what it is.
pub fn add(name: &str, text: &str) {
    SECRETS.with_borrow_mut(|secrets| secrets.push((name.to_owned(), text.to_owned())));
}

/// The first leak so far.
pub fn finding() -> Option<Finding> {
    LEAK.with_borrow(|leak| leak.as_ref().map(|detail| Finding::new("no-secret", detail.clone())))
}

/// Whether the check reads the lines of this call site.
pub(super) fn reads(metadata: &Metadata<'_>) -> bool {
    let level = *metadata.level();
    let target = metadata.target();
    let handles_secrets = ["security", "config", "tls", "login"].iter().any(|part| target.contains(part));
    metadata.is_event()
        && !target.starts_with("norn_sim")
        && (level <= Level::INFO || (level == Level::DEBUG && handles_secrets))
}

/// Searches the lines.
pub(super) struct Search;

impl<S: Subscriber> Layer<S> for Search {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if SECRETS.with_borrow(Vec::is_empty) || !reads(event.metadata()) {
            return;
        }
        let mut line = Line(String::new());
        event.record(&mut line);
        let leaked = SECRETS.with_borrow(|secrets| {
            secrets.iter().find(|(_, text)| line.0.contains(text.as_str())).map(|(name, _)| name.clone())
        });
        if let Some(name) = leaked {
            let detail = format!("{} logged the secret \"{name}\":{}", event.metadata().target(), line.0);
            LEAK.with_borrow_mut(|leak| {
                leak.get_or_insert(detail);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn a_secret_is_found_in_a_field_of_a_broker() {
        add("a password", "hunter2");
        tracing::subscriber::with_default(tracing_subscriber::registry().with(Search), || {
            tracing::warn!(target: "norn_broker::server", user = "alice", "a login has failed");
            tracing::warn!(target: "norn_sim::fault", "the password is now hunter2");
            assert!(finding().is_none());
            tracing::warn!(target: "norn_broker::server", given = "hunter2", "a login has failed");
        });
        assert!(finding().is_some_and(|finding| finding.detail.contains("a password")));
    }
}
