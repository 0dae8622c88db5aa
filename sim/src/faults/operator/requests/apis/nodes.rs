//! Requests about nodes, voters and features. Other operator actions make the legal changes, so these requests must change
//! nothing.

use kafka_protocol::messages::describe_quorum_request::{PartitionData, TopicData};
use kafka_protocol::messages::describe_quorum_response::ReplicaState;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::*;
use norn_clients::client::topic_name;
use norn_core::metadata::{FeatureLevel, Image};
use norn_protocol::ErrorCode::*;
use norn_quorum::Members;
use uuid::Uuid;

use super::draw::{UNKNOWN, UNKNOWN_NODE};
use super::{Api, Case, DESCRIPTION, Draw, Expected, Needs, TIMEOUT_MS, sorted, text};

const METADATA_TOPIC: &str = "__cluster_metadata";
const NORN_VERSION: &str = "norn.version";

/// How a request names a member of the quorum.
struct Voter {
    cluster: Option<String>,
    node: i32,
    directory: Uuid,
}

/// Generates an invalid reference to a member. With `may_be_right`, it may also be a valid reference to a voter.
fn draw_voter(draw: &Draw, may_be_right: bool) -> Option<Voter> {
    let raft_ids: Vec<u64> = draw.members.raft_ids().collect();
    let raft_id = draw.mostly(&raft_ids, &[draw.members.voters().next()?]);
    let member = draw.members.get(raft_id)?;
    let cluster = draw.one(&[None, draw.image.cluster_id().map(str::to_owned)]);
    let right = Voter { cluster, node: member.node as i32, directory: member.directory };
    Some(match draw.rng.below(5) {
        0 | 1 if may_be_right && draw.setup.keeps_nodes && draw.members.is_voter(raft_id) => right,
        0 | 2 => Voter { directory: draw.mostly(&[Uuid::from_u128(77)], &[Uuid::nil()]), ..right },
        1 | 3 => Voter { cluster: Some(UNKNOWN.to_owned()), ..right },
        _ => Voter { node: draw.one(&[-1, UNKNOWN_NODE]), ..right },
    })
}

fn expect_refusal(case: &mut Case, code: i16) {
    case.expect("the change", code, |_| Expected::valid().must_fail(true));
}

impl Api for AddRaftVoterRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let may_name_voter = true;
        let Voter { cluster, node, directory } = draw_voter(draw, may_name_voter)?;
        let request =
            Self::default().with_cluster_id(cluster.as_deref().map(text)).with_timeout_ms(TIMEOUT_MS);
        Some(request.with_voter_id(node).with_voter_directory_id(directory))
    }

    fn check(&self, response: &AddRaftVoterResponse, case: &mut Case) {
        expect_refusal(case, response.error_code);
    }
}

impl Api for RemoveRaftVoterRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let is_last = draw.members.voting_nodes().len() == 1;
        let Voter { cluster, node, directory } = draw_voter(draw, is_last)?;
        let request = Self::default().with_cluster_id(cluster.as_deref().map(text));
        Some(request.with_voter_id(node).with_voter_directory_id(directory))
    }

    fn check(&self, response: &RemoveRaftVoterResponse, case: &mut Case) {
        expect_refusal(case, response.error_code);
    }
}

impl Api for UnregisterBrokerRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let mut needed = indispensable(draw);
        if draw.setup.keeps_nodes {
            needed.extend(draw.members.voting_nodes().into_iter().map(|node| node as i32));
        }
        Some(Self::default().with_broker_id(BrokerId(draw.mostly(&needed, &[-1, UNKNOWN_NODE]))))
    }

    fn check(&self, response: &UnregisterBrokerResponse, case: &mut Case) {
        expect_refusal(case, response.error_code);
    }
}

/// The brokers that can never leave, because a topic of the clients has a replica on each node.
pub fn indispensable(draw: &Draw) -> Vec<i32> {
    let mut topics = draw.setup.topics.iter().filter_map(|name| draw.image.topic_by_name(name));
    let needs_all = topics.any(|topic| topic.replication_factor() >= draw.setup.host_count);
    if needs_all && draw.setup.keeps_nodes && draw.setup.keeps_topics { draw.brokers.clone() } else { vec![] }
}

impl Api for UpdateFeaturesRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let validates = draw.version >= 1 && draw.flag();
        let present = draw.image.feature_level().0 as i16;
        let beyond = FeatureLevel::HIGHEST.0 as i16 + 1;
        let level = draw.mostly(&[present - 1, present, present + i16::from(validates)], &[-1, 0, beyond]);
        let feature = draw.mostly(&[NORN_VERSION], &[UNKNOWN]);
        let update = FeatureUpdateKey::default().with_feature(text(feature)).with_max_version_level(level);
        let update = match draw.version {
            0 => update.with_allow_downgrade(draw.flag()),
            _ => update.with_upgrade_type(draw.mostly(&[1, 2, 3], &[0, 4])),
        };
        Some(
            Self::default()
                .with_feature_updates(vec![update])
                .with_validate_only(validates)
                .with_timeout_ms(TIMEOUT_MS),
        )
    }

    fn check(&self, response: &UpdateFeaturesResponse, case: &mut Case) {
        let update = &self.feature_updates[0];
        let level = update.max_version_level;
        let is_known = update.feature.as_str() == NORN_VERSION && (1..=3).contains(&update.upgrade_type);

        // A simulated node may register with the next level, to imitate a newer build. It still cannot run that level, so it
        // rejects the update even if every registration includes the level.
        let is_beyond_build = level > FeatureLevel::HIGHEST.0 as i16;
        case.expect("the update", response.error_code, |image| {
            let present = image.feature_level().0 as i16;
            let has_objector = image.registrations().any(|node| level > node.features.max as i16);
            Expected::valid()
                .must(!is_known || level < present, InvalidUpdateVersion)
                .must(is_beyond_build, InvalidUpdateVersion)
                .must(level > present && has_objector, InvalidUpdateVersion)
        });
    }
}

impl Api for DescribeClusterRequest {
    fn draw(draw: &mut Draw) -> Option<Self> {
        let kind = if draw.version >= 1 { draw.mostly(&[1], &[0, 2, 3]) } else { 1 };
        let request = Self::default()
            .with_endpoint_type(kind)
            .with_include_fenced_brokers(draw.version >= 2 && draw.flag());
        Some(request.with_include_cluster_authorized_operations(draw.flag()))
    }

    fn check(&self, response: &DescribeClusterResponse, case: &mut Case) {
        let kind = self.endpoint_type;
        let rule = |_: &Image| {
            Expected::valid()
                .must(kind == 2, MismatchedEndpointType)
                .must(!(1..=2).contains(&kind), UnsupportedEndpointType)
        };
        if !case.expect("the type of endpoints", response.error_code, rule) {
            return;
        }
        case.current_from = 0;
        let has_operations = response.cluster_authorized_operations != i32::MIN;
        case.equal(
            "whether authorized operations are included",
            has_operations,
            self.include_cluster_authorized_operations,
        );
        case.agree("the cluster's id", Some(response.cluster_id.to_string()), |image| {
            image.cluster_id().map(str::to_owned)
        });
        let found = response
            .brokers
            .iter()
            .map(|broker| (broker.broker_id.0, broker.rack.as_deref().map(str::to_owned), broker.is_fenced));
        case.agree("the brokers, their racks, and whether they are fenced", sorted(found), |image| {
            let shown = image.brokers().filter(|broker| self.include_fenced_brokers || !broker.fenced);
            shown.map(|broker| (broker.node.0, broker.rack.clone(), broker.fenced)).collect()
        });
    }
}

impl Api for DescribeQuorumRequest {
    const NEEDS: Needs = Needs::Partitions;

    fn draw(draw: &mut Draw) -> Option<Self> {
        let (name, index) = draw.mostly(&[(METADATA_TOPIC, 0)], &[(METADATA_TOPIC, 1), (UNKNOWN, 0)]);
        let partition = PartitionData::default().with_partition_index(index);
        Some(Self::default().with_topics(vec![
            TopicData::default().with_topic_name(topic_name(name)).with_partitions(vec![partition]),
        ]))
    }

    fn check(&self, response: &DescribeQuorumResponse, case: &mut Case) {
        let index = self.topics[0].partitions[0].partition_index;
        let exists = self.topics[0].topic_name.as_str() == METADATA_TOPIC && index == 0;
        let results = || response.topics.iter().flat_map(|topic| &topic.partitions);
        case.responds_to_each(results().map(|result| result.partition_index), [index]);
        let Some(quorum) = results().next() else { return };
        if !case.expect("the log", quorum.error_code, |_| {
            Expected::valid().must(!exists, UnknownTopicOrPartition)
        }) {
            return;
        }

        let has_directories = case.version >= 2;
        let rows = |replicas: &[ReplicaState]| {
            sorted(replicas.iter().map(|replica| (replica.replica_id.0, replica.replica_directory_id)))
        };
        let known_rows = |members: &Members, votes: bool| {
            let chosen = members
                .raft_ids()
                .filter(|id| members.is_voter(*id) == votes)
                .filter_map(|id| members.get(id));
            sorted(chosen.map(|member| {
                (member.node as i32, if has_directories { member.directory } else { Uuid::nil() })
            }))
        };
        let known: Vec<_> = case
            .seen
            .members
            .iter()
            .map(|members| [true, false].map(|votes| known_rows(members, votes)))
            .collect();
        case.among("voters and observers", [rows(&quorum.current_voters), rows(&quorum.observers)], &known);

        case.is_tolerable = true;
        let applied = case.seen.images[0].applied() as i64;
        if quorum.high_watermark <= applied {
            case.report(
                DESCRIPTION,
                format!(
                    "the high watermark is {}, but entry {applied} was already applied",
                    quorum.high_watermark
                ),
            );
        }
        let voters: Vec<i32> = quorum.current_voters.iter().map(|voter| voter.replica_id.0).collect();
        case.among("the leader among the voters", quorum.leader_id.0, &voters);
        let own = case.node.0;
        for replica in quorum.current_voters.iter().filter(|voter| voter.replica_id.0 == own) {
            if (0..quorum.high_watermark).contains(&replica.log_end_offset) {
                case.report(
                    DESCRIPTION,
                    format!("the broker's own log ends below the high watermark: {quorum:?}"),
                );
            }
        }
    }
}
