use std::collections::BTreeMap;

use bytes::BytesMut;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::offset_fetch_response::OffsetFetchResponseGroup;
use kafka_protocol::messages::{
    DescribeGroupsRequest, DescribeGroupsResponse, OffsetFetchRequest, OffsetFetchResponse,
};
use kafka_protocol::protocol::{Decodable, Encodable, Request};
use proptest::prelude::*;

use super::describe::{Causes, Description};
use super::lag::{self, Total};
use super::read::{self, Group, Groups, Member};
use crate::client::offsets::{Bounds, LogBounds, Offsets};
use crate::client::{Brokers, ClientError, Partition, str_bytes};

fn partition(topic: &str, index: i32) -> Partition {
    (topic.to_owned(), index)
}

fn member(id: &str, partitions: Vec<Partition>) -> Member {
    Member { id: id.to_owned(), host: "/127.0.0.1".to_owned(), client: "app".to_owned(), partitions }
}

fn group(kind: &str, committed: Offsets, members: Vec<Member>) -> Group {
    let kind = kind.to_owned();
    let state = "Stable".to_owned();
    Group { kind, state, committed, members, is_described: true, has_offsets: true, ..Group::default() }
}

fn log(start: i64, end: i64) -> Option<Bounds> {
    Some(Bounds { start, stable: end, end })
}

fn text(group: &Group, logs: &LogBounds) -> String {
    Description { name: "g", group, progress: lag::progress(group, logs) }.text(&Causes::default())
}

#[test]
fn the_table_contains_the_lag_and_each_member_of_a_partition() {
    let members = vec![
        member("m-1", vec![partition("t", 0), partition("t", 1)]),
        member("m-2", vec![partition("t", 1)]),
    ];
    let group = group("share", Offsets::from([(partition("old", 0), 3), (partition("t", 0), 7)]), members);
    let logs = LogBounds::from([(partition("t", 0), log(0, 10)), (partition("t", 1), log(0, 4))]);
    assert_eq!(
        text(&group, &logs),
        "group g: Stable, 2 members, coordinator 0, assignor -, type share\n\
         TOPIC  PARTITION  START  END  LAG  LOG-START  LOST  AGE  MEMBER  HOST        CLIENT\n\
         old    0          3      -    -    -          -     -    -       -           -\n\
         t      0          7      10   3    0          0     -    m-1     /127.0.0.1  app\n\
         t      1          -      4    -    0          -     -    m-1     /127.0.0.1  app\n\
         t      1          -      4    -    0          -     -    m-2     /127.0.0.1  app\n"
    );
}

#[test]
fn a_total_counts_lost_and_uncommitted_records_and_is_partial_without_a_leader() {
    let committed = Offsets::from([(partition("t", 0), 10), (partition("deleted", 0), 1)]);
    let group = group("classic", committed, vec![member("m", vec![partition("t", 1)])]);
    let mut logs = LogBounds::from([(partition("t", 0), log(83, 100)), (partition("t", 1), log(2, 7))]);
    let total = |logs: &LogBounds| Total::of(&group, &lag::progress(&group, logs));
    assert_eq!(total(&logs), Total { lag: Some(95), lost: Some(73), is_partial: false });
    assert!(text(&group, &logs).ends_with(
        "lost: 73 offsets deleted before the group read them\n\
         no commit in 1 partition: the lag counts from the log start offset\n"
    ));

    logs.insert(partition("t", 0), None);
    assert_eq!(total(&logs), Total { lag: Some(5), lost: None, is_partial: true });
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    #[test]
    fn lag_and_loss_count_the_offsets_that_the_group_has_not_read(
        committed in 0..30i64,
        start in 0..10i64,
        length in 0..10i64,
        is_share in any::<bool>(),
    ) {
        let end = start + length;
        let kind = if is_share { "share" } else { "consumer" };
        let group = group(kind, Offsets::from([(partition("t", 0), committed)]), vec![]);
        let progress = lag::progress(&group, &LogBounds::from([(partition("t", 0), log(start, end))]));

        let (lost, readable): (Vec<i64>, Vec<i64>) = (committed..end).partition(|offset| *offset < start);
        let lag = readable.len() + if is_share { 0 } else { lost.len() };
        prop_assert_eq!(progress[0].lag, Some(lag as i64));
        prop_assert_eq!(progress[0].lost, Some(lost.len() as i64));
        prop_assert_eq!(progress[0].next, Some(readable.first().copied().unwrap_or(end)));
    }
}

/// Coordinators whose groups each have one member and no offsets. Broker 3 is down.
#[derive(Default)]
struct Coordinators {
    /// The number of requests to each broker.
    requests: BTreeMap<i32, usize>,
}

/// Converts between a generic message and its actual type.
fn recode<T: Decodable>(message: &impl Encodable, version: i16) -> T {
    let mut bytes = BytesMut::new();
    message.encode(&mut bytes, version).unwrap();
    T::decode(&mut bytes.freeze(), version).unwrap()
}

fn respond<R: Request>(request: &R) -> R::Response {
    if R::KEY == OffsetFetchRequest::KEY {
        let requested = recode::<OffsetFetchRequest>(request, 9).groups.into_iter();
        let groups = requested.map(|group| OffsetFetchResponseGroup::default().with_group_id(group.group_id));
        return recode(&OffsetFetchResponse::default().with_groups(groups.collect()), 9);
    }
    let groups = recode::<DescribeGroupsRequest>(request, 6).groups.into_iter().map(|id| {
        let members = vec![DescribedGroupMember::default()];
        DescribedGroup::default()
            .with_group_id(id)
            .with_group_state(str_bytes("Stable"))
            .with_members(members)
    });
    recode(&DescribeGroupsResponse::default().with_groups(groups.collect()), 6)
}

impl Brokers for Coordinators {
    async fn call_each<R: Request>(
        &mut self,
        requests: BTreeMap<i32, R>,
        worst: &mut Option<ClientError>,
    ) -> Vec<(i32, R::Response)> {
        let mut responses = Vec::new();
        for (broker, request) in requests {
            *self.requests.entry(broker).or_default() += 1;
            if broker == 3 {
                ClientError::UnknownBroker(broker).keep_in(worst);
            } else {
                responses.push((broker, respond(&request)));
            }
        }
        responses
    }

    async fn version_of<R: Request>(&mut self, _: i32) -> Result<i16, ClientError> {
        Ok(9)
    }
}

#[tokio::test]
async fn thousands_of_groups_take_few_requests_and_a_failed_coordinator_hides_only_its_own() {
    let listed = |number: i32| {
        let group = Group { coordinator: 1 + number % 3, kind: "classic".to_owned(), ..Group::default() };
        (format!("g{number}"), group)
    };
    let mut groups: Groups = (0..3000).map(listed).collect();
    let mut coordinators = Coordinators::default();
    let mut errors = Vec::new();
    read::complete(&mut coordinators, &mut groups, &mut errors).await;

    assert_eq!(coordinators.requests, BTreeMap::from([(1, 8), (2, 8), (3, 2)]));
    assert_eq!(errors.len(), 2);
    for group in groups.values() {
        let expected = if group.coordinator == 3 { (false, None) } else { (true, Some(1)) };
        assert_eq!((group.is_complete(), group.member_count()), expected);
    }
}
