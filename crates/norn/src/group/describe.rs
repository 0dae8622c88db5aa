//! `norn group describe`: the lag of each partition as in `kafka-consumer-groups`, and its causes.

use std::collections::BTreeSet;

use norn_core::acl::Operation;
use norn_env::clock;
use serde_json::{Value, json};

use super::ages::Timestamps;
use super::lag::{self, Progress, Total};
use super::list::read_logs;
use super::read::{self, Group, Member};
use crate::client::{Client, ClientError, Partition};
use crate::columns::{Columns, Format, age, count, warn_of_gaps};
use crate::output::printable;
use crate::transaction::open::{self, OpenTransaction, OpenTransactions};

/// Describes the named groups. A group that cannot be read is an error, but the others are shown.
pub async fn run(client: &mut Client, names: &[String], format: Format) -> Result<String, ClientError> {
    let (groups, mut errors) = read::named(client, names, Operation::Describe).await?;
    let mut gaps = Vec::new();
    let (leaders, logs) = read_logs(client, &groups, &mut gaps).await?;
    let mut described = Vec::new();
    for (name, group) in names.iter().filter_map(|name| groups.get_key_value(name)) {
        match group.check_exists(&format!("group {name}")) {
            Ok(()) => described.push(Description { name, group, progress: lag::progress(group, &logs) }),
            Err(error) => errors.push(error),
        }
    }
    if described.is_empty() {
        return ClientError::partial(String::new(), errors);
    }

    let all: Vec<&Progress<'_>> = described.iter().flat_map(|description| &description.progress).collect();
    let timestamps = Timestamps::read(client, &leaders, &all, &mut gaps).await;
    let blocked = all.iter().filter(|progress| progress.faces_open_transaction());
    let blocked: BTreeSet<Partition> = blocked.map(|progress| progress.partition.clone()).collect();
    let mut transactions = open::in_partitions(client, &leaders, &blocked, &mut gaps).await;
    if !transactions.is_empty() {
        let ids = client.brokers().await?;
        open::add_owners(client, &ids, &mut transactions, &mut gaps).await;
    }
    warn_of_gaps(&gaps);

    let causes = Causes { timestamps, transactions, now_ms: clock::wall_ms() };
    let json = || described.iter().map(|description| description.json(&causes)).collect();
    let text =
        || described.iter().map(|description| description.text(&causes)).collect::<Vec<_>>().join("\n");
    ClientError::partial(format.either(json, text), errors)
}

/// What is known about the unread records of all described groups.
#[derive(Default)]
pub(super) struct Causes {
    pub timestamps: Timestamps,
    pub transactions: OpenTransactions,
    pub now_ms: i64,
}

pub(super) struct Description<'a> {
    pub name: &'a str,
    pub group: &'a Group,
    pub progress: Vec<Progress<'a>>,
}

impl Description<'_> {
    fn json(&self, causes: &Causes) -> Value {
        let group = self.group;
        let total = Total::of(group, &self.progress);
        let mut partitions = Vec::new();
        for (progress, member) in self.rows() {
            let (topic, index) = progress.partition;
            let mut row = json!({
                "topic": topic,
                "partition": index,
                "logStart": progress.bounds.map(|bounds| bounds.start),
                "lastStable": progress.bounds.map(|bounds| bounds.stable),
                "end": progress.bounds.map(|bounds| bounds.end),
                "lag": progress.lag,
                "lost": progress.lost,
                "ageMs": causes.timestamps.age_ms(progress, causes.now_ms),
                "member": member.map(|member| &member.id),
                "host": member.map(|member| &member.host),
                "client": member.map(|member| &member.client),
            });
            row[if group.is_share() { "start" } else { "committed" }] = json!(progress.committed);
            partitions.push(row);
        }

        let member =
            |member: &Member| json!({ "member": member.id, "host": member.host, "client": member.client });
        let transactions = self.transactions(causes);
        json!({
            "group": self.name,
            "type": group.kind,
            "state": group.state,
            "coordinator": group.coordinator,
            "assignor": self.assignor(),
            "members": group.members.iter().map(member).collect::<Vec<_>>(),
            "partitions": partitions,
            "lag": total.lag,
            "lagIncomplete": total.is_partial,
            "lost": total.lost,
            "ageMs": causes.timestamps.oldest_ms(&self.progress, causes.now_ms),
            "transactions": transactions.iter().map(|open| open.json(causes.now_ms)).collect::<Vec<_>>(),
        })
    }

    pub fn text(&self, causes: &Causes) -> String {
        let group = self.group;
        let mut text = format!(
            "group {}: {}, {}, coordinator {}, assignor {}, type {}\n{}",
            printable(self.name),
            group.state,
            count(group.members.len(), "member"),
            group.coordinator,
            printable(self.assignor().unwrap_or("-")),
            group.kind,
            self.table(causes),
        );

        if let Some(lost @ 1..) = Total::of(group, &self.progress).lost {
            text += &format!("lost: {} deleted before the group read them\n", count(lost as usize, "offset"));
        }
        let uncommitted =
            self.progress.iter().filter(|progress| progress.committed.is_none() && progress.lag > Some(0));
        if let partitions @ 1.. = uncommitted.count() {
            let partitions = count(partitions, "partition");
            text += &format!("no commit in {partitions}: the lag counts from the log start offset\n");
        }
        let transactions = self.transactions(causes);
        if !transactions.is_empty() {
            text += "open transactions, at which read_committed consumers stop:\n";
            text += &open::table(&transactions, causes.now_ms).to_string();
        }
        text
    }

    fn table(&self, causes: &Causes) -> Columns {
        let position = if self.group.is_share() { "START" } else { "COMMITTED" };
        let numbers = ["TOPIC", "PARTITION", position, "END", "LAG", "LOG-START", "LOST", "AGE"];
        let mut columns = Columns::new(&[&numbers[..], &["MEMBER", "HOST", "CLIENT"]].concat());
        for (progress, member) in self.rows() {
            columns.values(json!([
                progress.partition.0,
                progress.partition.1,
                progress.committed,
                progress.bounds.map(|bounds| bounds.end),
                progress.lag,
                progress.bounds.map(|bounds| bounds.start),
                progress.lost,
                causes.timestamps.age_ms(progress, causes.now_ms).map(age),
                member.map(|member| &member.id),
                member.map(|member| &member.host),
                member.map(|member| &member.client),
            ]));
        }
        for idle in self.group.members.iter().filter(|member| member.partitions.is_empty()) {
            let blanks = numbers.map(|_| String::new());
            columns.row(blanks.into_iter().chain([&idle.id, &idle.host, &idle.client].map(String::clone)));
        }
        columns
    }

    /// Returns a row for each partition and each of its members.
    fn rows(&self) -> Vec<(&Progress<'_>, Option<&Member>)> {
        let mut rows = Vec::new();
        for progress in &self.progress {
            if progress.members.is_empty() {
                rows.push((progress, None));
            }
            rows.extend(progress.members.iter().map(|member| (progress, Some(*member))));
        }
        rows
    }

    fn assignor(&self) -> Option<&str> {
        Some(self.group.assignor.as_str()).filter(|assignor| !assignor.is_empty())
    }

    fn transactions<'c>(&self, causes: &'c Causes) -> Vec<&'c OpenTransaction> {
        lag::blocking_transactions(&self.progress, &causes.transactions)
    }
}
