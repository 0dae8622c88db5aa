//! The entities to which quotas apply.

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

pub(super) const USER: &str = "user";
pub(super) const CLIENT_ID: &str = "client-id";
pub const IP: &str = "ip";

/// A user, a client id or an address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Name {
    /// Each user, client id or address without a quota of its own.
    Default,
    Exact(String),
}

impl Name {
    /// Converts a name of Kafka's protocol, where null means the default.
    pub fn of(name: Option<&str>) -> Name {
        name.map_or(Name::Default, |name| Name::Exact(name.to_owned()))
    }

    pub fn exact(&self) -> Option<&str> {
        match self {
            Name::Default => None,
            Name::Exact(name) => Some(name),
        }
    }
}

/// The combinations of names that can have quotas.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Entity {
    User(Name),
    Client(Name),
    /// A user with a client id.
    UserClient(Name, Name),
    /// An address in its canonical form.
    Ip(Name),
}

impl Entity {
    /// The entity with these names; `None` for a combination that cannot have quotas.
    pub(crate) fn from_names(user: Option<Name>, client: Option<Name>, ip: Option<Name>) -> Option<Entity> {
        match (user, client, ip) {
            (Some(user), None, None) => Some(Entity::User(user)),
            (None, Some(client), None) => Some(Entity::Client(client)),
            (Some(user), Some(client), None) => Some(Entity::UserClient(user, client)),
            (None, None, Some(ip)) => Some(Entity::Ip(ip)),
            _ => None,
        }
    }

    /// The entity's user, client id and address.
    pub(crate) fn names(&self) -> [Option<&Name>; 3] {
        match self {
            Entity::User(user) => [Some(user), None, None],
            Entity::Client(client) => [None, Some(client), None],
            Entity::UserClient(user, client) => [Some(user), Some(client), None],
            Entity::Ip(ip) => [None, None, Some(ip)],
        }
    }

    /// As in Kafka's protocol: each type of entity with its name, or with `None` for the default.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let named = [USER, CLIENT_ID, IP].into_iter().zip(self.names());
        named.filter_map(|(kind, name)| Some((kind, name?.exact())))
    }
}

/// One line, whatever the names contain: `user="alice" client-id=<default>`.
impl fmt::Display for Entity {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |(kind, name): (&str, Option<&str>)| match name {
            Some(name) => format!("{kind}={name:?}"),
            None => format!("{kind}=<default>"),
        };
        formatter.write_str(&self.parts().map(part).collect::<Vec<_>>().join(" "))
    }
}

/// Returns the canonical name of an address. Java writes IPv6 differently, and a socket may map IPv4 to IPv6.
pub(super) fn address_name(address: IpAddr) -> String {
    address.to_canonical().to_string()
}
