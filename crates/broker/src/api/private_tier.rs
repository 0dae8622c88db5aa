//! The `norn tier` commands in the private API: their required ACL permissions, and their audit log entries.

use std::sync::Arc;

use norn_core::{
    acl::Operation,
    tier::api::{Answer, Command, ExtendedCommand, TopicRestore},
};
use serde_json::Value;

use super::{
    common::admin::change::{end_next, word},
    Change, Client,
};
use crate::tier::TierAdmin;

pub(super) enum TierCommand {
    Basic(Command),
    Extended(ExtendedCommand),
}

pub(super) fn parse(body: &[u8]) -> Option<TierCommand> {
    let basic = serde_json::from_slice(body).map(TierCommand::Basic);
    basic.or_else(|_| serde_json::from_slice(body).map(TierCommand::Extended)).ok()
}

/// The operation on the cluster that the command needs.
pub(super) fn operation(command: &TierCommand) -> Operation {
    match command {
        TierCommand::Basic(
            Command::Folders { .. }
            | Command::Describe { .. }
            | Command::Claims { .. }
            | Command::Status { .. },
        )
        | TierCommand::Extended(ExtendedCommand::Inspect { .. } | ExtendedCommand::Waiting { .. }) => {
            Operation::Describe
        }
        // A verification changes nothing, but downloads all records, for which a provider charges.
        TierCommand::Basic(Command::Verify { .. } | Command::Restore(_)) | TierCommand::Extended(_) => {
            Operation::Alter
        }
    }
}

pub(super) async fn execute(
    command: TierCommand,
    client: Arc<Client>,
    admin: Arc<TierAdmin>,
) -> Answer<Value> {
    let change = change(&client, &command);
    let outcome = match command {
        TierCommand::Basic(command) => admin.execute(command).await,
        TierCommand::Extended(command) => admin.execute_extended(command).await,
    };
    match end_next(&mut change.into_iter(), outcome) {
        Ok(result) => Answer { error_code: 0, error: String::new(), result: Some(result) },
        Err(failure) => Answer { error_code: failure.code.code(), error: failure.message, result: None },
    }
}

fn change(client: &Arc<Client>, command: &TierCommand) -> Option<Change> {
    let what = match command {
        TierCommand::Basic(Command::Restore(asked)) => {
            return restore(client, &TopicRestore::from(asked.clone()))
        }
        TierCommand::Extended(ExtendedCommand::Restore(asked)) => return restore(client, asked),
        TierCommand::Extended(ExtendedCommand::RestoreGroups {}) => {
            "set the offsets of groups in restored topics".to_owned()
        }
        TierCommand::Extended(ExtendedCommand::Purge { source }) => {
            format!("purge the deleted records of topic {}", source.topic_id)
        }
        TierCommand::Extended(ExtendedCommand::Reclaim {}) => "reclaim the remote storage".to_owned(),
        _ => return None,
    };
    Some(Change::new(client, what))
}

fn restore(client: &Arc<Client>, asked: &TopicRestore) -> Option<Change> {
    let restore = &asked.restore;
    if restore.is_dry_run {
        return None;
    }
    let name = word(&restore.name);
    let cluster = word(&restore.source.cluster);
    let id = restore.source.topic_id;
    let mut change = Change::new(client, format_args!("restore topic {name} from {cluster}/{id}"));
    if let Some(new_name) = &asked.new_name {
        change.add(format_args!("name it {}", word(new_name)));
    }
    if restore.takes_over {
        change.add("take over its objects");
    }
    if asked.with_deleted {
        change.add("include its deleted records");
    }
    if asked.accepts_loss {
        change.add("accept the loss of records");
    }
    for (name, value) in &restore.configs {
        change.add_setting("set", name, Some(value));
    }
    Some(change)
}
