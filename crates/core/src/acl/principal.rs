//! The identity of a client.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A type and a name, as in `User:alice` (Kafka's `KafkaPrincipal`). The name may contain any character, so logs have to escape it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Principal(Arc<str>);

impl Principal {
    /// The user with this name.
    pub fn user(name: &str) -> Principal {
        Principal(format!("User:{name}").into())
    }

    /// The principal of a client that has not authenticated.
    pub fn anonymous() -> Principal {
        Principal::user("ANONYMOUS")
    }

    /// Reads `TYPE:NAME`. `None` if the colon is missing.
    pub fn parse(text: &str) -> Option<Principal> {
        text.contains(':').then(|| Principal(text.into()))
    }

    /// Type and name, as ACLs state them.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name without the type.
    pub fn name(&self) -> &str {
        self.0.split_once(':').map_or("", |(_, name)| name)
    }
}

impl TryFrom<String> for Principal {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Principal, &'static str> {
        Principal::parse(&text).ok_or("a principal has the form User:NAME")
    }
}

impl From<Principal> for String {
    fn from(principal: Principal) -> String {
        principal.as_str().to_owned()
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_str(), f)
    }
}
