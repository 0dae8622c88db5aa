//! The unsupported settings for security, grouped by reason.

use norn_core::metadata::ConfigType::{Boolean, Class, Double, Int, List, Long, Password, Short, String};

use super::UnsupportedGroup;

/// The non-default values that only select behaviour that Norn already has: Kafka's built-in classes, and the usual service name.
pub(super) const BUILT_IN: &[(&str, &[&str])] = &[
    (
        "sasl.client.callback.handler.class",
        &[
            "org.apache.kafka.common.security.authenticator.SaslClientCallbackHandler",
            "org.apache.kafka.common.security.oauthbearer.internals.OAuthBearerSaslClientCallbackHandler",
        ],
    ),
    ("sasl.kerberos.service.name", &["kafka"]),
    (
        "sasl.login.callback.handler.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler",
            "org.apache.kafka.common.security.oauthbearer.secured.OAuthBearerLoginCallbackHandler",
        ],
    ),
    (
        "sasl.login.class",
        &[
            "org.apache.kafka.common.security.authenticator.DefaultLogin",
            "org.apache.kafka.common.security.oauthbearer.internals.OAuthBearerRefreshingLogin",
        ],
    ),
    (
        "sasl.oauthbearer.jwt.retriever.class",
        &[
            "org.apache.kafka.common.security.oauthbearer.ClientCredentialsJwtRetriever",
            "org.apache.kafka.common.security.oauthbearer.FileJwtRetriever",
            "org.apache.kafka.common.security.oauthbearer.JwtBearerJwtRetriever",
        ],
    ),
    (
        "sasl.oauthbearer.jwt.validator.class",
        &["org.apache.kafka.common.security.oauthbearer.BrokerJwtValidator"],
    ),
];

pub(super) const CLASSES: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn runs no Java classes for security, and accepts only the names of Kafka's built-in classes",
    is_error: true,
    names: &[
        ("alter.config.policy.class.name", Class, None),
        ("create.topic.policy.class.name", Class, None),
        (
            "principal.builder.class",
            Class,
            Some("org.apache.kafka.common.security.authenticator.DefaultKafkaPrincipalBuilder"),
        ),
        ("sasl.client.callback.handler.class", Class, None),
        ("sasl.login.callback.handler.class", Class, None),
        ("sasl.login.class", Class, None),
        (
            "sasl.oauthbearer.jwt.retriever.class",
            Class,
            Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtRetriever"),
        ),
        (
            "sasl.oauthbearer.jwt.validator.class",
            Class,
            Some("org.apache.kafka.common.security.oauthbearer.DefaultJwtValidator"),
        ),
    ],
};

pub(super) const KERBEROS: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has no Kerberos",
    is_error: true,
    names: &[
        ("sasl.kerberos.kinit.cmd", String, Some("/usr/bin/kinit")),
        ("sasl.kerberos.min.time.before.relogin", Long, Some("60000")),
        ("sasl.kerberos.principal.to.local.rules", List, Some("DEFAULT")),
        ("sasl.kerberos.service.name", String, None),
        ("sasl.kerberos.ticket.renew.jitter", Double, Some("0.05")),
        ("sasl.kerberos.ticket.renew.window.factor", Double, Some("0.8")),
    ],
};

/// Without this key Kafka issues no tokens either, so the other settings of tokens are harmless.
pub(super) const TOKEN_KEY: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn has no delegation tokens",
    is_error: true,
    names: &[("delegation.token.secret.key", Password, None)],
};

/// The settings with which a Kafka broker obtains its own credentials. They grant access to nobody, so ignoring them is safe.
pub(super) const OWN_LOGIN: UnsupportedGroup = UnsupportedGroup {
    reason: "Norn's nodes authenticate each other with certificates, and never log in with SASL",
    is_error: false,
    names: &[
        ("sasl.login.connect.timeout.ms", Int, None),
        ("sasl.login.read.timeout.ms", Int, None),
        ("sasl.login.refresh.buffer.seconds", Short, Some("300")),
        ("sasl.login.refresh.min.period.seconds", Short, Some("60")),
        ("sasl.login.refresh.window.factor", Double, Some("0.8")),
        ("sasl.login.refresh.window.jitter", Double, Some("0.05")),
        ("sasl.login.retry.backoff.max.ms", Long, Some("10000")),
        ("sasl.login.retry.backoff.ms", Long, Some("100")),
        ("sasl.oauthbearer.assertion.algorithm", String, Some("RS256")),
        ("sasl.oauthbearer.assertion.claim.aud", String, None),
        ("sasl.oauthbearer.assertion.claim.exp.seconds", Int, Some("300")),
        ("sasl.oauthbearer.assertion.claim.iss", String, None),
        ("sasl.oauthbearer.assertion.claim.jti.include", Boolean, Some("false")),
        ("sasl.oauthbearer.assertion.claim.nbf.seconds", Int, Some("60")),
        ("sasl.oauthbearer.assertion.claim.sub", String, None),
        ("sasl.oauthbearer.assertion.file", String, None),
        ("sasl.oauthbearer.assertion.private.key.file", String, None),
        ("sasl.oauthbearer.assertion.private.key.passphrase", Password, None),
        ("sasl.oauthbearer.assertion.template.file", String, None),
        ("sasl.oauthbearer.client.credentials.client.id", String, None),
        ("sasl.oauthbearer.client.credentials.client.secret", Password, None),
        ("sasl.oauthbearer.scope", String, None),
        ("sasl.oauthbearer.token.endpoint.url", String, None),
    ],
};
