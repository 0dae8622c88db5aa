//! Reads a client's mechanism and credentials from its `sasl.*` properties, and from the options in `sasl.jaas.config`.

use std::collections::BTreeMap;

use norn_config::{
    Secret, jaas,
    security::{
        keys::{Platform, TrustStore},
        oauth::Endpoint,
    },
};
use norn_core::metadata::ScramMechanism;

use super::login::{IAM_ADVICE, IAM_MECHANISM, Login};
use super::properties::{ClientSettingsError, Properties, TOKEN_URL};
use super::token::{ClientCredentials, TokenSource, Tokens};

const CLIENT_ID: &str = "sasl.oauthbearer.client.credentials.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.credentials.client.secret";

/// The settings that name Java classes, each with the Kafka classes whose behaviour this client implements.
const CLASSES: [(&str, &[&str]); 4] = [
    ("sasl.login.class", &[]),
    ("sasl.client.callback.handler.class", &[]),
    ("sasl.login.callback.handler.class", &["OAuthBearerLoginCallbackHandler"]),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        &["DefaultJwtRetriever", "ClientCredentialsJwtRetriever", "FileJwtRetriever"],
    ),
];

/// The package of Amazon's login classes, which also work through OAUTHBEARER.
const IAM_PACKAGE: &str = "software.amazon.msk.auth.iam.";

/// The options of a login module.
type Options = BTreeMap<String, Secret>;

pub(super) fn login(properties: &Properties, platform: Platform) -> Result<Login, ClientSettingsError> {
    if uses_iam(properties) {
        return Err(ClientSettingsError::invalid("sasl.mechanism", &format!("changed. {IAM_ADVICE}")));
    }
    for (name, built_in) in CLASSES {
        let is_foreign = |class: String| !built_in.contains(&class.rsplit('.').next().unwrap_or_default());
        if properties.get(name).is_some_and(is_foreign) {
            return Err(ClientSettingsError::invalid(
                name,
                "left out, since this program runs no Java classes",
            ));
        }
    }

    let modules = match properties.get("sasl.jaas.config") {
        Some(text) => jaas::parse_modules(&text)?,
        None => vec![],
    };
    let options = modules.into_iter().next().map(|module| module.options).unwrap_or_default();

    let name = properties.get("sasl.mechanism").unwrap_or_default().to_ascii_uppercase();
    let scram = ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == name);
    if name == "OAUTHBEARER" {
        return oauth(properties, &options, platform);
    } else if name != "PLAIN" && scram.is_none() {
        return Err(ClientSettingsError::invalid(
            "sasl.mechanism",
            "PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER",
        ));
    }

    let user = value(properties, "sasl.username", &options, "username");
    let password = value(properties, "sasl.password", &options, "password");
    let Some((user, password)) = user.zip(password.map(Secret::new)) else {
        let allowed =
            "a login module with the options username and password; or set sasl.username and sasl.password";
        return Err(ClientSettingsError::invalid("sasl.jaas.config", allowed));
    };
    Ok(match scram {
        Some(mechanism) => Login::Scram { mechanism, user, password },
        None => Login::Plain { user, password },
    })
}

fn uses_iam(properties: &Properties) -> bool {
    let mechanism = properties.get("sasl.mechanism").unwrap_or_default();
    let mut classes = CLASSES.iter().filter_map(|(name, _)| properties.get(name));
    mechanism.eq_ignore_ascii_case(IAM_MECHANISM) || classes.any(|class| class.starts_with(IAM_PACKAGE))
}

fn oauth(
    properties: &Properties,
    options: &Options,
    platform: Platform,
) -> Result<Login, ClientSettingsError> {
    let Some(endpoint) = properties.get(TOKEN_URL).and_then(|url| Endpoint::parse(&url)) else {
        return Err(ClientSettingsError::invalid(
            TOKEN_URL,
            "an https or http URL, or file:PATH for a file with a token",
        ));
    };
    let id = value(properties, CLIENT_ID, options, "clientId");
    let secret = value(properties, CLIENT_SECRET, options, "clientSecret");
    let scope = value(properties, "sasl.oauthbearer.scope", options, "scope");
    let audience = value(properties, "sasl.oauthbearer.audience", options, "audience");
    let is_encoded = properties
        .get("sasl.oauthbearer.header.urlencode")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let credentials = id.zip(secret).map(|(id, secret)| ClientCredentials {
        id,
        secret: Secret::new(secret),
        scope,
        audience,
        is_encoded,
    });
    if credentials.is_none() && !matches!(endpoint, Endpoint::File(_)) {
        return Err(ClientSettingsError::invalid(
            CLIENT_ID,
            "set with its secret, or clientId and clientSecret in sasl.jaas.config",
        ));
    }

    // As in Java, the provider's CA comes from the login module's options. The client's trust store is only for brokers.
    let trust_store = TrustStore::from_settings(|name| {
        match options.get(name) {
            Some(value) => Some(value.expose().to_owned()),
            // librdkafka has another name for this setting.
            None if name == "ssl.truststore.location" => properties.get("https.ca.location"),
            None => None,
        }
    })?;
    let own_lists = options.get("ssl.crl.location").map(|path| path.expose().to_owned());
    let lists = own_lists.or_else(|| properties.get("ssl.crl.location")).map(Into::into);
    let of_java =
        options.iter().filter_map(|(name, value)| Some((name.strip_prefix("extension_")?, value.expose())));
    let listed = properties.list("sasl.oauthbearer.extensions");
    let extensions = of_java.chain(listed.iter().filter_map(|extension| extension.split_once('=')));
    Ok(Login::OAuthBearer {
        source: Box::new(Tokens::new(TokenSource { endpoint, credentials, trust_store, lists, platform })),
        extensions: extensions.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
    })
}

/// The value of a property, or else of an option.
fn value(properties: &Properties, name: &str, options: &Options, option: &str) -> Option<String> {
    properties.get(name).or_else(|| options.get(option).map(|value| value.expose().to_owned()))
}
