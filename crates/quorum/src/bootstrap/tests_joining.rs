//! Nodes whose settings do not state the voters that their cluster has.

use super::tests::{bootstrap, identity, members, step};
use super::*;
use uuid::Uuid;

/// The members after nodes 4 and 5 have joined and vote, and initial voter 1 has left.
fn moved_on() -> Members {
    let admit = |members: Members, node| members.admit(node, identity(node).directory).unwrap().members;
    [4, 5].into_iter().fold(members(&[1]), admit).with_voters(&[2, 3], &[1]).unwrap().without(1)
}

fn response_of(requested: u64, members: &Members) -> Event {
    Event::Response {
        requested,
        hello: bootstrap(identity(requested), &[], LogAtStart::Bootstrapped(members.clone())).hello(),
    }
}

fn requested(node: &mut ClusterBootstrap) -> Vec<u64> {
    let to = |action| if let Action::Ask { to, .. } = action { to } else { panic!("{action:?}") };
    step(node, Event::Tick).into_iter().map(to).collect()
}

#[test]
fn a_node_without_stated_voters_never_bootstraps_and_asks_the_voters_that_it_hears_of() {
    let mut node = bootstrap(identity(6), &[], LogAtStart::None);
    let other = bootstrap(identity(7), &[], LogAtStart::None).hello();
    assert_eq!(step(&mut node, Event::Response { requested: 7, hello: other }), []);
    assert_eq!((requested(&mut node), node.obstacles()), (vec![], vec![Obstacle::NoBootstrapServer]));
    assert_eq!(step(&mut node, response_of(4, &moved_on())), []);
    assert_eq!(requested(&mut node), [4, 5]);
    let admission = moved_on().admit(6, identity(6).directory).unwrap();
    let start =
        Action::Start { initial_voters: members(&[1]).initial_voters().clone(), raft_id: admission.added };
    assert_eq!(step(&mut node, response_of(5, &admission.members)), [start]);
}

#[test]
fn a_log_says_whom_to_ask_beside_an_old_list_and_so_does_a_newer_hello() {
    let mut node = bootstrap(identity(4), &[1], LogAtStart::Bootstrapped(moved_on()));
    assert_eq!(requested(&mut node), [1, 5]);
    assert!(matches!(step(&mut node, response_of(5, &moved_on()))[..], [Action::Start { raft_id: 2, .. }]));
    let old = members(&[1]).admit(4, identity(4).directory).unwrap().members;
    let mut node = bootstrap(identity(4), &[1], LogAtStart::Bootstrapped(old));
    assert_eq!(requested(&mut node), [1]);
    step(&mut node, Event::Introduced(moved_on()));
    assert_eq!(requested(&mut node), [1, 5]);
}

#[test]
fn a_removed_node_returns_only_with_empty_disks() {
    let after_hello = |node: &ClusterBootstrap| {
        step(
            &mut bootstrap(identity(4), &[], LogAtStart::Bootstrapped(moved_on())),
            Event::Hello(node.hello()),
        )
    };
    let mut former = bootstrap(identity(1), &[1, 4, 5], LogAtStart::Bootstrapped(members(&[1])));
    assert_eq!(after_hello(&former).last(), Some(&Action::Refuse(HelloError::Ended { node: 1 })));
    assert_eq!(step(&mut former, response_of(4, &moved_on())), [Action::MembershipEnded]);

    let empty = Identity { directory: Uuid::max(), ..identity(1) };
    assert_eq!(
        after_hello(&bootstrap(empty.clone(), &[], LogAtStart::None))[0],
        Action::Admit(empty.clone())
    );
    let mut with_data =
        bootstrap(Identity { cluster_id: Some("c".to_owned()), ..empty }, &[], LogAtStart::None);
    assert!(matches!(after_hello(&with_data)[..], [Action::Respond(_)]));
    assert_eq!(step(&mut with_data, response_of(4, &moved_on())), []);
    assert_eq!(step(&mut with_data, response_of(5, &moved_on())), [Action::MembershipEnded]);
}
