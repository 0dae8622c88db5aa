use super::*;

const NODE: NodeId = NodeId(1);

fn at(port: u16) -> Endpoint {
    Endpoint { host: "h".to_owned(), port }
}

fn ids(stated: Option<&'static str>, found: Option<&'static str>) -> ClusterIds<'static> {
    ClusterIds { stated, found }
}

#[test]
fn a_differing_cluster_id_is_refused_before_a_stored_refusal() {
    let other_cluster = Some(Refusal::OtherCluster { stated: "a".to_owned(), found: "b".to_owned() });
    let stored = Refusal::Stored { message: "earlier".to_owned(), dirs: "/a /b".to_owned() };
    let paths = ["/a".to_owned(), "/b".to_owned()];
    for (cluster_ids, expected) in [
        (ids(None, None), None),
        (ids(None, Some("b")), None),
        (ids(Some("a"), None), None),
        (ids(Some("a"), Some("a")), None),
        (ids(Some("a"), Some("b")), other_cluster),
    ] {
        let of_dirs =
            |stored_refusal| decide(Evidence::Directories { cluster_ids, paths: &paths, stored_refusal });
        assert_eq!(decide(Evidence::Cluster(cluster_ids)).err(), expected);
        assert_eq!(of_dirs(None).err(), expected);

        let refusal = of_dirs(Some("earlier")).unwrap_err();
        assert_eq!(refusal, expected.unwrap_or_else(|| stored.clone()));
        assert!(!refusal.must_be_stored());
    }
}

#[test]
fn a_duplicate_is_refused_unless_it_may_be_the_original() {
    let same_directory = |own, recorded: Option<u16>, other: Option<u16>| DuplicateKind::Directory {
        own: at(own),
        recorded: recorded.map(at),
        other: other.map(at),
    };
    for (name, kind, is_refused) in [
        ("a clone at a new address", same_directory(2, Some(1), Some(1)), true),
        ("a clone that advertises its original", same_directory(1, Some(1), Some(1)), true),
        ("a clone of a node that has moved", same_directory(3, Some(1), Some(2)), true),
        ("a clone with an unreadable log", same_directory(2, None, Some(1)), true),
        ("a clone that 0.6 refuses", same_directory(2, Some(1), None), true),
        ("an original whose clone runs", same_directory(1, Some(1), Some(2)), false),
        ("an original that 0.6 refuses", same_directory(1, Some(1), None), false),
        ("a new node with a used id", DuplicateKind::NodeId { is_new: true }, true),
        ("a member whose id was taken", DuplicateKind::NodeId { is_new: false }, false),
    ] {
        let verdict = decide(Evidence::Duplicate(&Duplicate { reason: "now".to_owned(), kind }));
        assert_eq!(verdict.is_err_and(|refusal| refusal.must_be_stored()), is_refused, "{name}");
    }
}

#[test]
fn an_empty_voter_is_refused_if_a_peer_knows_it_as_a_member() {
    let endpoint = at(2);
    let peer = Peer { node: NodeId(2), endpoint: &endpoint };
    let refusal = Refusal::SecondCluster { node: NODE, peer: peer.node, address: "h:2".to_owned() };
    assert!(refusal.must_be_stored());
    for (name, cluster_ids, is_member, has_own_address, is_refused) in [
        ("a new disk", ids(None, Some("a")), true, true, true),
        ("a new disk with the stated id", ids(Some("a"), Some("a")), true, true, true),
        ("a new disk with a regenerated id", ids(Some("b"), Some("a")), true, true, true),
        ("a new machine", ids(None, Some("a")), true, false, true),
        ("a new machine with the stated id", ids(Some("a"), Some("a")), true, false, true),
        ("a peer that does not send its id", ids(Some("b"), None), true, false, true),
        ("a peer of another cluster with the same node ids", ids(Some("b"), Some("a")), true, false, false),
        ("a peer of another cluster with other node ids", ids(None, Some("a")), false, false, false),
    ] {
        let verdict =
            decide(Evidence::EmptyVoter { node: NODE, peer, cluster_ids, is_member, has_own_address });
        assert_eq!(verdict.err(), is_refused.then(|| refusal.clone()), "{name}");
    }
}

#[test]
fn a_sole_voter_is_refused_if_its_log_lacks_a_committed_entry() {
    let entries = [(10, 2), (11, 2), (12, 2), (13, 4), (14, 4), (15, 5)];
    let log = LogTerms::new(entries.into_iter().map(|(index, term)| EntryId { index, term }));
    let endpoint = at(2);
    let peer = Peer { node: NodeId(2), endpoint: &endpoint };
    for index in 1..20 {
        for term in 1..7 {
            let may_be_trimmed = index < 10 && term <= 2;
            let is_known = may_be_trimmed || entries.contains(&(index, term));
            let committed = EntryId { index, term };
            let verdict = decide(Evidence::SoleVoterLog { node: NODE, log: &log, peer, committed });
            assert_eq!(verdict.is_err_and(|refusal| refusal.must_be_stored()), !is_known, "{committed:?}");
        }
    }
}

#[test]
fn a_sole_voter_is_refused_if_its_metadata_lacks_its_last_registration() {
    for (in_dirs, in_metadata, expected) in [
        (None, None, None),
        (None, Some(5), None),
        (Some(4), Some(5), None),
        (Some(5), Some(5), None),
        (Some(6), Some(5), Some(Refusal::OldMetadata)),
        (Some(1), None, Some(Refusal::OldMetadata)),
    ] {
        let in_dirs = in_dirs.map(BrokerEpoch);
        let in_metadata = in_metadata.map(BrokerEpoch);
        assert_eq!(decide(Evidence::SoleVoterRegistration { in_dirs, in_metadata }).err(), expected);
    }
}
