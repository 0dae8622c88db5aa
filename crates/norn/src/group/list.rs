//! `norn group list`: all groups with their lag, worst first.

use std::cmp::Reverse;

use norn_env::clock;
use serde_json::json;

use super::ages::Timestamps;
use super::lag::{self, Progress, Total};
use super::read::{self, Group, Groups};
use crate::client::offsets::{self, LogBounds};
use crate::client::{Client, ClientError, Coordinated, Leaders, until_complete};
use crate::columns::{Columns, Format, age, warn_of_gaps};

struct Row<'a> {
    name: &'a str,
    group: &'a Group,
    total: Total,
    age_ms: Option<i64>,
}

/// Lists the groups of all brokers. A broker that does not answer is an error, but the groups of the others are shown. A lag that
/// cannot be measured causes only a warning.
pub async fn run(client: &mut Client, format: Format) -> Result<String, ClientError> {
    // Retry the whole listing on failure: a failed broker's groups move to other brokers, which may already have been queried.
    let (mut groups, errors) = until_complete(async |errors: &mut Vec<ClientError>| {
        let ids = client.brokers().await?;
        Ok(read::list(client, &ids, errors).await)
    })
    .await?;

    let mut gaps = Vec::new();
    gaps.extend(Coordinated::Group.all_coordinators(client).await.err());
    // An application's user may not describe the coordinators' topic, and would always get this warning.
    gaps.retain(|gap| !matches!(gap, ClientError::Denied { .. }));
    read::complete(client, &mut groups, &mut gaps).await;
    let (leaders, logs) = read_logs(client, &groups, &mut gaps).await?;
    let progress: Vec<Vec<Progress<'_>>> = groups.values().map(|group| lag::progress(group, &logs)).collect();
    let all: Vec<&Progress<'_>> = progress.iter().flatten().collect();
    let timestamps = Timestamps::read(client, &leaders, &all, &mut gaps).await;
    warn_of_gaps(&gaps);

    let now_ms = clock::wall_ms();
    let mut rows = Vec::new();
    for ((name, group), progress) in groups.iter().zip(&progress) {
        let age_ms = timestamps.oldest_ms(progress, now_ms);
        rows.push(Row { name, group, total: Total::of(group, progress), age_ms });
    }
    // The sort is stable, so equal groups stay in the order of their names.
    rows.sort_by_key(|row| Reverse(row.total.lag));
    ClientError::partial(format.either(|| rows.iter().map(Row::json).collect(), || table(&rows)), errors)
}

/// Reads the leaders and the bounds of the groups' partitions.
pub(super) async fn read_logs(
    client: &mut Client,
    groups: &Groups,
    gaps: &mut Vec<ClientError>,
) -> Result<(Leaders, LogBounds), ClientError> {
    let partitions = read::partitions_of(groups);
    let leaders = Leaders::of_existing(client, partitions.iter().map(|(topic, _)| topic.as_str())).await?;
    let logs = offsets::bounds(client, &leaders, partitions, gaps).await;
    Ok((leaders, logs))
}

impl Row<'_> {
    fn json(&self) -> serde_json::Value {
        json!({
            "group": self.name,
            "state": self.group.state,
            "protocol": self.group.protocol,
            "type": self.group.kind,
            "members": self.group.member_count(),
            "lag": self.total.lag,
            "lagIncomplete": self.total.is_partial,
            "lost": self.total.lost,
            "ageMs": self.age_ms,
        })
    }
}

fn table(rows: &[Row<'_>]) -> String {
    let mut columns = Columns::new(&["GROUP", "STATE", "PROTOCOL", "TYPE", "MEMBERS", "LAG", "LOST", "AGE"]);
    for Row { name, group, total, age_ms } in rows {
        let lag = total.lag.map(|lag| if total.is_partial { format!("{lag}+") } else { lag.to_string() });
        let members = group.member_count();
        let age = age_ms.map(age);
        columns.values(json!([name, group.state, group.protocol, group.kind, members, lag, total.lost, age]));
    }
    columns.to_string()
}
