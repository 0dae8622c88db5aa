//! Turns the variables of Kafka's images into settings. Apache's and Confluent's images share their rules, and `bitnami` has the rest.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use super::translation::Translation;
use super::{bitnami, escapes, zookeeper};
use crate::identity::CLUSTER_ID;
use crate::listener::parse_list;
use crate::unsupported::unsupported;
use crate::values::synonyms;
use crate::{Layer, Source, scoped, setting, settings};

/// Where the images expect key stores and the files with their passwords.
const SECRETS: &str = "/etc/kafka/secrets";
/// Variables that name a store in [`SECRETS`], each with the settings for the store's path and for its content.
const STORES: [(&str, &str, &str); 2] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location", "ssl.keystore.key"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location", "ssl.truststore.certificates"),
];
/// Variables that name a password file in [`SECRETS`].
const CREDENTIALS: [(&str, &str); 3] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];
/// The only setting for which an empty variable is a usual value. Other empty ones come from templates, and count as unset.
const HOST_CHECK: &str = "ssl.endpoint.identification.algorithm";
const IDS: [&str; 2] = ["node.id", "broker.id"];

/// Adds the settings in the `variables` of Kafka's images to the `layers` of all other sources. `read` returns the content of a file.
pub fn with_image_variables(
    layers: Vec<Layer>,
    variables: &[(String, String)],
    read: &dyn Fn(&Path) -> io::Result<Vec<u8>>,
) -> Result<Vec<Layer>, String> {
    let variables = variables.iter().map(|(var, value)| (var.as_str(), value.as_str())).collect();
    let mut translation = Translation { variables, layers, read };
    add_settings(&mut translation)?;
    add_stores(&mut translation)?;
    add_listeners(&mut translation);
    bitnami::add_all(&mut translation)?;
    // Other programs use `CLUSTER_ID` too, so it applies only if a Kafka image variable is also set.
    if translation.layers.iter().any(|layer| layer.source.is_of_image()) {
        translation.fill(CLUSTER_ID, translation.get("CLUSTER_ID")?);
    }
    zookeeper::add_successors(&mut translation)?;
    zookeeper::check_alone(&translation)?;
    translation.layers.sort_by_key(|layer| layer.source.rank());
    Ok(translation.layers)
}

/// Returns the setting of Norn or Kafka that a variable spells: `_` is a dot, `__` an underscore, and `___` a dash.
pub(super) fn name_of(var: &str) -> Option<String> {
    let rest = var.strip_prefix(bitnami::PREFIX).or_else(|| var.strip_prefix("KAFKA_"))?;
    let name = rest.to_ascii_lowercase().replace('_', ".").replace("...", "-").replace("..", "_");
    let is_known =
        setting(&name).is_some() || unsupported(&name).is_some() || scoped::endings(&name).next().is_some();
    is_known.then_some(name)
}

fn add_settings(translation: &mut Translation<'_>) -> Result<(), String> {
    let is_bitnami = bitnami::is_used(translation);
    let stems = translation
        .variables
        .keys()
        .map(|&var| var.strip_suffix("_FILE").filter(|stem| name_of(stem).is_some()).unwrap_or(var));
    // Bitnami's spelling comes last, and so takes precedence.
    let ordered: BTreeSet<_> = stems.map(|var| (var.starts_with(bitnami::PREFIX), var)).collect();
    for (_, var) in ordered {
        // In Bitnami's image this is the directory of the server's own log.
        if is_bitnami && var == "KAFKA_LOG_DIR" {
            continue;
        }
        let Some(name) = name_of(var) else { continue };
        if !IDS.contains(&name.as_str()) && yields_to_file(&translation.layers, &name) {
            continue;
        }
        match translation.get(var)? {
            Some(given) => {
                let is_from_file = given.source != Source::Env { var: var.to_owned() };
                let value = if is_from_file { given.value } else { escapes::value_of(&name, &given.value) };
                translation.layers.push(Layer::new(given.source, name, value));
            }
            None if name.ends_with(HOST_CHECK) && translation.variables.contains_key(var) => {
                translation.layers.push(Layer::new(Source::Env { var: var.to_owned() }, name, ""));
            }
            None => {}
        }
    }

    // The id has two names that must agree, so a higher source replaces both.
    let is_id = |layer: &Layer| IDS.contains(&layer.key.as_str());
    let highest =
        translation.layers.iter().filter(|layer| is_id(layer)).map(|layer| layer.source.rank()).max();
    translation
        .layers
        .retain(|layer| !is_id(layer) || !layer.source.is_of_image() || Some(layer.source.rank()) == highest);
    Ok(())
}

/// Returns whether the file sets a synonym that outranks `name`. The images write their variables into the file, where
/// `log.retention.ms` outranks `log.retention.hours`, and `log.dirs` outranks `log.dir`.
fn yields_to_file(layers: &[Layer], name: &str) -> bool {
    let is_in_file = |key: &str| {
        layers.iter().any(|layer| layer.key == key && matches!(layer.source, Source::File { .. }))
    };
    settings().filter(|def| def.synonyms.iter().any(|synonym| synonym.name == name)).any(|def| {
        synonyms(def).take_while(|synonym| synonym.name != name).any(|synonym| is_in_file(synonym.name))
    })
}

fn add_stores(translation: &mut Translation<'_>) -> Result<(), String> {
    let path = |file: &str| Path::new(SECRETS).join(file).display().to_string();
    for (var, name, inline) in STORES {
        let file = translation.get(var)?;
        if !translation.is_set(inline) {
            translation.fill(name, file.map(|file| file.with(path(&file.value))));
        }
    }
    for (var, name) in CREDENTIALS {
        let Some(file) = translation.get(var)? else { continue };
        if !translation.is_set(name) {
            let password = translation
                .content(&file.with(path(&file.value)))
                .map_err(|error| format!("{error}; it must name a file in {SECRETS} with the password"))?;
            translation.fill(name, password);
        }
    }
    Ok(())
}

/// Derives `listeners` from the advertised listeners if it is unset. As in the images, they bind all interfaces.
fn add_listeners(translation: &mut Translation<'_>) {
    if translation.is_set("listeners") {
        return;
    }

    let is_advertised = |layer: &&Layer| layer.key == "advertised.listeners" && layer.source.is_of_image();
    let Some(advertised) = translation.layers.iter().rfind(is_advertised) else { return };
    let Some(listeners) = parse_list(&advertised.value) else { return };

    let open: Vec<_> =
        listeners.iter().map(|listener| format!("{}://:{}", listener.name, listener.endpoint.port)).collect();
    let layer = Layer::new(advertised.source.clone(), "listeners", open.join(","));
    translation.layers.push(layer);
}
