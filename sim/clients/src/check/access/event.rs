//! What clients and the simulator observe of logins, ACLs and quotas. No event has a password or a token.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::check::{Acl, ProviderPlan, Question, Span};

/// The resource that a quota limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Quota {
    Produce,
    Fetch,
    Requests,
    Mutations,
}

/// A security entry in the metadata: an ACL, the authorizer mode, a password or a quota. It is either absent or has a value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rule {
    /// An ACL. The value of such a rule is 1.
    Acl(Acl),
    /// The dynamic `authorizer.mode`: 1 for `audit`, 0 for `enforce`.
    Audit,
    /// The SCRAM credential of this user, with the number of its password.
    Password(String),
    /// A quota, whose value is its rate in thousandths. Only one client of a simulation has quotas.
    Quota(Quota),
}

/// All rules of a metadata image, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rules(Vec<(Rule, u64)>);

/// The credentials that a client presents at login.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LoginCredentials {
    /// The password of this user, which never changes.
    Valid(String),
    /// Credentials that every broker must reject, with a description of their defect.
    Invalid(String),
    /// A password of a user who is stored in the metadata. Passwords are identified by number.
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
    /// A node has applied the metadata up to `index`. These rules are in effect on the node until its next `Holds` event.
    Holds { broker: usize, index: u64, rules: Rules, at: Duration },
    /// An administrator has asked to set a rule, or to remove it.
    ChangeSent { change: u64, rule: Rule, value: Option<u64>, at: Duration },
    /// A broker has acknowledged the change. Without this event, the change may take effect at any later time.
    ChangeAcked { change: u64, broker: usize, span: Span },
    /// A login was accepted or refused. `span` begins before the client connects.
    Login {
        client: u32,
        broker: usize,
        #[serde(rename = "claim")]
        credentials: LoginCredentials,
        is_accepted: bool,
        span: Span,
    },
    /// A request was served. `session_end` is the latest time at which its session expires, or `None` if the client never logged
    /// in.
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
    /// The requests on one connection, except the last, used `amount` bytes or partitions. `burst` is the token bucket's
    /// capacity, as a time at the quota's rate.
    Used { client: u32, broker: usize, quota: Quota, amount: u64, burst: Duration, span: Span },
    /// A throttled consumer got no records from `fetches` consecutive Fetch requests, although it had not reached the end of the
    /// log.
    Starved { client: u32, broker: usize, topic: String, fetches: u32, at: Duration },
}

impl Quota {
    pub const ALL: [Self; 4] = [Self::Produce, Self::Fetch, Self::Requests, Self::Mutations];

    /// Returns Kafka's configuration key for the quota.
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
