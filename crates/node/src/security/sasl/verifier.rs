//! Verifies a listener's logins against its JAAS users, the credentials in the metadata, or the token issuer's keys.

use std::{collections::BTreeMap, time::Duration};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use norn_config::{
    Secret,
    sasl::{PlainUsers, SaslRules},
    security::oauth::Validator,
};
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
use crate::controller::Controller;

/// The random bytes in the server's nonce.
const NONCE_BYTES: usize = 24;

pub(super) struct Verifier {
    controller: Controller,
    /// The hashes of the JAAS users' passwords. All have the same length, so a comparison does not reveal a password's length.
    jaas_users: BTreeMap<String, Vec<u8>>,
    /// The mechanisms whose stored credentials PLAIN checks: those that the listener enables, or all if it enables none.
    stored_mechanisms: Vec<ScramMechanism>,
    /// `None` without OAUTHBEARER.
    tokens: Option<Validator>,
    /// Bounds the threads that derive keys from passwords, for all listeners.
    hashing: Budget,
}

impl Verifier {
    pub fn new(
        controller: Controller,
        rules: &SaslRules,
        users: &PlainUsers,
        tokens: Option<Validator>,
        hashing: Budget,
    ) -> Self {
        let jaas_users = users.iter().map(|(user, password)| (user.clone(), digest(password))).collect();
        let mut stored_mechanisms = ScramMechanism::ALL.to_vec();
        let is_enabled = |mechanism: &ScramMechanism| rules.enabled(mechanism.name()).is_some();
        if stored_mechanisms.iter().any(is_enabled) {
            stored_mechanisms.retain(is_enabled);
        }
        Verifier { controller, jaas_users, stored_mechanisms, tokens, hashing }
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
        let look_up_user = |mechanism: &ScramMechanism| (*mechanism, look_up(&image, &user, *mechanism));
        let candidates: Vec<_> = self.stored_mechanisms.iter().map(look_up_user).collect();
        let permit = self.hashing.acquire(1).await;
        let compare = move || {
            // Move the permit to the thread, which keeps running even if the connection ends.
            let _permit = permit;
            let mut compared = vec![];
            for (mechanism, (id, known)) in candidates {
                let given = scram::credential_of(mechanism, password.expose(), &known.salt, known.iterations);
                let is_equal = crypto::equal(&given.stored_key, &known.stored_key);
                if let Some(id) = id {
                    compared.push((id, is_equal));
                }
            }
            compared
        };
        let compared = task::blocking("check of a password", compare).await;

        // Kafka's tools change one source of a password at a time. Accepting any source would keep a replaced password valid.
        let matches = compared.iter().filter(|(_, is_equal)| *is_equal).count();
        let is_ambiguous = matches < compared.len();
        match compared.into_iter().next() {
            None if in_jaas.is_none() => Err("unknown user".to_owned()),
            Some(_) if matches > 0 && in_jaas.is_some() => Err(format!(
                "the password is a stored one, but PLAIN uses that of the JAAS option user_{user}: change or remove the option"
            )),
            Some(_) if matches > 0 && is_ambiguous => Err(format!(
                "the user's SCRAM mechanisms have different passwords: run `norn user set {user}`"
            )),
            Some((id, _)) if matches > 0 => Ok(Identity { user, credential: Some(id), valid_for: None }),
            _ => Err("wrong password".to_owned()),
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
