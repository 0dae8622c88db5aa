//! Combines the authorizer settings of all brokers, so that the file of one broker cannot open the cluster.
//!
//! The broker that receives a request authorizes it, and other nodes trust that decision. A cluster would therefore be as open as
//! its most permissive broker. Refusing every broker that differs would rule out a change by a rolling restart. So each broker
//! registers its settings, and all brokers derive the same rules from the registrations:
//!
//! - If one broker enforces ACLs, all brokers do. Only the cluster-wide `authorizer.mode` overrides that.
//! - A super user, or `allow.everyone.if.no.acl.found`, applies on a broker that states it, and only if most brokers with an
//!   authorizer state it too. Requiring all of them would let one broker's missing setting lock everyone out.
//! - In a tie, the settings that have been registered longest decide. A restart with the same settings changes nothing.
//!   Settings from before feature level 9 are equally old, so among those the stricter ones decide.
//!
//! Fenced brokers count, because the rules must not depend on which brokers are running.

use std::collections::BTreeMap;

use norn_protocol::types::{BrokerEpoch, NodeId};
use serde::{Deserialize, Serialize};

use super::policy::{Mode, Policy};

/// The settings with which a broker was started, as far as they decide who may access the cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Authorization {
    /// The broker's own `authorizer.mode`, or `None` if it has no authorizer.
    pub mode: Option<Mode>,
    pub policy: Policy,
    /// Whether a client listener requires a login or a certificate, and each one beyond loopback does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_secured: bool,
}

/// An [`Authorization`] as part of a broker's registration.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RegisteredAuthorization {
    pub settings: Authorization,
    /// The broker epoch since which the broker has had an authorizer with this policy.
    pub since: BrokerEpoch,
}

impl RegisteredAuthorization {
    /// Registers `settings` in `epoch`. `former` belongs to the broker's previous registration.
    pub fn new(settings: Authorization, epoch: BrokerEpoch, former: Option<&Self>) -> Self {
        let unchanged = former
            .filter(|former| former.settings.mode.is_some() && former.settings.policy == settings.policy);
        let since = unchanged.map_or(epoch, |former| former.since);
        RegisteredAuthorization { settings, since }
    }

    /// Registers `settings` that a broker has had since before feature level 9.
    pub fn of_unknown_age(settings: Authorization) -> Self {
        RegisteredAuthorization { settings, since: BrokerEpoch(0) }
    }
}

/// The rules that follow from the registered settings of all brokers.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Agreement {
    /// Whether any broker's own settings enforce ACLs.
    is_enforcing: bool,
    /// The policy of the majority, or `None` if no broker has registered an authorizer.
    majority: Option<Policy>,
    /// The policy that each broker with a registered authorizer applies.
    by_broker: BTreeMap<NodeId, Policy>,
}

impl Agreement {
    /// Combines the settings of the brokers that have registered theirs.
    pub fn new<'a>(brokers: impl Iterator<Item = (NodeId, &'a RegisteredAuthorization)>) -> Agreement {
        let brokers: Vec<_> = brokers.filter(|(_, broker)| broker.settings.mode.is_some()).collect();
        let voters: Vec<&RegisteredAuthorization> = brokers.iter().map(|(_, broker)| *broker).collect();
        let Some(majority) = majority_of(&voters) else { return Agreement::default() };

        let is_enforcing = brokers.iter().any(|(_, broker)| broker.settings.mode == Some(Mode::Enforce));
        let by_broker = brokers
            .iter()
            .map(|(node, broker)| (*node, common(&broker.settings.policy, &majority)))
            .collect();
        Agreement { is_enforcing, majority: Some(majority), by_broker }
    }

    /// Returns whether any broker's own settings enforce ACLs.
    pub fn is_enforcing(&self) -> bool {
        self.is_enforcing
    }

    /// Returns the mode of a broker with the settings `own`, or `None` if the broker authorizes nothing. `of_cluster` is the
    /// cluster-wide `authorizer.mode`.
    pub fn mode(&self, own: &Authorization, of_cluster: Option<Mode>) -> Option<Mode> {
        match of_cluster {
            Some(Mode::Enforce) => Some(Mode::Enforce),
            Some(Mode::Audit) => own.mode.and(Some(Mode::Audit)),
            None if self.is_enforcing => Some(Mode::Enforce),
            None => own.mode,
        }
    }

    /// Returns the policy of the broker `node`, whose settings are `own`. A broker that has not registered its settings yet
    /// keeps its own policy, because the majority was counted without it.
    pub fn policy<'a>(&'a self, node: NodeId, own: &'a Authorization) -> &'a Policy {
        let agreed = if own.mode.is_some() { self.by_broker.get(&node) } else { self.majority.as_ref() };
        agreed.unwrap_or(&own.policy)
    }
}

/// Returns the permissions that most of the `brokers` grant. In a tie, each of the oldest policies must grant a permission.
fn majority_of(brokers: &[&RegisteredAuthorization]) -> Option<Policy> {
    let earliest = brokers.iter().map(|broker| broker.since).min()?;
    let has_majority = |grants: &dyn Fn(&Policy) -> bool| {
        let votes = brokers.iter().filter(|broker| grants(&broker.settings.policy)).count();
        let mut oldest = brokers.iter().filter(|broker| broker.since == earliest);
        let wins_tie = oldest.all(|broker| grants(&broker.settings.policy));
        2 * votes + usize::from(wins_tie) > brokers.len()
    };
    let mut majority = Policy {
        super_users: brokers.iter().flat_map(|broker| &broker.settings.policy.super_users).cloned().collect(),
        allow_if_no_acl: has_majority(&|policy| policy.allow_if_no_acl),
    };
    majority.super_users.retain(|user| has_majority(&|policy| policy.super_users.contains(user)));
    Some(majority)
}

/// Returns the permissions that both policies grant.
fn common(one: &Policy, other: &Policy) -> Policy {
    Policy {
        super_users: one.super_users.intersection(&other.super_users).cloned().collect(),
        allow_if_no_acl: one.allow_if_no_acl && other.allow_if_no_acl,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Principal;

    /// A broker's id, and its settings.
    type Start = (i32, &'static str);

    /// Each letter is a super user, and `*` is `allow.everyone.if.no.acl.found`.
    fn policy(letters: &str) -> Policy {
        let users = letters.matches(char::is_alphabetic).map(Principal::user);
        Policy { super_users: users.collect(), allow_if_no_acl: letters.contains('*') }
    }

    /// `-` is a broker without an authorizer, and `?` selects audit mode.
    fn settings(letters: &str) -> Authorization {
        let mode = if letters.contains('?') { Mode::Audit } else { Mode::Enforce };
        Authorization { mode: (letters != "-").then_some(mode), policy: policy(letters), is_secured: true }
    }

    /// Starts the brokers in this order. Returns the agreement after the last startup.
    fn after(starts: &[Start]) -> Agreement {
        let mut brokers = BTreeMap::new();
        for (epoch, (node, letters)) in (1..).zip(starts) {
            let node = NodeId(*node);
            let registered =
                RegisteredAuthorization::new(settings(letters), BrokerEpoch(epoch), brokers.get(&node));
            brokers.insert(node, registered);
        }
        Agreement::new(brokers.iter().map(|(node, broker)| (*node, broker)))
    }

    #[test]
    fn a_broker_grants_only_what_most_brokers_grant() {
        let cases: [(&[Start], &[&str]); 9] = [
            (&[(1, "a*")], &["a*"]),
            (&[(1, "a"), (1, "b")], &["b"]),
            (&[(1, "a"), (2, "ab*")], &["a", "a"]),
            (&[(1, "a*"), (2, "")], &["a*", ""]),
            (&[(1, "a*"), (2, "-"), (3, "-")], &["a*", "a*", "a*"]),
            (&[(1, "ab*"), (2, "a"), (3, "a")], &["a", "a", "a"]),
            (&[(1, "a"), (2, "ab"), (1, "a")], &["a", "a"]),
            (&[(1, "a"), (2, "ab"), (1, "ab")], &["ab", "ab"]),
            (&[(1, "a"), (2, "a"), (3, "a"), (1, "ab"), (2, "ab")], &["ab", "ab", "a"]),
        ];
        for (starts, expected) in cases {
            let agreement = after(starts);
            let last: BTreeMap<i32, &str> = starts.iter().copied().collect();
            for ((node, letters), expected) in last.into_iter().zip(expected) {
                let own = settings(letters);
                assert_eq!(*agreement.policy(NodeId(node), &own), policy(expected), "{node} in {starts:?}");
            }
        }
    }

    #[test]
    fn the_stricter_settings_win_a_tie_if_their_age_is_unknown() {
        let cases: [(&[&str], &str); 4] =
            [(&["ab*", "a"], "a"), (&["a", "ab*"], "a"), (&["ab", "a", "ab"], "ab"), (&["ab", "-"], "ab")];
        for (all, expected) in cases {
            let brokers: Vec<_> = all
                .iter()
                .map(|letters| RegisteredAuthorization::of_unknown_age(settings(letters)))
                .collect();
            let agreement = Agreement::new((1..).map(NodeId).zip(&brokers));
            assert_eq!(agreement.majority, Some(policy(expected)), "{all:?}");
        }
    }

    #[test]
    fn all_brokers_enforce_if_one_does_unless_the_cluster_audits() {
        use Mode::{Audit, Enforce};
        for (other, own, of_cluster, expected) in [
            ("a", "-", None, Some(Enforce)),
            ("a", "a?", None, Some(Enforce)),
            ("a?", "a?", None, Some(Audit)),
            ("a?", "-", None, None),
            ("-", "-", None, None),
            ("a?", "-", Some(Enforce), Some(Enforce)),
            ("a", "a", Some(Audit), Some(Audit)),
            ("a", "-", Some(Audit), None),
        ] {
            let agreement = after(&[(1, other), (2, own)]);
            assert_eq!(agreement.mode(&settings(own), of_cluster), expected, "{own} beside {other}");
        }
    }

    #[test]
    fn a_broker_that_has_not_registered_its_settings_keeps_its_policy() {
        assert_eq!(*after(&[(1, "")]).policy(NodeId(2), &settings("a*")), policy("a*"));
    }
}
