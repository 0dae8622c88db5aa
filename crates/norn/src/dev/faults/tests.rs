//! Tests of the plans of seeds, and of the schedule.

use norn_env::seeded::Stream;

use super::*;

fn request(api: Api, content: Content) -> ObservedRequest {
    ObservedRequest { node: 1, client: "app".to_owned(), api: Some(api), content, app_pid: None }
}

fn records(acks: i16, transactional_id: Option<&str>) -> ObservedRequest {
    let transactional_id = transactional_id.map(str::to_owned);
    request(
        Api::Produce,
        Content::Records {
            first_topic: "t".to_owned(),
            acks,
            is_idempotent: transactional_id.is_some(),
            transactional_id,
        },
    )
}

fn heartbeat() -> ObservedRequest {
    heartbeat_in("g")
}

fn heartbeat_in(group: &str) -> ObservedRequest {
    let member =
        Member { group: group.to_owned(), id: "m".to_owned(), client: "app".to_owned(), is_classic: true };
    request(Api::Heartbeat, Content::Membership(member))
}

fn fetch() -> ObservedRequest {
    request(Api::Fetch, Content::Other)
}

fn armed(specs: impl IntoIterator<Item = Spec>) -> Schedule {
    let mut schedule = Schedule::default();
    for spec in specs {
        schedule.arm(spec).unwrap();
    }
    schedule
}

fn exchange(schedule: &mut Schedule, observed: &ObservedRequest) {
    schedule.observe(observed, Moment::Request);
    schedule.observe(observed, Moment::Success);
}

#[test]
fn a_seed_has_the_same_valid_faults_each_time_for_any_number_of_nodes() {
    for seed in (0..200).chain([u64::MAX]) {
        for nodes in [&[1][..], &[1, 2], &[1, 2, 3]] {
            let specs = plan::of_seed(seed, nodes.len());
            assert_eq!(specs, plan::of_seed(seed, nodes.len()));
            let rotating = rotation::Rotation::of_seed(seed, nodes.len()).map(|rotation| rotation.spec);
            for spec in specs.into_iter().chain(rotating) {
                assert_eq!(spec.clone().validated(nodes), Ok(spec));
            }
        }
    }
}

#[test]
fn any_twenty_seeds_inject_a_fault_into_an_application_with_a_single_request() {
    let commit = commit();
    for (observed, kind) in [
        (records(-1, None), Kind::LoseResponse),
        (records(1, None), Kind::KillLeader),
        (records(-1, Some("t")), Kind::FailTransaction),
        (fetch(), Kind::Rebalance),
        (fetch(), Kind::ExpireMember),
        (records(-1, Some("t")), Kind::LoseResponse),
        (records(-1, Some("t")), Kind::KillLeader),
        (commit.clone(), Kind::ExpireAfterCommit),
        (commit, Kind::ExpireMember),
    ] {
        let injects = |seed| {
            let mut schedule = Schedule::of_seed(seed, 3, &Choice::default());
            schedule.observe(&heartbeat(), Moment::Request);
            exchange(&mut schedule, &observed);
            schedule.faults().iter().any(|fault| fault.is_active() && fault.spec.fault == kind)
        };
        let injected: Vec<bool> = (0..100).map(injects).collect();
        assert!(injected.windows(20).all(|seeds| seeds.contains(&true)), "{kind}");
    }
}

#[test]
fn no_fault_is_injected_early_or_beside_one_that_it_excludes() {
    let observations = [records(1, None), records(-1, Some("t")), heartbeat(), fetch()];
    for seed in 0..50 {
        let rng = Stream::detached(seed, "requests");
        let mut schedule = armed((seed..seed + 3).flat_map(|seed| plan::of_seed(seed, 3)));
        for _ in 0..100 {
            exchange(&mut schedule, rng.pick(&observations));
            let active: Vec<Fault> =
                schedule.faults().iter().filter(|fault| fault.is_active()).cloned().collect();
            for (index, fault) in active.iter().enumerate() {
                assert!(fault.counted > fault.spec.after);
                assert!(!active[..index].iter().any(|other| other.spec.fault.excludes(fault.spec.fault)));
                if rng.chance(0.1) {
                    schedule.ended(fault.id, None);
                }
            }
        }
    }
}

#[test]
fn a_fault_without_a_request_waits_only_for_one_that_it_excludes() {
    let kill = Spec { request: None, ..Spec::at(Kind::KillNode, Api::Produce, 0) };
    let mut schedule = armed(vec![kill; 3]);
    assert_eq!(schedule.due(), [1]);
    schedule.ended(1, None);
    assert_eq!(schedule.due(), [1, 2]);

    schedule.end();
    schedule.ended(2, None);
    assert_eq!(schedule.fault(3).state, State::Cancelled);
}

#[test]
fn a_failed_transaction_rejects_only_its_own_records_until_it_ends() {
    let mut schedule = armed([Spec::at(Kind::FailTransaction, Api::Produce, 0)]);
    let own = records(-1, Some("t"));
    schedule.observe(&own, Moment::Request);
    assert_eq!(schedule.rejection(&own), Some(Rejection::FailedTransaction));
    assert_eq!(schedule.rejection(&records(-1, Some("other"))), None);
    assert_eq!(schedule.rejection(&records(-1, None)), None);

    exchange(
        &mut schedule,
        &request(Api::EndTxn, Content::TransactionEnd { transactional_id: "t".to_owned() }),
    );
    assert_eq!(schedule.rejection(&own), None);
}

#[test]
fn a_rebalance_withholds_records_only_from_its_member() {
    let mut schedule = armed([Spec::at(Kind::Rebalance, Api::Fetch, 0)]);
    assert!(!schedule.observe(&fetch(), Moment::Success).shortens_fetch);
    exchange(&mut schedule, &heartbeat());
    assert!(schedule.observe(&fetch(), Moment::Success).shortens_fetch);
    assert!(schedule.withholds_records(&fetch()));
    assert!(!schedule.withholds_records(&ObservedRequest { client: "other".to_owned(), ..fetch() }));
}

#[test]
fn only_a_later_fault_of_the_cluster_may_move_leaders_back_and_its_end_resumes_the_delays() {
    let kinds = [Kind::SlowResponses, Kind::KillNode, Kind::MoveLeader, Kind::Throttle];
    let mut schedule = armed(kinds.map(|kind| Spec { request: None, ..Spec::at(kind, Api::Produce, 0) }));
    schedule.ended(2, None);
    assert_eq!([1, 2, 3, 4].map(|id| schedule.may_move_leaders_back(id)), [false, false, true, false]);

    schedule.suspends_delays = true;
    assert_eq!(schedule.delay(Kind::Throttle, 1), None);
    schedule.ended(4, None);
    assert_eq!(schedule.delay(Kind::SlowResponses, 1), None);
    schedule.ended(3, Some("nothing could move".to_owned()));
    assert!(schedule.delay(Kind::SlowResponses, 1).is_some());
}

#[test]
fn an_expired_member_gets_its_next_fault_only_after_it_has_returned() {
    let commit = commit();
    let mut schedule = armed(vec![Spec::at(Kind::ExpireMember, Api::OffsetCommit, 0); 2]);
    exchange(&mut schedule, &heartbeat());
    exchange(&mut schedule, &commit);
    schedule.struck(1, "expired".to_owned());
    schedule.ended(1, None);
    exchange(&mut schedule, &commit);
    assert_eq!(schedule.due(), [1]);

    exchange(&mut schedule, &heartbeat());
    exchange(&mut schedule, &commit);
    assert_eq!(schedule.due(), [1, 2]);
}

fn due_count(schedule: &Schedule, kind: Kind) -> usize {
    schedule.due().iter().filter(|id| schedule.fault(**id).spec.fault == kind).count()
}

#[test]
fn each_group_gets_the_rotating_fault_once_up_to_a_limit() {
    let mut schedule = Schedule::of_seed(1, 3, &Choice::default());
    for number in 0..4 * rotation::SUBJECTS_MAX {
        exchange(&mut schedule, &heartbeat_in(&format!("g{}", number / 2)));
    }
    exchange(&mut schedule, &fetch());
    assert_eq!(due_count(&schedule, Kind::ExpireMember), rotation::SUBJECTS_MAX);
}

fn with_rotating_faults_only(seed: u64) -> Schedule {
    let mut schedule = Schedule::of_seed(seed, 3, &Choice::default());
    for id in 1..=schedule.faults().len() {
        schedule.lift(id);
    }
    schedule
}

/// Returns the number of transactions that have failed so far.
fn write_in_transaction(schedule: &mut Schedule, id: &str, topic: &str) -> usize {
    let mut observed = records(-1, Some(id));
    let Content::Records { first_topic, .. } = &mut observed.content else { unreachable!() };
    *first_topic = topic.to_owned();
    exchange(schedule, &observed);
    due_count(schedule, Kind::FailTransaction)
}

#[test]
fn a_transaction_fails_once_for_each_producer_but_not_for_its_replacement() {
    let mut schedule = with_rotating_faults_only(3);
    let writes =
        [("a", "t", 1), ("a", "u", 1), ("replacement", "t", 1), ("replacement", "u", 1), ("b", "u", 2)];
    for (id, topic, failed) in writes {
        assert_eq!(write_in_transaction(&mut schedule, id, topic), failed, "{id} in {topic}");
    }
}

#[test]
fn a_producer_that_ends_before_its_fault_spares_no_later_one() {
    // This seed fails the second request.
    let mut schedule = with_rotating_faults_only(7);
    for (id, failed) in [("setup", 0), ("app", 0), ("app", 1)] {
        assert_eq!(write_in_transaction(&mut schedule, id, "t"), failed, "{id}");
    }
}

#[test]
fn replacements_do_not_use_up_the_faults_of_other_topics() {
    let mut schedule = with_rotating_faults_only(3);
    for number in 0..4 * rotation::SUBJECTS_MAX {
        assert_eq!(write_in_transaction(&mut schedule, &format!("id{number}"), "t"), 1);
    }
    assert_eq!(write_in_transaction(&mut schedule, "other", "u"), 2);
}

#[test]
fn each_transactional_id_loses_a_response_even_if_they_share_a_topic() {
    let mut schedule = with_rotating_faults_only(0);
    for id in ["a", "a", "b"] {
        exchange(&mut schedule, &records(-1, Some(id)));
        let end = Content::TransactionEnd { transactional_id: id.to_owned() };
        exchange(&mut schedule, &request(Api::EndTxn, end));
    }
    assert_eq!(due_count(&schedule, Kind::LoseResponse), 2);
}

#[test]
fn a_producer_with_acks_1_waits_for_its_own_fault_after_another_producer() {
    let mut schedule = Schedule::of_seed(2, 3, &Choice::default());
    exchange(&mut schedule, &records(-1, None));
    assert!(!schedule.defers(&records(-1, None)));
    assert!(schedule.defers(&records(1, None)));

    schedule.ended(schedule.due()[0], None);
    assert!(!schedule.defers(&records(1, None)));
    exchange(&mut schedule, &records(1, None));
    assert_eq!(due_count(&schedule, Kind::KillLeader), 2);
}

#[test]
fn a_sudden_fault_releases_one_fetch_while_it_holds_a_heartbeat() {
    let mut schedule = armed([Spec { sudden: true, ..Spec::at(Kind::Rebalance, Api::Fetch, 0) }]);
    exchange(&mut schedule, &heartbeat());
    assert!(schedule.observe(&fetch(), Moment::Success).empties_fetch);
    assert!(schedule.withholds_records(&fetch()));

    assert_eq!(schedule.observe(&heartbeat(), Moment::Request).awaited, [1]);
    assert!(!schedule.withholds_records(&fetch()));
    assert!(schedule.awaits_success(&fetch()));
    assert!(schedule.observe(&fetch(), Moment::Success).shortens_fetch);
    assert!(schedule.withholds_records(&fetch()));
}

#[test]
fn the_node_of_the_last_records_is_the_first_to_send_again() {
    let mut schedule = armed([Spec::at(Kind::ExpireMember, Api::Fetch, 0)]);
    exchange(&mut schedule, &heartbeat());
    exchange(&mut schedule, &fetch());
    schedule.repeat_last_records(1);
    assert!(!schedule.withholds_records(&fetch()));
    assert!(schedule.withholds_records(&ObservedRequest { node: 2, ..fetch() }));
}

fn specs(schedule: &Schedule) -> Vec<Spec> {
    schedule.faults().iter().map(|fault| fault.spec.clone()).collect()
}

#[test]
fn crashes_and_an_outage_are_valid_and_leave_the_other_faults_of_a_seed_alone() {
    let choice = Choice { has_crashes: true, outage_ms: Some(MILLIS_MAX), ..Choice::default() };
    for seed in (0..200).chain([u64::MAX]) {
        let drawn = plan::of_seed(seed, 3);
        assert_eq!(specs(&Schedule::of_seed(seed, 3, &Choice::default())), drawn);

        let all = specs(&Schedule::of_seed(seed, 3, &choice));
        let added = all.strip_prefix(&drawn[..]).unwrap();
        assert_eq!(
            added.iter().map(|spec| spec.fault.is_crash()).collect::<Vec<_>>(),
            [true, true, true, false]
        );
        assert_eq!(added[3].duration_ms, Some(MILLIS_MAX));
        for spec in added {
            assert_eq!(spec.clone().validated(&[1]).as_ref(), Ok(spec));
        }
    }
}

#[test]
fn an_excluded_kind_is_never_armed_and_the_other_faults_stay() {
    let armed_by = |seed, choice: &Choice| {
        let mut schedule = Schedule::of_seed(seed, 3, choice);
        for observed in [records(1, None), records(-1, Some("t")), heartbeat()] {
            exchange(&mut schedule, &observed);
        }
        specs(&schedule)
    };
    for &kind in <Kind as clap::ValueEnum>::value_variants() {
        for seed in 0..40 {
            let mut choice = Choice { excluded: vec![kind], ..Choice::default() };
            let mut expected = armed_by(seed, &Choice::default());
            expected.retain(|spec| spec.fault != kind);
            assert_eq!(armed_by(seed, &choice), expected);

            choice.has_crashes = true;
            choice.outage_ms = Some(1);
            let all = armed_by(seed, &choice);
            assert_eq!(all.len(), expected.len() + 4);
            assert!(all.iter().all(|spec| spec.fault != kind));
        }
    }
}

fn of_app(pid: i32, observed: ObservedRequest) -> ObservedRequest {
    ObservedRequest { app_pid: Some(pid), ..observed }
}

fn commit() -> ObservedRequest {
    request(Api::OffsetCommit, Content::Commit { group: "g".to_owned(), member_id: "m".to_owned() })
}

#[test]
fn any_twenty_seeds_crash_an_application_before_and_after_its_only_commit() {
    let choice = Choice { has_crashes: true, ..Choice::default() };
    for kind in [Kind::Crash, Kind::CrashAfterRequest] {
        let crashes = |seed| {
            let mut schedule = Schedule::of_seed(seed, 3, &choice);
            schedule.app_started(7);
            exchange(&mut schedule, &of_app(7, commit()));
            due_count(&schedule, kind) == 1
        };
        let crashed: Vec<bool> = (0..100).map(crashes).collect();
        assert!(crashed.windows(20).all(|seeds| seeds.contains(&true)), "{kind}");
    }
}

#[test]
fn a_crash_counts_only_the_requests_of_the_running_application() {
    let mut schedule = armed(vec![Spec::at(Kind::Crash, Api::OffsetCommit, 0); 2]);
    schedule.app_started(7);
    assert!(!schedule.observe(&commit(), Moment::Request).drops_request);

    let verdict = schedule.observe(&of_app(7, commit()), Moment::Request);
    assert!(verdict.drops_request);
    assert_eq!(verdict.awaited, [1]);
    assert_eq!(schedule.fault(1).target.app_pid, Some(7));
    assert!(schedule.app_exited().is_crash);

    schedule.app_started(8);
    exchange(&mut schedule, &of_app(7, commit()));
    assert_eq!(schedule.fault(2).counted, 0);
    exchange(&mut schedule, &of_app(8, commit()));
    assert_eq!(schedule.due(), [1, 2]);
}

#[test]
fn a_crash_without_a_request_waits_for_the_application_to_run() {
    let mut schedule = armed(vec![Spec { request: None, ..Spec::at(Kind::Crash, Api::Produce, 0) }; 2]);
    assert!(schedule.due().is_empty());
    schedule.app_started(7);
    assert_eq!(schedule.due(), [1]);
}

#[test]
fn an_exit_returns_only_the_members_of_the_application() {
    let mut schedule = Schedule::default();
    schedule.app_started(7);
    exchange(&mut schedule, &heartbeat_in("test"));
    exchange(&mut schedule, &of_app(7, heartbeat_in("app")));

    let exit = schedule.app_exited();
    assert!(!exit.is_crash);
    assert_eq!(exit.members.iter().map(|member| member.group.as_str()).collect::<Vec<_>>(), ["app"]);
}
