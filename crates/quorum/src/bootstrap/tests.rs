//! Single decisions, and what is said where there is none.

use super::*;
use uuid::Uuid;

pub(super) fn identity(node: u64) -> Identity {
    Identity {
        node,
        directory: Uuid::from_u128(u128::from(node)),
        incarnation: Uuid::nil(),
        protocol: ProtocolVersions { min: 1, max: 2 },
        cluster_id: None,
    }
}

pub(super) fn bootstrap(own: Identity, stated: &[u64], log: LogAtStart) -> ClusterBootstrap {
    ClusterBootstrap::new(own, stated.iter().copied().collect(), log)
}

pub(super) fn step(bootstrap: &mut ClusterBootstrap, event: Event) -> Vec<Action> {
    let mut actions = vec![];
    bootstrap.step(event, &mut actions);
    actions
}

pub(super) fn members(nodes: &[u64]) -> Members {
    Members::bootstrapped_with(&nodes.iter().map(|node| (*node, identity(*node).directory)).collect())
}

#[test]
fn the_only_stated_voter_bootstraps_at_once_and_goes_on_at_once() {
    let initial_voters = members(&[7]).initial_voters().clone();
    let start = [Action::Start { initial_voters, raft_id: 1 }];
    assert_eq!(step(&mut bootstrap(identity(7), &[7], LogAtStart::None), Event::Tick), start);
    let bootstrapped = LogAtStart::Bootstrapped(members(&[7]));
    assert_eq!(step(&mut bootstrap(identity(7), &[7], bootstrapped), Event::Tick), start);
}

#[test]
fn a_lost_log_ends_the_start_of_one_node_and_renews_the_directory_of_a_voter_among_others() {
    let lost = |stated| step(&mut bootstrap(identity(1), stated, LogAtStart::Missing), Event::Tick);
    assert_eq!(lost(&[1]), [Action::LogMissing]);
    assert_eq!(lost(&[1, 2, 3]), [Action::RenewDirectory]);
}

#[test]
fn a_node_of_a_cluster_renews_its_lost_log_only_once_the_other_voters_are_a_majority() {
    let lost = |node, stated| {
        bootstrap(
            Identity { cluster_id: Some("c".to_owned()), ..identity(node) },
            stated,
            LogAtStart::Missing,
        )
    };
    let response = |from: Identity, stated: &[u64], log| Event::Response {
        requested: from.node,
        hello: bootstrap(from, stated, log).hello(),
    };
    let three = [1, 2, 3];
    let intact = |stated: &[u64]| LogAtStart::Bootstrapped(members(stated));
    let mut voter = lost(1, &three[..]);
    assert!(matches!(
        step(&mut voter, Event::Tick)[..],
        [Action::Ask { to: 2, .. }, Action::Ask { to: 3, .. }]
    ));
    assert_eq!(step(&mut voter, response(identity(2), &three, intact(&three))), []);
    assert_eq!(step(&mut voter, response(identity(3), &three, LogAtStart::Missing)), []);

    let learner = Identity { directory: Uuid::max(), ..identity(3) };
    assert_eq!(step(&mut voter, response(learner, &three, intact(&three))), []);
    assert_eq!(voter.obstacles(), [Obstacle::NoMajority { voters: three.to_vec() }]);
    assert_eq!(step(&mut voter, response(identity(3), &three, intact(&three))), [Action::RenewDirectory]);
    assert_eq!(step(&mut lost(1, &[1, 2]), Event::Tick), [Action::LogMissing]);
    assert_eq!(step(&mut lost(2, &[1]), response(identity(1), &[1], intact(&[1]))), [Action::RenewDirectory]);
}

#[test]
fn voters_whose_disks_have_data_of_a_cluster_found_no_other() {
    let with_data = |node| Identity { cluster_id: Some("old".to_owned()), ..identity(node) };
    for (first, second) in [(with_data(1), identity(2)), (identity(1), with_data(2))] {
        let mut nodes = [&first, &second].map(|own| bootstrap(own.clone(), &[1, 2], LogAtStart::None));
        for _ in 0..4 {
            for (at, requested) in [(0, 1), (1, 0)] {
                let hello = nodes[requested].hello();
                let actions =
                    step(&mut nodes[at], Event::Response { requested: requested as u64 + 1, hello });
                assert_eq!(actions, []);
            }
        }
        let [obstacle] = nodes[0].obstacles().try_into().unwrap();
        assert!(obstacle.to_string().contains("has data of cluster old"), "{obstacle}");
    }
}

/// Why the first refuses the second.
fn refused(own: &ClusterBootstrap, other: &ClusterBootstrap) -> String {
    match step(&mut own.clone(), Event::Hello(other.hello())).as_slice() {
        [Action::Respond(_), Action::Refuse(error)] => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_does_not_go_together_is_refused_with_what_to_do() {
    let new = |own| bootstrap(own, &[1, 2, 3], LogAtStart::None);
    let newer = Identity { protocol: ProtocolVersions { min: 3, max: 4 }, ..identity(2) };
    let said = refused(&new(identity(1)), &new(newer));
    assert!(
        said.contains("node 2 speaks versions 3 to 4") && said.contains("upgrade the older one"),
        "{said}"
    );

    let said = refused(&new(identity(1)), &new(identity(1)));
    assert!(said.contains("give each node its own"), "{said}");
    let of = |node, id: &str| new(Identity { cluster_id: Some(id.to_owned()), ..identity(node) });
    let said = refused(&of(1, "a"), &of(2, "b"));
    assert!(said.contains("node 2 belongs to cluster b, and this node to a"), "{said}");
    let said = refused(&new(identity(1)), &bootstrap(identity(2), &[1, 2], LogAtStart::None));
    assert!(said.contains("configure the same voters on all nodes"), "{said}");

    let bootstrapped =
        |node, nodes| bootstrap(identity(node), &[1, 2, 3], LogAtStart::Bootstrapped(members(nodes)));
    let said = refused(&bootstrapped(1, &[1, 2]), &bootstrapped(2, &[2]));
    assert!(said.contains("bootstrapped separately"), "{said}");
}

#[test]
fn a_wiped_voter_that_comes_under_its_former_raft_id_is_refused() {
    let member = bootstrap(identity(1), &[1, 2], LogAtStart::Bootstrapped(members(&[1, 2])));
    let mut former = bootstrap(identity(2), &[1, 2], LogAtStart::Bootstrapped(members(&[1, 2])));
    step(&mut former, Event::Response { requested: 1, hello: member.hello() });
    let hello = former.hello();
    assert_eq!(hello.raft_id, Some(2));
    assert!(matches!(step(&mut member.clone(), Event::Hello(hello.clone()))[..], [Action::Respond(_)]));

    let wiped = Identity { directory: Uuid::max(), ..identity(2) };
    let hello = Hello { from: wiped, ..hello };
    let refused = HelloError::RaftId { node: 2, raft_id: 2 };
    assert_eq!(step(&mut member.clone(), Event::Hello(hello)).last(), Some(&Action::Refuse(refused.clone())));

    // The same for the former directory once another one has its vote.
    let admitted = members(&[1, 2]).admit(2, Uuid::max()).unwrap().members;
    let replaced = admitted.replacements().next().unwrap().members;
    let mut member = bootstrap(identity(1), &[1, 2], LogAtStart::Bootstrapped(replaced));
    assert_eq!(step(&mut member, Event::Hello(former.hello())).last(), Some(&Action::Refuse(refused)));
    assert!(member.hello().has_removed(2) && !member.hello().has_removed(1));
}

#[test]
fn an_address_that_leads_to_another_node_and_silence_are_named() {
    let mut node = bootstrap(identity(1), &[1, 2, 3], LogAtStart::None);
    let hello = bootstrap(identity(3), &[1, 2, 3], LogAtStart::None).hello();
    assert_eq!(step(&mut node, Event::Response { requested: 2, hello }), []);
    let said: Vec<String> = node.obstacles().iter().map(ToString::to_string).collect();
    let other = "the address of node 2 leads to node 3: correct the addresses of the voters";
    assert_eq!(said, [other, "node 3 has not answered"]);
}

#[test]
fn a_node_without_a_log_takes_none_of_two_clusters() {
    let mut node = bootstrap(identity(1), &[1, 2, 3], LogAtStart::None);
    for other in [2, 3] {
        let hello =
            bootstrap(identity(other), &[1, 2, 3], LogAtStart::Bootstrapped(members(&[other]))).hello();
        assert_eq!(step(&mut node, Event::Response { requested: other, hello }), []);
    }
    assert_eq!(node.obstacles(), [Obstacle::TwoClusters]);
}

#[test]
fn a_learner_whose_former_disk_returns_waits_for_a_new_raft_id() {
    let voters = [1, 2, 3];
    let admit = |members: &Members, directory| members.admit(4, directory).unwrap().members;
    let bootstrapped = members(&voters);
    let former = identity(4).directory;
    let before = admit(&bootstrapped, former);
    let replaced = admit(&before, Uuid::max());
    let returned = admit(&replaced, former);
    let mut node = bootstrap(identity(4), &voters, LogAtStart::Bootstrapped(before.clone()));
    let requested = step(&mut node, Event::Tick);
    assert!(
        matches!(requested[..], [Action::Ask { .. }, Action::Ask { .. }, Action::Ask { .. }]),
        "{requested:?}"
    );

    let response = |requested, log: &Members| {
        let log = LogAtStart::Bootstrapped(log.clone());
        Event::Response { requested, hello: bootstrap(identity(requested), &voters, log).hello() }
    };
    let start =
        |raft_id| vec![Action::Start { initial_voters: bootstrapped.initial_voters().clone(), raft_id }];
    // Voters that lag behind the node's own log tell nothing new. One of them alone may not have heard of a replacement.
    let mut lagging = node.clone();
    assert_eq!(step(&mut lagging, response(1, &bootstrapped)), []);
    assert_eq!(step(&mut lagging, response(2, &bootstrapped)), start(4));
    assert_eq!(step(&mut node, response(1, &replaced)), []);
    assert!(matches!(node.obstacles()[..], [.., Obstacle::NotAdmitted { .. }]), "{:?}", node.obstacles());
    assert_eq!(step(&mut node, response(2, &returned)), start(6));
}

#[test]
fn a_voter_whose_replaced_disk_returns_does_not_vote_as_its_former_self() {
    let voters = [1, 2, 3];
    let bootstrapped = members(&voters);
    let admitted = bootstrapped.admit(3, Uuid::max()).unwrap().members;
    let replaced = admitted.replacements().next().unwrap().members;
    let mut node = bootstrap(identity(3), &voters, LogAtStart::Bootstrapped(bootstrapped));
    let requested = step(&mut node, Event::Tick);
    assert!(matches!(requested[..], [Action::Ask { .. }, Action::Ask { .. }]), "{requested:?}");
    for requested in [1, 2] {
        let hello =
            bootstrap(identity(requested), &voters, LogAtStart::Bootstrapped(replaced.clone())).hello();
        assert_eq!(step(&mut node, Event::Response { requested, hello }), []);
    }
}
