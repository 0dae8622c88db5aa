//! Loads the client properties file that `--command-config` names.

use std::borrow::Borrow;
use std::path::Path;

use norn_client::{ClientSettingsError, Connector};
use norn_env::files;
use norn_env::tls::ClientTls;

use crate::output::warn;
use crate::settings;
use crate::stores::PLATFORM;

/// The settings of all connections of a command. The default is plaintext without a login.
#[derive(Default)]
pub struct ClientSettings {
    /// `bootstrap.servers`.
    pub bootstrap: Option<String>,
    connector: Connector,
}

impl ClientSettings {
    /// Reads a client properties file, and the key and trust stores that it names. Warns about security settings that have no
    /// effect.
    pub async fn load(path: &Path) -> Result<ClientSettings, ClientSettingsError> {
        let unreadable = |source| ClientSettingsError::Read { what: "this file".to_owned(), source };
        let content = files::read(path).await.map_err(unreadable)?;
        let mut layers =
            settings::resolve_placeholders(settings::from_file(&path.display().to_string(), &content)?)?;
        let login = settings::kafka_opts::client_login(&layers).await;
        layers.extend(login);
        let configured = Connector::default().configure(layers, PLATFORM).await?;
        if let Some(warning) = configured.warning {
            warn(&format!("{}: {warning}", path.display()));
        }
        Ok(ClientSettings { bootstrap: configured.bootstrap, connector: configured.connector })
    }

    /// Returns a TLS configuration that trusts the system's CAs and has no client certificate.
    pub async fn default_tls() -> Result<ClientTls, ClientSettingsError> {
        Connector::default_tls(PLATFORM).await
    }

    pub fn tls(&self) -> Option<&ClientTls> {
        self.connector.tls()
    }
}

impl Borrow<Connector> for ClientSettings {
    fn borrow(&self) -> &Connector {
        &self.connector
    }
}
