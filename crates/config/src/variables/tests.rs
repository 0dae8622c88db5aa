//! Which unread variables prevent the start.

use super::*;
use crate::Layer;

const AUTHORIZER: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";
const TLS: &str = "listeners=SSL://a:1 ssl.keystore.location=/k";
const SASL: &str = "listeners=SASL_PLAINTEXT://a:1 sasl.enabled.mechanisms=PLAIN";

fn pairs(text: &str) -> Vec<(String, String)> {
    let pair =
        |word: &str| word.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).unwrap();
    text.split_whitespace().map(pair).collect()
}

fn review(settings: &str, variables: &str) -> Result<Option<String>, Vec<String>> {
    let layer =
        |(name, value): (String, String)| Layer::new(Source::Flag { arg: String::new() }, name, value);
    let (config, _) = Config::from_layers(pairs(settings).into_iter().map(layer).collect()).unwrap();
    review_variables(&config, &pairs(variables))
}

#[test]
fn a_variable_for_protection_that_the_node_lacks_names_the_setting_that_gives_it() {
    let cluster = "controller.quorum.voters=1@a:1,2@b:1";
    for (settings, variable, advice) in [
        ("", "KAFKA_LISTENERS=SASL_PLAINTEXT://:9092", "set NORN_LISTENERS,"),
        (TLS, "KAFKA_CFG_LISTENERS=SASL_SSL://:9092", "NORN_LISTENERS and remove --set listeners"),
        ("", "KAFKA_LISTENERS=IN://:1 KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=IN:SSL", "NORN_LISTENERS"),
        ("", "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:SSL", "NORN_LISTENER_SECURITY_PROTOCOL_MAP"),
        ("", "\u{feff}NORN_SSL_CLIENT_AUTH=required", "set NORN_SSL_CLIENT_AUTH"),
        ("", "kafka_authorizer_class_name=a.B", "NORN_AUTHORIZER_CLASS_NAME"),
        ("", "KAFKA_AUTHORISER_CLASS_NAME=a.B", "NORN_AUTHORIZER_CLASS_NAME"),
        ("", "KAFKA_SSL_KEYSTORE_FILENAME=k", "NORN_SSL_KEYSTORE_LOCATION"),
        (
            "",
            "KAFKA_LISTENER_NAME_SASL__SSL_SCRAM___SHA___256_SASL_JAAS_CONFIG=a",
            "_SASL_SSL_SCRAM_SHA_256_SASL_JAAS",
        ),
        ("", "KAFKA_PRINCIPAL_BUILDER_CLASS=a.B", "no Java classes"),
        (cluster, "KAFKA_SECURITY_INTER_BROKER_PROTOCOL=SSL", "NORN_SECURITY_INTER_BROKER_PROTOCOL"),
        (TLS, "KAFKA_TLS_CLIENT_AUTH=required", "NORN_SSL_CLIENT_AUTH"),
        (TLS, "KAFKA_LISTENER_NAME_SSL_SSL_CLIENT_AUTH=required", "NORN_LISTENER_NAME_SSL_SSL_CLIENT_AUTH"),
        (TLS, "KAFKA_SSL_ENABLED_PROTOCOLS=TLSv1.3", "NORN_SSL_ENABLED_PROTOCOLS"),
        (TLS, "KAFKA_OPTS=-Dcom.sun.net.ssl.checkRevocation=true", "NORN_SSL_CRL_LOCATION"),
        (SASL, "KAFKA_SASL_ENABLED_MECHANISMS=SCRAM-SHA-512", "NORN_SASL_ENABLED_MECHANISMS"),
        (SASL, "KAFKA_CONNECTIONS_MAX_REAUTH_MS=1000", "NORN_CONNECTIONS_MAX_REAUTH_MS"),
    ] {
        let errors = review(settings, variable).expect_err(variable);
        assert!(errors[0].contains(advice), "{errors:?}");
    }
}

#[test]
fn other_variables_are_only_named() {
    for (settings, variable) in [
        ("", "KAFKA_HEAP_OPTS=-Xmx1G"),
        ("", "KAFKA_PORT=9092"),
        (TLS, "KAFKA_SSL_ENABLED_MECHANISMS=PLAIN"),
        ("", "KAFKA_OPTS=-Djavax.net.ssl.trustStore=/t"),
        ("", "KAFKA_LISTENERS=PLAINTEXT://:9092,CONTROLLER://:9093"),
        ("", "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP=PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_SSL:SASL_SSL"),
        ("", "KAFKA_ALLOW_EVERYONE_IF_NO_ACL_FOUND=true"),
        ("", "KAFKA_SSL_CLIENT_AUTH=none"),
        (TLS, "KAFKA_LISTENERS=SSL://:9092"),
        (
            &format!("{TLS} ssl.truststore.location=/t listener.name.ssl.ssl.client.auth=required"),
            "KAFKA_SSL_CLIENT_AUTH=required",
        ),
        (TLS, "KAFKA_SSL_KEYSTORE_LOCATION=/other"),
        (TLS, "KAFKA_SSL_KEYSTORE_PASSWORD=hunter"),
        (SASL, "KAFKA_SASL_ENABLED_MECHANISMS=PLAIN,SCRAM-SHA-512"),
        (
            &format!("authorizer.class.name={AUTHORIZER}"),
            &format!("KAFKA_AUTHORIZER_CLASS_NAME={AUTHORIZER}"),
        ),
    ] {
        let (name, value) = variable.split_once('=').unwrap();
        let warning = review(settings, variable).expect(variable).unwrap();
        assert!(warning.contains(name) && !warning.contains(value), "{warning}");
    }
    assert_eq!(review("", "PATH=/bin NORN_LOG=debug KAFKA_AUTHORIZER_CLASS_NAME="), Ok(None));
}
