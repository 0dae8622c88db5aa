//! The variables and defaults that only Bitnami's image has. Its default user is left out, since everybody knows that password.
//!
//! As in that image, SSL listeners require client certificates by default, and SASL listeners offer PLAIN and
//! both SCRAM mechanisms. The stores are `certs/kafka.keystore.jks` and `certs/kafka.truststore.jks`, or PEM
//! files with `KAFKA_TLS_TYPE=PEM`. A change of the PEM key or certificate needs a restart. A mounted
//! `kafka_jaas.conf` replaces the PLAIN users.

use std::io;
use std::path::Path;

use norn_core::metadata::list;
use norn_env::text;

use super::translation::{Given, Translation};
use crate::SecurityProtocol;
use crate::identity::{CLUSTER_ID, has_role};
use crate::listener::parse_list;
use crate::quorum::{self, VOTERS};
use crate::sasl::{
    FIRST_PASSWORD, FIRST_USER, JAAS_CONFIG, JAAS_FILE, MECHANISMS, MORE_USERS, PACKAGE, PLAIN_MODULE,
};
use crate::tls::{KEY_STORE, TRUST_STORE};

pub(super) const PREFIX: &str = "KAFKA_CFG_";
/// The image's directories for settings. It copies the first over the second.
const DIRECTORIES: [&str; 2] = ["/bitnami/kafka/config", "/opt/bitnami/kafka/config"];
/// Variables with a shell command that prints a setting, and the names of that setting.
const COMMANDS: [(&str, &[&str]); 4] = [
    ("KAFKA_NODE_ID_COMMAND", &["node.id", "broker.id"]),
    ("KAFKA_BROKER_ID_COMMAND", &["node.id", "broker.id"]),
    ("BROKER_ID_COMMAND", &["node.id", "broker.id"]),
    ("KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND", &[VOTERS]),
];

/// Returns whether the variables were written for this image.
pub(super) fn is_used(translation: &Translation<'_>) -> bool {
    translation.variables.keys().any(|var| var.starts_with(PREFIX))
}

pub(super) fn add_all(translation: &mut Translation<'_>) -> Result<(), String> {
    add_cluster(translation)?;
    let values = translation.values();
    // Apply the image's security defaults only if the image's variables also define the listeners.
    let has_defaults =
        is_used(translation) && values.stated("listeners").is_some_and(|stated| stated.source.is_of_image());
    let listeners = values.value("listeners").and_then(parse_list).unwrap_or_default();
    let with = |has: fn(SecurityProtocol) -> bool| {
        let names =
            listeners.iter().map(|listener| listener.name.clone()).chain([quorum::listener_name(&values)]);
        names.filter(|name| values.protocol_of(name).is_some_and(has)).collect::<Vec<_>>()
    };
    let with_tls = with(SecurityProtocol::has_tls);
    if !with_tls.is_empty() {
        add_tls(translation, &with_tls)?;
        if has_defaults {
            find_stores(translation)?;
            translation.fill("ssl.client.auth", Given::by_default("required"));
        }
    }

    // Dedicated controllers often share the variables of their brokers.
    if !with(SecurityProtocol::has_sasl).is_empty() || !has_role(&values, "broker") {
        if has_defaults {
            translation.fill(MECHANISMS, Given::by_default("PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"));
            let file = find(translation, &DIRECTORIES.map(Given::by_default), "kafka_jaas.conf")?;
            translation.fill(JAAS_FILE, file.map(|(path, _)| path));
        }
        add_users(translation)?;
    }
    Ok(())
}

fn add_cluster(translation: &mut Translation<'_>) -> Result<(), String> {
    translation.fill(CLUSTER_ID, translation.get("KAFKA_KRAFT_CLUSTER_ID")?);
    if let Some(controllers) = translation.get("KAFKA_INITIAL_CONTROLLERS")? {
        // Each is ID@HOST:PORT:DIRECTORY, and Norn chooses the ids of directories itself.
        let voters = list(&controllers.value).into_iter().map(|entry| match entry.rsplit_once(':') {
            Some((voter, last)) if last.parse::<u16>().is_err() => voter,
            _ => entry,
        });
        translation.fill(VOTERS, controllers.with(voters.into_iter().collect::<Vec<_>>().join(",")));
    }
    for (var, names) in COMMANDS {
        if translation.get(var)?.is_some() && !names.iter().any(|name| translation.is_set(name)) {
            return Err(format!(
                "{var}: Norn runs no shell commands; set {} to the result instead",
                names[0]
            ));
        }
    }
    Ok(())
}

fn add_tls(translation: &mut Translation<'_>, listeners: &[String]) -> Result<(), String> {
    for (var, name) in [
        ("KAFKA_CERTIFICATE_PASSWORD", "ssl.key.password"),
        ("KAFKA_CERTIFICATE_PASSWORD", "ssl.keystore.password"),
        ("KAFKA_CERTIFICATE_PASSWORD", "ssl.truststore.password"),
        ("KAFKA_TLS_CLIENT_AUTH", "ssl.client.auth"),
        ("KAFKA_TLS_TRUSTSTORE_FILE", TRUST_STORE),
        ("KAFKA_TLS_TYPE", "ssl.keystore.type"),
    ] {
        translation.fill(name, translation.get(var)?);
    }
    for listener in listeners {
        let name = format!("listener.name.{}.ssl.client.auth", listener.to_ascii_lowercase());
        translation.fill(&name, translation.get(&format!("KAFKA_TLS_{listener}_CLIENT_AUTH"))?);
    }
    Ok(())
}

/// Finds the key store and the trust store under the image's fixed file names.
fn find_stores(translation: &mut Translation<'_>) -> Result<(), String> {
    let directories = match translation.get("KAFKA_CERTS_DIR")? {
        Some(directory) => vec![directory],
        None => DIRECTORIES.map(|directory| Given::by_default(format!("{directory}/certs"))).to_vec(),
    };
    let is_pem =
        translation.get("KAFKA_TLS_TYPE")?.is_some_and(|kind| kind.value.eq_ignore_ascii_case("PEM"));
    if !translation.is_set(TRUST_STORE) && !translation.is_set("ssl.truststore.certificates") {
        let file = if is_pem { "kafka.truststore.pem" } else { "kafka.truststore.jks" };
        translation.fill(TRUST_STORE, find(translation, &directories, file)?.map(|(path, _)| path));
    }
    if translation.is_set(KEY_STORE) || translation.is_set("ssl.keystore.key") {
        return Ok(());
    }
    if is_pem {
        for (name, file) in [
            ("ssl.keystore.key", "kafka.keystore.key"),
            ("ssl.keystore.certificate.chain", "kafka.keystore.pem"),
        ] {
            let found = find(translation, &directories, file)?;
            translation.fill(name, found.map(|(path, content)| path.with(text::decode_lossy(&content))));
        }
    } else {
        translation
            .fill(KEY_STORE, find(translation, &directories, "kafka.keystore.jks")?.map(|(path, _)| path));
    }

    // Without a trust store, a certificate from any public CA would be accepted as a client certificate.
    let has = |names: [&str; 2]| {
        names.iter().any(|name| translation.layers.iter().any(|layer| layer.key.ends_with(name)))
    };
    if has([KEY_STORE, "ssl.keystore.key"]) && has([TRUST_STORE, "ssl.truststore.certificates"]) {
        Ok(())
    } else {
        Err(format!(
            "a listener has TLS, but its stores are missing: mount kafka.keystore.jks and kafka.truststore.jks in {}, or with \
             KAFKA_TLS_TYPE=PEM kafka.keystore.key, kafka.keystore.pem and kafka.truststore.pem",
            directories[0].value
        ))
    }
}

/// Returns the path and the content of `file` in the first directory that has it.
fn find(
    translation: &Translation<'_>,
    directories: &[Given],
    file: &str,
) -> Result<Option<(Given, Vec<u8>)>, String> {
    for directory in directories {
        let path = format!("{}/{file}", directory.value);
        match (translation.read)(Path::new(&path)) {
            Ok(content) => return Ok(Some((directory.with(path), content))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(format!("could not read {path}: {error}")),
        }
    }
    Ok(None)
}

/// Adds the users from the image's variables. The image configures them for PLAIN, and stores them for SCRAM when it formats a
/// node.
fn add_users(translation: &mut Translation<'_>) -> Result<(), String> {
    let (users, passwords) =
        match (translation.get("KAFKA_CLIENT_USERS")?, translation.get("KAFKA_CLIENT_PASSWORDS")?) {
            (None, None) => return Ok(()),
            (users, passwords) => (
                users.unwrap_or_else(|| Given::by_default("user")),
                passwords.unwrap_or_else(|| Given::by_default("")),
            ),
        };
    let [names, secrets] = [&users, &passwords].map(|given| {
        given.value.split([',', ';', ' ', '\t', '\n']).filter(|word| !word.is_empty()).collect::<Vec<_>>()
    });
    if names.is_empty() || names.len() != secrets.len() {
        return Err("KAFKA_CLIENT_PASSWORDS must have one password for each user in KAFKA_CLIENT_USERS, separated by commas".to_owned());
    }
    if !translation.is_set(JAAS_FILE) {
        translation.fill(JAAS_CONFIG, users.with(plain_module(&names, &secrets)));
    }

    let has_scram = translation
        .layers
        .iter()
        .any(|layer| layer.key.ends_with(MECHANISMS) && layer.value.to_ascii_uppercase().contains("SCRAM"));
    if has_scram && !translation.is_set(FIRST_USER) {
        translation.fill(FIRST_USER, users.with(names[0]));
        translation.fill(FIRST_PASSWORD, passwords.with(secrets[0]));
    }

    // Without SCRAM the list is empty, since PLAIN would keep accepting a stored password after the variable has changed.
    translation.fill(
        MORE_USERS,
        passwords.with(if has_scram { plain_module(&names, &secrets) } else { String::new() }),
    );
    Ok(())
}

fn plain_module(users: &[&str], passwords: &[&str]) -> String {
    let escaped = |text: &str| text.replace('\\', r"\\").replace('"', "\\\"");
    let options = users
        .iter()
        .zip(passwords)
        .map(|(user, password)| format!("\"user_{}\"=\"{}\"", escaped(user), escaped(password)));
    format!("{PACKAGE}{PLAIN_MODULE} required {};", options.into_iter().collect::<Vec<_>>().join(" "))
}
