//! `norn group delete-offsets`.

use std::collections::BTreeSet;

use clap::Args;
use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::{DeleteShareGroupOffsetsRequest, GroupId, OffsetDeleteRequest};
use norn_core::acl::Operation;
use norn_protocol::ErrorCode;
use norn_protocol::client::topic_name;
use serde_json::json;

use super::read::{self, Group};
use super::topic_with_partitions;
use crate::client::offsets::Offsets;
use crate::client::{Client, ClientError, Grant, by_topic, str_bytes, until_ready};
use crate::columns::{Columns, count};
use crate::failed::Failed;
use crate::output::printable;
use crate::preview::{Preview, check_readable};
use crate::target::Bootstrap;

const SUBSCRIBED: &str = "a member subscribes to the topic: stop it, or change its subscription";

#[derive(Debug, Args)]
pub(crate) struct DeleteOffsetsArgs {
    /// The group
    group: String,
    /// A topic, or some of its partitions; may be repeated
    #[arg(long, short, required = true, value_name = "NAME[:0,1]", value_parser = topic_with_partitions)]
    topic: Vec<(String, Vec<i32>)>,
    #[command(flatten)]
    preview: Preview,
    #[command(flatten)]
    at: Bootstrap,
}

pub(super) async fn run(args: &DeleteOffsetsArgs) -> Result<String, Failed> {
    let mut client = args.at.connect().await?;
    let name = args.group.as_str();
    let group = read::one(&mut client, name, Operation::Delete).await?;
    let what = format!("could not delete offsets of group {name}");
    group.check_exists(&what)?;
    group.check_grant(name, Operation::Delete, &what)?;

    // The coordinator treats each topic on its own. These checks keep a request from succeeding only in part.
    let topics: BTreeSet<&str> = args.topic.iter().map(|(topic, _)| topic.as_str()).collect();
    check_readable(&mut client, &topics, &what).await?;
    check_unread(&group, &topics, &what)?;
    let offsets = select(args, &group)?;

    if !args.preview.dry_run {
        until_ready(async || {
            if group.is_share() {
                delete_start_offsets(&mut client, name, &topics, &what).await
            } else {
                delete_commits(&mut client, name, &offsets, &what).await
            }
        })
        .await?;
    }

    let mut columns = Columns::new(&["TOPIC", "PARTITION", "OFFSET"]);
    for ((topic, index), offset) in &offsets {
        columns.values(json!([topic, index, offset]));
    }
    let verb = args.preview.verb("delete", "deleted");
    let deleted = count(offsets.len(), group.offset_noun());
    Ok(args.preview.report(
        || json!({ "group": name, "deleted": columns.to_json() }),
        || format!("{columns}{verb} {deleted} of group {}\n", printable(name)),
    ))
}

/// Fails if a member reads one of the topics. A share group must have no members at all.
fn check_unread(group: &Group, topics: &BTreeSet<&str>, what: &str) -> Result<(), ClientError> {
    if group.is_share() {
        return group.check_empty(what);
    }
    let mut assigned = group.members.iter().flat_map(|member| &member.partitions);
    match assigned.find(|(topic, _)| topics.contains(topic.as_str())) {
        Some((topic, _)) => Err(subscribed(what, topic)),
        None => Ok(()),
    }
}

fn subscribed(what: &str, topic: &str) -> ClientError {
    ClientError::Rejected {
        what: format!("{what} in topic {topic}"),
        code: ErrorCode::GroupSubscribedToTopic,
        message: Some(SUBSCRIBED.to_owned()),
    }
}

/// Returns the group's offsets in the named partitions. Each name must select an offset.
fn select(args: &DeleteOffsetsArgs, group: &Group) -> Result<Offsets, Failed> {
    let no_offset = |place: String| {
        let name = printable(&args.group);
        Failed::because(format!(
            "group {name} has no offset in {place}; `norn group describe` lists its offsets"
        ))
    };
    let mut offsets = Offsets::new();
    for (topic, indexes) in &args.topic {
        if group.is_share() && !indexes.is_empty() {
            return Err(Failed::because("a share group forgets only whole topics: leave out the partitions"));
        }
        let mut of_topic = group.committed.range((topic.clone(), 0)..=(topic.clone(), i32::MAX)).peekable();
        if of_topic.peek().is_none() {
            return Err(no_offset(format!("topic {topic}")));
        }
        if indexes.is_empty() {
            offsets.extend(of_topic.map(|(partition, offset)| (partition.clone(), *offset)));
        }
        for index in indexes {
            let partition = (topic.clone(), *index);
            let offset =
                group.committed.get(&partition).ok_or_else(|| no_offset(format!("{topic}-{index}")))?;
            offsets.insert(partition, *offset);
        }
    }
    Ok(offsets)
}

async fn delete_commits(
    client: &mut Client,
    name: &str,
    offsets: &Offsets,
    what: &str,
) -> Result<(), ClientError> {
    let partitions = offsets.keys().map(|(topic, index)| {
        (topic.as_str(), OffsetDeleteRequestPartition::default().with_partition_index(*index))
    });
    let topic =
        |(name, partitions)| OffsetDeleteRequestTopic::default().with_name(name).with_partitions(partitions);
    let request = OffsetDeleteRequest::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(by_topic(partitions).into_iter().map(topic).collect());
    let coordinator = client.coordinator(name, Operation::Delete).await?;
    let response = client.broker(coordinator).await?.call(&request).await?;
    Grant::group(Operation::Delete, name).check(|| what.to_owned(), response.error_code, None)?;

    for result in &response.topics {
        let topic = result.name.0.as_str();
        for partition in &result.partitions {
            if partition.error_code == ErrorCode::GroupSubscribedToTopic.code() {
                return Err(subscribed(what, topic));
            }
            let what = || format!("{what} in {topic}-{}", partition.partition_index);
            Grant::topic(Operation::Read, topic).check(what, partition.error_code, None)?;
        }
    }
    Ok(())
}

async fn delete_start_offsets(
    client: &mut Client,
    name: &str,
    topics: &BTreeSet<&str>,
    what: &str,
) -> Result<(), ClientError> {
    let topics = topics
        .iter()
        .map(|topic| DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(topic)));
    let request = DeleteShareGroupOffsetsRequest::default()
        .with_group_id(GroupId(str_bytes(name)))
        .with_topics(topics.collect());
    let coordinator = client.coordinator(name, Operation::Delete).await?;
    let response = client.broker(coordinator).await?.call(&request).await?;
    let message = response.error_message.as_deref();
    Grant::group(Operation::Delete, name).check(|| what.to_owned(), response.error_code, message)?;

    for result in &response.responses {
        let topic = result.topic_name.0.as_str();
        let what = || format!("{what} in topic {topic}");
        Grant::topic(Operation::Read, topic).check(
            what,
            result.error_code,
            result.error_message.as_deref(),
        )?;
    }
    Ok(())
}
