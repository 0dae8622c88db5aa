//! `norn group list` and `describe`. Like `kafka-consumer-groups`, they show the lag of each partition.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::{DescribeGroupsRequest, GroupId, ListGroupsRequest};
use norn_core::acl::Operation;
use norn_protocol::{ErrorCode, StrBytes};
use serde_json::{json, Value};

use crate::client::assignment::assigned_partitions;
use crate::client::offsets::{self, Offsets, LATEST};
use crate::client::{committed, str_bytes, until_ready, Client, ClientError, Grant, Leaders, Partition};
use crate::columns::{count, Columns, Format};
use crate::output::printable;

/// Lists the groups of all brokers, with their states.
pub async fn list(client: &mut Client, format: Format) -> Result<String, ClientError> {
    let mut groups = BTreeMap::new();
    for id in client.brokers().await? {
        let response = until_ready(async || {
            let response = client.broker(id).await?.call(&ListGroupsRequest::default()).await?;
            ClientError::check(
                || format!("could not list the groups of broker {id}"),
                response.error_code,
                None,
            )?;
            Ok(response)
        });
        for group in response.await?.groups {
            groups.insert(group.group_id.0.to_string(), (group.group_state, group.protocol_type));
        }
    }
    let mut columns = Columns::new(&["GROUP", "STATE", "PROTOCOL"]);
    for (name, (state, protocol)) in groups {
        columns.row([name, state.to_string(), protocol.to_string()]);
    }
    Ok(format.table(&columns))
}

/// Describes the named groups: state, members, and the committed offset and lag of each partition.
pub async fn describe(client: &mut Client, names: &[String], format: Format) -> Result<String, ClientError> {
    let mut described = Vec::new();
    for name in names {
        let group = Group::read(client, name, Operation::Describe).await?;
        if !group.exists() {
            let code = ErrorCode::GroupIdNotFound;
            return Err(ClientError::Rejected { what: format!("group {name}"), code, message: None });
        }
        described.push(describe_one(client, name, &group).await?);
    }
    let text = || Vec::from_iter(described.iter().map(|(text, _)| text.as_str())).join("\n");
    Ok(format.either(|| described.iter().map(|(_, json)| json.clone()).collect(), text))
}

/// What a group's coordinator knows.
pub(super) struct Group {
    coordinator: i32,
    pub described: DescribedGroup,
    pub committed: Offsets,
}

impl Group {
    /// A denial names `operation`, which is what the caller is about to do.
    pub async fn read(client: &mut Client, name: &str, operation: Operation) -> Result<Group, ClientError> {
        until_ready(async || {
            let coordinator = client.coordinator(name, operation).await?;
            let described = describe_group(client, coordinator, name).await?;
            Ok(Group { coordinator, described, committed: committed(client, name).await? })
        })
        .await
    }

    pub fn exists(&self) -> bool {
        &*self.described.group_state != "Dead" || !self.committed.is_empty()
    }
}

/// The description as text and as JSON.
async fn describe_one(
    client: &mut Client,
    name: &str,
    group: &Group,
) -> Result<(String, Value), ClientError> {
    let Group { coordinator, described: group, committed } = group;
    let owners = owners(group);
    let partitions: BTreeSet<Partition> = committed.keys().chain(owners.keys()).cloned().collect();
    // Partitions without a leader, and those of deleted topics, have no end.
    let leaders = Leaders::of_existing(client, partitions.iter().map(|(topic, _)| topic.as_str())).await?;
    let (ends, _) = offsets::list(client, &leaders, &partitions, LATEST, false).await;
    let rows = || {
        partitions.iter().map(|partition| Row {
            partition,
            committed: committed.get(partition).copied(),
            end: ends.get(partition).copied(),
            owner: owners.get(partition).copied(),
        })
    };
    let (state, assignor) =
        (group.group_state.as_str(), Some(group.protocol_data.as_str()).filter(|it| !it.is_empty()));
    let text = format!(
        "group {}: {state}, {}, coordinator {coordinator}, assignor {}\n{}",
        printable(name),
        count(group.members.len(), "member"),
        printable(assignor.unwrap_or("-")),
        table(rows(), &idle_members(group, &owners)),
    );
    let member = |member: &DescribedGroupMember| {
        json!({
            "member": member.member_id.as_str(),
            "host": member.client_host.as_str(),
            "client": member.client_id.as_str(),
        })
    };
    let json = json!({
        "group": name,
        "state": state,
        "coordinator": coordinator,
        "assignor": assignor,
        "members": Vec::from_iter(group.members.iter().map(member)),
        "partitions": table(rows(), &[]).to_json(),
    });
    Ok((text, json))
}

async fn describe_group(
    client: &mut Client,
    coordinator: i32,
    name: &str,
) -> Result<DescribedGroup, ClientError> {
    let request = DescribeGroupsRequest::default().with_groups(vec![GroupId(str_bytes(name))]);
    let response = client.broker(coordinator).await?.call(&request).await?;
    let group = response.groups.into_iter().next().unwrap_or_default();
    if group.error_code == ErrorCode::GroupIdNotFound.code() {
        // Before version 6, the state of a group that does not exist is "Dead" without an error.
        return Ok(group.with_group_state(StrBytes::from_static_str("Dead")));
    }
    Grant::group(Operation::Describe, name).check(
        || format!("group {name}"),
        group.error_code,
        group.error_message.as_deref(),
    )?;
    Ok(group)
}

/// The member to which each partition is assigned.
fn owners(group: &DescribedGroup) -> BTreeMap<Partition, &DescribedGroupMember> {
    let mut owners = BTreeMap::new();
    for member in &group.members {
        for partition in assigned_partitions(&member.member_assignment) {
            owners.insert(partition, member);
        }
    }
    owners
}

/// The members without partitions.
fn idle_members<'a>(
    group: &'a DescribedGroup,
    owners: &BTreeMap<Partition, &DescribedGroupMember>,
) -> Vec<&'a DescribedGroupMember> {
    let assigned: BTreeSet<&str> = owners.values().map(|member| &*member.member_id).collect();
    group.members.iter().filter(|member| !assigned.contains(&*member.member_id)).collect()
}

struct Row<'a> {
    partition: &'a Partition,
    committed: Option<i64>,
    end: Option<i64>,
    owner: Option<&'a DescribedGroupMember>,
}

fn table<'a>(rows: impl Iterator<Item = Row<'a>>, idle: &[&DescribedGroupMember]) -> Columns {
    let mut columns =
        Columns::new(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER", "HOST", "CLIENT"]);
    let member = |member: Option<&DescribedGroupMember>| -> [Option<String>; 3] {
        let fields = member.map(|member| [&member.member_id, &member.client_host, &member.client_id]);
        fields.map_or(Default::default(), |fields| fields.map(|field| Some(field.to_string())))
    };
    for row in rows {
        let (topic, index) = row.partition;
        let lag = row.end.zip(row.committed).map(|(end, committed)| end.saturating_sub(committed).max(0));
        let [id, host, client] = member(row.owner);
        columns.values(json!([topic, index, row.committed, row.end, lag, id, host, client]));
    }
    for idle_member in idle {
        let [id, host, client] = member(Some(idle_member));
        columns.values(json!([null, null, null, null, null, id, host, client]));
    }
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_contains_the_lag_and_members_without_partitions() {
        let member = DescribedGroupMember::default()
            .with_member_id(str_bytes("m-1"))
            .with_client_host(str_bytes("/127.0.0.1"))
            .with_client_id(str_bytes("app"));
        let (first, second, gone) = (("t".into(), 0), ("t".into(), 1), ("old".into(), 0));
        let rows = [
            Row { partition: &gone, committed: Some(3), end: None, owner: None },
            Row { partition: &first, committed: Some(7), end: Some(10), owner: Some(&member) },
            Row { partition: &second, committed: None, end: Some(4), owner: Some(&member) },
        ];
        let idle = member.clone().with_member_id(str_bytes("m-2"));
        assert_eq!(
            table(rows.into_iter(), &[&idle]).to_string(),
            "TOPIC  PARTITION  COMMITTED  END  LAG  MEMBER  HOST        CLIENT\n\
             old    0          3          -    -    -       -           -\n\
             t      0          7          10   3    m-1     /127.0.0.1  app\n\
             t      1          -          4    -    m-1     /127.0.0.1  app\n\
             -      -          -          -    -    m-2     /127.0.0.1  app\n"
        );
    }
}
