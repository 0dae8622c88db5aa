//! The `norn tier` commands in the private API: their required ACL permissions, and their audit log entries.

use std::sync::Arc;

use norn_core::{
    acl::Operation,
    tier::api::{Command, Restore, TierResponse},
};
use norn_tier::TierAdmin;
use serde_json::Value;

use super::{
    Change, Client,
    common::admin::change::{end_next, word},
};

/// The operation on the cluster that the command needs.
pub(super) fn operation(command: &Command) -> Operation {
    match command {
        Command::Folders { .. }
        | Command::Describe { .. }
        | Command::Leases { .. }
        | Command::Status { .. }
        | Command::Inspect { .. }
        | Command::Waiting { .. } => Operation::Describe,
        // A verification changes nothing, but downloads all records, for which a provider charges.
        Command::Verify { .. }
        | Command::VerifyPartitions { .. }
        | Command::Restore(_)
        | Command::RestoreTopic(_)
        | Command::RestoreGroups {}
        | Command::Purge { .. }
        | Command::CheckPurge { .. }
        | Command::Reclaim {} => Operation::Alter,
    }
}

pub(super) async fn execute(
    command: Command,
    client: Arc<Client>,
    admin: Arc<TierAdmin>,
) -> TierResponse<Value> {
    let change = change(&client, &command);
    let outcome = admin.execute(command).await;
    match end_next(&mut change.into_iter(), outcome) {
        Ok(result) => TierResponse { error_code: 0, error: String::new(), result: Some(result) },
        Err(failure) => {
            TierResponse { error_code: failure.code.code(), error: failure.message, result: None }
        }
    }
}

fn change(client: &Arc<Client>, command: &Command) -> Option<Change> {
    let what = match command {
        Command::Restore(requested) | Command::RestoreTopic(requested) => return restore(client, requested),
        Command::RestoreGroups {} => "set the offsets of groups in restored topics".to_owned(),
        Command::Purge { source } => {
            format!("purge the deleted records of topic {}", source.topic_id)
        }
        Command::Reclaim {} => "reclaim the remote storage".to_owned(),
        _ => return None,
    };
    Some(Change::new(client, what))
}

fn restore(client: &Arc<Client>, restore: &Restore) -> Option<Change> {
    if restore.is_dry_run {
        return None;
    }
    let name = word(&restore.name);
    let cluster = word(&restore.source.cluster);
    let id = restore.source.topic_id;
    let mut change = Change::new(client, format_args!("restore topic {name} from {cluster}/{id}"));
    if let Some(new_name) = &restore.new_name {
        change.add(format_args!("name it {}", word(new_name)));
    }
    if restore.takes_over {
        change.add("take over its objects");
    }
    if restore.with_deleted {
        change.add("include its deleted records");
    }
    if restore.accepts_loss {
        change.add("accept the loss of records");
    }
    for (name, value) in &restore.configs {
        change.add_setting("set", name, Some(value));
    }
    Some(change)
}
