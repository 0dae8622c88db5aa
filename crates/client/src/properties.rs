//! A Kafka client's properties, with Java's names or those of librdkafka.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use norn_config::{
    Layer, Source, check_not_joined,
    file::SettingsError,
    jaas::JaasError,
    security::{
        keys::{SettingError, StoreError},
        oauth::Endpoint,
    },
    shown_name,
};
use norn_env::sync::{Mutex, MutexGuard};
use norn_env::tls::TlsError;
use norn_env::{files, text};

pub(super) const TOKEN_URL: &str = "sasl.oauthbearer.token.endpoint.url";

/// The librdkafka property names, each with its Java equivalent.
const ALIASES: [(&str, &str); 8] = [
    ("metadata.broker.list", "bootstrap.servers"),
    ("sasl.mechanisms", "sasl.mechanism"),
    ("sasl.oauthbearer.client.id", "sasl.oauthbearer.client.credentials.client.id"),
    ("sasl.oauthbearer.client.secret", "sasl.oauthbearer.client.credentials.client.secret"),
    ("ssl.ca.location", "ssl.truststore.location"),
    ("ssl.ca.pem", "ssl.truststore.certificates"),
    ("ssl.certificate.pem", "ssl.keystore.certificate.chain"),
    ("ssl.key.pem", "ssl.keystore.key"),
];
/// The librdkafka properties that name a file, each with the Java property that holds the file's content.
const FILES: [(&str, &str); 2] = [
    ("ssl.certificate.location", "ssl.keystore.certificate.chain"),
    ("ssl.key.location", "ssl.keystore.key"),
];
const SECURITY: [&str; 3] = ["sasl.", "security.", "ssl."];
/// The prefixes of settings that only tune a client, or select among its platform's libraries.
const TUNING: [&str; 11] = [
    "sasl.kerberos.",
    "sasl.login.connect.",
    "sasl.login.read.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.oauthbearer.method",
    "ssl.keymanager.algorithm",
    "ssl.protocol",
    "ssl.provider",
    "ssl.secure.random.implementation",
    "ssl.trustmanager.algorithm",
];

/// Why a client's properties cannot be used. No message has a value that may be secret.
#[derive(Debug, thiserror::Error)]
pub enum ClientSettingsError {
    #[error("could not read {what}: {source}")]
    Read { what: String, source: io::Error },
    #[error(transparent)]
    File(#[from] SettingsError),
    #[error(transparent)]
    Setting(#[from] SettingError),
    #[error("sasl.jaas.config: {0}")]
    Jaas(#[from] JaasError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Tls(#[from] TlsError),
}

impl ClientSettingsError {
    /// The error "NAME must be ALLOWED".
    pub(super) fn invalid(name: &'static str, allowed: &str) -> ClientSettingsError {
        SettingError { name, allowed: allowed.to_owned() }.into()
    }
}

/// The property values, keyed by their Java names. Records which of them have been read.
#[derive(Default)]
pub(super) struct Properties {
    values: BTreeMap<String, String>,
    requested: Mutex<BTreeSet<String>>,
}

impl Properties {
    pub async fn load(layers: Vec<Layer>) -> Result<Properties, ClientSettingsError> {
        let mut values = BTreeMap::new();
        for layer in layers {
            check_line(&layer)?;
            let java = |names: &[(&str, &str)]| {
                names.iter().find(|(name, _)| *name == layer.key).map(|(_, java)| (*java).to_owned())
            };
            let value = layer.value.trim();
            let file_setting = if value.is_empty() { None } else { java(&FILES) };
            match file_setting {
                Some(name) => {
                    let content = read_file(&format!("{} {value}", layer.key), Path::new(value)).await?;
                    values.insert(name, text::decode_lossy(&content))
                }
                // With this value, librdkafka searches for the system's CA certificates.
                None if (layer.key.as_str(), value) == ("ssl.ca.location", "probe") => None,
                None => values.insert(java(&ALIASES).unwrap_or_else(|| layer.key.clone()), value.to_owned()),
            };
        }
        Ok(Properties { values, requested: Mutex::default() })
    }

    fn requested(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.requested.lock()
    }

    /// The value, also if it is empty.
    pub fn stated(&self, name: &str) -> Option<&str> {
        self.requested().insert(name.to_owned());
        self.values.get(name).map(String::as_str)
    }

    /// The value, unless it is empty.
    pub fn get(&self, name: &str) -> Option<String> {
        self.stated(name).filter(|value| !value.is_empty()).map(str::to_owned)
    }

    /// The items of a list with commas.
    pub fn list(&self, name: &str) -> Vec<String> {
        let items = self.stated(name).unwrap_or_default().split(',').map(str::trim);
        items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Returns the names of the security settings that were set but never read.
    pub fn unused(&self) -> Vec<&str> {
        let starts = |name: &str, starts: &[&str]| starts.iter().any(|start| name.starts_with(start));
        let stated = self.values.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name.as_str());
        let of_security = stated.filter(|name| starts(name, &SECURITY) && !starts(name, &TUNING));
        of_security.filter(|name| !self.requested().contains(*name)).collect()
    }
}

/// Rejects the mistakes by which a line about security would be silently ignored.
fn check_line(layer: &Layer) -> Result<(), ClientSettingsError> {
    let Layer { source, key, value } = layer;
    let refuse = |reason: String| {
        let (path, line) = match source {
            Source::File { path, line } => (path.clone(), *line),
            other => (other.to_string(), 0),
        };
        Err(SettingsError::Syntax { path, line, reason }.into())
    };
    if let Err(allowed) = check_not_joined(key, value) {
        return refuse(format!("{} must be {allowed}", shown_name(key)));
    }
    let plain = key.trim_start_matches('\u{feff}').to_ascii_lowercase().replace(['_', '-'], ".");
    if plain != *key && SECURITY.iter().any(|start| plain.starts_with(start)) {
        return refuse(
            "write the name of this setting in lower case, with dots, and without a byte order mark"
                .to_owned(),
        );
    }
    Ok(())
}

/// The file with keys, certificates or a token that a property names.
pub fn named_file(layer: &Layer) -> Option<PathBuf> {
    let value = layer.value.trim();
    if layer.key == TOKEN_URL {
        let Endpoint::File(path) = Endpoint::parse(value)? else { return None };
        return Some(path);
    }
    let is_location = layer.key.starts_with("ssl.") && layer.key.ends_with(".location");
    is_location.then(|| PathBuf::from(value))
}

pub(super) async fn read_file(what: &str, path: &Path) -> Result<Bytes, ClientSettingsError> {
    files::read(path).await.map_err(|source| ClientSettingsError::Read { what: what.to_owned(), source })
}
