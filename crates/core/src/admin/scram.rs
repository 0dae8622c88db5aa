//! Descriptions of SCRAM credentials (DescribeUserScramCredentials, KIP-554): Kafka's `ScramImage.describe`.

use std::collections::BTreeMap;

use norn_protocol::ErrorCode;

use crate::metadata::{ScramMechanism, Users};

/// The reason why a user's credentials are not described, in Kafka's words.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UserError {
    #[error("Attempt to describe a user credential that does not exist: {0}")]
    Unknown(String),
    #[error("Cannot describe SCRAM credentials for the same user twice in a single request: {0}")]
    Repeated(String),
}

impl UserError {
    /// Returns Kafka's error code.
    pub fn code(&self) -> ErrorCode {
        match self {
            UserError::Unknown(_) => ErrorCode::ResourceNotFound,
            UserError::Repeated(_) => ErrorCode::DuplicateResource,
        }
    }
}

/// A user's mechanisms, each with its iterations.
type Described = Result<Vec<(ScramMechanism, u32)>, UserError>;

/// Returns the result for each requested user, sorted by name. If the request names no user, all users are described.
pub fn described_users<'a>(
    users: &'a Users,
    named: impl Iterator<Item = &'a str>,
) -> impl Iterator<Item = (&'a str, Described)> {
    let mut times: BTreeMap<&str, usize> = BTreeMap::new();
    for name in named {
        *times.entry(name).or_default() += 1;
    }
    if times.is_empty() {
        times = users.iter().map(|(name, ..)| (name, 1)).collect();
    }
    times.into_iter().map(move |(name, times)| {
        let iterations = |mechanism| Some((mechanism, users.credential(name, mechanism)?.iterations));
        let found: Vec<_> = ScramMechanism::ALL.into_iter().filter_map(iterations).collect();
        match times {
            1 if found.is_empty() => (name, Err(UserError::Unknown(name.to_owned()))),
            1 => (name, Ok(found)),
            _ => (name, Err(UserError::Repeated(name.to_owned()))),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_user_is_answered_once() {
        let none = Users::default();
        let users: Vec<_> = described_users(&none, ["b", "a", "b"].into_iter()).collect();
        let unknown = UserError::Unknown("a".into());
        let repeated = UserError::Repeated("b".into());
        assert_eq!(
            [unknown.code(), repeated.code()],
            [ErrorCode::ResourceNotFound, ErrorCode::DuplicateResource]
        );
        assert_eq!(users, [("a", Err(unknown)), ("b", Err(repeated))]);
    }
}
