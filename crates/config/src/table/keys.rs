//! Settings for OAUTHBEARER tokens, for TLS on the HTTP port, and for config providers.

use norn_core::metadata::ConfigType::{Int, List, Long, Password, String};
use norn_core::metadata::{Allowed, ConfigDef};

use super::{nullable, with_default};

/// Intervals of up to a year.
const INTERVAL: Allowed = Allowed::Between(1, 31_536_000_000);

pub(super) const OAUTH: [ConfigDef; 10] = [
    nullable(
        "sasl.oauthbearer.jwks.endpoint.url",
        String,
        Allowed::Any,
        "The https:, http: or file: URL of the keys with which the provider signs tokens. Required for OAUTHBEARER.",
    ),
    nullable(
        "sasl.oauthbearer.expected.issuer",
        String,
        Allowed::Any,
        "The claim iss that each token must have. Required for OAUTHBEARER, unlike in Kafka.",
    ),
    with_default(
        "sasl.oauthbearer.expected.audience",
        List,
        "",
        Allowed::Any,
        "The audience of each token must contain one of these names. Required for OAUTHBEARER, unlike in Kafka.",
    ),
    with_default(
        "sasl.oauthbearer.audience.claim.name",
        String,
        "aud",
        Allowed::Any,
        "The claim with the audience of a token, such as client_id for Amazon Cognito. Not a setting of Kafka.",
    ),
    with_default(
        "sasl.oauthbearer.sub.claim.name",
        String,
        "sub",
        Allowed::Any,
        "The claim with the name of the user.",
    ),
    with_default(
        "sasl.oauthbearer.scope.claim.name",
        String,
        "scope",
        Allowed::Any,
        "The claim with the scopes of a token. As in Kafka, ACLs do not use them.",
    ),
    with_default(
        "sasl.oauthbearer.clock.skew.seconds",
        Int,
        "30",
        Allowed::AtLeast(0),
        "Maximum clock skew between the provider and this node.",
    ),
    with_default(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        Long,
        "3600000",
        INTERVAL,
        "Interval at which the provider's keys are fetched; for a file at most 5 s. A token with an unknown key causes a fetch too.",
    ),
    with_default(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
        Long,
        "100",
        INTERVAL,
        "Pause after a failed fetch of the provider's keys. It doubles with each further failure.",
    ),
    with_default(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        Long,
        "10000",
        INTERVAL,
        "Longest pause after a failed fetch of the provider's keys.",
    ),
];

pub(super) const HTTP_TLS: [ConfigDef; 8] = [
    nullable(
        "http.ssl.keystore.location",
        String,
        Allowed::Any,
        "Key store of the HTTP port, which then speaks only HTTPS. It may be the same file as a listener's key store. Not a setting of Kafka.",
    ),
    with_default(
        "http.ssl.keystore.type",
        String,
        "JKS",
        Allowed::Any,
        "PEM, PKCS12 or JKS; the format is detected from the file's content. Not a setting of Kafka.",
    ),
    nullable(
        "http.ssl.keystore.password",
        Password,
        Allowed::Any,
        "Password of the HTTP port's key store. Not a setting of Kafka.",
    ),
    nullable(
        "http.ssl.key.password",
        Password,
        Allowed::Any,
        "Password of the key in the HTTP port's key store, if it has its own. Not a setting of Kafka.",
    ),
    with_default(
        "http.ssl.client.auth",
        String,
        "none",
        Allowed::OneOf(&["none", "required"]),
        "With required, the status page, /metrics and /debug need a client certificate. With an explicit none, they are open to \
         everyone. If this is not set, a secured node serves them only at 127.0.0.1 and ::1. Not a setting of Kafka.",
    ),
    nullable(
        "http.ssl.truststore.location",
        String,
        Allowed::Any,
        "Trust store with the CAs for the HTTP port's client certificates. Not a setting of Kafka.",
    ),
    with_default(
        "http.ssl.truststore.type",
        String,
        "JKS",
        Allowed::Any,
        "PEM, PKCS12 or JKS; the format is detected from the file's content. Not a setting of Kafka.",
    ),
    nullable(
        "http.ssl.truststore.password",
        Password,
        Allowed::Any,
        "Password of the HTTP port's trust store. Not a setting of Kafka.",
    ),
];

pub(super) const PROVIDERS: [ConfigDef; 1] = [with_default(
    "config.providers",
    List,
    "",
    Allowed::Any,
    "Names of config providers, whose placeholders in other values are replaced at startup. \
     config.providers.NAME.class is Kafka's FileConfigProvider, DirectoryConfigProvider or \
     EnvVarConfigProvider.",
)];
