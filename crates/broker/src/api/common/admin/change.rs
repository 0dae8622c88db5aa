//! Tracks an administrative change in progress, and writes it to the audit log.
//!
//! A handler creates a [`Change`] when it submits the work, and ends it with the result. If the client disconnects, the handler
//! is dropped while the work continues. So a dropped change is logged too, with an unknown outcome.

use std::{
    fmt::{self, Display, Write},
    sync::Arc,
};

use norn_config::setting;
use norn_core::{
    controller::Failure,
    metadata::{ConfigType, GROUP_CONFIGS, TOPIC_CONFIGS, mentions_secret},
};
use norn_protocol::ErrorCode;

use crate::api::Client;

/// The maximum length of a change's description, in bytes. It is large enough for all settings of a topic.
const TEXT_BYTES_MAX: usize = 4096;
/// The maximum number of characters of one name or value, so that a long one does not crowd out the others.
const WORD_CHARS_MAX: usize = 255;

/// An administrative change in progress. It writes one line to the audit log when it ends or is dropped.
#[must_use = "a change that is dropped is logged with an unknown outcome"]
pub(in crate::api) struct Change {
    client: Arc<Client>,
    text: Text,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Rejected,
    Done,
    Unknown,
}

impl Outcome {
    fn from_error(error: Option<ErrorCode>) -> Outcome {
        use ErrorCode::{
            CoordinatorNotAvailable, NotController, NotCoordinator, NotLeaderOrFollower, RequestTimedOut,
        };
        match error {
            None => Outcome::Done,
            // After these errors the change may still have been written, before the deadline or before the controller election.
            Some(
                RequestTimedOut
                | NotController
                | NotCoordinator
                | CoordinatorNotAvailable
                | NotLeaderOrFollower,
            ) => Outcome::Unknown,
            Some(_) => Outcome::Rejected,
        }
    }
}

impl Change {
    /// Starts a change. `what` is an imperative description, such as "delete topic orders".
    pub fn new(client: &Arc<Client>, what: impl Display) -> Change {
        let mut text = Text::default();
        text.add(what);
        Change { client: client.clone(), text, outcome: Outcome::Unknown }
    }

    /// Appends one more part to the change's description.
    pub fn add(&mut self, part: impl Display) {
        self.text.add(format_args!(", {part}"));
    }

    /// Adds a setting to the description. Its new value is shown only if the setting is known and holds no secret.
    pub fn add_setting(&mut self, verb: &str, name: &str, value: Option<&str>) {
        if self.text.0.len() > TEXT_BYTES_MAX {
            return;
        }
        let known =
            TOPIC_CONFIGS.get(name).ok().or_else(|| GROUP_CONFIGS.get(name).ok()).or_else(|| setting(name));
        let is_open = known.is_some_and(|def| def.kind != ConfigType::Password);
        let name = if mentions_secret(name) { "[hidden]" } else { word(name) };
        match value {
            None => self.add(format_args!("delete {name}")),
            Some(value) if is_open && !mentions_secret(value) => {
                self.add(format_args!("{verb} {name}={}", word(value)))
            }
            Some(_) => self.add(format_args!("{verb} {name}=[hidden]")),
        }
    }

    /// Logs the change, unless the error says that it has not taken effect.
    pub fn end(mut self, error: Option<ErrorCode>) {
        self.outcome = Outcome::from_error(error);
    }

    /// Like [`end`](Self::end), but also returns the controller's result.
    pub fn end_with<T>(self, result: Result<T, Failure>) -> Result<T, Failure> {
        self.end(result.as_ref().err().map(|failure| failure.code));
        result
    }

    /// Logs the change with those of its parts that were not rejected, if there are any.
    pub fn end_parts(mut self, parts: impl Iterator<Item = (impl Display, Option<ErrorCode>)>) {
        self.outcome = Outcome::Rejected;
        for (part, error) in parts.filter(|(_, error)| Outcome::from_error(*error) != Outcome::Rejected) {
            self.add(part);
            self.outcome = self.outcome.max(Outcome::from_error(error));
        }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        if self.outcome != Outcome::Rejected {
            let client = &self.client;
            client.audit.admin_change(
                client.principal(),
                client.peer,
                &self.text.0,
                self.outcome == Outcome::Done,
            );
        }
    }
}

/// Ends the next of a request's changes with its result. A validate-only request has no changes.
pub(in crate::api) fn end_next<T>(
    changes: &mut impl Iterator<Item = Change>,
    result: Result<T, Failure>,
) -> Result<T, Failure> {
    match changes.next() {
        Some(change) => change.end_with(result),
        None => result,
    }
}

/// Truncates a client's name or value to the length that a log line shows.
pub(in crate::api) fn word(text: &str) -> &str {
    text.char_indices().nth(WORD_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}

/// A length-limited text, which ends with an ellipsis if it was truncated.
#[derive(Default)]
struct Text(String);

impl Text {
    fn add(&mut self, part: impl Display) {
        if self.0.len() <= TEXT_BYTES_MAX && write!(self, "{part}").is_err() {
            self.0.push_str(" ...");
        }
    }
}

impl Write for Text {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        let end = part.floor_char_boundary(TEXT_BYTES_MAX - self.0.len());
        self.0.push_str(&part[..end]);
        if end < part.len() {
            return Err(fmt::Error);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_description_has_a_bound_and_no_secret() {
        norn_env::testing::run(|| async {
            let client = Arc::new(Client::new(([127, 0, 0, 1], 1).into(), "L".into(), Arc::default()));
            let mut change = Change::new(&client, "alter");
            change.add_setting("set", "retention.ms", Some("7"));
            change.add_setting("set", "retention.ms", Some("7 ssl.key.password=hunter2"));
            change.add_setting("set", "ssl.key.password=hunter2", None);
            for name in ["ssl.key.password", "listener.name.a.ssl.keystore.key", "unknown"] {
                change.add_setting("set", name, Some("hunter2"));
            }
            for _ in 0..3 {
                change.add("€".repeat(TEXT_BYTES_MAX));
            }

            let text = &change.text.0;
            assert!(text.starts_with("alter, set retention.ms=7, ") && !text.contains("hunter2"), "{text}");
            assert!(text.ends_with("€ ...") && text.len() <= TEXT_BYTES_MAX + 4);
        });
    }
}
