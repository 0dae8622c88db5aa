//! Which brokers are taken for dead, and which of two processes with one node id may register.

use super::*;

/// One thing that happens to broker 1, which is registered in epoch 1 by incarnation 1.
#[derive(Clone, Copy, Debug)]
enum Step {
    Session(SessionEvent),
    /// The given number of ticks pass without a frame of broker 1.
    Ticks(u32),
}

use SessionEvent::{DialRefused, Heard, StreamEnded};
use Step::{Session, Ticks};

fn hello(incarnation: u128) -> Step {
    Session(SessionEvent::Hello { incarnation: Uuid::from_u128(incarnation) })
}

/// Whether broker 1 is fenced after these steps, and the pauses of the dials that were ordered, in milliseconds.
fn after(steps: &[Step]) -> (bool, Vec<u128>) {
    let mut cluster = Cluster::with_brokers(1);
    let mut pauses = vec![];
    for step in steps {
        let node = NodeId(1);
        let broker_epoch = BrokerEpoch(1);
        let (event, times) = match *step {
            Session(event) => (Some(event), 1),
            Ticks(times) => (None, times),
        };
        for _ in 0..times {
            let event = event.map_or(Event::Tick, |event| Event::Session { node, broker_epoch, event });
            let actions = cluster.step(event);
            for action in cluster.commit_all(actions) {
                let Action::Dial { node: NodeId(1), pause, .. } = action else { panic!("{action:?}") };
                pauses.push(pause.as_millis());
            }
        }
    }
    (cluster.image().broker(NodeId(1)).unwrap().fenced, pauses)
}

#[test]
fn a_broker_is_fenced_when_it_is_known_to_be_dead_or_silent_for_the_time_out() {
    // What happens, whether it fences, and the dials that it orders.
    let cases: &[(&[Step], bool, &[u128])] = &[
        // The first tick may follow a frame at once, so that one more is needed than fit into the time-out.
        (&[Ticks(TIMEOUT)], false, &[]),
        (&[Ticks(TIMEOUT + 1)], true, &[]),
        (&[Ticks(TIMEOUT), Session(Heard), Ticks(TIMEOUT)], false, &[]),
        // A process that is stopped (SIGSTOP) keeps its port and its streams.
        (&[Session(StreamEnded), Ticks(TIMEOUT + 1)], true, &[0]),
        // One refusal may be that of a port that is about to open.
        (&[Session(StreamEnded), Session(DialRefused)], false, &[0, 20]),
        (&[Session(StreamEnded), Session(DialRefused), Session(DialRefused)], true, &[0, 20]),
        // It may live, and a firewall or a stale address refused.
        (
            &[Session(StreamEnded), Session(DialRefused), Session(Heard), Session(DialRefused)],
            false,
            &[0, 20, 100],
        ),
        // The frame was on its way when the process ended.
        (
            &[
                Session(StreamEnded),
                Session(Heard),
                Session(DialRefused),
                Session(DialRefused),
                Session(DialRefused),
            ],
            true,
            &[0, 100, 20],
        ),
        // The reset of another connection says nothing.
        (&[Session(DialRefused), Session(DialRefused)], false, &[]),
        (&[Session(StreamEnded), hello(1)], false, &[0]),
        (&[Session(StreamEnded), hello(2)], true, &[0]),
        // A broker that answers dials but does not follow the metadata loses its session.
        (&[Ticks(TIMEOUT), Session(StreamEnded), hello(1), Ticks(1)], true, &[0]),
    ];
    for (steps, fenced, pauses) in cases {
        assert_eq!(after(steps), (*fenced, pauses.to_vec()), "{steps:?}");
    }
}

#[test]
fn a_silent_broker_is_fenced_early_and_one_that_only_pings_after_its_session() {
    const SILENCE: u32 = 8;
    // The tick after which each broker is fenced, if broker 2 pings at each of the first `pings` ticks.
    let fenced_after = |pings: u32| {
        let mut cluster =
            Cluster::with(ControllerConfig { broker_silence_timeout: SESSION_TICK * SILENCE, ..settings() });
        let epochs = [1, 2].map(|node| cluster.start(register(node, node as u128)));
        let mut fenced = [None; 2];
        for tick in 1..=2 * TIMEOUT {
            let actions = cluster.step(Event::Tick);
            cluster.commit_all(actions);
            if tick <= pings {
                cluster.step(Event::Session {
                    node: NodeId(2),
                    broker_epoch: epochs[1],
                    event: SessionEvent::Runs,
                });
            }
            for (node, at) in (1..).zip(&mut fenced) {
                *at = at.or(cluster.image().broker(NodeId(node)).unwrap().fenced.then_some(tick));
            }
        }
        fenced.map(Option::unwrap)
    };
    for pings in 0..2 * TIMEOUT {
        // Broker 1 is the controller's own.
        assert_eq!(fenced_after(pings), [TIMEOUT + 1, (pings + SILENCE).min(TIMEOUT) + 1], "{pings} pings");
    }
}

#[test]
fn a_broker_that_refuses_dials_and_is_heard_is_dialed_for_a_while_only() {
    let refused: Vec<Step> = [Session(Heard), Session(DialRefused)].repeat(15);
    let (fenced, pauses) = after(&[&[Session(StreamEnded)], &refused[..]].concat());
    assert!(!fenced);
    assert_eq!(pauses, [&[0][..], &[100; 10]].concat());
}

#[test]
fn a_request_of_a_broker_is_a_frame_as_any_other() {
    let mut cluster = Cluster::with_brokers(1);
    for _ in 0..TIMEOUT {
        assert!(cluster.step(Event::Tick).is_empty());
    }
    cluster.ask_for(header(1, 1, 0, 0), Request::Barrier);
    for _ in 0..TIMEOUT {
        assert!(cluster.step(Event::Tick).is_empty());
    }
    assert!(!cluster.step(Event::Tick).is_empty());
}

#[test]
fn a_new_controller_gives_every_broker_a_full_time_out_and_dials_it() {
    let mut cluster = Cluster::with_brokers(2);
    for _ in 0..TIMEOUT {
        assert!(cluster.step(Event::Tick).is_empty());
    }
    cluster.elect();
    for _ in 0..TIMEOUT {
        assert!(cluster.step(Event::Tick).is_empty());
    }
    cluster.elect();
    for refused in 0..2 {
        let node = NodeId(2);
        let broker_epoch = BrokerEpoch(2);
        assert!(!cluster.image().broker(node).unwrap().fenced, "after {refused} refusals");
        let actions = cluster.step(Event::Session { node, broker_epoch, event: DialRefused });
        cluster.commit_all(actions);
    }
    assert!(cluster.image().broker(NodeId(2)).unwrap().fenced);
}

#[test]
fn what_is_reported_of_an_earlier_registration_fences_nobody() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.start(register(1, 7));
    for event in [StreamEnded, DialRefused, DialRefused, SessionEvent::Hello { incarnation: Uuid::nil() }] {
        let node = NodeId(1);
        let broker_epoch = BrokerEpoch(1);
        assert!(cluster.step(Event::Session { node, broker_epoch, event }).is_empty());
    }
    assert!(!cluster.silence(1).is_empty(), "the current session remains, and still times out");
}

/// Broker 1's registration by another incarnation, which names `previous` as the last epoch.
fn succeed(cluster: &mut Cluster, incarnation: u128, previous: Option<i64>) -> Vec<Action> {
    let previous_epoch = previous.map(BrokerEpoch);
    let registration = Registration { previous_epoch, ..registration(1, incarnation, &[101]) };
    cluster.submit(None, Request::RegisterBroker(registration))
}

fn probed(cluster: &mut Cluster, answered: bool) -> Vec<Action> {
    let node = NodeId(1);
    let broker_epoch = BrokerEpoch(1);
    cluster.step(Event::Session { node, broker_epoch, event: SessionEvent::Probed { answered } })
}

fn is_probe(actions: &[Action]) -> bool {
    let first = Uuid::from_u128(1);
    matches!(actions, [Action::Probe { broker_epoch: BrokerEpoch(1), incarnation, .. }] if *incarnation == first)
}

#[test]
fn a_second_process_registers_only_if_the_first_does_not_respond() {
    let mut cluster = Cluster::with_brokers(1);
    assert!(is_probe(&succeed(&mut cluster, 7, Some(1))));
    let actions = probed(&mut cluster, true);
    let duplicate = Response::Failed(failed(ControllerError::DuplicateRegistration { node: NodeId(1) }));
    assert!(
        matches!(&actions[..], [Action::Respond { response, confirm: true, .. }] if *response == duplicate)
    );
    assert!(probed(&mut cluster, false).is_empty(), "nobody waits for it any more");
    assert!(is_probe(&succeed(&mut cluster, 7, Some(1))));
    let actions = probed(&mut cluster, false);
    assert_eq!(cluster.run_actions(actions).response, Response::BrokerRegistered { epoch: BrokerEpoch(2) });
}

#[test]
fn a_registration_that_waits_is_decided_by_whatever_ends_the_session() {
    let mut cluster = Cluster::with_brokers(1);
    assert!(is_probe(&succeed(&mut cluster, 7, Some(1))));
    let replaced = succeed(&mut cluster, 8, Some(1));
    let first = CorrelationId(cluster.request_count - 1);
    assert!(matches!(replaced[..], [Action::NotController { correlation_id }] if correlation_id == first));
    let actions = cluster.silence(1);
    assert_eq!(cluster.run_actions(actions).response, Response::BrokerRegistered { epoch: BrokerEpoch(2) });
    assert_eq!(cluster.image().broker(NodeId(1)).unwrap().incarnation, Uuid::from_u128(8));
    assert!(matches!(succeed(&mut cluster, 9, Some(2))[..], [Action::Probe { .. }]));
    let correlation_id = CorrelationId(cluster.request_count);
    let actions = cluster.step(Event::Deposed);
    assert!(
        matches!(actions[..], [Action::NotController { correlation_id: waiting }] if waiting == correlation_id)
    );
}

#[test]
fn a_registration_that_was_delayed_does_not_replace_a_newer_one() {
    let mut cluster = Cluster::with_brokers(1);
    cluster.start(register(1, 7));
    let stale = Response::Failed(failed(ControllerError::StaleRegistration { node: NodeId(1) }));
    for previous in [None, Some(1), Some(3)] {
        let actions = succeed(&mut cluster, 6, previous);
        let asking = cluster.run_actions(actions);
        assert_eq!((asking.response, asking.batches), (stale.clone(), vec![]), "{previous:?}");
    }
    let actions = succeed(&mut cluster, 7, Some(1));
    let again = Response::BrokerRegistered { epoch: BrokerEpoch(2) };
    assert_eq!(cluster.run_actions(actions).response, again, "a retry has its epoch");
}

#[test]
fn a_registration_that_waits_for_a_removed_node_is_answered_when_its_id_is_taken() {
    let mut cluster = Cluster::with_brokers(2);
    cluster.ask(Request::FormCluster { cluster_id: "c".to_owned(), feature_level: 8 });
    cluster.ask(end_shutdown(2, 2));
    let restart = cluster.as_sent(register(2, 22));
    assert!(matches!(cluster.submit(None, restart)[..], [Action::Probe { .. }]));
    let waiting = CorrelationId(cluster.request_count);

    let node = NodeId(2);
    for step in
        [NodeRequest::RemoveEmpty { node }, NodeRequest::Unregister { node }, NodeRequest::Complete { node }]
    {
        assert_eq!(cluster.ask(Request::ChangeNodes(step)), Response::Done);
    }
    let actions = cluster.request(None, register(2, 23));
    assert!(
        matches!(actions[..], [Action::Propose { .. }, Action::NotController { correlation_id }] if correlation_id == waiting)
    );
}
