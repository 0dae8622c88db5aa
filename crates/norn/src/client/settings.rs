//! How the commands connect: with or without TLS, and as whom.

use std::path::Path;

use norn_broker::security::keys::{revocation_lists, KeyStore, TrustStore};
use norn_env::task;
use norn_env::tls::{ClientTls, TlsOptions};

use super::login::Login;
use super::login_settings;
use super::properties::{read_file, ClientSettingsError, Properties};
use crate::output::warn;
use crate::stores::PLATFORM;

/// Sent with every request, for the broker's logs, metrics and quotas.
const CLIENT_ID: &str = "norn-cli";

/// The settings of all connections of a command. The default is plaintext without a login.
pub struct ClientSettings {
    /// `bootstrap.servers`.
    pub bootstrap: Option<String>,
    pub(super) client_id: String,
    tls: Option<ClientTls>,
    pub(super) login: Option<Login>,
}

impl Default for ClientSettings {
    fn default() -> ClientSettings {
        ClientSettings { bootstrap: None, client_id: CLIENT_ID.to_owned(), tls: None, login: None }
    }
}

impl ClientSettings {
    /// Reads a client's properties and the stores that they name. Warns of security settings that have no effect.
    pub async fn load(path: &Path) -> Result<ClientSettings, ClientSettingsError> {
        let properties = Properties::read(path).await?;
        let protocol = properties
            .get("security.protocol")
            .map_or("PLAINTEXT".to_owned(), |name| name.to_ascii_uppercase());
        if !["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&protocol.as_str()) {
            return Err(ClientSettingsError::invalid(
                "security.protocol",
                "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
            ));
        }
        let settings = ClientSettings {
            bootstrap: properties.get("bootstrap.servers"),
            client_id: properties.get("client.id").unwrap_or_else(|| CLIENT_ID.to_owned()),
            tls: if protocol.ends_with("SSL") { Some(tls(&properties).await?) } else { None },
            login: if protocol.starts_with("SASL") {
                Some(login_settings::login(&properties)?)
            } else {
                None
            },
        };
        let unused = properties.unused();
        if !unused.is_empty() {
            warn(&format!(
                "{}: no effect with security.protocol={protocol}: {}",
                path.display(),
                unused.join(", ")
            ));
        }
        Ok(settings)
    }

    /// TLS with the system's authorities, and without a certificate.
    pub async fn default_tls() -> Result<ClientTls, ClientSettingsError> {
        tls(&Properties::default()).await
    }

    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }
}

async fn tls(properties: &Properties) -> Result<ClientTls, ClientSettingsError> {
    let invalid = ClientSettingsError::invalid;
    if properties
        .get("ssl.engine.factory.class")
        .is_some_and(|class| !class.ends_with(".DefaultSslEngineFactory"))
    {
        return Err(invalid("ssl.engine.factory.class", "left out, since this program runs no Java classes"));
    }
    if properties.get("enable.ssl.certificate.verification").is_some_and(|value| value != "true") {
        return Err(invalid(
            "enable.ssl.certificate.verification",
            "true; name the broker's authority in ssl.ca.location",
        ));
    }
    let host_check = properties.stated("ssl.endpoint.identification.algorithm").map(str::to_ascii_lowercase);
    let verifies_host = match host_check.as_deref() {
        None | Some("https") => true,
        Some("" | "none") => false,
        Some(_) => return Err(invalid("ssl.endpoint.identification.algorithm", "https, none or empty")),
    };
    let mut options = TlsOptions {
        protocols: properties.list("ssl.enabled.protocols"),
        cipher_suites: properties.list("ssl.cipher.suites"),
        ..TlsOptions::default()
    };
    if let Some(store) = KeyStore::from_settings(|name| properties.get(name))? {
        options.identity = Some(store.load(PLATFORM).await?);
    }
    options.roots = match TrustStore::from_settings(|name| properties.get(name))? {
        Some(store) => store.load(PLATFORM).await?,
        None => task::blocking("read the system's certificates", || PLATFORM.system_roots()).await,
    };
    if options.roots.is_empty() {
        return Err(invalid("ssl.truststore.location", "set, since this machine trusts no authority"));
    }
    if let Some(path) = properties.get("ssl.crl.location") {
        options.crls = revocation_lists(&path, &read_file(&path, Path::new(&path)).await?)?;
    }
    Ok(ClientTls::new(&options, verifies_host)?)
}
