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

pub(super) fn founding(own: Identity, stated: &[u64], log: LogAtStart) -> Founding {
    Founding::new(own, stated.iter().copied().collect(), log)
}

pub(super) fn step(founding: &mut Founding, event: Event) -> Vec<Action> {
    let mut actions = vec![];
    founding.step(event, &mut actions);
    actions
}

pub(super) fn members(nodes: &[u64]) -> Members {
    Members::founded_by(&nodes.iter().map(|node| (*node, identity(*node).directory)).collect())
}

#[test]
fn the_only_stated_voter_founds_at_once_and_goes_on_at_once() {
    let founders = members(&[7]).founders().clone();
    let start = [Action::Start { founders, raft_id: 1 }];
    assert_eq!(step(&mut founding(identity(7), &[7], LogAtStart::None), Event::Tick), start);
    let founded = LogAtStart::Founded(members(&[7]));
    assert_eq!(step(&mut founding(identity(7), &[7], founded), Event::Tick), start);
}

#[test]
fn a_lost_log_ends_the_start_of_one_node_and_renews_the_directory_of_a_voter_among_others() {
    let lost = |stated| step(&mut founding(identity(1), stated, LogAtStart::Missing), Event::Tick);
    assert_eq!(lost(&[1]), [Action::LogMissing]);
    assert_eq!(lost(&[1, 2, 3]), [Action::RenewDirectory]);
}

#[test]
fn a_node_of_a_cluster_renews_its_lost_log_only_once_the_other_voters_are_a_majority() {
    let lost = |node, stated| {
        founding(Identity { cluster_id: Some("c".to_owned()), ..identity(node) }, stated, LogAtStart::Missing)
    };
    let answer = |from: Identity, stated: &[u64], log| Event::Answer {
        asked: from.node,
        hello: founding(from, stated, log).hello(),
    };
    let three = [1, 2, 3];
    let intact = |stated: &[u64]| LogAtStart::Founded(members(stated));
    let mut voter = lost(1, &three[..]);
    assert!(matches!(
        step(&mut voter, Event::Tick)[..],
        [Action::Ask { to: 2, .. }, Action::Ask { to: 3, .. }]
    ));
    assert_eq!(step(&mut voter, answer(identity(2), &three, intact(&three))), []);
    assert_eq!(step(&mut voter, answer(identity(3), &three, LogAtStart::Missing)), []);

    let learner = Identity { directory: Uuid::max(), ..identity(3) };
    assert_eq!(step(&mut voter, answer(learner, &three, intact(&three))), []);
    assert_eq!(voter.obstacles(), [Obstacle::NoMajority { voters: three.to_vec() }]);
    assert_eq!(step(&mut voter, answer(identity(3), &three, intact(&three))), [Action::RenewDirectory]);
    assert_eq!(step(&mut lost(1, &[1, 2]), Event::Tick), [Action::LogMissing]);
    assert_eq!(step(&mut lost(2, &[1]), answer(identity(1), &[1], intact(&[1]))), [Action::RenewDirectory]);
}

#[test]
fn voters_whose_disks_have_data_of_a_cluster_found_no_other() {
    let with_data = |node| Identity { cluster_id: Some("old".to_owned()), ..identity(node) };
    for (first, second) in [(with_data(1), identity(2)), (identity(1), with_data(2))] {
        let mut nodes = [&first, &second].map(|own| founding(own.clone(), &[1, 2], LogAtStart::None));
        for _ in 0..4 {
            for (at, asked) in [(0, 1), (1, 0)] {
                let hello = nodes[asked].hello();
                let actions = step(&mut nodes[at], Event::Answer { asked: asked as u64 + 1, hello });
                assert_eq!(actions, []);
            }
        }
        let [obstacle] = nodes[0].obstacles().try_into().unwrap();
        assert!(obstacle.to_string().contains("has data of cluster old"), "{obstacle}");
    }
}

/// Why the first refuses the second.
fn refused(own: &Founding, other: &Founding) -> String {
    match step(&mut own.clone(), Event::Hello(other.hello())).as_slice() {
        [Action::Answer(_), Action::Refuse(error)] => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn what_does_not_go_together_is_refused_with_what_to_do() {
    let new = |own| founding(own, &[1, 2, 3], LogAtStart::None);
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
    let said = refused(&new(identity(1)), &founding(identity(2), &[1, 2], LogAtStart::None));
    assert!(said.contains("configure the same voters on all nodes"), "{said}");

    let founded = |node, nodes| founding(identity(node), &[1, 2, 3], LogAtStart::Founded(members(nodes)));
    let said = refused(&founded(1, &[1, 2]), &founded(2, &[2]));
    assert!(said.contains("bootstrapped separately"), "{said}");
}

#[test]
fn a_wiped_voter_that_comes_under_its_former_raft_id_is_refused() {
    let member = founding(identity(1), &[1, 2], LogAtStart::Founded(members(&[1, 2])));
    let mut former = founding(identity(2), &[1, 2], LogAtStart::Founded(members(&[1, 2])));
    step(&mut former, Event::Answer { asked: 1, hello: member.hello() });
    let hello = former.hello();
    assert_eq!(hello.raft_id, Some(2));
    assert!(matches!(step(&mut member.clone(), Event::Hello(hello.clone()))[..], [Action::Answer(_)]));

    let wiped = Identity { directory: Uuid::max(), ..identity(2) };
    let hello = Hello { from: wiped, ..hello };
    let refused = HelloError::RaftId { node: 2, raft_id: 2 };
    assert_eq!(step(&mut member.clone(), Event::Hello(hello)).last(), Some(&Action::Refuse(refused.clone())));

    // The same for the former directory once another one has its vote.
    let admitted = members(&[1, 2]).admit(2, Uuid::max()).unwrap().members;
    let replaced = admitted.replacements().next().unwrap().members;
    let mut member = founding(identity(1), &[1, 2], LogAtStart::Founded(replaced));
    assert_eq!(step(&mut member, Event::Hello(former.hello())).last(), Some(&Action::Refuse(refused)));
    assert!(member.hello().has_removed(2) && !member.hello().has_removed(1));
}

#[test]
fn an_address_that_leads_to_another_node_and_silence_are_named() {
    let mut node = founding(identity(1), &[1, 2, 3], LogAtStart::None);
    let hello = founding(identity(3), &[1, 2, 3], LogAtStart::None).hello();
    assert_eq!(step(&mut node, Event::Answer { asked: 2, hello }), []);
    let said: Vec<String> = node.obstacles().iter().map(ToString::to_string).collect();
    let other = "the address of node 2 leads to node 3: correct the addresses of the voters";
    assert_eq!(said, [other, "node 3 has not answered"]);
}

#[test]
fn a_node_without_a_log_takes_none_of_two_clusters() {
    let mut node = founding(identity(1), &[1, 2, 3], LogAtStart::None);
    for other in [2, 3] {
        let hello = founding(identity(other), &[1, 2, 3], LogAtStart::Founded(members(&[other]))).hello();
        assert_eq!(step(&mut node, Event::Answer { asked: other, hello }), []);
    }
    assert_eq!(node.obstacles(), [Obstacle::TwoClusters]);
}

#[test]
fn a_learner_whose_former_disk_returns_waits_for_a_new_raft_id() {
    let voters = [1, 2, 3];
    let admit = |members: &Members, directory| members.admit(4, directory).unwrap().members;
    let founded = members(&voters);
    let former = identity(4).directory;
    let before = admit(&founded, former);
    let replaced = admit(&before, Uuid::max());
    let returned = admit(&replaced, former);
    let mut node = founding(identity(4), &voters, LogAtStart::Founded(before.clone()));
    let asked = step(&mut node, Event::Tick);
    assert!(matches!(asked[..], [Action::Ask { .. }, Action::Ask { .. }, Action::Ask { .. }]), "{asked:?}");

    let answer = |asked, log: &Members| {
        let log = LogAtStart::Founded(log.clone());
        Event::Answer { asked, hello: founding(identity(asked), &voters, log).hello() }
    };
    let start = |raft_id| vec![Action::Start { founders: founded.founders().clone(), raft_id }];
    // Voters that lag behind the node's own log tell nothing new. One of them alone may not have heard of a replacement.
    let mut lagging = node.clone();
    assert_eq!(step(&mut lagging, answer(1, &founded)), []);
    assert_eq!(step(&mut lagging, answer(2, &founded)), start(4));
    assert_eq!(step(&mut node, answer(1, &replaced)), []);
    assert!(matches!(node.obstacles()[..], [.., Obstacle::NotAdmitted { .. }]), "{:?}", node.obstacles());
    assert_eq!(step(&mut node, answer(2, &returned)), start(6));
}

#[test]
fn a_voter_whose_replaced_disk_returns_does_not_vote_as_its_former_self() {
    let voters = [1, 2, 3];
    let founded = members(&voters);
    let admitted = founded.admit(3, Uuid::max()).unwrap().members;
    let replaced = admitted.replacements().next().unwrap().members;
    let mut node = founding(identity(3), &voters, LogAtStart::Founded(founded));
    let asked = step(&mut node, Event::Tick);
    assert!(matches!(asked[..], [Action::Ask { .. }, Action::Ask { .. }]), "{asked:?}");
    for asked in [1, 2] {
        let hello = founding(identity(asked), &voters, LogAtStart::Founded(replaced.clone())).hello();
        assert_eq!(step(&mut node, Event::Answer { asked, hello }), []);
    }
}
