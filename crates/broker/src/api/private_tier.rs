//! The commands of `norn tier` in the private API: what they need of the ACLs, and what they leave in the audit log.

use std::sync::Arc;

use norn_core::{
    acl::Operation,
    tier::api::{Answer, Command, Restore},
};
use serde_json::Value;

use super::{
    common::change::{end_next, word},
    Change, Client,
};
use crate::tier::TierAdmin;

/// The operation on the cluster that the command needs.
pub(super) fn operation(command: &Command) -> Operation {
    match command {
        Command::Folders { .. }
        | Command::Describe { .. }
        | Command::Claims { .. }
        | Command::Status { .. } => Operation::Describe,
        // A verification changes nothing, but downloads all records, for which a provider charges.
        Command::Verify { .. } | Command::Restore(_) => Operation::Alter,
    }
}

pub(super) async fn execute(command: Command, client: Arc<Client>, admin: Arc<TierAdmin>) -> Answer<Value> {
    let change = match &command {
        Command::Restore(asked) if !asked.is_dry_run => Some(change(&client, asked)),
        _ => None,
    };
    let outcome = admin.execute(command).await;
    match end_next(&mut change.into_iter(), outcome) {
        Ok(result) => Answer { error_code: 0, error: String::new(), result: Some(result) },
        Err(failure) => Answer { error_code: failure.code.code(), error: failure.message, result: None },
    }
}

fn change(client: &Arc<Client>, asked: &Restore) -> Change {
    let name = word(&asked.name);
    let cluster = word(&asked.source.cluster);
    let id = asked.source.topic_id;
    let mut change = Change::new(client, format_args!("restore topic {name} from {cluster}/{id}"));
    if asked.takes_over {
        change.add("take over its objects");
    }
    for (name, value) in &asked.configs {
        change.add_setting("set", name, Some(value));
    }
    change
}
