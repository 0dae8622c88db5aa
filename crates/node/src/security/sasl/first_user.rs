//! Creates the user of `sasl.bootstrap.user`, which replaces Kafka's format step. The controller does so only in a cluster that
//! has never had a credential, so every node may request it at every startup.

use norn_config::{Config, Secret, sasl};
use norn_core::{
    controller::{Request, Response, UserChange, UserRequest},
    metadata::{ScramCredential, ScramMechanism},
};
use norn_env::{crypto, task};
use tracing::{debug, info, warn};

use super::scram;
use crate::controller::Controller;

/// Returns when this node's image has the first user, or shows that there were users before.
pub async fn ensure_first_user(config: &Config, controller: &Controller) {
    let Some((user, password)) = sasl::node(config.values()).first_user else { return };
    let more = sasl::more_first_users(config.values());
    if controller.image().users().created() > 0 {
        return;
    }
    let first = UserRequest::CreateFirst(with_credentials(user.clone(), password).await);
    // All keys are derived beforehand, so that the second request follows the first at once.
    let mut changes = vec![];
    for (user, password) in more {
        changes.push(with_credentials(user, password).await);
    }
    match controller.request_until_answered(Request::ChangeUsers(first)).await {
        Ok(_) => {
            info!(?user, "created the cluster's first user");
            create_more(controller, changes).await;
        }
        Err(error) if controller.image().users().created() > 0 => {
            debug!("another node has already created the first user: {error}")
        }
        Err(error) => {
            warn!(?user, "could not create the cluster's first user; will retry at the next startup: {error}")
        }
    }
}

async fn create_more(controller: &Controller, changes: Vec<UserChange>) {
    if changes.is_empty() {
        return;
    }
    let users: Vec<_> = changes.iter().map(|change| change.user.clone()).collect();
    match controller.request_until_answered(Request::ChangeUsers(UserRequest::Alter(changes))).await {
        Ok(Response::Items(items)) if items.iter().all(Result::is_ok) => {
            info!(?users, "created further users")
        }
        _ => warn!(?users, "could not create all further users; add the missing ones with `norn user set`"),
    }
}

async fn with_credentials(user: String, password: Secret) -> UserChange {
    let salts = ScramMechanism::ALL.map(|mechanism| {
        let mut salt = [0; scram::SALT_BYTES];
        crypto::fill_random(&mut salt);
        (mechanism, salt)
    });
    let derive = move || {
        salts.map(|(mechanism, salt)| {
            let credential =
                scram::credential_of(mechanism, password.expose(), &salt, ScramCredential::ITERATIONS_MIN);
            (mechanism, Some(credential))
        })
    };
    let credentials = task::blocking("keys of the first user", derive).await.to_vec();
    UserChange { user, credentials }
}
