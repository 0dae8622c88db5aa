//! `norn group delete`.

use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};
use norn_core::{acl::Operation, group::GroupType};
use norn_protocol::ErrorCode;

use super::read::Group;
use crate::client::{Client, ClientError, Grant, str_bytes, until_ready};
use crate::columns::count;
use crate::output::printable;

/// Deletes groups. With `if_exists`, a missing one is not an error.
pub async fn run(
    client: &mut Client,
    names: &[String],
    dry_run: bool,
    if_exists: bool,
) -> Result<String, ClientError> {
    let mut out = String::new();
    let mut errors = vec![];
    for name in names {
        match delete(client, name, dry_run).await {
            Ok(line) => out.push_str(&line),
            Err(error) if if_exists && error.code() == Some(ErrorCode::GroupIdNotFound) => {
                out.push_str(&format!("group {} does not exist\n", printable(name)));
            }
            Err(error) => errors.push(error),
        }
    }
    ClientError::partial(out, errors)
}

async fn delete(client: &mut Client, name: &str, dry_run: bool) -> Result<String, ClientError> {
    let what = || format!("could not delete group {name}");
    let group = Group::read(client, name, Operation::Delete).await?;
    if !group.exists() || !group.described.members.is_empty() {
        let code = if group.exists() { ErrorCode::NonEmptyGroup } else { ErrorCode::GroupIdNotFound };
        return Err(ClientError::Rejected { what: what(), code, message: None });
    }

    let noun = if group.described.kind == GroupType::Share { "start offset" } else { "committed offset" };
    let subject = format!("group {} with {}", printable(name), count(group.committed.len(), noun));
    if dry_run {
        return Ok(format!("would delete {subject}\n"));
    }

    let request = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(str_bytes(name))]);
    until_ready(async || {
        let coordinator = client.coordinator(name, Operation::Delete).await?;
        for result in client.broker(coordinator).await?.call(&request).await?.results {
            Grant::group(Operation::Delete, name).check(what, result.error_code, None)?;
        }
        Ok(())
    })
    .await?;
    Ok(format!("deleted {subject}\n"))
}
