//! `norn group delete`.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};
use norn_core::acl::Operation;
use serde_json::json;

use super::read::{self, Group};
use crate::client::{Client, ClientError, Coordinated, Grant, call_in_batches, str_bytes, until_complete};
use crate::columns::count;
use crate::output::printable;
use crate::preview::Preview;

const GROUPS_PER_REQUEST: usize = 250;

/// Deletes groups. With `if_exists`, a missing one is not an error.
pub async fn run(
    client: &mut Client,
    names: &[String],
    preview: Preview,
    if_exists: bool,
) -> Result<String, ClientError> {
    let (groups, mut errors) = read::named(client, names, Operation::Delete).await?;
    let mut deleted = BTreeMap::new();
    let mut missing = Vec::new();
    for (name, group) in &groups {
        if if_exists && !group.exists() {
            missing.push(name);
        } else if let Err(error) = check(name, group) {
            errors.push(error);
        } else {
            deleted.insert(name.clone(), group);
        }
    }
    if !preview.dry_run && !deleted.is_empty() {
        let done = delete(client, deleted.keys().cloned().collect(), &mut errors).await?;
        deleted.retain(|name, _| done.contains(name));
    }

    let json = || {
        let groups =
            deleted.iter().map(|(name, group)| json!({ "group": name, "offsets": group.committed.len() }));
        json!({ "deleted": groups.collect::<Vec<_>>(), "missing": missing })
    };
    let text = || {
        let verb = preview.verb("delete", "deleted");
        let mut text = String::new();
        for (name, group) in &deleted {
            let offsets = count(group.committed.len(), group.offset_noun());
            text += &format!("{verb} group {} with {offsets}\n", printable(name));
        }
        for name in &missing {
            text += &format!("group {} does not exist\n", printable(name));
        }
        text
    };
    ClientError::partial(preview.report(json, text), errors)
}

fn failure(name: &str) -> String {
    format!("could not delete group {name}")
}

fn check(name: &str, group: &Group) -> Result<(), ClientError> {
    let what = failure(name);
    group.check_exists(&what)?;
    group.check_empty(&what)?;
    group.check_grant(name, Operation::Delete, &what)
}

/// Returns the groups that were deleted. Each other one leaves an error.
async fn delete(
    client: &mut Client,
    mut pending: Vec<String>,
    errors: &mut Vec<ClientError>,
) -> Result<BTreeSet<String>, ClientError> {
    let mut done = BTreeSet::new();
    let ((), failures) = until_complete(async |errors: &mut Vec<ClientError>| {
        pending.retain(|name| !done.contains(name));
        let names = Coordinated::Group.find(client, &pending, Operation::Delete, errors).await?;
        let batches = call_in_batches(client, &names, GROUPS_PER_REQUEST, request, errors).await;
        for result in batches.into_iter().flat_map(|batch| batch.response.results) {
            let name = result.group_id.0.as_str();
            match Grant::group(Operation::Delete, name).check(|| failure(name), result.error_code, None) {
                Ok(()) => {
                    done.insert(name.to_owned());
                }
                Err(error) => errors.push(error),
            }
        }
        Ok(())
    })
    .await?;
    errors.extend(failures);
    Ok(done)
}

fn request(names: &[String]) -> DeleteGroupsRequest {
    let ids = names.iter().map(|name| GroupId(str_bytes(name)));
    DeleteGroupsRequest::default().with_groups_names(ids.collect())
}
