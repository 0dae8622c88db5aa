//! All administrative requests, grouped into rounds. A round has preparatory requests, the request under test, and a request that
//! describes its effect.

use futures::future::BoxFuture;
use kafka_protocol::messages::*;
use norn_env::sim::Stream;

use super::apis::Api;
use super::desk::{Desk, Round};

type Run = for<'a> fn(&'a mut Desk, &'a mut Round) -> BoxFuture<'a, ()>;

/// One request of a round. It is left out if the round's state has no use for it.
#[derive(Clone, Copy)]
pub struct Step {
    pub run: Run,
    #[cfg(test)]
    key: Option<i16>,
}

const fn api<R: Api>() -> Step {
    Step {
        run: exchange::<R>,
        #[cfg(test)]
        key: Some(R::KEY),
    }
}

const fn step(run: Run) -> Step {
    Step {
        run,
        #[cfg(test)]
        key: None,
    }
}

const TOPIC: Step = step(provide_topic);
const COMMAND: Step = step(command);

/// The share of the rounds that follow a group through its life.
const OF_OWN_GROUP: f64 = 0.1;

const ROUNDS: &[&[Step]] = &[
    &[TOPIC, api::<CreateTopicsRequest>(), api::<MetadataRequest>()],
    &[TOPIC, api::<CreateTopicsRequest>(), api::<DescribeTopicPartitionsRequest>()],
    &[TOPIC, api::<CreatePartitionsRequest>(), api::<DescribeTopicPartitionsRequest>()],
    &[TOPIC, api::<DeleteTopicsRequest>(), api::<ListConfigResourcesRequest>()],
    &[api::<DeleteRecordsRequest>()],
    &[TOPIC, api::<AlterConfigsRequest>(), api::<DescribeConfigsRequest>()],
    &[
        TOPIC,
        api::<IncrementalAlterConfigsRequest>(),
        api::<IncrementalAlterConfigsRequest>(),
        api::<DescribeConfigsRequest>(),
    ],
    &[
        TOPIC,
        api::<AlterPartitionReassignmentsRequest>(),
        api::<ListPartitionReassignmentsRequest>(),
        api::<ElectLeadersRequest>(),
    ],
    &[api::<AlterReplicaLogDirsRequest>(), api::<DescribeLogDirsRequest>()],
    &[api::<AddRaftVoterRequest>(), api::<RemoveRaftVoterRequest>(), api::<DescribeQuorumRequest>()],
    &[api::<UnregisterBrokerRequest>(), api::<UpdateFeaturesRequest>(), api::<DescribeClusterRequest>()],
    &[api::<CreateAclsRequest>(), api::<DescribeAclsRequest>(), api::<DeleteAclsRequest>()],
    &[api::<AlterClientQuotasRequest>(), api::<DescribeClientQuotasRequest>()],
    &[api::<AlterUserScramCredentialsRequest>(), api::<DescribeUserScramCredentialsRequest>()],
    &[
        api::<ListGroupsRequest>(),
        api::<DescribeGroupsRequest>(),
        api::<ConsumerGroupDescribeRequest>(),
        api::<ShareGroupDescribeRequest>(),
    ],
    &[
        api::<ListTransactionsRequest>(),
        api::<ListTransactionsRequest>(),
        api::<DescribeTransactionsRequest>(),
    ],
    &[api::<DescribeProducersRequest>(), api::<WriteTxnMarkersRequest>()],
    &[COMMAND, COMMAND],
    // In a round without a group, each heartbeat has an invalid field.
    &[
        api::<ConsumerGroupHeartbeatRequest>(),
        api::<ConsumerGroupHeartbeatRequest>(),
        api::<ShareGroupHeartbeatRequest>(),
        api::<InitProducerIdRequest>(),
    ],
];

const SET_OFFSETS: [Step; 2] = [api::<OffsetCommitRequest>(), api::<AlterShareGroupOffsetsRequest>()];
const DELETE_OFFSETS: [Step; 2] = [api::<OffsetDeleteRequest>(), api::<DeleteShareGroupOffsetsRequest>()];
const DELETE_GROUP: [Step; 1] = [api::<DeleteGroupsRequest>()];
const READ_OFFSETS: [Step; 2] = [api::<OffsetFetchRequest>(), api::<DescribeShareGroupOffsetsRequest>()];
const DESCRIBE: [Step; 3] = [
    api::<DescribeGroupsRequest>(),
    api::<ConsumerGroupDescribeRequest>(),
    api::<ShareGroupDescribeRequest>(),
];
/// A heartbeat joins an empty group, and leaves any other.
const HEARTBEATS: [Step; 2] = [api::<ConsumerGroupHeartbeatRequest>(), api::<ShareGroupHeartbeatRequest>()];

/// The steps of one round.
pub fn draw(rng: &Stream) -> Vec<Step> {
    if !rng.chance(OF_OWN_GROUP) {
        return rng.pick(ROUNDS).to_vec();
    }

    let changes: [&[Step]; 3] = [&SET_OFFSETS, &DELETE_OFFSETS, &DELETE_GROUP];
    let change = || *rng.pick(&changes);
    let mut steps = vec![step(plan_group)];
    if rng.chance(0.85) {
        steps.extend(SET_OFFSETS);
    }
    if rng.chance(0.6) {
        steps.extend([api::<JoinGroupRequest>(), api::<SyncGroupRequest>()]);
        steps.extend(HEARTBEATS);
        steps.extend(change());
        steps.extend(change());
        steps.extend(DESCRIBE);
        steps.push(api::<LeaveGroupRequest>());
        steps.extend(HEARTBEATS);
    }
    steps.extend(change());
    steps.extend(READ_OFFSETS);
    steps
}

fn exchange<'a, R: Api>(desk: &'a mut Desk, round: &'a mut Round) -> BoxFuture<'a, ()> {
    Box::pin(desk.exchange::<R>(round))
}

fn command<'a>(desk: &'a mut Desk, round: &'a mut Round) -> BoxFuture<'a, ()> {
    Box::pin(desk.command(round))
}

fn provide_topic<'a>(desk: &'a mut Desk, round: &'a mut Round) -> BoxFuture<'a, ()> {
    if desk.has_topic() {
        return Box::pin(async {});
    }
    exchange::<CreateTopicsRequest>(desk, round)
}

fn plan_group<'a>(desk: &'a mut Desk, round: &'a mut Round) -> BoxFuture<'a, ()> {
    desk.plan_group(round);
    Box::pin(async {})
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use norn_protocol::versions::TABLE;

    use super::*;

    /// The reasons why the operator does not draw an API.
    const NOT_DRAWN: [(&str, &str); 5] = [
        ("each connection begins with it", "ApiVersions SaslHandshake SaslAuthenticate"),
        (
            "consumers send it",
            "Fetch ListOffsets OffsetForLeaderEpoch FindCoordinator Heartbeat ShareFetch ShareAcknowledge",
        ),
        ("producers send it", "Produce AddPartitionsToTxn AddOffsetsToTxn EndTxn TxnOffsetCommit"),
        (
            "it is refused whatever its arguments, since Norn has no delegation tokens",
            "CreateDelegationToken RenewDelegationToken ExpireDelegationToken DescribeDelegationToken",
        ),
        (
            "it is only advertised, and always gets UNSUPPORTED_VERSION",
            "StreamsGroupHeartbeat StreamsGroupDescribe InitializeShareGroupState ReadShareGroupState \
             WriteShareGroupState DeleteShareGroupState ReadShareGroupStateSummary",
        ),
    ];

    #[test]
    fn each_served_api_is_either_drawn_or_listed_with_a_reason() {
        let rng = Stream::detached(1, "catalog");
        let drawn: BTreeSet<i16> = (0..1_000).flat_map(|_| draw(&rng)).filter_map(|step| step.key).collect();
        for served in TABLE {
            let name = format!("{:?}", served.key);
            let listed = NOT_DRAWN.iter().find(|(_, names)| names.split(' ').any(|listed| listed == name));
            let reason = listed.map(|(reason, _)| reason);
            assert_eq!(
                drawn.contains(&(served.key as i16)),
                reason.is_none(),
                "{name}, with the reason {reason:?}"
            );
        }
    }
}
