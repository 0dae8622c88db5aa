//! Requests that are sent again, and controllers that follow each other.

use norn_protocol::types::ProducerId;

use super::*;

/// Asks broker 1's request of this counter for ten producer ids.
fn ask(cluster: &mut Cluster, epoch: i64, counter: u64, lowest_unanswered: u64) -> Asking {
    cluster.ask_for(header(1, epoch, counter, lowest_unanswered), allocate(1, epoch, 10))
}

fn ids(first: i64) -> Response {
    Response::ProducerIds { first: ProducerId(first), count: 10 }
}

#[test]
fn a_request_that_is_sent_again_is_carried_out_once() {
    let mut cluster = Cluster::with_brokers(1);
    assert_eq!(ask(&mut cluster, 1, 1, 0).response, ids(0));
    let again = ask(&mut cluster, 1, 1, 0);
    assert_eq!((again.response, again.confirm, again.batches), (ids(0), true, vec![]));
    assert_eq!(ask(&mut cluster, 1, 2, 0).response, ids(10));
    cluster.state = State::restore(cluster.state.snapshot(64)).unwrap();
    cluster.elect();
    assert_eq!(ask(&mut cluster, 1, 1, 0).response, ids(0), "after a snapshot and by another controller too");
    assert_eq!(cluster.image().next_producer_id(), ProducerId(20));
}

#[test]
fn a_retry_of_what_is_in_flight_is_answered_once_that_is_committed() {
    let mut cluster = Cluster::with_brokers(1);
    let first = cluster.request(header(1, 1, 1, 0), allocate(1, 1, 10));
    let [Action::Propose { batch, entry, .. }] = &first[..] else { panic!("{first:?}") };
    assert!(cluster.request(header(1, 1, 1, 0), allocate(1, 1, 10)).is_empty());
    cluster.commit(entry);
    let replies = cluster.step(Event::Committed { batch: *batch });
    let responses: Vec<_> = replies
        .into_iter()
        .map(|action| match action {
            Action::Respond { response, .. } => response,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(responses, [ids(0), ids(0)]);
}

#[test]
fn each_kind_of_outcome_is_given_again() {
    let mut cluster = Cluster::with_brokers(1);
    let requests = [
        Request::FormCluster { cluster_id: "c".to_owned(), feature_level: 8 },
        create_all(vec![CreatableTopic { id: id(1), ..plain("t") }, plain("bad name")]),
        grow("t", 3, None),
        alter_topic("t", &[edit("retention.ms", ConfigOp::Set, Some("5"))]),
        set_directories(1, 1, &[101, 102]),
        Request::Barrier,
        delete(1),
        shut_down(1, 1),
    ];
    let first: Vec<_> = (0..)
        .zip(requests.clone())
        .map(|(counter, request)| cluster.ask_for(header(1, 1, counter, 0), request))
        .collect();
    for (counter, (request, first)) in (0..).zip(requests.into_iter().zip(first)) {
        assert_eq!(first.batches.len(), 1, "{request:?}");
        let again = cluster.ask_for(header(1, 1, counter, 0), request);
        assert_eq!((again.response, again.batches), (first.response, vec![]));
    }
}

#[test]
fn a_request_of_a_former_life_is_rejected() {
    let mut cluster = Cluster::with_brokers(1);
    ask(&mut cluster, 1, 1, 0);
    cluster.start(register(1, 9));
    let stale = ControllerError::StaleBrokerEpoch { node: NodeId(1), current: BrokerEpoch(2) };
    assert_eq!(ask(&mut cluster, 1, 1, 0).response, Response::Failed(failed(stale)));
    assert_eq!(ask(&mut cluster, 2, 1, 0).response, ids(10), "counters start anew");
    let asking = cluster.ask_for(header(8, 1, 1, 0), Request::Barrier);
    let unknown = ControllerError::UnknownBroker { node: NodeId(8) };
    assert_eq!((asking.response, asking.batches), (Response::Failed(failed(unknown)), vec![]));
}

#[test]
fn a_registration_is_not_kept_for_the_incarnation_that_it_ends() {
    let mut cluster = Cluster::with_brokers(1);
    let asking = cluster.ask_for(header(1, 1, 1, 0), register(1, 9));
    assert_eq!(asking.response, Response::BrokerRegistered { epoch: BrokerEpoch(2) });
    let again = cluster.ask_for(header(1, 1, 1, 0), register(1, 9));
    assert_eq!((again.response, again.batches), (asking.response, vec![]));
}

#[test]
fn outcomes_are_dropped_below_what_their_sender_has_and_never_carried_out_again() {
    let mut cluster = Cluster::with_brokers(1);
    for counter in 0..5 {
        let _ = ask(&mut cluster, 1, counter, 0);
    }
    ask(&mut cluster, 1, 5, 3);
    let dropped = |counter| Response::Failed(failed(ControllerError::OutcomeDropped { counter }));
    for counter in 0..3 {
        let again = ask(&mut cluster, 1, counter, 0);
        assert_eq!((again.response, again.batches), (dropped(counter), vec![]));
    }
    assert_eq!(ask(&mut cluster, 1, 3, 0).response, ids(30));
    assert_eq!(cluster.image().next_producer_id(), ProducerId(60));
}

#[test]
fn a_sender_that_never_says_what_it_has_is_stopped() {
    let mut cluster = Cluster::with_brokers(2);
    let count = OUTCOMES_MAX as u64;
    for counter in 0..count {
        cluster.ask_for(header(1, 1, counter, 0), Request::Barrier);
    }

    let asking = cluster.ask_for(header(1, 1, count, 0), Request::Barrier);
    let many = ControllerError::TooManyUnanswered { node: NodeId(1), count: OUTCOMES_MAX };
    assert_eq!((asking.response, asking.batches), (Response::Failed(failed(many)), vec![]));
    let again = cluster.ask_for(header(1, 1, 7, 0), Request::Barrier);
    assert_eq!(again.response, Response::Done, "what is kept is answered");
    let other = cluster.ask_for(header(2, 2, 0, 0), Request::Barrier);
    assert_eq!(other.response, Response::Done, "it concerns one sender");
    let asking = cluster.ask_for(header(1, 1, count, 1), Request::Barrier);
    assert_eq!((asking.response, asking.batches.len()), (Response::Done, 1));
}

#[test]
fn a_deposed_controller_responds_to_everything_pending_as_unknown_and_decides_nothing() {
    let mut cluster = Cluster::with_brokers(1);
    let first = cluster.request(None, allocate(1, 1, 10));
    assert!(matches!(&first[..], [Action::Propose { .. }]));
    assert!(cluster.request(None, allocate(1, 9, 10)).is_empty());
    assert_eq!(cluster.controller.in_flight(), 1);
    let correlation_ids: Vec<_> = cluster
        .step(Event::Deposed)
        .into_iter()
        .map(|action| match action {
            Action::NotController { correlation_id } => correlation_id.0,
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(correlation_ids, [cluster.request_count - 1, cluster.request_count]);
    assert!(!cluster.controller.is_leading());

    let actions = cluster.request(None, Request::Barrier);
    assert!(
        matches!(&actions[..], [Action::NotController { correlation_id }] if correlation_id.0 == cluster.request_count)
    );
    assert!(cluster.step(Event::Committed { batch: 0 }).is_empty());
    cluster.elect();
    assert_eq!(cluster.ask(allocate(1, 1, 10)), ids(0), "what was dropped was not carried out");
}

#[test]
fn a_barrier_is_answered_after_all_before_it() {
    let mut cluster = Cluster::with_brokers(1);
    let barrier = cluster.ask_for(None, Request::Barrier);
    assert_eq!((barrier.response, barrier.confirm), (Response::Done, false));
    assert_eq!(barrier.batches, [Batch { records: vec![Record::NoOp] }]);
}

#[test]
fn a_copy_that_a_rejected_retry_has_overtaken_is_rejected_too() {
    let mut cluster = Cluster::with_brokers(1);
    let first = header(1, 1, 1, 0);
    let retry = first.map(|header| RequestHeader { is_retry: true, ..header });
    let rejected = cluster.ask_for(retry, grow("t", 3, None));
    cluster.ask_for(None, create_all(vec![CreatableTopic { id: id(1), ..plain("t") }]));
    let late = cluster.ask_for(first, grow("t", 3, None));
    assert_eq!((late.response, late.batches), (rejected.response, vec![]));
}
