//! The commands of `norn mirror` in Norn's private API.

use std::sync::Arc;

use norn_core::{
    acl::Operation,
    metadata::MirrorOptions,
    mirror::api::{Command, MirrorResponse},
};
use norn_env::clock::{self, Duration};
use norn_mirror::control::{Executed, Mirrors};

use super::{
    Change, Client,
    common::admin::change::{end_next, word},
};

/// How long a command may take. This is longer than the brokers' timeout for an unreachable source.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
/// The size limit of a command. It fits two patterns of maximum length, or the names of a thousand topics.
const COMMAND_BYTES_MAX: usize = 64 << 10;

/// Parses a command. Returns `None` if the body is not a mirror command, or is too long.
pub(super) fn parse(body: &[u8]) -> Option<Result<Command, String>> {
    #[derive(serde::Deserialize)]
    struct Tagged {
        command: String,
    }
    let tagged: Tagged = (body.len() <= COMMAND_BYTES_MAX).then(|| serde_json::from_slice(body))?.ok()?;
    let parsed = || serde_json::from_slice(body).map_err(|error| word(&error.to_string()).to_owned());
    tagged.command.starts_with(Command::PREFIX).then(parsed)
}

/// The operation on the cluster that the command needs. A dry run counts as a change, since it makes brokers connect to a source.
pub(super) fn operation(command: &Command) -> Operation {
    match command {
        Command::Status { .. } => Operation::Describe,
        _ => Operation::Alter,
    }
}

pub(super) async fn execute(command: Command, client: Arc<Client>, mirrors: Arc<Mirrors>) -> MirrorResponse {
    let what = described(&command);
    // A planned promotion repeats its request to keep going. Logging each repetition would flood the audit log.
    let is_repeated = matches!(command, Command::Promote { force: false, .. });
    let change = match &what {
        Some(what) if !is_repeated => Some(Change::new(&client, what)),
        _ => None,
    };
    let Executed { mirrors, waits, failure, begins_promotion } =
        mirrors.execute(command, clock::now() + COMMAND_TIMEOUT).await;
    if begins_promotion && let Some(what) = what {
        Change::new(&client, what).end(None);
    }
    let outcome = end_next(&mut change.into_iter(), failure.map_or(Ok(()), Err));
    let (error_code, error) = match outcome {
        Ok(()) => (0, String::new()),
        Err(failure) => (failure.code.code(), failure.message),
    };
    MirrorResponse { error_code, error, mirrors, waits, is_checked: true }
}

/// Describes the command's change for the audit log. Returns `None` for a read-only command.
fn described(command: &Command) -> Option<String> {
    Some(match command {
        Command::Status { .. }
        | Command::Create { dry_run: true, .. }
        | Command::Promote { dry_run: true, .. } => return None,
        Command::Create {
            name,
            options: MirrorOptions { from, topics, groups, acls, rate },
            exclude_topics,
            exclude_groups,
            accept,
            ..
        } => format!(
            "create mirror {} from {}, topics {}, groups {}, ACLs {acls}, rate {}{}{}{}",
            word(name),
            from.as_deref().map_or("its file", word),
            word(topics),
            word(groups),
            rate.map_or("unlimited".to_owned(), |rate| rate.to_string()),
            clause("without topics", exclude_topics.as_slice()),
            clause("without groups", exclude_groups.as_slice()),
            clause("accepting", accept),
        ),
        Command::Promote { name, topics, force, accept, .. } => format!(
            "{} the promotion of mirror {}, {}{}",
            if *force { "force" } else { "begin" },
            word(name),
            if topics.is_empty() { "all topics".to_owned() } else { topics.join(", ") },
            clause("accepting", accept),
        ),
        Command::Delete { name, force: false } => format!("delete mirror {}", word(name)),
        Command::Delete { name, force: true } => format!("delete mirror {} by force", word(name)),
        Command::Accept { name, incompatibilities } => {
            format!("change mirror {}{}", word(name), clause("accepting", incompatibilities))
        }
        Command::Recopy { name, topics } => {
            format!("change mirror {}{}", word(name), clause("copying again", topics))
        }
    })
}

/// Formats a labelled list for an audit description. Returns an empty string if there are no values.
fn clause(label: &str, values: &[String]) -> String {
    if values.is_empty() {
        return String::new();
    }
    let words: Vec<_> = values.iter().map(|value| word(value)).collect();
    format!(", {label} {}", words.join(", "))
}
