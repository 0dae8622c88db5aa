//! AlterUserScramCredentials (key 51, KIP-554). This broker derives the keys, so that a salted password, which suffices for a
//! login, reaches neither the controller nor a disk. The controller decides for each user.

use std::{collections::BTreeMap, sync::Arc};

use kafka_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
    alter_user_scram_credentials_request::ScramCredentialUpsertion,
    alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
};
use norn_core::{
    controller::{CredentialError, Failure, Request, UserChange, UserRequest},
    metadata::{ScramCredential, ScramMechanism},
};
use norn_node::{
    controller::Controller,
    security::{audit::Audit, sasl::scram},
};

use super::{
    Call, REQUEST_TIMEOUT, Yielder,
    common::{admin::item_results::ItemResults, request::strings::str_bytes},
};
use crate::server::Reply;

/// The maximum number of users per controller request. Even with the longest names and salts, the request fits into one
/// inter-node message.
const USERS_AT_ONCE: usize = 200;

type Edit = (ScramMechanism, Option<ScramCredential>);

pub(super) async fn handle(
    call: Call,
    request: AlterUserScramCredentialsRequest,
    controller: &Controller,
    audit: &Arc<Audit>,
) -> Reply {
    let mut results = vec![];
    let mut changes = vec![];
    for (user, change) in by_user(&request).await {
        match change {
            Ok(change) => changes.push(change),
            Err(error) => results.push(result(user, Err(error.into()))),
        }
    }

    let responder = call.responder();
    let client = call.client.clone();
    let deadline = call.received + REQUEST_TIMEOUT;
    let controller = controller.clone();
    let audit = audit.clone();
    // Use a pending reply, because it is still sent to a client that deletes its own user.
    Reply::Pending(Box::pin(async move {
        for changes in changes.chunks(USERS_AT_ONCE) {
            let request = Request::ChangeUsers(UserRequest::Alter(changes.to_vec()));
            let mut decided = ItemResults::from(controller.request(request, deadline).await);
            for change in changes {
                let altered = decided.next();
                for edit in &change.credentials {
                    audit.attempt(
                        client.principal(),
                        client.peer,
                        altered.as_ref().err(),
                        &describe(&change.user, edit),
                    );
                }
                results.push(result(&change.user, altered));
            }
        }
        responder.respond(&AlterUserScramCredentialsResponse::default().with_results(results))
    }))
}

/// Returns the validated change for each user, or the user's first error.
async fn by_user(
    request: &AlterUserScramCredentialsRequest,
) -> BTreeMap<&str, Result<UserChange, CredentialError>> {
    let mut changes = BTreeMap::new();
    let mut yielder = Yielder::default();
    for deletion in &request.deletions {
        yielder.tick().await;
        add(
            &mut changes,
            deletion.name.as_str(),
            mechanism(deletion.mechanism).map(|mechanism| (mechanism, None)),
        );
    }
    for upsertion in &request.upsertions {
        yielder.tick().await;
        add(&mut changes, upsertion.name.as_str(), derive(upsertion));
    }
    changes
}

fn add<'a>(
    changes: &mut BTreeMap<&'a str, Result<UserChange, CredentialError>>,
    user: &'a str,
    edit: Result<Edit, CredentialError>,
) {
    let entry =
        changes.entry(user).or_insert_with(|| Ok(UserChange { user: user.to_owned(), credentials: vec![] }));
    let Ok(change) = entry else { return };
    let added = edit.and_then(|edit| {
        change.credentials.push(edit);
        change.check()
    });
    if let Err(error) = added {
        *entry = Err(error);
    }
}

fn mechanism(code: i8) -> Result<ScramMechanism, CredentialError> {
    ScramMechanism::from_code(code).ok_or(CredentialError::UnknownMechanism)
}

fn derive(upsertion: &ScramCredentialUpsertion) -> Result<Edit, CredentialError> {
    let mechanism = mechanism(upsertion.mechanism)?;
    if upsertion.salted_password.len() != mechanism.key_bytes() {
        return Err(CredentialError::KeyLength);
    }
    let iterations = u32::try_from(upsertion.iterations).unwrap_or(0);
    let credential =
        scram::credential_of_salted(mechanism, &upsertion.salted_password, &upsertion.salt, iterations);
    Ok((mechanism, Some(credential)))
}

fn describe(user: &str, edit: &Edit) -> String {
    let (mechanism, credential) = edit;
    let verb = if credential.is_some() { "set" } else { "deleted" };
    format!("{verb} the {} credential of user {user}", mechanism.name())
}

fn result(user: &str, altered: Result<(), Failure>) -> AlterUserScramCredentialsResult {
    let failure = altered.err();
    AlterUserScramCredentialsResult::default()
        .with_user(str_bytes(user))
        .with_error_code(failure.as_ref().map_or(0, |failure| failure.code.code()))
        .with_error_message(failure.map(|failure| str_bytes(&failure.message)))
}
