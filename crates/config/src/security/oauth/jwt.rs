//! Decides whether a JWT (RFC 7519) is valid at a given time, and for whom. Its claims are only read once its signature is verified.
//!
//! Norn does not use the `jsonwebtoken` crate. That crate reads the system clock, whereas a token must expire by the node's clock,
//! which the simulator controls. This module only parses a token and compares its claims. `norn_env::crypto` verifies the signature.

use serde_json::Value;

use super::jwks::{ALGORITHMS, Algorithm, KeySet, Signature, decode};
use crate::security::keys::date;

/// The size limit of a token. Providers that list a user's groups issue tokens of tens of kilobytes.
const TOKEN_BYTES_MAX: usize = 64 * 1024;
/// How much of a token's own text a message quotes.
const QUOTED_CHARS_MAX: usize = 100;
/// The standard claim for the audience.
pub(super) const AUDIENCE_CLAIM: &str = "aud";

/// The claims that a valid token must have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expected {
    pub issuer: String,
    /// The token must name one of them.
    pub audiences: Vec<String>,
    pub subject_claim: String,
    pub scope_claim: String,
    /// By how much the provider's clock may differ from this node's.
    pub clock_skew_ms: i64,
}

/// A valid token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Token {
    pub subject: String,
    /// The wall-clock time at which the token's session ends: the token's expiry or, if that has passed, the end of the allowed
    /// clock skew.
    pub expires_ms: i64,
    pub scopes: Vec<String>,
}

/// The reason why a token is invalid. Each message is one line, and contains no secret that could be used to log in.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    #[error("the token is not a signed JWT of at most {TOKEN_BYTES_MAX} bytes")]
    Malformed,
    #[error("the token's algorithm is {0}; it must be {ALGORITHMS}")]
    Algorithm(String),
    #[error("the token has critical header parameters, which are not supported")]
    Critical,
    #[error("the token is not signed by any known key of the provider; its key id is {0}")]
    UnknownKey(String),
    #[error("the token's signature is not valid for its key {0}")]
    Signature(String),
    #[error("the token's issuer is {0}, not sasl.oauthbearer.expected.issuer")]
    Issuer(String),
    #[error("the token's audience is {0}, which is not in sasl.oauthbearer.expected.audience{advice}", advice = audience_advice(.0))]
    Audience(String),
    #[error("the token's claim {0:?} is missing, empty or of the wrong type")]
    Claim(String),
    #[error("the token expired at {}", date(*.0))]
    Expired(i64),
    #[error("the token is not valid before {}", date(*.0))]
    Early(i64),
}

fn audience_advice(audience: &str) -> &'static str {
    match audience {
        "null" => {
            "; configure the provider to add one, or name another claim in \
             sasl.oauthbearer.audience.claim.name"
        }
        _ => "",
    }
}

impl Expected {
    pub fn validate(&self, token: &str, keys: &KeySet, now_ms: i64) -> Result<Token, TokenError> {
        self.validate_by(AUDIENCE_CLAIM, token, keys, now_ms)
    }

    /// As [`Expected::validate`], with the audience in another claim.
    pub(super) fn validate_by(
        &self,
        audience_claim: &str,
        token: &str,
        keys: &KeySet,
        now_ms: i64,
    ) -> Result<Token, TokenError> {
        let claims = verified_claims(token, keys)?;
        if claims["iss"].as_str() != Some(self.issuer.as_str()) {
            return Err(TokenError::Issuer(quoted(&claims["iss"])));
        }
        let is_expected = |audience: &str| self.audiences.iter().any(|expected| expected == audience);
        if !texts(&claims[audience_claim]).any(is_expected) {
            return Err(TokenError::Audience(quoted(&claims[audience_claim])));
        }

        let expires_ms = time_ms(&claims, "exp")?;
        let latest_ms = expires_ms.saturating_add(self.clock_skew_ms);
        if now_ms >= latest_ms {
            return Err(TokenError::Expired(expires_ms));
        }
        if !claims["nbf"].is_null() {
            let begins_ms = time_ms(&claims, "nbf")?;
            if now_ms.saturating_add(self.clock_skew_ms) < begins_ms {
                return Err(TokenError::Early(begins_ms));
            }
        }

        let subject = claims[&self.subject_claim].as_str().filter(|subject| !subject.trim().is_empty());
        Ok(Token {
            subject: subject.ok_or_else(|| TokenError::Claim(self.subject_claim.clone()))?.to_owned(),
            expires_ms: if now_ms < expires_ms { expires_ms } else { latest_ms },
            scopes: texts(&claims[&self.scope_claim])
                .flat_map(str::split_whitespace)
                .map(str::to_owned)
                .collect(),
        })
    }
}

fn verified_claims(token: &str, keys: &KeySet) -> Result<Value, TokenError> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(TokenError::Malformed);
    }
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
    let header = object(header)?;
    let algorithm = header["alg"].as_str().and_then(Algorithm::named);
    let algorithm = algorithm.ok_or_else(|| TokenError::Algorithm(quoted(&header["alg"])))?;
    if !header["crit"].is_null() {
        return Err(TokenError::Critical);
    }

    let signature = decode(signature).ok_or(TokenError::Malformed)?;
    match keys.verify(header["kid"].as_str(), algorithm, signed.as_bytes(), &signature) {
        Signature::Valid => object(claims),
        Signature::Invalid => Err(TokenError::Signature(quoted(&header["kid"]))),
        Signature::UnknownKey => Err(TokenError::UnknownKey(quoted(&header["kid"]))),
    }
}

fn object(part: &str) -> Result<Value, TokenError> {
    let json = decode(part).and_then(|bytes| serde_json::from_slice::<Value>(&bytes).ok());
    json.filter(Value::is_object).ok_or(TokenError::Malformed)
}

/// A claim that is a text or an array of texts.
fn texts(claim: &Value) -> impl Iterator<Item = &str> {
    let values = match claim {
        Value::Array(values) => values.as_slice(),
        single => std::slice::from_ref(single),
    };
    values.iter().filter_map(Value::as_str)
}

/// A claim in seconds since 1970, which may have a fraction.
fn time_ms(claims: &Value, name: &str) -> Result<i64, TokenError> {
    let seconds = claims[name].as_f64().ok_or_else(|| TokenError::Claim(name.to_owned()))?;
    Ok((seconds * 1000.0) as i64)
}

/// A value as short JSON in printable ASCII.
fn quoted(value: &Value) -> String {
    let printable = |c: char| if c == ' ' || c.is_ascii_graphic() { c } else { '?' };
    value.to_string().chars().take(QUOTED_CHARS_MAX).map(printable).collect()
}
