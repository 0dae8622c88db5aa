//! The `sasl.oauthbearer.*` settings of a listener that accepts OAUTHBEARER.

use std::path::PathBuf;
use std::time::Duration;

use super::error::ConfigError;
use super::findings::{invalid, unsupported};
use super::jaas;
use super::tls::LISTS;
use super::values::Values;
use crate::security::keys::TrustStore;
use crate::security::oauth::{Endpoint, Expected, OauthSettings};

const URL: &str = "sasl.oauthbearer.jwks.endpoint.url";
const JAAS_CONFIG: &str = "sasl.jaas.config";
const ISSUER: &str = "sasl.oauthbearer.expected.issuer";
const AUDIENCE: &str = "sasl.oauthbearer.expected.audience";

/// All that a listener needs to validate tokens.
#[derive(Clone, Debug)]
pub struct OauthListener {
    pub settings: OauthSettings,
    /// The file of revocation lists for the provider's certificate.
    pub lists: Option<PathBuf>,
    pub audience_claim: String,
}

/// Reads a listener's OAUTHBEARER settings. Unlike in Kafka, issuer and audience are required, because a provider may sign tokens
/// for other services and tenants with the same keys.
pub(super) fn settings(values: &Values, listener: &str) -> Result<OauthListener, Box<ConfigError>> {
    let values = &values.of_mechanism(listener, "OAUTHBEARER");
    let missing = |name: &str, what: &str| {
        Box::new(invalid(values, name, format!("{what}, since listener {listener} has OAUTHBEARER")))
    };
    let text = |name: &str, what: &str| {
        values
            .value(name)
            .filter(|value| !value.is_empty())
            .map(str::to_owned)
            .ok_or_else(|| missing(name, what))
    };
    let number = |name: &str| values.number(name).expect("a validated numeric setting with a default");
    let millis = |name: &str| Duration::from_millis(number(name).unsigned_abs());
    let endpoint = values.value(URL).and_then(Endpoint::parse).ok_or_else(|| {
        missing(URL, "the https:, http: or file: URL of the keys that sign tokens, without a user (unsigned tokens are never accepted)")
    })?;
    let audience_claim = text("sasl.oauthbearer.audience.claim.name", "the name of a claim")?;
    let audiences = values.list(AUDIENCE);
    if audiences.is_empty() {
        return Err(missing(
            AUDIENCE,
            &format!("a list of the names that tokens for this cluster have in their claim {audience_claim}"),
        ));
    }

    let (trust_store, lists) = trust(values, &endpoint)?;
    let settings = OauthSettings {
        listener: listener.to_owned(),
        expected: Expected {
            issuer: text(ISSUER, "the claim iss of the provider's tokens")?,
            audiences,
            subject_claim: text("sasl.oauthbearer.sub.claim.name", "the name of a claim")?,
            scope_claim: text("sasl.oauthbearer.scope.claim.name", "the name of a claim")?,
            clock_skew_ms: number("sasl.oauthbearer.clock.skew.seconds") * 1000,
        },
        endpoint,
        trust_store,
        refresh_interval: millis("sasl.oauthbearer.jwks.endpoint.refresh.ms"),
        retry_backoff: millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.ms"),
        retry_backoff_max: millis("sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms"),
    };
    Ok(OauthListener { settings, lists, audience_claim })
}

/// Returns the trust store and revocation list file for HTTPS connections to the provider. As in Kafka, the trust store comes
/// from the login module's `ssl.truststore.*` options. The revocation lists are the listener's, unless an option overrides them.
fn trust(
    values: &Values,
    endpoint: &Endpoint,
) -> Result<(Option<TrustStore>, Option<PathBuf>), Box<ConfigError>> {
    let modules =
        values.value(JAAS_CONFIG).and_then(|text| jaas::parse_modules(text).ok()).unwrap_or_default();
    let option =
        |name: &str| modules.iter().find_map(|module| Some(module.options.get(name)?.expose().to_owned()));
    let store = TrustStore::from_settings(option).map_err(|error| {
        Box::new(invalid(values, JAAS_CONFIG, format!("a login module with valid options, but {error}")))
    })?;
    if let Some(name) =
        ["ssl.cipher.suites", "ssl.enabled.protocols"].into_iter().find(|name| option(name).is_some())
    {
        let reason = format!(
            "the protocols and cipher suites for HTTPS to the provider cannot be restricted: remove the \
             option {name}"
        );
        return Err(Box::new(unsupported(values, JAAS_CONFIG, reason)));
    }
    if store.is_some() && matches!(endpoint, Endpoint::Http { has_tls: false, .. }) {
        return Err(Box::new(invalid(
            values,
            URL,
            "an https: URL, since the login module has a trust store",
        )));
    }
    let lists = option(LISTS).or_else(|| values.value(LISTS).map(str::to_owned));
    Ok((store, lists.filter(|path| !path.is_empty()).map(PathBuf::from)))
}
