//! Tests of the plans of seeds, and of the schedule.

use norn_env::seeded::Stream;

use super::*;

fn request(api: Api, content: Content) -> Sighting {
    Sighting { node: 1, client: "app".to_owned(), api: Some(api), content }
}

fn records(acks: i16, transactional_id: Option<&str>) -> Sighting {
    let transactional_id = transactional_id.map(str::to_owned);
    request(
        Api::Produce,
        Content::Records { acks, is_idempotent: transactional_id.is_some(), transactional_id },
    )
}

fn heartbeat() -> Sighting {
    let member =
        Member { group: "g".to_owned(), id: "m".to_owned(), client: "app".to_owned(), is_classic: true };
    request(Api::Heartbeat, Content::Membership(member))
}

fn fetch() -> Sighting {
    request(Api::Fetch, Content::Other)
}

fn armed(specs: impl IntoIterator<Item = Spec>) -> Schedule {
    let mut schedule = Schedule::default();
    for spec in specs {
        schedule.arm(spec).unwrap();
    }
    schedule
}

fn exchange(schedule: &mut Schedule, sighting: &Sighting) {
    schedule.observe(sighting, Moment::Request);
    schedule.observe(sighting, Moment::Success);
}

#[test]
fn a_seed_has_the_same_valid_faults_each_time_for_any_number_of_nodes() {
    for seed in (0..200).chain([u64::MAX]) {
        for nodes in [&[1][..], &[1, 2], &[1, 2, 3]] {
            let specs = plan::of_seed(seed, nodes.len());
            assert_eq!(specs, plan::of_seed(seed, nodes.len()));
            for spec in specs {
                assert_eq!(spec.clone().validated(nodes), Ok(spec));
            }
        }
    }
}

#[test]
fn any_twenty_seeds_strike_an_application_with_a_single_request() {
    let commit =
        request(Api::OffsetCommit, Content::Commit { group: "g".to_owned(), member_id: "m".to_owned() });
    for (sighting, kind) in [
        (records(-1, None), Kind::LoseResponse),
        (records(1, None), Kind::KillLeader),
        (records(-1, Some("t")), Kind::FailTransaction),
        (fetch(), Kind::Rebalance),
        (fetch(), Kind::ExpireMember),
        (commit, Kind::ExpireMember),
    ] {
        let strikes = |seed| {
            let mut schedule = armed(plan::of_seed(seed, 3));
            schedule.observe(&heartbeat(), Moment::Request);
            exchange(&mut schedule, &sighting);
            schedule.faults().iter().any(|fault| fault.is_active() && fault.spec.fault == kind)
        };
        let struck: Vec<bool> = (0..100).map(strikes).collect();
        assert!(struck.windows(20).all(|seeds| seeds.contains(&true)), "{kind}");
    }
}

#[test]
fn no_fault_strikes_early_or_beside_one_that_it_excludes() {
    let sightings = [records(1, None), records(-1, Some("t")), heartbeat(), fetch()];
    for seed in 0..50 {
        let rng = Stream::detached(seed, "requests");
        let mut schedule = armed((seed..seed + 3).flat_map(|seed| plan::of_seed(seed, 3)));
        for _ in 0..100 {
            exchange(&mut schedule, rng.pick(&sightings));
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
    assert!(!schedule.withholds_records(&Sighting { client: "other".to_owned(), ..fetch() }));
}
