//! The flags that specify a command's bootstrap servers and credentials.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use norn_env::clock::Duration;

use crate::client::{Client, ClientError, ClientSettings, ClientSettingsError, while_silent};

const BOOTSTRAP: &str = "127.0.0.1:9092";

#[derive(Debug, Args)]
pub(crate) struct Bootstrap {
    /// Addresses of brokers, as HOST:PORT, separated by commas [default: bootstrap.servers of --command-config, or 127.0.0.1:9092]
    #[arg(long, short, value_name = "ADDRESSES", env = "NORN_BOOTSTRAP_SERVER")]
    bootstrap_server: Option<String>,
    #[command(flatten)]
    config: CommandConfig,
}

#[derive(Debug, Args)]
pub(crate) struct CommandConfig {
    /// A Kafka client properties file, for TLS and SASL settings
    #[arg(long, value_name = "FILE", env = "NORN_COMMAND_CONFIG")]
    command_config: Option<PathBuf>,
}

impl Bootstrap {
    /// Returns the addresses to connect to, and the settings of each connection.
    pub async fn resolve(&self) -> Result<(String, Arc<ClientSettings>), ClientError> {
        let settings = self.config.load().await?;
        let stated = self.bootstrap_server.as_deref().or(settings.bootstrap.as_deref());
        Ok((stated.unwrap_or(BOOTSTRAP).to_owned(), Arc::new(settings)))
    }

    pub async fn connect(&self) -> Result<Client, ClientError> {
        let (addresses, settings) = self.resolve().await?;
        Client::connect(&addresses, settings).await
    }

    /// Connects to the cluster, and retries for up to `timeout` while the brokers do not respond.
    pub async fn connect_within(&self, timeout: Duration) -> Result<Client, ClientError> {
        let (addresses, settings) = self.resolve().await?;
        while_silent(timeout, async || Client::connect(&addresses, settings.clone()).await).await
    }
}

impl CommandConfig {
    pub async fn load(&self) -> Result<ClientSettings, ClientError> {
        let Some(path) = &self.command_config else { return Ok(ClientSettings::default()) };
        let in_file = |source: ClientSettingsError| ClientError::Settings {
            path: path.display().to_string(),
            source: Box::new(source),
        };
        ClientSettings::load(path).await.map_err(in_file)
    }
}
