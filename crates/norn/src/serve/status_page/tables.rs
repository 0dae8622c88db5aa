//! Selects and orders the rows of the page's three views: the cluster, a topic and a group. Pure.

use std::cmp::Reverse;

use norn_core::metadata::Partition;
use norn_protocol::types::NodeId;
use serde_json::{Value, json};

use super::scan::{GroupRow, Scan, TopicRow};
use super::selection::Selection;
use crate::columns::age;
use crate::group::lag::{self, Total};
use crate::transaction::open::OpenTransaction;

pub fn cluster(scan: &Scan, selection: &Selection) -> Value {
    let mut topics: Vec<&TopicRow> =
        scan.topic_rows.iter().filter(|row| selection.matches(&row.name)).collect();
    sort_topics(&mut topics, &selection.sort);
    let is_selected = |row: &&GroupRow| {
        selection.matches(&row.name) || row.topics.keys().any(|topic| selection.matches(topic))
    };
    let groups: Vec<&GroupRow> = scan.group_rows.iter().filter(is_selected).collect();
    let moves: Vec<_> =
        scan.image.reassignments().filter(|(topic, ..)| selection.matches(&topic.name)).collect();
    json!({
        "disks": selection.page("disks", &scan.disks.directories, |directory| json!(directory)),
        "moves": selection.page("moves", &moves, |(topic, index, partition)| move_row(scan, &topic.name, index.0, partition)),
        "topics": selection.page("topics", &topics, |row| topic_row(row)),
        "groups": selection.page("groups", &groups, |row| group_row(scan, row, row.total.lag)),
        "rates": scan.rates.total,
        "interval": scan.rates.interval.as_secs_f64(),
        "stored": scan.disks.directories.iter().map(|directory| directory.stored).sum::<u64>(),
    })
}

/// Sorts by a figure, highest first. The sort is stable, so equal topics stay in the order of their names.
fn sort_topics(topics: &mut [&TopicRow], sort: &str) {
    let column = match sort {
        "records" => 0,
        "in" => 1,
        "out" => 2,
        "size" => return topics.sort_by_key(|row| Reverse(row.bytes)),
        "partitions" => {
            return topics.sort_by_key(|row| Reverse((row.offline, row.under_replicated, row.partitions)));
        }
        _ => return,
    };
    let rate = |row: &TopicRow| row.rates.map_or(-1.0, |rates| rates[column]);
    topics.sort_by(|a, b| rate(b).total_cmp(&rate(a)));
}

fn topic_row(row: &TopicRow) -> Value {
    json!({
        "name": row.name,
        "partitions": row.partitions,
        "replicas": row.replicas,
        "offline": row.offline,
        "under_replicated": row.under_replicated,
        "rates": row.rates.map_or([None; 3], |rates| rates.map(Some)),
        "bytes": row.bytes,
    })
}

fn group_row(scan: &Scan, row: &GroupRow, lag: Option<i64>) -> Value {
    let group = &scan.groups[&row.name];
    json!({
        "name": row.name,
        "state": group.state,
        "kind": group.kind,
        "members": group.member_count(),
        "lag": lag,
        "lost": row.total.lost,
        "is_partial": row.total.is_partial,
    })
}

fn move_row(scan: &Scan, topic: &str, index: i32, partition: &Partition) -> Value {
    let bytes_on = |node: NodeId| scan.disks.replica(topic, index, node.0);
    json!({
        "topic": topic,
        "partition": index,
        "from": ids(partition.original()),
        "to": ids(partition.target()),
        "copied": partition.adding().map(bytes_on).min().flatten(),
        "bytes": partition.leader.and_then(bytes_on),
    })
}

fn ids<'a>(nodes: impl IntoIterator<Item = &'a NodeId>) -> String {
    nodes.into_iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(", ")
}

/// Returns the view of a topic, or `None` if it does not exist.
pub fn topic(scan: &Scan, name: &str, selection: &Selection) -> Option<Value> {
    let topic = scan.image.topic_by_name(name)?;
    let row = scan.topic_rows.iter().find(|row| row.name == name)?;
    let partitions: Vec<(i32, &Partition)> =
        topic.partitions().map(|(index, partition)| (index.0, &**partition)).collect();
    let partition_row = |&(index, partition): &(i32, &Partition)| {
        let bounds = scan.logs.get(&(name.to_owned(), index)).copied().flatten();
        json!({
            "index": index,
            "leader": partition.leader.map(|leader| leader.0),
            "replicas": ids(&partition.replicas),
            "isr": ids(&partition.isr),
            "is_under_replicated": partition.isr.len() < partition.replication_factor(),
            "start": bounds.map(|bounds| bounds.start),
            "end": bounds.map(|bounds| bounds.end),
            "bytes": partition.leader.and_then(|leader| scan.disks.replica(name, index, leader.0)),
        })
    };

    let mut readers: Vec<(&GroupRow, Option<i64>)> =
        scan.group_rows.iter().filter_map(|row| Some((row, *row.topics.get(name)?))).collect();
    readers.sort_by_key(|(_, lag)| Reverse(*lag));
    let of_topic = scan.transactions.range((name.to_owned(), 0)..=(name.to_owned(), i32::MAX));
    let transactions: Vec<&OpenTransaction> = of_topic.flat_map(|(_, open)| open).collect();
    Some(json!({
        "topic": topic_row(row),
        "partitions": selection.page("partitions", &partitions, partition_row),
        "groups": selection.page("groups", &readers, |(row, lag)| group_row(scan, row, *lag)),
        "transactions": transaction_table(scan, &transactions, selection),
    }))
}

/// Returns the view of a group, or `None` if no coordinator has listed it.
pub fn group(scan: &Scan, name: &str, selection: &Selection) -> Option<Value> {
    let group = scan.groups.get(name)?;
    let progress = lag::progress(group, &scan.logs);
    let total = Total::of(group, &progress);
    let transactions = lag::blocking_transactions(&progress, &scan.transactions);
    let mut worst_first: Vec<_> = progress.iter().collect();
    worst_first.sort_by_key(|progress| Reverse(progress.lag));

    let partitions = selection.page("partitions", &worst_first, |progress| {
        json!({
            "topic": progress.partition.0,
            "index": progress.partition.1,
            "committed": progress.committed,
            "start": progress.bounds.map(|bounds| bounds.start),
            "end": progress.bounds.map(|bounds| bounds.end),
            "lag": progress.lag,
            "lost": progress.lost,
            "member": progress.members.first().map(|member| &member.id),
            "members": progress.members.len(),
        })
    });
    let members = selection.page("members", &group.members, |member| {
        json!({ "id": member.id, "client": member.client, "host": member.host, "partitions": member.partitions.len() })
    });
    Some(json!({
        "group": {
            "state": group.state,
            "kind": group.kind,
            "coordinator": group.coordinator,
            "members": group.member_count(),
            "lag": total.lag,
            "lost": total.lost,
            "is_partial": total.is_partial,
        },
        "partitions": partitions,
        "members": members,
        "transactions": transaction_table(scan, &transactions, selection),
    }))
}

fn transaction_table(scan: &Scan, transactions: &[&OpenTransaction], selection: &Selection) -> Value {
    selection.page("transactions", transactions, |open| {
        let mut row = open.json(scan.began_ms);
        row["age"] = json!(open.open_ms(scan.began_ms).map(age));
        row
    })
}
