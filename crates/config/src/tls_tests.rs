//! The settings of TLS: those for one listener, and those of the port for other nodes.

use norn_env::tls::ClientAuth;

use super::*;
use crate::security::keys::PrincipalRules;

const STORES: &str = "ssl.keystore.location=/k ssl.truststore.location=/t";
const CLUSTER: &str = "controller.quorum.voters=1@a:9093,2@b:9093 controller.listener.names=NODES listeners=IN_SIDE://a:1,NODES://a:9093";

/// The configuration of blank-separated settings with its warnings, or its errors.
fn parse(settings: &str) -> Result<(Config, String), String> {
    let layer = |(at, setting): (usize, &str)| {
        let (name, value) = setting.split_once('=').unwrap();
        Layer::new(Source::File { path: "file".into(), line: at + 1 }, name, value)
    };
    match Config::from_layers(settings.split_whitespace().enumerate().map(layer).collect()) {
        Ok((config, warnings)) => Ok((config, warnings.iter().map(ToString::to_string).collect())),
        Err(errors) => Err(errors.iter().map(ToString::to_string).collect()),
    }
}

fn for_listener(settings: &str, listener: &str) -> TlsSettings {
    TlsSettings::for_listener(parse(settings).unwrap().0.values(), listener).unwrap().unwrap()
}

/// The rules of the port for other nodes, with these protocols of the listener for clients and of that port.
fn for_peers(clients: &str, nodes: &str, more: &str) -> Result<Option<PeerRules>, String> {
    let (config, _) =
        parse(&format!("{CLUSTER} listener.security.protocol.map=IN_SIDE:{clients},NODES:{nodes} {more}"))?;
    let tls = peer_tls(config.values(), config.quorum.as_ref().unwrap(), &config.listeners);
    Ok(tls.map_err(|error| error.to_string())?.map(|(_, rules)| rules))
}

#[test]
fn a_setting_for_one_listener_takes_precedence_there() {
    let both = format!(
        "listeners=IN_SIDE://a:1,SSL://a:2 listener.security.protocol.map=IN_SIDE:SSL,SSL:SSL {STORES}"
    );
    // An environment variable turns each underscore into a dot.
    for name in ["in_side", "IN_SIDE", "in.side"] {
        let settings =
            format!("listener.name.{name}.ssl.client.auth=required {both} ssl.client.auth=requested");
        assert_eq!(for_listener(&settings, "IN_SIDE").client_auth, ClientAuth::Required);
        assert_eq!(for_listener(&settings, "SSL").client_auth, ClientAuth::Requested);
    }
}

#[test]
fn a_setting_reaches_only_the_listener_that_it_names() {
    let three = format!(
        "listeners=A_B://a:1,A-B://a:2,A://a:3 listener.security.protocol.map=A_B:SSL,A-B:SSL,A:SSL {STORES}"
    );
    let settings = format!("{three} listener.name.a-b.ssl.client.auth=required");
    let found = ["A_B", "A-B", "A"].map(|listener| for_listener(&settings, listener).client_auth);
    assert_eq!(found, [ClientAuth::None, ClientAuth::Required, ClientAuth::None]);
    let errors = parse(&format!("{three} listener.name.a.b.ssl.client.auth=required")).unwrap_err();
    assert!(errors.contains("fits both listener A-B and listener A_B"), "{errors}");
    let (_, warnings) =
        parse(&format!("listeners=SSL://a:1 {STORES} listener.name.sasl_ssl.ssl.client.auth=required"))
            .unwrap();
    assert!(warnings.contains("this node has no listener SASL_SSL"), "{warnings}");
}

#[test]
fn protection_that_depends_on_a_missing_setting_causes_a_warning() {
    for (setting, message) in [
        ("ssl.crl.location=/c", "ssl.client.auth is none"),
        ("super.users=User:a", "each client may do everything"),
        ("allow.everyone.if.no.acl.found=false", "each client may do everything"),
    ] {
        let (_, warnings) = parse(&format!("listeners=SSL://a:1 {STORES} {setting}")).unwrap();
        assert!(warnings.contains(message), "{warnings}");
    }
}

#[test]
fn protection_that_no_listener_would_give_is_an_error() {
    let controller = "process.roles=controller controller.quorum.voters=1@a:1";
    for (settings, message) in [
        ("ssl.client.auth=required", "no client needs a certificate"),
        ("listener.name.plaintext.ssl.client.auth=required", "listener PLAINTEXT has no TLS"),
        ("listener.name.plaintext.ssl.keystore.location=/k", "listener PLAINTEXT has no TLS"),
        ("listener.name.plaintext.plain.ssl.client.auth=required", "applies to a whole listener"),
        ("listener.name.plaintext.SSL.Client.Auth=required", "unknown setting"),
        ("listener.name.plaintext.authorizer.class.name=a", "remove the prefix"),
        ("listener.security.protocol.map=PLAINTEXT:PLAINTEXT,plaintext:SSL", "PLAINTEXT has two protocols"),
        (&format!("{controller} listener.security.protocol.map=CONTROLLER:TLS"), "a list of NAME:PROTOCOL"),
    ] {
        let errors = parse(settings).unwrap_err();
        assert!(errors.contains(message), "{errors}");
    }
}

#[test]
fn a_listener_with_sasl_asks_for_certificates_only_by_its_own_setting() {
    let sasl = format!("listeners=SASL_SSL://a:1 sasl.enabled.mechanisms=SCRAM-SHA-256 {STORES}");
    let for_all = format!("{sasl} ssl.client.auth=required");
    assert_eq!(for_listener(&for_all, "SASL_SSL").client_auth, ClientAuth::None);
    assert!(parse(&for_all).unwrap().1.contains("listener.name.sasl_ssl.ssl.client.auth would apply"));
    let own = format!("{sasl} listener.name.sasl_ssl.ssl.client.auth=required");
    assert_eq!(for_listener(&own, "SASL_SSL").client_auth, ClientAuth::Required);
}

#[test]
fn old_protocols_and_suites_are_left_out_with_a_warning() {
    let settings = format!(
        "listeners=SSL://a:1 {STORES} ssl.enabled.protocols=TLSv1.2,TLSv1.1,TLSv1 ssl.secure.random.implementation=SHA1PRNG \
         ssl.cipher.suites=TLS_RSA_WITH_AES_128_CBC_SHA,TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"
    );
    let tls = for_listener(&settings, "SSL");
    assert_eq!(tls.protocols, ["TLSv1.2"]);
    assert_eq!(tls.cipher_suites, ["TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384"]);
    assert!(parse(&settings).unwrap().1.contains("only TLSv1.2 can be used"));
}

#[test]
fn a_setting_that_cannot_be_honoured_is_an_error() {
    for (setting, message) in [
        ("ssl.enabled.protocols=TLSv1.1", "at least one of TLSv1.2, TLSv1.3"),
        ("ssl.cipher.suites=TLS_RSA_WITH_RC4_128_MD5", "at least one of TLS_AES_128_GCM_SHA256"),
        (
            "listener.name.ssl.ssl.client.auth=yes",
            "listener.name.ssl.ssl.client.auth = \"yes\": must be one of",
        ),
        ("listener.name.sls.ssl.client.auth=required", "no listener in listeners"),
        ("ssl.endpoint.identification.algorithm=ldaps", "https, or empty"),
        ("ssl.engine.factory.class=my.Factory", "only its own implementation"),
        ("ssl.principal.mapping.rules=RULE:", "ssl.principal.mapping.rules"),
        ("peer.principals=CN=a", "a list such as User:CN=node-1"),
        ("security.inter.broker.protocol=TLS", "one of PLAINTEXT, SSL"),
        ("listeners=PLAINTEXT://a:1", "nothing is encrypted"),
        ("ssl.client.auth=required ssl.truststore.location=", "the CAs of your clients"),
        ("listener.name.ssl.ssl.client.auth=requested ssl.truststore.location=", "the CAs of your clients"),
    ] {
        let errors = parse(&format!("listeners=SSL://a:1 {STORES} {setting}")).unwrap_err();
        assert_eq!(errors.matches(message).count(), 1, "{errors}");
    }
}

#[test]
fn the_port_for_nodes_is_never_less_protected_than_the_settings_ask() {
    let own_keys = "listener.name.in_side.ssl.keystore.location=/k";
    for (clients, nodes, more, message) in [
        ("SSL", "PLAINTEXT", "inter.broker.listener.name=IN_SIDE", "brokers replicate through"),
        ("SSL", "PLAINTEXT", "security.inter.broker.protocol=SSL", "brokers replicate through"),
        ("SSL", "PLAINTEXT", "peer.principals=User:a", "it needs TLS"),
        ("SSL", "PLAINTEXT", "peer.tls.optional=true", "it needs TLS"),
        ("SSL", "SASL_PLAINTEXT", "", "nodes do not log in with SASL"),
        ("SSL", "SSL", "", "ssl.keystore.location = \"\": must be set"),
        ("SSL", "SSL", "ssl.keystore.location=/k", "ssl.truststore.location = \"\": must be set"),
    ] {
        let error = for_peers(clients, nodes, &format!("{own_keys} {more}")).unwrap_err();
        assert!(error.contains(message), "{error}");
    }
    assert_eq!(for_peers("SSL", "PLAINTEXT", own_keys), Ok(None));
    assert_eq!(for_peers("PLAINTEXT", "SSL", ""), Ok(None), "the start decides, by the node's data");
    assert!(for_peers("PLAINTEXT", "SASL_SSL", STORES).unwrap().is_some());
}

#[test]
fn nodes_are_the_listed_principals_or_else_the_super_users_and_the_own_subject() {
    let rules = PrincipalRules::parse("RULE:^CN=(.*),O=nodes$/$1/,DEFAULT").unwrap();
    let admitted = |more: &str| {
        let peers =
            for_peers("SSL", "SSL", &format!("{STORES} super.users=User:CN=admin {more}")).unwrap().unwrap();
        ["CN=own", "CN=admin", "CN=two,O=nodes", "CN=client"]
            .map(|subject| peers.admits(subject, "CN=own", &rules))
    };
    assert_eq!(admitted(""), [true, true, false, false]);
    assert_eq!(admitted("peer.principals=User:two"), [false, false, true, false]);
    assert_eq!(admitted("peer.principals=User:CN=own;User:CN=two,O=nodes"), [true, false, true, false]);
}

#[test]
fn a_secured_node_opens_its_other_ports_only_if_a_setting_says_so() {
    let broker = |listeners: &str, more: &str| format!("listeners={listeners} {STORES} {more}");
    let login = "sasl.enabled.mechanisms=SCRAM-SHA-256";
    let controller = "process.roles=controller";
    for (settings, is_secured) in [
        (String::new(), false),
        (broker("SSL://a:2", ""), false),
        (broker("SSL://a:2", "ssl.client.auth=requested"), false),
        (broker("SSL://a:2", "ssl.client.auth=required"), true),
        (broker("SASL_SSL://a:2", login), true),
        (broker("SASL_SSL://127.0.0.1:2", login), true),
        (broker("SASL_SSL://a:2,PLAINTEXT://localhost:3", login), true),
        (broker("SASL_SSL://a:2,PLAINTEXT://:3", login), false),
        (broker("SASL_SSL://a:2,SSL://a:3", login), false),
        (broker("SASL_SSL://a:2,PLAINTEXT://[::ffff:127.0.0.1]:3", login), true),
        (
            broker("SASL_SSL://a:2,PLAINTEXT://a:1", &format!("{login} controller.listener.names=PLAINTEXT")),
            true,
        ),
        (controller.to_owned(), false),
        (format!("{controller} authorizer.class.name=kafka.security.authorizer.AclAuthorizer"), true),
    ] {
        let ports = |more: &str| {
            let (config, _) =
                parse(&format!("controller.quorum.voters=1@a:1,2@b:1 {settings} {more}")).unwrap();
            let peers = peer_tls(config.values(), config.quorum.as_ref().unwrap(), &config.listeners);
            (peers.err().map(|error| error.to_string()), HttpAccess::of(&config))
        };
        let (refusal, http) = ports("");
        assert_eq!(refusal.is_some(), is_secured, "{settings}");
        assert_eq!(http.in_cluster(false) == HttpAccess::Localhost, is_secured, "{settings}");
        let follows_brokers = settings == controller;
        assert_eq!(
            http.in_cluster(true) == HttpAccess::Localhost,
            is_secured || follows_brokers,
            "{settings}"
        );

        let Some(refusal) = refusal else { continue };
        let advised = refusal.rsplit(' ').next().unwrap();
        assert_eq!(ports(&format!("{advised} http.ssl.client.auth=none")), (None, HttpAccess::Everyone));
    }
}

#[test]
fn a_client_is_local_only_between_the_addresses_of_localhost() {
    for (peer, local, is_admitted) in [
        ("127.0.0.1", "127.0.0.1", true),
        ("::1", "::1", true),
        ("::ffff:127.0.0.1", "::ffff:127.0.0.1", true),
        ("127.0.0.6", "127.0.0.1", false),
        ("127.0.0.1", "192.0.2.1", false),
        ("192.0.2.1", "192.0.2.1", false),
    ] {
        let admits = |access: HttpAccess| access.admits(peer.parse().unwrap(), local.parse().unwrap(), false);
        assert_eq!(admits(HttpAccess::Localhost), is_admitted, "{peer} to {local}");
        assert!(admits(HttpAccess::Everyone) && !admits(HttpAccess::Certificate));
    }
}
