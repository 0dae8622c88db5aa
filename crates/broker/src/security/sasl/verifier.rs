//! Verifies a listener's logins against its JAAS users, the credentials in the metadata, or the token issuer's keys.

use std::{collections::BTreeMap, time::Duration};

use base64::{engine::general_purpose::URL_SAFE_NO_PAD, Engine};
use norn_core::metadata::{CredentialId, Image, ScramCredential, ScramMechanism};
use norn_env::{
    budget::Budget,
    clock,
    crypto::{self, Hash},
    task,
};

use super::{
    exchange::{Check, Checked, Identity},
    scram,
};
use crate::{
    config::{sasl::PlainUsers, Secret},
    controller::Controller,
    security::oauth::Validator,
};

/// The random bytes in the server's nonce.
const NONCE_BYTES: usize = 24;

pub(super) struct Verifier {
    controller: Controller,
    /// The hashes of the JAAS users' passwords. All have the same length, so a comparison does not reveal a password's length.
    jaas_users: BTreeMap<String, Vec<u8>>,
    /// `None` without OAUTHBEARER.
    tokens: Option<Validator>,
    /// Bounds the threads that derive keys from passwords, for all listeners.
    hashing: Budget,
}

impl Verifier {
    pub fn new(
        controller: Controller,
        users: &PlainUsers,
        tokens: Option<Validator>,
        hashing: Budget,
    ) -> Self {
        let jaas_users = users.iter().map(|(user, password)| (user.clone(), digest(password))).collect();
        Verifier { controller, jaas_users, tokens, hashing }
    }

    pub async fn check(&self, check: Check) -> Checked {
        match check {
            Check::Password { user, password } => {
                Checked::Verified(self.check_password(user, password).await)
            }
            Check::Token(token) => Checked::Verified(self.check_token(&token).await),
            Check::Credential { user, mechanism } => {
                let image = self.controller.catch_up().await;
                let (id, credential) = look_up(&image, &user, mechanism);
                let mut nonce = [0; NONCE_BYTES];
                crypto::fill_random(&mut nonce);
                Checked::Credential { id, credential, nonce: URL_SAFE_NO_PAD.encode(nonce) }
            }
        }
    }

    async fn check_password(&self, user: String, password: Secret) -> Result<Identity, String> {
        let in_jaas = self.jaas_users.get(&user);
        let given = digest(&password);
        if in_jaas.is_some_and(|known| crypto::equal(known, &given)) {
            return Ok(Identity { user, credential: None, valid_for: None });
        }

        let image = self.controller.catch_up().await;
        // An unknown user gets fake credentials, which take as long to check as real ones.
        let candidates = ScramMechanism::ALL.map(|mechanism| (mechanism, look_up(&image, &user, mechanism)));
        let is_known = in_jaas.is_some() || candidates.iter().any(|(_, (id, _))| id.is_some());
        let permit = self.hashing.acquire(1).await;
        let find = move || {
            // Move the permit to the thread, which keeps running even if the connection ends.
            let _permit = permit;
            candidates.into_iter().find_map(|(mechanism, (id, known))| {
                let given = scram::credential_of(mechanism, password.expose(), &known.salt, known.iterations);
                // An unknown user costs the same derivation as a known one.
                let id = id?;
                crypto::equal(&given.stored_key, &known.stored_key).then_some(id)
            })
        };
        match task::blocking("check of a password", find).await {
            Some(id) => Ok(Identity { user, credential: Some(id), valid_for: None }),
            None if is_known => Err("wrong password".to_owned()),
            None => Err("unknown user".to_owned()),
        }
    }

    async fn check_token(&self, token: &Secret) -> Result<Identity, String> {
        let validator = self.tokens.as_ref().expect("a listener with OAUTHBEARER has a validator");
        let token = validator.validate(token.expose()).await.map_err(|error| error.to_string())?;
        let left_ms = u64::try_from(token.expires_ms.saturating_sub(clock::wall_ms())).unwrap_or(0);
        Ok(Identity {
            user: token.subject,
            credential: None,
            valid_for: Some(Duration::from_millis(left_ms)),
        })
    }
}

fn digest(password: &Secret) -> Vec<u8> {
    Hash::Sha256.digest(password.expose().as_bytes())
}

/// Returns the user's credential with its id, or a fake credential. The fake is keyed by the cluster id, which all nodes know but
/// an unauthenticated client does not.
fn look_up(image: &Image, user: &str, mechanism: ScramMechanism) -> (Option<CredentialId>, ScramCredential) {
    let stand_in =
        scram::false_credential(mechanism, image.cluster_id().unwrap_or_default().as_bytes(), user);
    let users = image.users();
    (users.id(user, mechanism), users.credential(user, mechanism).cloned().unwrap_or(stand_in))
}
