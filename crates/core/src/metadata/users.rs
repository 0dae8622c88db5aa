//! The users' SCRAM credentials (Kafka's `ScramImage`, KIP-554).

use std::fmt;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::apply::Applied;
use super::record::Record;
use super::size::Resize;
use super::state::State;

/// The fixed part of a credential in a snapshot: mechanism, iterations, serial number, lengths.
const CREDENTIAL_BYTES: usize = 32;

/// The hash function of a credential.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum ScramMechanism {
    Sha256,
    Sha512,
}

impl ScramMechanism {
    pub const ALL: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

    /// The mechanism's name in SASL.
    pub fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// The mechanism's number in Kafka's protocol, and in records.
    pub fn code(self) -> i8 {
        match self {
            ScramMechanism::Sha256 => 1,
            ScramMechanism::Sha512 => 2,
        }
    }

    pub fn from_code(code: i8) -> Option<ScramMechanism> {
        ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.code() == code)
    }

    /// The length of its keys.
    pub fn key_bytes(self) -> usize {
        match self {
            ScramMechanism::Sha256 => 32,
            ScramMechanism::Sha512 => 64,
        }
    }
}

/// The salted keys that a server stores for a password (RFC 5802). They allow offline password guessing, so `Debug` hides them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScramCredential {
    pub salt: Vec<u8>,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
    pub iterations: u32,
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramCredential").field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

impl ScramCredential {
    /// Kafka's bounds of the iterations.
    pub const ITERATIONS_MIN: u32 = 4096;
    pub const ITERATIONS_MAX: u32 = 16384;

    /// The size that this credential of `user` takes in the image.
    pub(crate) fn bytes(&self, user: &str) -> usize {
        CREDENTIAL_BYTES + user.len() + self.salt.len() + self.stored_key.len() + self.server_key.len()
    }
}

/// Identifies a credential from its creation to its deletion, across changes of the password.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CredentialId {
    pub user: String,
    pub mechanism: ScramMechanism,
    /// Credentials are numbered from 1, in the order of their creation.
    pub serial: u64,
}

/// All credentials. Clones are cheap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Users {
    credentials: OrdMap<(String, ScramMechanism), (u64, ScramCredential)>,
    created: u64,
}

impl Users {
    pub fn credential(&self, user: &str, mechanism: ScramMechanism) -> Option<&ScramCredential> {
        self.credentials.get(&(user.to_owned(), mechanism)).map(|(_, credential)| credential)
    }

    pub fn id(&self, user: &str, mechanism: ScramMechanism) -> Option<CredentialId> {
        let (serial, _) = self.credentials.get(&(user.to_owned(), mechanism))?;
        Some(CredentialId { user: user.to_owned(), mechanism, serial: *serial })
    }

    /// All credentials, by user and mechanism.
    pub fn iter(&self) -> impl Iterator<Item = (&str, ScramMechanism, &ScramCredential)> {
        let all = self.credentials.iter();
        all.map(|((user, mechanism), (_, credential))| (user.as_str(), *mechanism, credential))
    }

    /// How many credentials there are.
    pub fn count(&self) -> usize {
        self.credentials.len()
    }

    /// How many credentials the cluster has ever had.
    pub fn created(&self) -> u64 {
        self.created
    }

    /// How many credentials the cluster has ever deleted.
    pub fn deleted(&self) -> u64 {
        self.created.saturating_sub(self.count() as u64)
    }

    /// Whether this credential was deleted, even if the user has a new one. False for one that a later image creates.
    pub fn is_deleted(&self, id: &CredentialId) -> bool {
        id.serial <= self.created && self.id(&id.user, id.mechanism).as_ref() != Some(id)
    }

    /// The records of a snapshot. There are none without users, since a lower feature level does not know them.
    pub(super) fn records(&self) -> impl Iterator<Item = Record> + Send + use<> {
        let count = (self.created > 0).then_some(Record::CredentialCount { created: self.created });
        let credentials =
            self.credentials.clone().into_iter().map(|((user, mechanism), (serial, credential))| {
                Record::Credential { id: CredentialId { user, mechanism, serial }, credential }
            });
        count.into_iter().chain(credentials)
    }

    pub(super) fn set_credential(&mut self, id: &CredentialId, credential: &ScramCredential) -> Applied {
        if self.id(&id.user, id.mechanism).is_some_and(|known| known != *id) {
            return Err("the credential has another serial number");
        }
        self.created = self.created.max(id.serial);
        let before =
            self.credentials.insert((id.user.clone(), id.mechanism), (id.serial, credential.clone()));
        let before = before.map_or(0, |(_, before)| before.bytes(&id.user));
        Ok(Resize { before, after: credential.bytes(&id.user) })
    }

    pub(super) fn remove_credential(&mut self, user: &str, mechanism: ScramMechanism) -> Applied {
        let removed = self.credentials.remove(&(user.to_owned(), mechanism));
        let (_, credential) = removed.ok_or("there is no such credential")?;
        Ok(Resize::removed(credential.bytes(user)))
    }

    pub(super) fn set_created(&mut self, created: u64) -> Applied {
        if created < self.created {
            return Err("the number of created credentials decreases");
        }
        self.created = created;
        Ok(Resize::default())
    }

    pub(super) fn bytes(&self) -> usize {
        self.iter().map(|(user, _, credential)| credential.bytes(user)).sum()
    }
}

impl State {
    /// This state without any credential, for a copy that leaves the data directory.
    pub fn without_users(&self) -> State {
        let mut state = self.clone();
        let users = std::mem::take(&mut state.image.users);
        state.image.resize(Resize::removed(users.bytes()));
        state
    }
}
