//! Logins with SASL. OAUTHBEARER's tokens have settings of their own.

use norn_core::metadata::ConfigType::{Class, Int, List, Long, Password, String};
use norn_core::metadata::{Allowed, ConfigDef};

use super::{nullable, with_default};

pub(super) const SASL: [ConfigDef; 14] = [
    with_default(
        "sasl.enabled.mechanisms",
        List,
        "GSSAPI",
        Allowed::Any,
        "The mechanisms of listeners with SASL: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER. Such a listener needs this setting, \
         since Norn has no GSSAPI.",
    ),
    nullable(
        "sasl.jaas.config",
        Password,
        Allowed::Any,
        "As listener.name.NAME.plain.sasl.jaas.config: a PlainLoginModule whose options user_NAME=\"PASSWORD\" are users of PLAIN. The \
         other mechanisms need none.",
    ),
    nullable(
        "sasl.jaas.file",
        String,
        Allowed::Any,
        "A JAAS file whose section KafkaServer has the users of PLAIN, for listeners without sasl.jaas.config. The default is the \
         file of -Djava.security.auth.login.config in KAFKA_OPTS. Norn's own setting.",
    ),
    nullable(
        "sasl.server.callback.handler.class",
        Class,
        Allowed::Any,
        "Only Kafka's built-in handler of each mechanism is accepted. For OAUTHBEARER that is OAuthBearerValidatorCallbackHandler.",
    ),
    nullable(
        "sasl.bootstrap.user",
        String,
        Allowed::Any,
        "The first user, which is created with both SCRAM mechanisms if the cluster has never had one. Norn's own setting.",
    ),
    nullable("sasl.bootstrap.password", Password, Allowed::Any, "The initial password of sasl.bootstrap.user."),
    nullable(
        "internal.bootstrap.users.jaas.config",
        Password,
        Allowed::Any,
        "A PlainLoginModule with further users that are created with sasl.bootstrap.user, for Bitnami's KAFKA_CLIENT_USERS.",
    )
    .hidden(),
    with_default(
        "sasl.server.max.receive.size",
        Int,
        "524288",
        Allowed::AtLeast(1),
        "The largest request of a client that has not logged in, in bytes. All such requests of a listener share 16 MiB.",
    ),
    with_default(
        "connections.max.reauth.ms",
        Long,
        "0",
        Allowed::Any,
        "If positive, the lifetime of a SASL session. A client must re-authenticate in time, or its next request closes the connection.",
    ),
    with_default(
        "connection.failed.authentication.delay.ms",
        Int,
        "100",
        Allowed::AtLeast(0),
        "How long the answer to a failed login with SASL is delayed.",
    ),
    with_default("sasl.mechanism.inter.broker.protocol", String, "GSSAPI", Allowed::Any, BETWEEN_NODES),
    with_default("sasl.mechanism.controller.protocol", String, "GSSAPI", Allowed::Any, BETWEEN_NODES),
    with_default(
        "internal.login.timeout.ms",
        Int,
        "10000",
        Allowed::AtLeast(1),
        "How long a connection may take for its TLS handshake and its login, or to complete its first request.",
    )
    .hidden(),
    with_default(
        "internal.login.connections.max",
        Int,
        "512",
        Allowed::AtLeast(1),
        "How many connections of one port may be in their TLS handshake or login, or before their first request.",
    )
    .hidden(),
];

const BETWEEN_NODES: &str =
    "Has no effect: nodes authenticate each other with certificates, never with SASL.";
