//! Changes of users' credentials (Kafka's `ScramControlManager`). The texts are Kafka's where it has the same rule.

use norn_protocol::ErrorCode;
use serde::{Deserialize, Serialize};

use super::bounds::check_image;
use super::draft::Draft;
use super::error::ControllerError;
use super::message::{Failure, Response};
use crate::metadata::{CredentialId, Image, Record, ScramCredential, ScramMechanism};

/// The maximum number of credentials of a cluster. DescribeUserScramCredentials lists all in one response.
const CREDENTIALS_MAX: usize = 100_000;
/// The longest name of a user, and the longest salt.
const TEXT_BYTES_MAX: usize = 1024;

/// A requested change of users.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum UserRequest {
    /// AlterUserScramCredentials. Each user's change succeeds or fails as a whole.
    Alter(Vec<UserChange>),
    /// A change that is made only if the cluster has never had a credential, so that a deleted user never returns.
    CreateFirst(UserChange),
}

/// The requested changes of one user's credentials.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UserChange {
    pub user: String,
    /// `None` deletes the credential of a mechanism.
    pub credentials: Vec<(ScramMechanism, Option<ScramCredential>)>,
}

/// The reason why a user's credentials are not changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CredentialError {
    #[error("Username must not be empty")]
    NoName,
    #[error("Unknown SCRAM mechanism")]
    UnknownMechanism,
    #[error("Too few iterations: the minimum is {}", ScramCredential::ITERATIONS_MIN)]
    TooFewIterations,
    #[error("Too many iterations: the maximum is {}", ScramCredential::ITERATIONS_MAX)]
    TooManyIterations,
    #[error("A user's name and salt must have 1 to {TEXT_BYTES_MAX} bytes")]
    Length,
    #[error("The salted password does not have the length of the mechanism's hash")]
    KeyLength,
    #[error("A user credential cannot be altered twice in the same request")]
    Repeated,
    #[error("Attempt to delete a user credential that does not exist")]
    Unknown,
    #[error(
        "The cluster has {CREDENTIALS_MAX} credentials, which is the maximum. Delete users that are not \
         needed."
    )]
    Full,
    #[error("The cluster has had users before.")]
    NotFirst,
}

impl From<CredentialError> for Failure {
    fn from(error: CredentialError) -> Failure {
        use CredentialError as E;
        let code = match error {
            E::NoName | E::TooFewIterations | E::TooManyIterations | E::Length | E::KeyLength => {
                ErrorCode::UnacceptableCredential
            }
            E::UnknownMechanism => ErrorCode::UnsupportedSaslMechanism,
            E::Repeated | E::NotFirst => ErrorCode::DuplicateResource,
            E::Unknown => ErrorCode::ResourceNotFound,
            E::Full => ErrorCode::PolicyViolation,
        };
        Failure { code, message: error.to_string() }
    }
}

impl UserRequest {
    /// The number of users in the request.
    pub(super) fn items(&self) -> usize {
        match self {
            UserRequest::Alter(changes) => changes.len(),
            UserRequest::CreateFirst(_) => 1,
        }
    }
}

impl UserChange {
    /// Runs the checks that do not depend on the image. Unlike in Kafka, a change may concern both mechanisms.
    pub fn check(&self) -> Result<(), CredentialError> {
        check_user_name(&self.user)?;
        for (place, (mechanism, credential)) in self.credentials.iter().enumerate() {
            if self.credentials[..place].iter().any(|(earlier, _)| earlier == mechanism) {
                return Err(CredentialError::Repeated);
            }
            if let Some(credential) = credential {
                check_credential(*mechanism, credential)?;
            }
        }
        Ok(())
    }
}

/// Checks the length of a user's name.
pub fn check_user_name(user: &str) -> Result<(), CredentialError> {
    match user.len() {
        0 => Err(CredentialError::NoName),
        1..=TEXT_BYTES_MAX => Ok(()),
        _ => Err(CredentialError::Length),
    }
}

fn check_credential(mechanism: ScramMechanism, credential: &ScramCredential) -> Result<(), CredentialError> {
    let ScramCredential { salt, stored_key, server_key, iterations } = credential;
    if *iterations < ScramCredential::ITERATIONS_MIN {
        Err(CredentialError::TooFewIterations)
    } else if *iterations > ScramCredential::ITERATIONS_MAX {
        Err(CredentialError::TooManyIterations)
    } else if !(1..=TEXT_BYTES_MAX).contains(&salt.len()) {
        Err(CredentialError::Length)
    } else if [stored_key.len(), server_key.len()] != [mechanism.key_bytes(); 2] {
        Err(CredentialError::KeyLength)
    } else {
        Ok(())
    }
}

pub(super) fn decide(draft: &mut Draft<'_>, request: UserRequest) -> Result<Response, ControllerError> {
    Ok(match request {
        UserRequest::Alter(changes) => {
            Response::Items(changes.into_iter().map(|change| alter(draft, change)).collect())
        }
        UserRequest::CreateFirst(_) if draft.image().users().created() > 0 => {
            Response::Failed(CredentialError::NotFirst.into())
        }
        UserRequest::CreateFirst(change) => {
            alter(draft, change).map_or_else(Response::Failed, |()| Response::Done)
        }
    })
}

fn alter(draft: &mut Draft<'_>, change: UserChange) -> Result<(), Failure> {
    change.check()?;
    let records = records(draft.image(), change)?;
    Ok(draft.write(&records)?)
}

fn records(image: &Image, change: UserChange) -> Result<Vec<Record>, Failure> {
    let UserChange { user, credentials } = change;
    let users = image.users();
    let mut records = vec![];
    let mut added = 0;
    let mut added_bytes = 0;
    for (mechanism, credential) in credentials {
        records.push(match (users.id(&user, mechanism), credential) {
            (None, None) => return Err(CredentialError::Unknown.into()),
            (Some(_), None) => Record::RemoveCredential { user: user.clone(), mechanism },
            (Some(id), Some(credential)) => {
                let before = users.credential(&user, mechanism).map_or(0, |before| before.bytes(&user));
                added_bytes += credential.bytes(&user).saturating_sub(before);
                Record::Credential { id, credential }
            }
            (None, Some(credential)) => {
                added += 1;
                added_bytes += credential.bytes(&user);
                let id =
                    CredentialId { user: user.clone(), mechanism, serial: users.created() + added as u64 };
                Record::Credential { id, credential }
            }
        });
    }
    if users.count() + added > CREDENTIALS_MAX {
        return Err(CredentialError::Full.into());
    }
    check_image(image, added_bytes)?;
    Ok(records)
}
