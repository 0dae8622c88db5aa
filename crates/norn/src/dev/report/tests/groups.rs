//! The findings about groups. Fetches name the topic by its id, and commits by its name.

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_commit_response::{
    OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use kafka_protocol::messages::{
    FetchRequest, FetchResponse, GroupId, OffsetCommitRequest, OffsetCommitResponse,
};
use norn_protocol::batch::EndMarker;
use norn_protocol::{ProducerEpoch, ProducerId};

use super::transactions::end;
use super::writes::idempotent;
use super::*;
use crate::client::str_bytes;
use crate::dev::report::traffic::{Commit, CommitKind, TopicKey};
use crate::dev::report::transactions::GroupPartition;

const MEMBER: i32 = 1;
const ADMIN: i32 = -1;

fn fetch(run: &mut Run, client: &str, records: &Bytes) {
    let partition = PartitionData::default().with_records(Some(records.clone()));
    let topic = FetchableTopicResponse::default().with_topic_id(TOPIC_ID).with_partitions(vec![partition]);
    run.call(
        13,
        client,
        &FetchRequest::default(),
        Some(FetchResponse::default().with_responses(vec![topic])),
    );
}

/// A fetch that waits at the end of the log.
fn fetch_nothing(run: &mut Run, offset: i64) {
    let partition = FetchPartition::default().with_fetch_offset(offset);
    let topic = FetchTopic::default().with_topic_id(TOPIC_ID).with_partitions(vec![partition]);
    run.call(13, "c", &FetchRequest::default().with_topics(vec![topic]), Some(FetchResponse::default()));
}

fn commit(run: &mut Run, generation: i32, offset: i64) {
    let client = if generation == ADMIN { "admin" } else { "c" };
    commit_as(run, client, "g", generation, offset);
}

fn commit_as(run: &mut Run, client: &str, group: &str, generation: i32, offset: i64) {
    let partition = OffsetCommitRequestPartition::default().with_committed_offset(offset);
    let topic =
        OffsetCommitRequestTopic::default().with_name(topic_name("t")).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(GroupId(str_bytes(group)))
        .with_generation_id_or_member_epoch(generation)
        .with_topics(vec![topic]);
    let accepted = OffsetCommitResponseTopic::default()
        .with_name(topic_name("t"))
        .with_partitions(vec![OffsetCommitResponsePartition::default()]);
    run.call(8, client, &request, Some(OffsetCommitResponse::default().with_topics(vec![accepted])));
    run.committed = offset;
}

/// A run in which the group has fetched two of five records, and the batch with the other three.
fn partly_fetched() -> (Run, Bytes) {
    let mut run = Run::default();
    let first = run.write(&batch(b"ab", 1));
    let rest = run.write(&batch(b"cde", 1));
    fetch(&mut run, "c", &first);
    (run, rest)
}

#[test]
fn each_second_fetch_of_a_group_makes_one_repetition_of_a_result_a_doubt() {
    let cases = [
        ("c", vec!["rr"], vec!["duplicated? 1"]),
        ("c", vec!["r", "r"], vec!["duplicated? 1"]),
        ("same-group", vec!["rr"], vec!["duplicated? 1"]),
        ("other-group", vec!["rr"], vec![]),
        ("c", vec!["rrr"], vec![]),
    ];
    for (second_reader, results, expected) in cases {
        let mut run = Run::default();
        for (client, group) in [("c", "g"), ("same-group", "g"), ("other-group", "h")] {
            run.recording.group_joined(client, group, Moment(0));
        }
        let input = run.write(&batch(b"a", 1));
        fetch(&mut run, "c", &input);
        fetch(&mut run, second_reader, &input);
        for values in results {
            run.write(&batch(values.as_bytes(), 1));
        }
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn one_copy_in_each_of_many_partitions_is_no_repeated_result() {
    for (partitions, expected) in [(2, vec!["duplicated? 1"]), (3, vec![])] {
        let mut run = Run::default();
        let input = batch(b"a", 1);
        for _ in 0..3 {
            fetch(&mut run, "c", &input);
        }

        let marker = batch(b"e", 1);
        let mut logs = Logs::new();
        for index in 0..partitions {
            let mut request = produce_request(&marker, 0);
            request.topic_data[0].partition_data[0].index = index;
            run.call(13, "p", &request, None);
            run.store(&marker);
            logs.insert(index, run.read().logs.remove(&0).unwrap());
        }
        let reading = Reading { logs, ..run.read() };
        assert_eq!(summary(&run.report_on(&reading)), expected);
    }
}

#[test]
fn a_second_fetch_after_a_repetition_or_before_a_checkpoint_does_not_explain_it() {
    let mut run = Run::default();
    let input = run.write(&batch(b"a", 1));
    fetch(&mut run, "c", &input);
    fetch(&mut run, "c", &input);
    run.set_checkpoint();
    run.write(&batch(b"rr", 1));
    fetch(&mut run, "c", &input);
    assert_eq!(run.findings(), NOTHING);
}

#[test]
fn a_partial_batch_is_not_received() {
    let (mut run, rest) = partly_fetched();
    fetch(&mut run, "c", &rest.slice(..rest.len() - 1));
    commit(&mut run, MEMBER, 5);
    assert_eq!(run.findings(), ["skipped 3"]);
}

#[test]
fn a_fetch_counts_unless_its_client_belongs_to_other_groups() {
    for (client, expected) in [("c", vec![]), ("unknown", vec![]), ("other", vec!["skipped 3"])] {
        let (mut run, rest) = partly_fetched();
        run.recording.group_named("other", "h", Moment(0));
        commit(&mut run, MEMBER, 5);
        fetch(&mut run, client, &rest);
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn a_later_fetch_does_not_justify_a_wrong_first_commit() {
    let (mut run, _) = partly_fetched();
    commit(&mut run, MEMBER, 5);
    let later = run.write(&batch(b"f", 1));
    fetch(&mut run, "c", &later);
    assert_eq!(run.findings(), ["skipped 3"]);
}

#[test]
fn a_reset_exempts_only_the_records_that_it_passes() {
    let (mut run, _) = partly_fetched();
    commit(&mut run, MEMBER, 2);
    commit(&mut run, ADMIN, 4);
    commit(&mut run, MEMBER, 5);
    assert_eq!(run.findings(), ["skipped 1"]);
}

#[test]
fn a_group_without_offsets_may_start_at_the_end() {
    let (mut run, _) = partly_fetched();
    commit(&mut run, MEMBER, 2);
    run.recording.offsets_deleted("g", Moment(run.moment + 1));
    run.recording.listed(&TopicKey::Id(TOPIC_ID), 0, 5, Moment(run.moment));
    commit(&mut run, MEMBER, 5);
    assert_eq!(run.findings(), NOTHING);
}

#[test]
fn an_unconfirmed_reset_exempts_records_and_never_adds_any() {
    for (offset, expected) in [(0, "skipped 2"), (4, "skipped 1")] {
        let mut run = Run::default();
        run.write(&batch(b"abcde", 1));
        commit(&mut run, MEMBER, 3);
        let reset = Commit { sent_at: Moment(run.moment + 1), offset, kind: CommitKind::UnconfirmedOutside };
        run.recording.committed(&TopicKey::Id(TOPIC_ID), 0, "g", reset);
        commit(&mut run, MEMBER, 5);
        assert_eq!(run.findings(), [expected]);
    }
}

#[test]
fn only_a_committed_transaction_gives_a_group_its_start() {
    for (is_aborted, expected) in [(true, vec![]), (false, vec!["skipped 3"])] {
        let mut run = Run::default();
        let target = GroupPartition { group: "g".to_owned(), topic: TopicKey::Id(TOPIC_ID), partition: 0 };
        let first = Commit { sent_at: Moment(0), offset: 2, kind: CommitKind::Own };
        run.recording.transactions.offset_added("x", target, first);
        if is_aborted {
            end(&mut run, false, Some(0));
        }
        end(&mut run, true, Some(0));
        run.write(&batch(b"abcde", 1));
        commit(&mut run, MEMBER, 5);
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn a_commit_that_has_not_lasted_skips_nothing() {
    let (mut run, _) = partly_fetched();
    commit(&mut run, MEMBER, 5);
    run.committed = 2;
    assert_eq!(run.findings(), NOTHING);
}

#[test]
fn markers_and_aborted_records_need_not_be_fetched() {
    for (is_commit, expected) in [(false, vec![]), (true, vec!["skipped 2"])] {
        let mut run = Run::default();
        commit(&mut run, MEMBER, 0);
        run.write(&batch_with(b"ab", 1, idempotent(true)));
        let marker = EndMarker {
            producer_id: ProducerId(1),
            producer_epoch: ProducerEpoch(0),
            is_commit,
            coordinator_epoch: LeaderEpoch(0),
        };
        run.store(&marker.batch(1).bytes);
        commit(&mut run, MEMBER, 3);
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn records_that_are_fetched_again_are_listed_without_a_finding() {
    let (mut run, rest) = partly_fetched();
    fetch(&mut run, "c", &rest);
    fetch(&mut run, "c", &rest);
    commit(&mut run, MEMBER, 5);
    let refetched = json!({"group": "g", "topic": "t", "partition": 0, "records": 3, "offsets": [2, 3, 4]});
    let report = run.report();
    assert_eq!(json!(report)["refetched"], json!([refetched]));
    assert_eq!(summary(&report), NOTHING);
}

#[test]
fn an_undecodable_fetch_disables_the_check_of_groups() {
    let mut run = Run::default();
    run.exchange(frame(13, "c", &FetchRequest::default()), Some(Bytes::new()));
    assert!(run.recording.has_gaps);
}

#[test]
fn a_group_is_checked_from_its_first_position_even_if_it_got_no_record_there() {
    for (is_shared, expected) in [(false, "skipped 2"), (true, "skipped? 2")] {
        let mut run = Run::default();
        run.recording.group_joined("c", "g", Moment(0));
        if is_shared {
            run.recording.group_joined("c", "h", Moment(0));
        }
        fetch_nothing(&mut run, 0);
        run.inject(Kind::ExpireMember);
        run.write(&batch(b"ab", 1));
        run.recording.listed(&TopicKey::Id(TOPIC_ID), 0, 2, Moment(run.moment));
        let later = run.write(&batch(b"c", 1));
        fetch(&mut run, "c", &later);
        commit(&mut run, MEMBER, 3);
        let report = run.report();
        assert_eq!(summary(&report), [expected]);
        assert!(report.to_string().contains("evidence: fault 1, expire-member"));
    }
}

#[test]
fn a_fetch_before_the_client_names_its_group_is_not_the_groups_position() {
    let (mut run, _) = partly_fetched();
    run.recording.group_joined("c", "g", Moment(run.moment + 1));
    fetch_nothing(&mut run, 5);
    commit(&mut run, MEMBER, 5);
    assert_eq!(run.findings(), NOTHING);
}

#[test]
fn a_commit_without_membership_is_a_finding_only_on_a_consumers_connection() {
    for (commits, expected) in [(vec![5], "skipped? 3"), (vec![2, 5], "skipped 3")] {
        let (mut run, _) = partly_fetched();
        run.source.connection = Moment(1);
        for offset in commits {
            commit_as(&mut run, "c", "g", ADMIN, offset);
        }
        assert_eq!(run.findings(), [expected]);
    }
}

#[test]
fn two_groups_that_pass_one_delivery_to_their_shared_client_id_are_a_doubt() {
    for (is_fetched_twice, expected) in [(false, vec!["skipped? 4"]), (true, vec![])] {
        let mut run = Run::default();
        let records = run.write(&batch(b"ab", 1));
        fetch(&mut run, "c", &records);
        if is_fetched_twice {
            fetch(&mut run, "c", &records);
        }
        for group in ["g", "h"] {
            commit_as(&mut run, "c", group, MEMBER, 2);
        }
        assert_eq!(run.findings(), expected);
    }
}

#[test]
fn a_skip_outlasts_the_deletion_of_its_group_but_not_a_checkpoint() {
    for (has_checkpoint, expected) in [(false, vec!["skipped 3"]), (true, vec![])] {
        let (mut run, _) = partly_fetched();
        commit(&mut run, MEMBER, 5);
        run.recording.offsets_deleted("g", Moment(run.moment + 1));
        if has_checkpoint {
            run.set_checkpoint();
        }
        commit(&mut run, MEMBER, 0);
        assert_eq!(run.findings(), expected);
    }
}

proptest! {
    #![proptest_config(norn_test_size::config(200))]

    #[test]
    fn a_group_that_commits_its_position_skips_nothing(start in 0..10usize, steps in vec((0..6u8, 0..10usize), 0..30)) {
        let mut run = Run::default();
        let stored: Vec<Bytes> = (0..40).map(|value| run.store(&batch(&[value], 1))).collect();
        let mut position = start;
        for (step, target) in steps {
            match step {
                0 => {
                    position = target;
                    commit(&mut run, ADMIN, position as i64);
                }
                1 => commit(&mut run, MEMBER, position as i64),
                2 => {
                    run.recording.group_named("other", "h", Moment(0));
                    fetch(&mut run, "other", &stored[target]);
                }
                _ => {
                    fetch(&mut run, "c", &stored[position]);
                    position += 1;
                }
            }
        }
        prop_assert_eq!(run.findings(), NOTHING);
    }
}
