//! What clients and the simulator observe of logins, ACLs and quotas. No event has a password or a token.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::{Acl, ProviderPlan, Question, Span};

/// What a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Quota {
    Produce,
    Fetch,
    Requests,
    Mutations,
}

/// A part of the metadata that is absent or has a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rule {
    /// An ACL. The value of such a rule is 1.
    Acl(Acl),
    /// The dynamic `authorizer.mode`: 1 for `audit`, 0 for `enforce`.
    Audit,
    /// The SCRAM credential of this user, with the number of its password.
    Password(String),
    /// The rate in thousandths. A world has quotas for one client only.
    Quota(Quota),
}

/// All rules of an image, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules(Vec<(Rule, u64)>);

/// What a client presents when it logs in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claim {
    /// The password of this user, which never changes.
    Valid(String),
    /// Something that no broker may accept, in words.
    Invalid(String),
    /// The password with this number of a user in the metadata.
    Stored { user: String, password: u64 },
    /// A valid token, signed with the provider's key of this number.
    Token { key: usize },
}

/// One observation. Brokers are named by their index.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AccessEvent {
    /// The settings of all brokers, and the identity provider.
    World { allows_without_acl: bool, provider: ProviderPlan },
    /// A node has applied the metadata up to `index`. It holds these rules until its next such event.
    Holds { broker: usize, index: u64, rules: Rules, at: Duration },
    /// An administrator has asked to set a rule, or to remove it.
    ChangeSent { change: u64, rule: Rule, value: Option<u64>, at: Duration },
    /// A broker has acknowledged the change. Without this event, the change may take effect at any later time.
    ChangeAcked { change: u64, broker: usize, span: Span },
    /// A login was accepted or refused. `span` begins before the client connects.
    Login { client: u32, broker: usize, claim: Claim, is_accepted: bool, span: Span },
    /// A request was served in a session that had ended by this time, or without any login.
    Served { client: u32, broker: usize, session_end: Option<Duration>, span: Span },
    /// A request was served to a user who had logged in with a credential from the metadata.
    UserServed { client: u32, broker: usize, user: String, span: Span },
    /// The request `what` was allowed or denied. A fetch session repeats a denial without asking the controller.
    Decided {
        client: u32,
        broker: usize,
        what: String,
        question: Question,
        is_allowed: bool,
        is_in_session: bool,
        span: Span,
    },
    /// Requests on one connection, before the last, have used `amount` bytes or partitions. `burst` is the time that a bucket saves.
    Used { client: u32, broker: usize, quota: Quota, amount: u64, burst: Duration, span: Span },
    /// A throttled consumer got nothing from `fetches` Fetch requests in a row, although it was not at the end.
    Starved { client: u32, broker: usize, topic: String, fetches: u32, at: Duration },
}

impl Quota {
    pub const ALL: [Self; 4] = [Self::Produce, Self::Fetch, Self::Requests, Self::Mutations];

    /// Kafka's name of the rate.
    pub fn key(self) -> &'static str {
        match self {
            Self::Produce => "producer_byte_rate",
            Self::Fetch => "consumer_byte_rate",
            Self::Requests => "request_percentage",
            Self::Mutations => "controller_mutation_rate",
        }
    }
}

impl FromIterator<(Rule, u64)> for Rules {
    fn from_iter<T: IntoIterator<Item = (Rule, u64)>>(rules: T) -> Self {
        let mut rules: Vec<_> = rules.into_iter().collect();
        rules.sort();
        Self(rules)
    }
}

impl Rules {
    pub(super) fn get(&self, rule: &Rule) -> Option<u64> {
        self.0.iter().find(|(known, _)| known == rule).map(|(_, value)| *value)
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Rule> {
        self.0.iter().map(|(rule, _)| rule)
    }

    pub(super) fn acls(&self) -> impl Iterator<Item = &Acl> {
        self.names().filter_map(|rule| match rule {
            Rule::Acl(acl) => Some(acl),
            _ => None,
        })
    }
}
