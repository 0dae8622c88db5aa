//! The commands of scripts for consumer groups. A partition is `TOPIC-ID/INDEX`, and `-` stands for none.
//!
//! ```text
//! config [consumers=N] [upgrade=no]        topic NAME ID PARTITIONS [unreported], where ID 0 deletes it
//! run: the oldest job                      drain: all jobs and appends; `quiet` shows only replies
//! group GROUP [member=ID epoch=N]          beat SLOT GROUP MEMBER EPOCH [subscribe=TOPIC,..] [pattern=P] [owned=PARTITION,..]
//! join .. consumes=INDEX+INDEX             [instance=ID] [assignor=NAME] [deny=TOPIC] [full]
//! sync .. assign=MEMBER:@INDEX+INDEX
//! ```

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use norn_protocol::{PartitionIndex, TopicId};
use uuid::Uuid;

use crate::assignor::{Assignment, Assignor};
use crate::group::records::partitions_of;
use crate::group::tests::script::{Args, shorten};
use crate::group::tests::world::World;
use crate::group::*;
use crate::metadata::MigrationPolicy;

pub(in crate::group::tests) fn config(args: &Args) -> ConsumerConfig {
    let migration =
        if args.has("upgrade=no") { MigrationPolicy::Downgrade } else { MigrationPolicy::Bidirectional };
    ConsumerConfig { members_max: args.or("consumers", 100), migration, ..ConsumerConfig::default() }
}

/// `None` if it is another command.
pub(in crate::group::tests) fn command(world: &mut World, args: &Args) -> Option<Vec<Action>> {
    Some(match args.word(0) {
        "beat" => {
            world.step(Event::ConsumerHeartbeat { slot: args.slot(), request: Box::new(heartbeat(args)) })
        }
        "run" => [world.run_job(), world.advance(Duration::ZERO)].concat(),
        "drain" => {
            let is_shown = |action: &Action| !args.has("quiet") || matches!(action, Action::Reply { .. });
            world.drain().into_iter().filter(is_shown).collect()
        }
        "topic" => {
            let shape = Some((args.number(2), args.number(3))).filter(|(id, _)| *id != 0);
            let event = world.set_topic(args.word(1), shape);
            if args.has("unreported") {
                Vec::new()
            } else {
                [world.step(event), world.advance(Duration::ZERO)].concat()
            }
        }
        _ => return None,
    })
}

fn heartbeat(args: &Args) -> ConsumerHeartbeat {
    let member_epoch = args.number(4);
    let denied = args.get("deny").map(str::to_owned);
    let is_full = member_epoch == 0 || args.has("full");
    ConsumerHeartbeat {
        group_id: args.group(),
        member_id: args.word(3).into(),
        member_epoch,
        instance_id: args.get("instance").map(Arc::from),
        rebalance_timeout_ms: if is_full { 20_000 } else { -1 },
        topic_names: args.get("subscribe").map(|names| names.split(',').map(Arc::from).collect()),
        pattern: args.get("pattern").map(Arc::from),
        assignor: args.get("assignor").and_then(Assignor::named),
        owned: args.get("owned").map(assignment),
        describer: Describer::new(crate::acl::Principal::anonymous(), move |topic| {
            denied.as_deref() != Some(topic)
        }),
        ..ConsumerHeartbeat::default()
    }
}

fn assignment(text: &str) -> Assignment {
    let mut assignment = Assignment::new();
    for (topic, index) in text.split(',').filter_map(|partition| partition.split_once('/')) {
        let topic = TopicId(Uuid::from_u128(topic.parse().expect("a topic id")));
        assignment.entry(topic).or_default().insert(PartitionIndex(index.parse().expect("an index")));
    }
    assignment
}

fn indexes(text: &str) -> Vec<i32> {
    text.split('+').filter_map(|index| index.parse().ok()).collect()
}

pub(in crate::group::tests) fn protocols(args: &Args) -> Vec<Protocol> {
    let metadata = super::classic_subscription(&indexes(args.get("consumes").unwrap_or_default()));
    vec![Protocol { name: "range".into(), metadata }]
}

pub(in crate::group::tests) fn classic_assignment(text: &str) -> Bytes {
    match text.strip_prefix('@') {
        Some(partitions) => super::classic_assignment(&indexes(partitions)),
        None => Bytes::copy_from_slice(text.as_bytes()),
    }
}

/// Shows the partitions in a classic subscription or assignment; `None` if the bytes are neither.
pub(in crate::group::tests) fn show_classic_assignment(bytes: &[u8]) -> Option<String> {
    let partitions = super::owned_partitions(bytes).or_else(|| super::assigned_partitions(bytes))?;
    Some(format!("@{}", partitions.iter().map(i32::to_string).collect::<Vec<_>>().join("+")))
}

/// Describes a group, or checks a member's OffsetFetch.
pub(in crate::group::tests) fn describe(world: &World, args: &Args) -> String {
    if let Some(member) = args.get("member") {
        return format!(
            "fetch: {:?}\n",
            world.coordinator.validate_fetch(args.word(1), member, args.or("epoch", -1))
        );
    }

    let group = match world.coordinator.describe_consumer_group(args.word(1)) {
        Ok(group) => group,
        Err(refusal) => return format!("{}\n", refusal.message.unwrap_or_default()),
    };
    let state = group.state;
    let assignor = group.assignor.name();
    let mut lines =
        vec![format!("{state} in {}, target of {} by {assignor}\n", group.epoch, group.assignment_epoch)];
    for member in group.members {
        let id = shorten(&member.member_id);
        let assigned = show(&member.assigned);
        let target = show(&member.target);
        lines.push(format!("  {id} in {} has {assigned} of {target}\n", member.epoch));
    }
    lines.concat()
}

fn show(assignment: &Assignment) -> String {
    let all = assignment
        .iter()
        .flat_map(|(topic, all)| all.iter().map(move |at| format!("{}/{at}", topic.0.as_u128())));
    format!("[{}]", all.collect::<Vec<_>>().join(" "))
}

pub(in crate::group::tests) fn show_response(result: &Result<HeartbeatReply, Refusal>) -> String {
    match result {
        Err(refusal) => format!("beat: {}", refusal.code),
        Ok(response) => {
            let assignment = response
                .assignment
                .as_deref()
                .map_or(String::new(), |assigned| format!(" {}", show(assigned)));
            format!(
                "beat: epoch {}{assignment}, next in {} ms",
                response.member_epoch,
                response.interval.as_millis()
            )
        }
    }
}

pub(in crate::group::tests) fn show_record(record: &ConsumerRecord) -> String {
    let (key, value) = match record {
        ConsumerRecord::Epoch(value) => ("epoch".into(), value.map(|group| group.epoch.to_string())),
        ConsumerRecord::TargetEpoch(value) => {
            ("target epoch".into(), value.map(|target| target.epoch.to_string()))
        }
        ConsumerRecord::Member(id, value) => {
            let protocol =
                |member: &MemberMetadata| if member.classic.is_some() { "classic" } else { "consumer" };
            (format!("member {}", shorten(id)), value.as_deref().map(|member| protocol(member).to_owned()))
        }
        ConsumerRecord::Target(id, value) => (format!("target {}", shorten(id)), value.as_deref().map(show)),
        ConsumerRecord::Current(id, value) => {
            let show_current = |current: &CurrentAssignment| {
                let assigned = show(&partitions_of(&current.assigned));
                let revoking = show(&partitions_of(&current.revoking));
                format!("{:?} in {} {assigned} revoking {revoking}", current.state, current.epoch)
            };
            (format!("current {}", shorten(id)), value.as_deref().map(show_current))
        }
        ConsumerRecord::Pattern(pattern, value) => {
            (format!("pattern {pattern}"), value.as_ref().map(|resolved| format!("{:?}", resolved.topics)))
        }
    };
    format!("{key} {}", value.unwrap_or_else(|| "gone".into()))
}
