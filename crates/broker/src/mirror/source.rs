//! Connects to the source of a mirror. Its secrets are in a file on each node, and that file has the address too, so that no request
//! can send them elsewhere.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use kafka_protocol::messages::MetadataRequest;
use norn_env::{files, text};
use norn_protocol::frame::FrameError;

use crate::{
    client::{addresses, printable, Client, ClientError, ClientSettingsError, Connector},
    config::{
        file::{self, providers, SettingsError},
        Config, Layer,
    },
    security::keys::{Platform, SettingError},
};

/// The characters of an explanation. A source chooses a part of them.
const EXPLANATION_CHARS_MAX: usize = 600;

/// How this node reaches the sources of mirrors.
#[derive(Clone)]
pub(crate) struct Sources {
    dir: Option<PathBuf>,
    platform: Platform,
}

impl Sources {
    pub fn new(config: &Config) -> Sources {
        Sources { dir: config.mirror().config_dir, platform: config.platform() }
    }

    /// Connects as the mirror's file says now. Without a file it connects to `address`, with plaintext and no login.
    /// `cluster` is the id of the source, if that is known.
    pub async fn connect(
        &self,
        name: &str,
        address: Option<&str>,
        cluster: Option<&str>,
    ) -> Result<Client, ClientError> {
        let file = format!("{name}.properties");
        let plain = Connector::checking(&format!("norn-mirror-{name}"));
        let path = if name.contains('/') { None } else { self.dir.as_ref().map(|dir| dir.join(&file)) };
        let shown = path.as_ref().map_or(file, |path| path.display().to_string());
        let content = match &path {
            Some(path) => files::read(path).await,
            None => Err(io::Error::new(
                io::ErrorKind::NotFound,
                "mirror.config.dir is not set; set it, or pass --from",
            )),
        };
        let configured = match (content, address) {
            (Ok(content), _) => Box::pin(self.configure(plain, &shown, &content)).await,
            (Err(error), Some(address)) if error.kind() == io::ErrorKind::NotFound => {
                Ok((address.to_owned(), plain))
            }
            (Err(source), _) => Err(ClientSettingsError::Read { what: "this file".to_owned(), source }),
        };
        let (address, connector) =
            configured.map_err(|error| ClientError::Settings { path: shown, source: Box::new(error) })?;
        Box::pin(find_cluster(addresses(&address), Arc::new(connector), cluster)).await
    }

    async fn configure(
        &self,
        plain: Connector,
        path: &str,
        content: &[u8],
    ) -> Result<(String, Connector), ClientSettingsError> {
        let layers = file::layers(path, content, file::parse_properties)?;
        let layers = resolve_placeholders(layers).await?;
        let configured = plain.configure(layers, self.platform).await?;
        if let Some(warning) = configured.warning {
            tracing::debug!("{path}: {}", printable(&warning));
        }
        let missing = || SettingError {
            name: "bootstrap.servers",
            allowed: "set to the address of the source".to_owned(),
        };
        Ok((configured.bootstrap.ok_or_else(missing)?, configured.connector))
    }
}

/// Passes over the addresses at which another cluster answers, since that of a retired broker may be reused. The last one is not checked.
async fn find_cluster(
    mut left: Vec<String>,
    connector: Arc<Connector>,
    cluster: Option<&str>,
) -> Result<Client, ClientError> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    loop {
        let bootstrap = left.join(",");
        let mut client: Client = Client::connect(&bootstrap, connector.clone()).await?;
        if left.len() == 1 || cluster.is_none() {
            return Ok(client);
        }

        let response = client.metadata(&request).await?;
        let answering = client.any().await?.address().to_owned();
        let index = left.iter().position(|address| *address == answering);
        match index {
            Some(index) if response.cluster_id.as_deref() != cluster => {
                left.remove(index);
            }
            _ => return Ok(client),
        }
    }
}

/// The providers of placeholders cannot wait for a file. So each attempt names the next one that they need.
async fn resolve_placeholders(layers: Vec<Layer>) -> Result<Vec<Layer>, ClientSettingsError> {
    let mut read = ReadFiles::default();
    loop {
        let resolved = providers::resolve(layers.clone(), &read);
        let Some(path) = read.missing.take() else { return Ok(resolved.map_err(SettingsError::from)?) };
        let content = files::read(&path).await.and_then(|content| Ok(text::decode(&content)?));
        let content = content
            .map_err(|source| ClientSettingsError::Read { what: path.display().to_string(), source })?;
        read.files.insert(path, content);
    }
}

#[derive(Default)]
struct ReadFiles {
    files: BTreeMap<PathBuf, String>,
    missing: Cell<Option<PathBuf>>,
}

impl providers::Surroundings for ReadFiles {
    fn file(&self, path: &Path) -> io::Result<String> {
        self.files.get(path).cloned().ok_or_else(|| {
            self.missing.set(Some(path.to_owned()));
            io::ErrorKind::NotFound.into()
        })
    }

    fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name).ok()
    }
}

/// An error as one line of bounded length. The client's advice is for commands, so this names the mirror's file in its place.
pub(crate) fn explain(name: &str, error: &ClientError) -> String {
    let text = match error {
        ClientError::Frame { address, source: FrameError::TooLarge { size, max } } => format!(
            "{address} announced a response of {size} bytes, and the limit is {max}: is it a Kafka broker? If it has batches that \
             long, raise mirror.buffer.bytes"
        ),
        other => other.to_string().chars().take(EXPLANATION_CHARS_MAX).collect(),
    };
    let file = format!("{name}.properties in mirror.config.dir");
    let text = text.replace("pass --command-config", &format!("give each broker a file {file}"));
    printable(&text.replace("--command-config", &file).replace(" try `norn serve`", "").replace("\n ", ""))
}
