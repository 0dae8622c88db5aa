//! The requests that set, delete and read the offsets of the operator's group, or delete that group.

use std::collections::BTreeMap;

use kafka_protocol::messages::delete_share_group_offsets_request::DeleteShareGroupOffsetsRequestTopic;
use kafka_protocol::messages::describe_share_group_offsets_request::{
    DescribeShareGroupOffsetsRequestGroup, DescribeShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::*;
use norn_clients::client::topic_name;
use norn_clients::workload::requests;
use norn_core::group::GroupType;
use norn_core::metadata::Image;
use norn_protocol::ErrorCode::*;

use super::membership::TOPIC;
use super::{Api, Case, Draw, Expected, Needs, OwnGroup, partition_of, text};

/// The types of groups that commit offsets.
const COMMITTING: [GroupType; 2] = [GroupType::Classic, GroupType::Consumer];
/// The default of `offset.metadata.max.bytes`, which no world raises.
const METADATA_BYTES_MAX: usize = 4_096;

fn draw_partitions(draw: &Draw) -> Vec<i32> {
    let mut partitions = draw.some(|| draw.partition(TOPIC));
    partitions.sort_unstable();
    partitions.dedup();
    partitions
}

fn in_partition(image: &Image, index: i32) -> Expected {
    Expected::valid().must(partition_of(image, TOPIC, index).is_none(), UnknownTopicOrPartition)
}

/// The expectation for a request that needs the group to exist.
fn in_group(group: &OwnGroup) -> Expected {
    let may_vanish = group.member.is_none() && group.offsets.is_empty();
    // A group is busy while it vanishes, and while the departure of its member is written.
    Expected::valid().must(!group.was_used, GroupIdNotFound).may(may_vanish, GroupIdNotFound).may(
        group.was_used && group.member.is_none() && (may_vanish || group.had_member),
        CoordinatorNotAvailable,
    )
}

impl Api for OffsetCommitRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &COMMITTING)?;
        let mut topic = match draw.version {
            10.. => OffsetCommitRequestTopic::default().with_topic_id(draw.image.topic_by_name(TOPIC)?.id.0),
            _ => OffsetCommitRequestTopic::default().with_name(topic_name(TOPIC)),
        };
        for index in draw_partitions(draw) {
            let metadata = "x".repeat(draw.mostly(&[0], &[METADATA_BYTES_MAX + 1]));
            let partition = OffsetCommitRequestPartition::default()
                .with_partition_index(index)
                .with_committed_metadata(Some(text(&metadata)));
            topic.partitions.push(partition.with_committed_offset(draw.rng.below(4) as i64));
        }
        Some(
            Self::default()
                .with_group_id(group.group_id())
                .with_generation_id_or_member_epoch(-1)
                .with_topics(vec![topic]),
        )
    }

    fn check(&self, response: &OffsetCommitResponse, case: &mut Case) {
        let group = OwnGroup::for_case(case).clone();
        let requested = &self.topics[0].partitions;
        let results = || response.topics.iter().flat_map(|topic| &topic.partitions);
        case.responds_to_each(
            results().map(|result| result.partition_index),
            requested.iter().map(|one| one.partition_index),
        );
        for (partition, result) in requested.iter().zip(results()) {
            let index = partition.partition_index;
            let is_large =
                partition.committed_metadata.as_ref().is_some_and(|text| text.len() > METADATA_BYTES_MAX);
            let rule = |image: &Image| {
                in_partition(image, index)
                    .must(is_large, OffsetMetadataTooLarge)
                    .must_fail(group.member.is_some())
                    .may(group.had_member && group.offsets.is_empty(), CoordinatorNotAvailable)
            };
            if case.expect(format!("the offset of partition {index}"), result.error_code, rule) {
                OwnGroup::for_case(case).offsets.insert(index, partition.committed_offset);
            }
        }
        OwnGroup::for_case(case).was_used = true;
    }
}

impl Api for OffsetDeleteRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &COMMITTING)?;
        Some(requests::delete_offsets(&group.id, TOPIC, &draw_partitions(draw)))
    }

    fn check(&self, response: &OffsetDeleteResponse, case: &mut Case) {
        let group = OwnGroup::for_case(case).clone();
        if !case.expect("the group", response.error_code, |_| in_group(&group)) {
            return;
        }
        let results = || response.topics.iter().flat_map(|topic| &topic.partitions);
        case.responds_to_each(
            results().map(|result| result.partition_index),
            self.topics[0].partitions.iter().map(|one| one.partition_index),
        );
        for result in results() {
            let index = result.partition_index;
            let rule = |image: &Image| {
                in_partition(image, index).must(group.member.is_some(), GroupSubscribedToTopic)
            };
            if case.expect(format!("the deletion in partition {index}"), result.error_code, rule) {
                OwnGroup::for_case(case).offsets.remove(&index);
            }
        }
    }
}

impl Api for DeleteGroupsRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &GroupType::ALL)?;
        // The state of a share group lies in other partitions.
        if group.kind == GroupType::Share {
            draw.needs = Some(Needs::Partitions);
        }
        Some(Self::default().with_groups_names(vec![group.group_id()]))
    }

    fn check(&self, response: &DeleteGroupsResponse, case: &mut Case) {
        let group = OwnGroup::for_case(case).clone();
        case.responds_to_each(response.results.iter().map(|result| &result.group_id), &self.groups_names);
        for result in &response.results {
            if case.expect("the deletion", result.error_code, |_| {
                in_group(&group).must(group.member.is_some(), NonEmptyGroup)
            }) {
                OwnGroup::for_case(case).offsets.clear();
            }
        }
    }
}

fn check_offsets(case: &mut Case, found: impl Iterator<Item = (i32, i64)>) {
    let known = OwnGroup::for_case(case).offsets.clone();
    let found: BTreeMap<i32, i64> = found.filter(|(_, offset)| *offset != -1).collect();
    case.equal("the offsets by partition", found, known);
}

impl Api for OffsetFetchRequest {
    const VERSION_MAX: i16 = 7;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &COMMITTING)?;
        let all = (0..draw.partition_count(TOPIC)).collect();
        let named =
            vec![OffsetFetchRequestTopic::default().with_name(topic_name(TOPIC)).with_partition_indexes(all)];
        Some(
            Self::default()
                .with_group_id(group.group_id())
                .with_topics((draw.version < 2 || draw.flag()).then_some(named)),
        )
    }

    fn check(&self, response: &OffsetFetchResponse, case: &mut Case) {
        if case.expect_success("the group", response.error_code) {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            check_offsets(
                case,
                partitions.map(|partition| (partition.partition_index, partition.committed_offset)),
            );
        }
    }
}

impl Api for AlterShareGroupOffsetsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &[GroupType::Share])?;
        let with_start = |index| (index, draw.mostly(&[0, 1, 2], &[-1, -2]));
        let starts: Vec<_> = draw_partitions(draw).into_iter().map(with_start).collect();
        Some(requests::set_share_starts(&group.id, TOPIC, &starts))
    }

    fn check(&self, response: &AlterShareGroupOffsetsResponse, case: &mut Case) {
        let is_active = OwnGroup::for_case(case).member.is_some();
        OwnGroup::for_case(case).was_used = true;
        if !case
            .expect("the group", response.error_code, |_| Expected::valid().must(is_active, NonEmptyGroup))
        {
            return;
        }
        let requested = &self.topics[0].partitions;
        let results = || response.responses.iter().flat_map(|topic| &topic.partitions);
        case.responds_to_each(
            results().map(|result| result.partition_index),
            requested.iter().map(|one| one.partition_index),
        );
        for (partition, result) in requested.iter().zip(results()) {
            let index = partition.partition_index;
            let rule =
                |image: &Image| in_partition(image, index).must(partition.start_offset < -1, InvalidRequest);
            if case.expect(format!("the offset of partition {index}"), result.error_code, rule) {
                OwnGroup::for_case(case).offsets.insert(index, partition.start_offset);
            }
        }
        OwnGroup::for_case(case).offsets.retain(|_, offset| *offset != -1);
    }
}

impl Api for DeleteShareGroupOffsetsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &[GroupType::Share])?;
        let name = draw.mostly(&[TOPIC.to_owned()], &[draw.any_topic()]);
        let topic = DeleteShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name(&name));
        Some(Self::default().with_group_id(group.group_id()).with_topics(vec![topic]))
    }

    fn check(&self, response: &DeleteShareGroupOffsetsResponse, case: &mut Case) {
        let group = OwnGroup::for_case(case).clone();
        if !case.expect("the group", response.error_code, |_| {
            in_group(&group).must(group.member.is_some(), NonEmptyGroup)
        }) {
            return;
        }
        case.responds_to_each(
            response.responses.iter().map(|topic| &topic.topic_name),
            self.topics.iter().map(|topic| &topic.topic_name),
        );
        for result in &response.responses {
            let name = result.topic_name.as_str();
            let rule = |_: &Image| {
                Expected::valid()
                    .must(name != TOPIC, UnknownTopicOrPartition)
                    .may(group.offsets.is_empty(), UnknownTopicOrPartition)
            };
            if case.expect(name, result.error_code, rule) {
                OwnGroup::for_case(case).offsets.clear();
            }
        }
    }
}

impl Api for DescribeShareGroupOffsetsRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let group = OwnGroup::aimed_at(draw, &[GroupType::Share])?;
        let all = (0..draw.partition_count(TOPIC)).collect();
        let named = vec![
            DescribeShareGroupOffsetsRequestTopic::default()
                .with_topic_name(topic_name(TOPIC))
                .with_partitions(all),
        ];
        let requested = DescribeShareGroupOffsetsRequestGroup::default()
            .with_group_id(group.group_id())
            .with_topics(draw.flag().then_some(named));
        Some(Self::default().with_groups(vec![requested]))
    }

    fn check(&self, response: &DescribeShareGroupOffsetsResponse, case: &mut Case) {
        case.responds_to_each(
            response.groups.iter().map(|group| &group.group_id),
            self.groups.iter().map(|group| &group.group_id),
        );
        for group in &response.groups {
            if case.expect_success("the group", group.error_code) {
                let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
                check_offsets(
                    case,
                    partitions.map(|partition| (partition.partition_index, partition.start_offset)),
                );
            }
        }
    }
}
