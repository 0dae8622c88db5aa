//! The index against linear scans, and the rules that Kafka documents.

use std::collections::BTreeSet;
use std::net::IpAddr;

use proptest::prelude::*;
use proptest::sample::select;

use super::*;
use Operation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
use PatternType::{Literal, Prefixed};
use Permission::{Allow, Deny};

const ADDRESS: &str = "10.0.0.1";

fn on_topic(
    permission: Permission,
    user: &str,
    operation: Operation,
    pattern: PatternType,
    name: &str,
) -> Acl {
    let principal = format!("User:{user}");
    let name = name.to_owned();
    let host = WILDCARD.to_owned();
    Acl { principal, resource_type: ResourceType::Topic, pattern, name, host, operation, permission }
}

fn index<'a>(acls: impl IntoIterator<Item = &'a Acl>) -> Acls {
    let mut index = Acls::default();
    for acl in acls {
        index.insert(acl);
    }
    index
}

fn may(policy: &Policy, acls: &[Acl], address: &str, operation: Operation, topic: &str) -> bool {
    let caller = Caller { principal: &Principal::user("a"), address: address.parse().unwrap() };
    policy.decide(&index(acls), caller, operation, Resource::topic(topic)).is_allowed()
}

/// Few short names, so that many are prefixes of each other. Two of the characters begin with the same byte.
fn any_name() -> impl Strategy<Value = String> {
    prop_oneof![9 => "[aäö]{1,3}", 1 => Just(WILDCARD.to_owned())]
}

fn any_operation() -> impl Strategy<Value = Operation> {
    select(vec![All, Read, Write, Delete, Alter, Describe, DescribeConfigs, AlterConfigs])
}

fn any_acl() -> impl Strategy<Value = Acl> {
    let who = (select(vec!["a", "b", "*"]), select(vec!["*", "*", ADDRESS, "10.0.0.2"]));
    let kind = select(vec![ResourceType::Topic, ResourceType::Topic, ResourceType::Group]);
    let what = (kind, select(PatternType::VALUES), any_name());
    (who, what, any_operation(), select(vec![Allow, Allow, Deny])).prop_map(
        |((user, host), (resource_type, pattern, name), operation, permission)| Acl {
            resource_type,
            host: host.to_owned(),
            ..on_topic(permission, user, operation, pattern, &name)
        },
    )
}

/// A set of ACLs, and an index that has held others too.
fn any_acls() -> impl Strategy<Value = (BTreeSet<Acl>, Acls)> {
    proptest::collection::vec((any_acl(), proptest::bool::weighted(0.25)), 0..40).prop_map(|drawn| {
        let mut set: BTreeSet<Acl> = drawn.iter().map(|(acl, _)| acl.clone()).collect();
        let mut acls = index(&set);
        for (acl, _) in drawn.iter().filter(|(_, is_removed)| *is_removed) {
            assert_eq!(acls.remove(acl), set.remove(acl));
        }
        (set, acls)
    })
}

/// The decision for the user `a`, by reading all ACLs.
fn scanned(acls: &BTreeSet<Acl>, by_default: bool, operation: Operation, topic: &str) -> bool {
    let covers = |acl: &&Acl| match acl.pattern {
        Literal => acl.name == topic || acl.name == "*",
        Prefixed => topic.starts_with(&acl.name),
    };
    let of_topic: Vec<&Acl> =
        acls.iter().filter(|acl| acl.resource_type == ResourceType::Topic).filter(covers).collect();
    let has = |permission: Permission, operations: &[Operation]| {
        of_topic.iter().any(|acl| {
            ["User:a", "User:*"].contains(&acl.principal.as_str())
                && ["*", ADDRESS].contains(&acl.host.as_str())
                && acl.permission == permission
                && (acl.operation == All || operations.contains(&acl.operation))
        })
    };
    let granting = match operation {
        Describe => vec![Describe, Read, Write, Delete, Alter],
        DescribeConfigs => vec![DescribeConfigs, AlterConfigs],
        other => vec![other],
    };
    !has(Deny, &[operation]) && (has(Allow, &granting) || (of_topic.is_empty() && by_default))
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn a_decision_is_that_of_a_linear_scan(
        (set, acls) in any_acls(),
        allow_if_no_acl in any::<bool>(),
        operation in any_operation(),
        topic in "[aäö*]{0,4}",
    ) {
        let caller = Caller { principal: &Principal::user("a"), address: ADDRESS.parse().unwrap() };
        let policy = Policy { allow_if_no_acl, ..Policy::default() };
        let decision = policy.decide(&acls, caller, operation, Resource::topic(&topic));
        prop_assert_eq!(decision.is_allowed(), scanned(&set, allow_if_no_acl, operation, &topic));
        if let Decision::Acl(acl) = decision {
            prop_assert!(set.contains(acl) && acl.covers(&topic));
        }
    }

    #[test]
    fn a_user_may_write_to_any_topic_if_there_is_such_a_name((set, acls) in any_acls()) {
        // No pattern contains a `z`, so these names stand for all.
        let names = set.iter().flat_map(|acl| [acl.name.clone(), format!("{}z", acl.name)]);
        let exists = names.chain(["z".to_owned()]).any(|name| scanned(&set, false, Write, &name));
        let caller = Caller { principal: &Principal::user("a"), address: ADDRESS.parse().unwrap() };
        prop_assert_eq!(Policy::default().may_write_any_topic(&acls, caller), exists);
    }

    #[test]
    fn an_index_depends_only_on_its_acls_and_selects_as_a_linear_scan(
        (set, acls) in any_acls(),
        name in proptest::option::of(any_name()),
        principal in select(vec![None, Some("User:a"), Some("User:*")]),
        pattern in select(vec![PatternFilter::Any, PatternFilter::Match, PatternFilter::Only(Prefixed)]),
    ) {
        prop_assert_eq!(&acls, &index(&set));
        prop_assert_eq!(acls.len(), set.len());
        prop_assert!(acls.iter().map(|acl| &**acl).eq(set.iter()));
        let filter = Filter { name: name.as_deref(), principal, pattern, ..Filter::default() };
        let mut selected = acls.select(&filter);
        selected.sort();
        prop_assert!(selected.iter().map(|acl| &**acl).eq(set.iter().filter(|acl| filter.selects(acl))));
    }
}

#[test]
fn a_longer_prefix_hides_no_shorter_one() {
    let acls = [on_topic(Allow, "a", Read, Prefixed, "f"), on_topic(Allow, "b", Read, Prefixed, "fooa")];
    assert!(may(&Policy::default(), &acls, ADDRESS, Read, "foobar"));
}

#[test]
fn the_default_applies_only_to_resources_without_any_acl() {
    let policy = Policy { allow_if_no_acl: true, ..Policy::default() };
    let acls = [on_topic(Deny, "b", Write, Literal, "t")];
    assert!(may(&policy, &acls, ADDRESS, Read, "other"));
    assert!(!may(&policy, &acls, ADDRESS, Read, "t"));
}

#[test]
fn no_acl_binds_a_super_user() {
    let policy = Policy { super_users: [Principal::user("a")].into(), ..Policy::default() };
    assert!(may(&policy, &[on_topic(Deny, "a", All, Literal, "*")], ADDRESS, Read, "t"));
}

#[test]
fn a_host_matches_in_each_notation_of_its_address() {
    let from = |host: &str| [Acl { host: host.to_owned(), ..on_topic(Allow, "a", Read, Literal, "t") }];
    let policy = Policy::default();
    assert!(may(&policy, &from("0:0:0:0:0:0:0:1"), "::1", Read, "t"));
    assert!(may(&policy, &from(ADDRESS), "::ffff:10.0.0.1", Read, "t"));
    assert!(!may(&policy, &from("localhost"), "127.0.0.1", Read, "t"));
}

#[test]
fn the_operations_of_each_type_are_kafkas() {
    let kinds = [ResourceType::Cluster, ResourceType::Topic, ResourceType::Group];
    assert_eq!(kinds.map(|kind| kind.operation_bits(|_| true)), [8096, 3576, 3400]);
    assert_eq!(Operation::parse("describe-configs"), Some(DescribeConfigs));
    assert_eq!(Operation::from_code(1), None);
}

#[test]
fn a_check_reads_back_and_its_response_is_one_line() {
    let principal = "User:a".to_owned();
    let name = "t".to_owned();
    let host = IpAddr::from([10, 0, 0, 1]);
    let question = Question { principal, host, operation: Read, resource_type: ResourceType::Topic, name };
    let command = Command::CheckAcl(question);
    assert_eq!(serde_json::from_str::<Command>(&serde_json::to_string(&command).unwrap()).unwrap(), command);
    let reason = Reason::Acl(on_topic(Deny, "a\nb", Read, Prefixed, "t"));
    let explanation = Explanation { allowed: false, reason, mode: Mode::Enforce };
    assert_eq!(explanation.to_string(), r"denied: the ACL DENY User:a\nb from * READ on TOPIC:PREFIXED:t");
}
