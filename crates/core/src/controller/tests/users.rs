//! Users and their credentials.

use proptest::prelude::*;

use super::*;
use crate::metadata::{FeatureLevel, ScramCredential, ScramMechanism, ScramMechanism::*};

fn credential(mechanism: ScramMechanism, byte: u8) -> ScramCredential {
    let key = vec![byte; mechanism.key_bytes()];
    ScramCredential { salt: vec![1], stored_key: key.clone(), server_key: key, iterations: 4096 }
}

/// Sets keys of these bytes; `None` deletes.
fn change(user: &str, keys: &[(ScramMechanism, Option<u8>)]) -> UserChange {
    let keys =
        keys.iter().map(|&(mechanism, byte)| (mechanism, byte.map(|byte| credential(mechanism, byte))));
    UserChange { user: user.to_owned(), credentials: keys.collect() }
}

fn alter_user(change: UserChange) -> Request {
    Request::ChangeUsers(UserRequest::Alter(vec![change]))
}

#[test]
fn a_deleted_first_user_does_not_return_after_a_snapshot() {
    let mut cluster = Cluster::at_level(FeatureLevel::LOWEST_SERVED);
    let first = || Request::ChangeUsers(UserRequest::CreateFirst(change("admin", &[(Sha256, Some(1))])));
    assert_eq!(cluster.ask(first()), Response::Done);
    assert_eq!(cluster.item(alter_user(change("admin", &[(Sha256, None)]))), Ok(()));
    cluster.state = State::restore(cluster.state.snapshot(64)).unwrap();
    cluster.elect();
    assert_eq!(cluster.fail(first()), Failure::from(CredentialError::NotFirst));
    assert_eq!(cluster.image().users().count(), 0);
}

#[test]
fn an_invalid_change_leaves_all_credentials_of_its_user() {
    let mut cluster = Cluster::at_level(FeatureLevel::LOWEST_SERVED);
    let with =
        |credential| UserChange { user: "a".to_owned(), credentials: vec![(Sha256, Some(credential))] };
    let valid = || credential(Sha256, 1);
    for (change, error) in [
        (change("", &[(Sha256, Some(1))]), CredentialError::NoName),
        (change(&"a".repeat(1025), &[(Sha256, Some(1))]), CredentialError::Length),
        (change("a", &[(Sha256, Some(1)), (Sha256, None)]), CredentialError::Repeated),
        (change("a", &[(Sha256, Some(1)), (Sha512, None)]), CredentialError::Unknown),
        (with(ScramCredential { iterations: 4095, ..valid() }), CredentialError::TooFewIterations),
        (with(ScramCredential { iterations: 16385, ..valid() }), CredentialError::TooManyIterations),
        (with(ScramCredential { salt: vec![], ..valid() }), CredentialError::Length),
        (with(credential(Sha512, 1)), CredentialError::KeyLength),
    ] {
        assert_eq!(cluster.item(alter_user(change)), Err(Failure::from(error)));
        assert_eq!(cluster.image().users().created(), 0);
    }
}

#[test]
fn keys_show_neither_in_debug_output_nor_in_a_copy_without_users() {
    let mut cluster = Cluster::at_level(FeatureLevel::LOWEST_SERVED);
    let request = alter_user(change("a", &[(Sha512, Some(213))]));
    let bytes = cluster.image().bytes();
    assert!(!format!("{request:?}").contains("213"));
    cluster.item(request).unwrap();
    assert!(!format!("{:?}", cluster.state).contains("213"));
    let copy = cluster.state.without_users();
    assert_eq!((copy.image().users().count(), copy.image().bytes()), (0, bytes));
}

proptest! {
    #![proptest_config(norn_test_size::config(64))]

    #[test]
    fn a_credential_counts_as_deleted_from_its_deletion_on_and_snapshots_keep_that(
        steps in prop::collection::vec((0..2_usize, 0..2_usize, prop::option::of(any::<u8>())), 0..20),
    ) {
        let mut cluster = Cluster::at_level(FeatureLevel::LOWEST_SERVED);
        let mut live = BTreeMap::new();
        let mut deleted = vec![];
        for (user, mechanism, byte) in steps {
            let user = ["a", "b"][user];
            let mechanism = ScramMechanism::ALL[mechanism];
            let earlier = cluster.image().users().clone();
            let result = cluster.item(alter_user(change(user, &[(mechanism, byte)])));
            prop_assert_eq!(result.is_ok(), byte.is_some() || live.contains_key(&(user, mechanism)));
            let users = cluster.image().users();
            prop_assert_eq!(users.credential(user, mechanism).cloned(), byte.map(|byte| credential(mechanism, byte)));
            match users.id(user, mechanism) {
                Some(id) => { let _ = live.entry((user, mechanism)).or_insert(id); },
                None => deleted.extend(live.remove(&(user, mechanism))),
            }
            prop_assert!(live.values().all(|id| !users.is_deleted(id) && !earlier.is_deleted(id)));
            prop_assert!(deleted.iter().all(|id| users.is_deleted(id)));
            prop_assert_eq!(users.deleted(), deleted.len() as u64);
            prop_assert_eq!(&State::restore(cluster.state.snapshot(64)).unwrap(), &cluster.state);
        }
    }
}
