//! Creates the user of `sasl.bootstrap.user`, in place of Kafka's format step. The controller does so only in a cluster that has
//! never had a credential, so every node may ask at every start.

use norn_core::{
    controller::{Request, UserChange, UserRequest},
    metadata::{FeatureLevel, ScramCredential, ScramMechanism},
};
use norn_env::{
    crypto,
    task::{self, Handle},
};
use tracing::{debug, info, warn};

use super::scram;
use crate::{
    config::{sasl, Config, Secret},
    controller::Controller,
};

/// Returns when this node's image has the first user, or shows that there were users before. Below the feature level for users it
/// returns at once, with a task that waits for that level.
pub(super) async fn ensure(config: &Config, controller: &Controller) -> Option<Handle<()>> {
    let (user, password) = sasl::node(config.values()).first_user?;
    let Err(too_low) = controller.image().require_level(FeatureLevel::SECURITY, "sasl.bootstrap.user") else {
        create(controller, user, password).await;
        return None;
    };
    warn!("the first user is created later: {too_low}");
    let controller = controller.clone();
    Some(task::spawn("first user", async move {
        let mut images = controller.images();
        let raised = images.wait_for(|image| image.has_level(FeatureLevel::SECURITY));
        let is_raised = task::idle(|| "the feature level for users".into(), raised).await.is_ok();
        if is_raised {
            create(&controller, user, password).await;
        }
    }))
}

async fn create(controller: &Controller, user: String, password: Secret) {
    if controller.image().users().created() > 0 {
        return;
    }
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
    let request = UserRequest::CreateFirst(UserChange { user: user.clone(), credentials });
    match controller.request_until_answered(Request::ChangeUsers(request)).await {
        Ok(_) => info!(?user, "created the cluster's first user"),
        Err(error) if controller.image().users().created() > 0 => debug!("another node was first: {error}"),
        Err(error) => {
            warn!(?user, "could not create the cluster's first user; the next start tries again: {error}")
        }
    }
}
