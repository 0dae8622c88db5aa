//! `norn group list` and `describe`. Like `kafka-consumer-groups`, they show the lag of each partition.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::ListGroupsRequest;
use norn_core::{acl::Operation, group::GroupType};
use norn_protocol::ErrorCode;
use serde_json::{Value, json};

use super::read::{Described, Group, Member};
use crate::client::offsets::{self, EARLIEST, Isolation, LATEST, Offsets};
use crate::client::{Client, ClientError, Leaders, Partition, until_ready};
use crate::columns::{Columns, Format, count};
use crate::output::printable;

/// Lists the groups of all brokers, with their states and types.
pub async fn list(client: &mut Client, format: Format) -> Result<String, ClientError> {
    // Retry the whole listing on failure: a failed broker's groups move to other brokers, which may already have been queried.
    let groups = until_ready(async || {
        let mut groups = BTreeMap::new();
        for id in client.brokers().await? {
            let response = client.broker(id).await?.call(&ListGroupsRequest::default()).await?;
            ClientError::check(
                || format!("could not list the groups of broker {id}"),
                response.error_code,
                None,
            )?;
            groups.extend(response.groups.into_iter().map(|group| (group.group_id.0.to_string(), group)));
        }
        Ok(groups)
    })
    .await?;
    let mut columns = Columns::new(&["GROUP", "STATE", "PROTOCOL", "TYPE"]);
    for (name, group) in groups {
        // A broker that reports no group type supports only one type.
        let kind =
            if group.group_type.is_empty() { GroupType::Classic.name() } else { group.group_type.as_str() };
        columns.row([
            name,
            group.group_state.to_string(),
            group.protocol_type.to_string(),
            kind.to_lowercase(),
        ]);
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
    let text = || described.iter().map(|(text, _)| text.as_str()).collect::<Vec<_>>().join("\n");
    Ok(format.either(|| described.iter().map(|(_, json)| json.clone()).collect(), text))
}

/// Returns the description as text and as JSON.
async fn describe_one(
    client: &mut Client,
    name: &str,
    group: &Group,
) -> Result<(String, Value), ClientError> {
    let Group { coordinator, described, committed } = group;
    let Described { kind, state, assignor, members } = described;
    let assigned = members.iter().flat_map(|member| &member.partitions);
    let partitions: BTreeSet<Partition> = committed.keys().chain(assigned).cloned().collect();
    // Partitions without a leader, and those of deleted topics, have no end offset.
    let leaders = Leaders::of_existing(client, partitions.iter().map(|(topic, _)| topic.as_str())).await?;
    let (ends, _) = offsets::list(client, &leaders, &partitions, LATEST, Isolation::ReadUncommitted).await;
    let mut committed = committed.clone();
    if *kind == GroupType::Share {
        // Deleted records count as consumed, but a leader stores the new start offset only while the group has members.
        let (log_starts, _) =
            offsets::list(client, &leaders, &partitions, EARLIEST, Isolation::ReadUncommitted).await;
        for (partition, start) in &mut committed {
            *start = log_starts.get(partition).map_or(*start, |log_start| i64::max(*log_start, *start));
        }
    }

    let mut columns = table(described, &committed, &ends);
    let assignor = if assignor.is_empty() { None } else { Some(assignor.as_str()) };
    let member =
        |member: &Member| json!({ "member": member.id, "host": member.host, "client": member.client });
    let json = json!({
        "group": name,
        "type": kind.name(),
        "state": state,
        "coordinator": coordinator,
        "assignor": assignor,
        "members": members.iter().map(member).collect::<Vec<_>>(),
        "partitions": columns.to_json(),
    });
    for idle in members.iter().filter(|member| member.partitions.is_empty()) {
        columns.values(json!([null, null, null, null, null, idle.id, idle.host, idle.client]));
    }

    let text = format!(
        "group {}: {state}, {}, coordinator {coordinator}, assignor {}, type {}\n{columns}",
        printable(name),
        count(members.len(), "member"),
        printable(assignor.unwrap_or("-")),
        kind.name(),
    );
    Ok((text, json))
}

/// Builds a table with one row per partition and assigned member. Only a share group assigns a partition to several members.
fn table(group: &Described, committed: &Offsets, ends: &Offsets) -> Columns {
    let mut columns = Columns::new(match group.kind {
        GroupType::Share => &["TOPIC", "PARTITION", "START", "END", "LAG", "MEMBER", "HOST", "CLIENT"],
        _ => &["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER", "HOST", "CLIENT"],
    });
    let mut owners: BTreeMap<&Partition, Vec<&Member>> =
        committed.keys().map(|partition| (partition, vec![])).collect();
    for member in &group.members {
        for partition in &member.partitions {
            owners.entry(partition).or_default().push(member);
        }
    }
    for (partition, members) in owners {
        let (topic, index) = partition;
        let committed = committed.get(partition);
        let end = ends.get(partition);
        let lag = end.zip(committed).map(|(end, committed)| end.saturating_sub(*committed).max(0));
        let nobody = members.is_empty().then_some([None; 3]);
        let members = members.iter().map(|member| [&member.id, &member.host, &member.client].map(Some));
        for [id, host, client] in members.chain(nobody) {
            columns.values(json!([topic, index, committed, end, lag, id, host, client]));
        }
    }
    columns
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_contains_the_lag_and_each_member_of_a_partition() {
        let [first, second, gone]: [Partition; 3] = [("t".into(), 0), ("t".into(), 1), ("old".into(), 0)];
        let member = |id: &str, partitions: Vec<Partition>| Member {
            id: id.to_owned(),
            host: "/127.0.0.1".to_owned(),
            client: "app".to_owned(),
            partitions,
        };
        let members =
            vec![member("m-1", vec![first.clone(), second.clone()]), member("m-2", vec![second.clone()])];
        let group =
            Described { kind: GroupType::Share, state: String::new(), assignor: String::new(), members };
        let committed = Offsets::from([(gone, 3), (first.clone(), 7)]);
        assert_eq!(
            table(&group, &committed, &Offsets::from([(first, 10), (second, 4)])).to_string(),
            "TOPIC  PARTITION  START  END  LAG  MEMBER  HOST        CLIENT\n\
             old    0          3      -    -    -       -           -\n\
             t      0          7      10   3    m-1     /127.0.0.1  app\n\
             t      1          -      4    -    m-1     /127.0.0.1  app\n\
             t      1          -      4    -    m-2     /127.0.0.1  app\n"
        );
    }
}
