//! The client's connection settings: TLS and login credentials.

use std::path::Path;
use std::sync::Arc;

use norn_config::{
    Layer,
    security::keys::{KeyStore, Platform, TrustStore, revocation_lists},
};
use norn_env::task;
use norn_env::tls::{ClientTls, HostCheck, TlsOptions};

use super::login::Login;
use super::login_settings;
use super::properties::{ClientSettingsError, Properties, read_file};

/// The settings of a client's connections. The default, used by CLI commands, is plaintext without a login. Cheap to clone.
#[derive(Clone)]
pub struct Connector {
    /// Sent with every request, for the broker's logs, metrics and quotas.
    pub(super) client_id: Arc<str>,
    tls: Option<ClientTls>,
    pub(super) login: Option<Arc<Login>>,
    /// Whether responses are checked before they are decoded.
    pub(super) checks_responses: bool,
}

/// The result of applying a client's properties.
pub struct Configured {
    pub connector: Connector,
    /// `bootstrap.servers`.
    pub bootstrap: Option<String>,
    /// Names the security settings that have no effect.
    pub warning: Option<String>,
}

impl Default for Connector {
    fn default() -> Connector {
        Connector { client_id: "norn-cli".into(), tls: None, login: None, checks_responses: false }
    }
}

impl Connector {
    /// Creates a connector for a client that runs inside a node. It validates responses before decoding, so that no response can
    /// crash the process.
    pub fn checking(client_id: &str) -> Connector {
        Connector { client_id: client_id.into(), checks_responses: true, ..Connector::default() }
    }

    /// Applies a client's properties, and reads the stores that they name.
    pub async fn configure(
        self,
        layers: Vec<Layer>,
        platform: Platform,
    ) -> Result<Configured, ClientSettingsError> {
        let properties = Properties::load(layers).await?;
        let protocol = properties
            .get("security.protocol")
            .map_or("PLAINTEXT".to_owned(), |name| name.to_ascii_uppercase());
        if !["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&protocol.as_str()) {
            return Err(ClientSettingsError::invalid(
                "security.protocol",
                "PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL",
            ));
        }

        let tls = if protocol.ends_with("SSL") { Some(tls(&properties, platform).await?) } else { None };
        let login = protocol.starts_with("SASL").then(|| login_settings::login(&properties, platform));
        let connector = Connector {
            client_id: properties.get("client.id").map_or(self.client_id, Arc::from),
            tls,
            login: login.transpose()?.map(Arc::new),
            checks_responses: self.checks_responses,
        };
        let unused = properties.unused().join(", ");
        let warning =
            (!unused.is_empty()).then(|| format!("no effect with security.protocol={protocol}: {unused}"));
        Ok(Configured { connector, bootstrap: properties.get("bootstrap.servers"), warning })
    }

    /// Returns a TLS configuration that trusts the system's CAs, and has no client certificate.
    pub async fn default_tls(platform: Platform) -> Result<ClientTls, ClientSettingsError> {
        tls(&Properties::default(), platform).await
    }

    pub fn tls(&self) -> Option<&ClientTls> {
        self.tls.as_ref()
    }
}

async fn tls(properties: &Properties, platform: Platform) -> Result<ClientTls, ClientSettingsError> {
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
            "true; name the broker's certificate authority in ssl.ca.location",
        ));
    }

    let algorithm = properties.stated("ssl.endpoint.identification.algorithm").map(str::to_ascii_lowercase);
    let host_check = match algorithm.as_deref() {
        None | Some("https") => HostCheck::Verify,
        Some("" | "none") => HostCheck::Skip,
        Some(_) => return Err(invalid("ssl.endpoint.identification.algorithm", "https, none or empty")),
    };
    let mut options = TlsOptions {
        protocols: properties.list("ssl.enabled.protocols"),
        cipher_suites: properties.list("ssl.cipher.suites"),
        ..TlsOptions::default()
    };
    if let Some(store) = KeyStore::from_settings(|name| properties.get(name))? {
        options.identity = Some(store.load(platform).await?);
    }
    options.roots = match TrustStore::from_settings(|name| properties.get(name))? {
        Some(store) => store.load(platform).await?,
        None => task::blocking("read the system's certificates", move || platform.system_roots()).await,
    };
    if options.roots.is_empty() {
        return Err(invalid(
            "ssl.truststore.location",
            "set, since this machine trusts no certificate authority",
        ));
    }
    if let Some(path) = properties.get("ssl.crl.location") {
        options.crls = revocation_lists(&path, &read_file(&path, Path::new(&path)).await?)?;
    }
    Ok(ClientTls::new(&options, host_check)?)
}
