//! The users of a world, and their credentials.

use std::net::IpAddr;
use std::sync::Arc;

use norn_env::clock;

use crate::check::{AccessEvent, Event, History};
use crate::client::sasl::{Framing, Login, Mechanism, Nonce, SaltedPasswords};
use crate::workload::access_plan::AccessPlan;

/// The prefix of every password.
pub const SECRET: &str = "s3cret";
/// `sasl.bootstrap.user`.
pub const FIRST_USER: &str = "root";
/// The super user of all clients outside the plan.
pub const TOOLS_USER: &str = "tools";
pub const WORKLOAD_USER: &str = "app";
/// A super user with quotas.
pub const THROTTLED_USER: &str = "throttled";
/// The guest with a password that never changes, and with tokens.
pub(super) const CONFIGURED_GUEST: &str = "carol";
/// The users that the brokers' settings name for PLAIN.
pub const CONFIGURED_USERS: [&str; 4] = [TOOLS_USER, WORKLOAD_USER, THROTTLED_USER, CONFIGURED_GUEST];
/// The guest users that are stored in the metadata. SCRAM has to escape the second name.
pub(super) const STORED_GUESTS: [(&str, Mechanism); 2] =
    [("alice", Mechanism::ScramSha256), ("bob,jr=2", Mechanism::ScramSha512)];

/// The names of the guests' topics, groups and transactional ids. No other client uses a name that begins with `acl`.
pub(super) const GUEST_NAMES: [&str; 4] = ["acl-a", "acl-ab", "acl-abc", "acl-b"];
/// The guest topics that actually exist.
pub(super) const GUEST_TOPICS: [&str; 2] = ["acl-a", "acl-ab"];
pub(super) const CLUSTER_NAME: &str = "kafka-cluster";

/// The lifetime of a token that must not expire. It exceeds any run plus all its clock jumps.
const LASTING_S: i64 = 30 * 24 * 3_600;

/// A defect for which every broker must reject a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    OtherAudience,
    OtherIssuer,
    /// The signature belongs to different claims.
    WrongSignature,
    /// The algorithm is `none`.
    Unsigned,
    UnknownKey,
}

/// The content of an OAuth token.
pub struct Token<'a> {
    pub user: &'a str,
    /// The number of the provider's key.
    pub key: usize,
    /// The expiry time, in Unix seconds.
    pub expires_s: i64,
    pub flaw: Option<Flaw>,
}

/// The identity provider, as clients see it.
pub trait Issuer: Send + Sync {
    fn issue(&self, token: &Token<'_>) -> String;
    /// Returns how far the wall clock of the broker with this index is ahead of the true time.
    fn clock_error_ms(&self, broker: usize) -> i64;
}

/// The security state that all clients share in a simulation with logins.
pub struct Realm {
    pub seed: u64,
    pub plan: AccessPlan,
    pub history: History,
    pub issuer: Box<dyn Issuer>,
    /// Maps a client's number to its IP address.
    pub host_of: fn(usize) -> IpAddr,
    pub salted: SaltedPasswords,
}

impl Token<'_> {
    /// A valid token that does not expire within a run.
    pub fn lasting(user: &str, key: usize) -> Token<'_> {
        Token { user, key, expires_s: clock::wall_ms() / 1_000 + LASTING_S, flaw: None }
    }
}

impl Realm {
    /// The realm of the current world.
    pub fn current() -> Option<Arc<Self>> {
        norn_env::testing::provided()
    }

    /// A user's password with this number. Only stored guests ever change their passwords.
    pub fn password(user: &str, number: u64) -> String {
        format!("{SECRET}-{number}-{user}")
    }

    /// The salt of each password with this number. The simulator reads the number from it.
    pub(super) fn salt(number: u64) -> Vec<u8> {
        [number as u8; 16].to_vec()
    }

    pub fn record(&self, event: AccessEvent) {
        self.history.record(Event::Access(event));
    }

    /// The mechanism of the user's credential in the metadata.
    pub(super) fn scram_of(&self, user: &str) -> Option<Mechanism> {
        let of_workload = self.plan.logins.iter().map(|(mechanism, _)| (WORKLOAD_USER, *mechanism));
        let is_scram = |mechanism| matches!(mechanism, Mechanism::ScramSha256 | Mechanism::ScramSha512);
        let found =
            of_workload.chain(STORED_GUESTS).find(|(name, mechanism)| *name == user && is_scram(*mechanism));
        found.map(|(_, mechanism)| mechanism)
    }

    /// A login with the user's first password, or with a lasting token.
    pub fn login(&self, user: &str, mechanism: Mechanism, framing: Framing) -> Login {
        let secret = match mechanism {
            Mechanism::Oauthbearer => self.issuer.issue(&Token::lasting(user, 0)),
            _ => Self::password(user, 0),
        };
        let user = user.to_owned();
        let salted = self.salted.clone();
        Login { user, secret, mechanism, framing, renews: true, nonce: Nonce::Servers, salted }
    }

    pub(super) fn login_with(&self, token: &Token<'_>, framing: Framing) -> Login {
        let mechanism = Mechanism::Oauthbearer;
        let secret = self.issuer.issue(token);
        Login { mechanism, secret, ..self.login(token.user, Mechanism::Plain, framing) }
    }
}
