//! The retention that applies to a topic, and the records that a change of it would delete.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use norn_core::metadata::{TIERED_SETTING, TOPIC_CONFIGS, list};
use norn_env::clock;
use serde_json::{Value, json};

use crate::client::offsets::{self, EARLIEST, Isolation, LATEST, Offsets};
use crate::client::{Client, ClientError, Disks, Leaders, Partition};
use crate::columns::{Columns, count};
use crate::configs::{self, Edits, Resource, Setting};
use crate::output::{size, warn};
use crate::{replicas, units};

const POLICY: &str = "cleanup.policy";
const TIME: &str = "retention.ms";
const BYTES: &str = "retention.bytes";
const KEYS: [&str; 4] = [POLICY, TIME, BYTES, TIERED_SETTING];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The age at which records are deleted.
    pub ms: Option<i64>,
    /// The size of a partition above which records are deleted.
    bytes: Option<u64>,
    compacts: bool,
    is_tiered: bool,
}

impl Retention {
    /// Reads a topic's settings.
    pub fn of(settings: &[Setting]) -> Retention {
        Retention::from_values(settings, |setting| setting.value.as_deref())
    }

    fn from_values<'a>(
        settings: &'a [Setting],
        value_of: impl Fn(&'a Setting) -> Option<&'a str>,
    ) -> Retention {
        let value = |name: &str| value_of(settings.iter().find(|setting| setting.name == name)?);
        let policy = list(value(POLICY).unwrap_or_default());
        let deletes = policy.contains(&"delete");
        let limit = |name: &str| {
            let number: i64 = value(name)?.parse().ok()?;
            (number >= 0 && deletes).then_some(number)
        };
        Retention {
            ms: limit(TIME),
            bytes: limit(BYTES).map(i64::unsigned_abs),
            compacts: policy.contains(&"compact"),
            is_tiered: value(TIERED_SETTING).is_some_and(|flag| flag.eq_ignore_ascii_case("true")),
        }
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.ms.map_or("no time limit".to_owned(), units::duration);
        let bytes =
            self.bytes.map_or("no size limit".to_owned(), |bytes| format!("{} per partition", size(bytes)));
        write!(f, "{time}, {bytes}{}", if self.compacts { ", compacted" } else { "" })
    }
}

/// Returns whether a reader needs this setting of a topic to know the retention.
pub fn is_decided_by(setting: &Setting) -> bool {
    let value = setting.value.as_deref().unwrap_or_default();
    match setting.name.as_str() {
        TIME => true,
        POLICY => value != "delete",
        BYTES | "local.retention.ms" | "local.retention.bytes" => !value.starts_with('-'),
        _ => false,
    }
}

/// The most that a new retention would delete. A broker deletes only whole segments, whose bounds a client cannot see.
pub struct Deletions {
    columns: Columns,
    records: i64,
    bytes: u64,
    /// The number of partitions that would lose records.
    affected: usize,
    /// The partitions whose offsets or size are unknown.
    unknown: Vec<Partition>,
    /// The number of topics that would become compacted.
    compacted: usize,
}

/// Returns what these edits of the resource's settings would delete, or `None` if they do not concern the retention.
pub async fn preview(
    client: &mut Client,
    resource: Resource<'_>,
    edits: &Edits<'_>,
) -> Result<Option<Deletions>, ClientError> {
    let edit_of = |key: &str| match resource {
        Resource::Topic(_) => edits.get(key),
        Resource::Broker(_) | Resource::Cluster => {
            edits.get(TOPIC_CONFIGS.get(key).ok()?.synonyms.first()?.name)
        }
        Resource::Group(_) | Resource::Loggers(_) => None,
    };
    if matches!(resource, Resource::Topic(_))
        && let Some(edit) = edits.get(TIERED_SETTING)
        && !edit.is_some_and(|flag| flag.eq_ignore_ascii_case("true"))
        && Retention::of(&resource.settings(client).await?).is_tiered
    {
        warn("this would delete all records that exist only in the object store");
    }
    if [POLICY, TIME, BYTES].into_iter().all(|key| edit_of(key).is_none()) {
        return Ok(None);
    }

    let named = if let Resource::Topic(name) = resource { vec![name.to_owned()] } else { vec![] };
    // A broker silently omits the topics that the client may not describe.
    if named.is_empty()
        && let Err(ClientError::Denied { .. }) = Resource::Topic("*").settings(client).await
    {
        warn("the change may delete more, in topics that you may not describe");
    }
    let mut assignments = replicas::describe(client, &named).await?;
    if let Resource::Broker(id) = resource {
        assignments.retain(|_, replicas| replicas.nodes.contains(&id));
        // A broker describes the settings of a topic with its own defaults.
        client.brokers().await?;
        client.prefer(id).await;
    }
    let topics: BTreeSet<&str> = assignments.keys().map(|(topic, _)| topic.as_str()).collect();
    let topics: Vec<&str> = topics.into_iter().collect();

    let mut changed = BTreeMap::new();
    let mut compacted = 0;
    for (topic, settings) in configs::of_topics(client, &topics, Some(&KEYS)).await? {
        let Ok(settings) = settings.inspect_err(|error| warn(&error.to_string())) else { continue };
        let before = Retention::of(&settings);
        let after = Retention::from_values(&settings, |setting| match edit_of(&setting.name) {
            Some(edit) => setting.value_after(resource, edit),
            None => setting.value.as_deref(),
        });
        compacted += usize::from(after.compacts && !before.compacts);
        if after != before {
            changed.insert(topic, after);
        }
    }
    assignments.retain(|(topic, _), _| changed.contains_key(topic));
    Ok(Some(Deletions { compacted, ..measure(client, &assignments, &changed).await? }))
}

async fn measure(
    client: &mut Client,
    assignments: &replicas::Assignments,
    retentions: &BTreeMap<String, Retention>,
) -> Result<Deletions, ClientError> {
    let leaders = Leaders::of_existing(client, retentions.keys().map(String::as_str)).await?;
    let expired = expired_records(client, &leaders, assignments, retentions).await;
    let sized = assignments.keys().filter(|(topic, _)| retentions[topic].bytes.is_some()).cloned().collect();
    let disks = Disks::of_leaders(client, &leaders, &sized, &mut Vec::new()).await;

    let columns = Columns::new(&["TOPIC", "PARTITION", "EXPIRED-RECORDS", "EXCESS-BYTES"]);
    let mut deletions =
        Deletions { columns, records: 0, bytes: 0, affected: 0, unknown: vec![], compacted: 0 };
    for (partition, replicas) in assignments {
        let stored = replicas.leader.and_then(|leader| disks.replica(&partition.0, partition.1, leader));
        let retention = retentions[&partition.0];
        let records = if retention.ms.is_some() { expired.get(partition).copied() } else { Some(0) };
        let bytes = match retention.bytes {
            None => Some(0),
            // The limit includes the bytes in the object store, which DescribeLogDirs does not count.
            Some(_) if retention.is_tiered => None,
            Some(kept) => stored.map(|stored| stored.saturating_sub(kept)),
        };

        if records.is_none() || bytes.is_none() {
            deletions.unknown.push(partition.clone());
        }
        if records != Some(0) || bytes != Some(0) {
            deletions.columns.values(json!([partition.0, partition.1, records, bytes]));
            deletions.records += records.unwrap_or(0);
            deletions.bytes += bytes.unwrap_or(0);
            deletions.affected += 1;
        }
    }
    Ok(deletions)
}

/// Returns the number of offsets before the first record that is young enough, for each partition whose leader responds.
async fn expired_records(
    client: &mut Client,
    leaders: &Leaders,
    assignments: &replicas::Assignments,
    retentions: &BTreeMap<String, Retention>,
) -> Offsets {
    let mut by_age: BTreeMap<i64, BTreeSet<Partition>> = BTreeMap::new();
    for partition in assignments.keys() {
        if let Some(ms) = retentions[&partition.0].ms {
            by_age.entry(ms).or_default().insert(partition.clone());
        }
    }

    let mut expired = Offsets::new();
    for (ms, partitions) in by_age {
        let mut offsets_at = async |time: i64| {
            offsets::list(client, leaders, &partitions, time, Isolation::ReadUncommitted).await.0
        };
        let starts = offsets_at(EARLIEST).await;
        let ends = offsets_at(LATEST).await;
        for (partition, first_kept) in offsets_at(clock::wall_ms().saturating_sub(ms).max(0)).await {
            let Some((start, end)) = starts.get(&partition).zip(ends.get(&partition)) else { continue };
            let first_kept = if first_kept < 0 { *end } else { first_kept };
            expired.insert(partition, (first_kept - start).max(0));
        }
    }
    expired
}

impl Deletions {
    pub fn to_json(&self) -> Value {
        self.columns.to_json()
    }
}

impl fmt::Display for Deletions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.affected > 0 {
            write!(f, "\n{}", self.columns)?;
        } else if self.compacted == 0 {
            writeln!(f, "would delete no records now")?;
        }
        if self.records > 0 {
            writeln!(
                f,
                "would delete up to {} by age, in whole segments",
                count(self.records as usize, "record")
            )?;
        }
        if self.bytes > 0 {
            writeln!(f, "would delete up to {} by size, in whole segments", size(self.bytes))?;
        }
        if !self.unknown.is_empty() {
            let names = replicas::named(&self.unknown);
            writeln!(f, "may delete more in partitions that are tiered or unavailable: {names}")?;
        }
        if self.compacted > 0 {
            writeln!(
                f,
                "would delete all but the last record of each key in {}",
                count(self.compacted, "topic")
            )?;
        }
        Ok(())
    }
}
