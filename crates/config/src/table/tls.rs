//! TLS, and the protection of the port for other nodes. `listener.name.NAME.` in front of an `ssl.` setting limits it to one listener.

use norn_core::metadata::ConfigType::{Boolean, Class, Int, List, Password, String};
use norn_core::metadata::{Allowed, ConfigDef};

use super::{nullable, with_default};

pub(super) const STORES: [ConfigDef; 14] = [
    nullable(
        "ssl.keystore.location",
        String,
        Allowed::Any,
        "File with the private key and its certificates: PEM, PKCS12 or JKS. A change of its content takes effect within 5 s.",
    ),
    with_default(
        "ssl.keystore.type",
        String,
        "JKS",
        Allowed::Any,
        "PEM, PKCS12 or JKS. The format is detected from the file's content.",
    ),
    nullable("ssl.keystore.password", Password, Allowed::Any, "Password of the key store."),
    nullable(
        "ssl.key.password",
        Password,
        Allowed::Any,
        "Password of the private key, if it differs from the key store's password.",
    ),
    nullable(
        "ssl.keystore.key",
        Password,
        Allowed::Any,
        "The private key as PEM, in place of ssl.keystore.location.",
    ),
    nullable(
        "ssl.keystore.certificate.chain",
        Password,
        Allowed::Any,
        "The certificates of ssl.keystore.key as PEM.",
    ),
    nullable(
        "ssl.truststore.location",
        String,
        Allowed::Any,
        "File with the trusted certificates: PEM, PKCS12 or JKS. A listener that asks for certificates \
         needs a trust store. A change of its content takes effect within 5 s.",
    ),
    with_default(
        "ssl.truststore.type",
        String,
        "JKS",
        Allowed::Any,
        "PEM, PKCS12 or JKS. The format is detected from the file's content.",
    ),
    nullable("ssl.truststore.password", Password, Allowed::Any, "Password of the trust store."),
    nullable(
        "ssl.truststore.certificates",
        Password,
        Allowed::Any,
        "The trusted certificates as PEM, in place of ssl.truststore.location.",
    ),
    nullable(
        "ssl.crl.location",
        String,
        Allowed::Any,
        "File with certificate revocation lists, as PEM or DER. It is reloaded with the stores. Not a setting of Kafka.",
    ),
    with_default(
        "ssl.allow.dn.changes",
        Boolean,
        "true",
        Allowed::Any,
        "Whether a reloaded certificate may have another subject. Kafka's default is false.",
    ),
    with_default(
        "ssl.allow.san.changes",
        Boolean,
        "true",
        Allowed::Any,
        "Whether a reloaded certificate may lack subject alternative names of the former one. Kafka's default is false.",
    ),
    with_default(
        "internal.ssl.reload.interval.ms",
        Int,
        "5000",
        Allowed::AtLeast(10),
        "Interval between two reads of the key stores, trust stores and revocation lists.",
    )
    .hidden(),
];

pub(super) const HANDSHAKES: [ConfigDef; 5] = [
    with_default(
        "ssl.client.auth",
        String,
        "none",
        Allowed::Any,
        "Whether clients present certificates: required, requested or none. As in Kafka, a SASL_SSL \
         listener applies it only with the prefix listener.name.NAME. Other nodes always present one.",
    ),
    with_default(
        "ssl.principal.mapping.rules",
        String,
        "DEFAULT",
        Allowed::Any,
        "Rules that turn the subject of a certificate into the name of a user. DEFAULT keeps the whole subject.",
    ),
    with_default(
        "ssl.enabled.protocols",
        List,
        "TLSv1.2,TLSv1.3",
        Allowed::Any,
        "Versions of TLS. Older ones than TLSv1.2 are never used.",
    ),
    with_default(
        "ssl.cipher.suites",
        List,
        "",
        Allowed::Any,
        "Cipher suites by Java's names, the preferred one first. Empty: all that are supported, which have AES-GCM or ChaCha20.",
    ),
    with_default(
        "ssl.endpoint.identification.algorithm",
        String,
        "https",
        Allowed::Any,
        "With https, another node's certificate must match the host name used to connect to it. Empty disables host name verification.",
    ),
];

pub(super) const PEERS: [ConfigDef; 3] = [
    with_default(
        "security.inter.broker.protocol",
        String,
        "PLAINTEXT",
        Allowed::Any,
        "Protocol between brokers, in place of inter.broker.listener.name. Unless it is PLAINTEXT, the listener for other nodes must use \
         SSL.",
    ),
    nullable(
        "peer.principals",
        String,
        Allowed::Any,
        "The principals of all nodes, separated by semicolons, such as User:CN=node-1;User:CN=node-2. Only their certificates are \
         admitted at the listener for other nodes. The default is super.users and this node's own subject. Not a setting of Kafka.",
    ),
    with_default(
        "peer.tls.optional",
        Boolean,
        "false",
        Allowed::Any,
        "Whether nodes also connect without TLS, for enabling TLS in a running cluster. The peer port is \
         not protected while this is set. Not a setting of Kafka.",
    ),
];

/// These select Java's implementations. Only the built-in ones are accepted, and they have no effect.
pub(super) const JAVA: [ConfigDef; 7] = [
    with_default(
        "ssl.protocol",
        String,
        "TLSv1.3",
        Allowed::Any,
        "Has no effect: ssl.enabled.protocols chooses the versions.",
    ),
    nullable("ssl.provider", String, Allowed::Any, "Only Java's built-in provider is accepted."),
    nullable("security.providers", String, Allowed::Any, "Must be empty, since Norn runs no Java classes."),
    nullable("ssl.engine.factory.class", Class, Allowed::Any, "Only Kafka's built-in class is accepted."),
    with_default(
        "ssl.keymanager.algorithm",
        String,
        "SunX509",
        Allowed::Any,
        "Only Java's built-in algorithms are accepted.",
    ),
    with_default(
        "ssl.trustmanager.algorithm",
        String,
        "PKIX",
        Allowed::Any,
        "Only Java's built-in algorithms are accepted.",
    ),
    nullable(
        "ssl.secure.random.implementation",
        String,
        Allowed::Any,
        "Only Java's built-in generators are accepted. Norn uses the kernel's generator.",
    ),
];
