//! Reads how to reach the source of a mirror: its file, the files of its placeholders, and the stores that it names.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use norn_client::{ClientSettingsError, Connector, named_file, printable};
use norn_config::{
    Layer,
    file::{self, SettingsError, providers},
    security::keys::{Platform, SettingError},
};
use norn_env::{files, text};

/// The inputs from which a profile is built. Equal inputs give equal profiles.
#[derive(PartialEq)]
pub(super) enum Inputs {
    /// The mirror has no file, and uses this address with plaintext and no login.
    Address(String),
    File {
        /// The properties, with their placeholders resolved.
        layers: Vec<Layer>,
        /// The content of each file that they name, if it is readable.
        named: Vec<Option<Bytes>>,
    },
}

impl Inputs {
    /// Reads the inputs. `path` is `None` if this node has no directory for the files of mirrors.
    pub async fn read(path: Option<&Path>, address: Option<&str>) -> Result<Inputs, ClientSettingsError> {
        let source = match path {
            Some(path) => match files::read(path).await {
                Ok(content) => return Inputs::parse(path, &content).await,
                Err(error) => error,
            },
            None => io::Error::new(
                io::ErrorKind::NotFound,
                "mirror.config.dir is not set; set it, or pass --from",
            ),
        };
        match address {
            Some(address) if source.kind() == io::ErrorKind::NotFound => {
                Ok(Inputs::Address(address.to_owned()))
            }
            _ => Err(ClientSettingsError::Read { what: "this file".to_owned(), source }),
        }
    }

    async fn parse(path: &Path, content: &[u8]) -> Result<Inputs, ClientSettingsError> {
        let layers = file::layers(&path.display().to_string(), content, file::parse_properties)?;
        let layers = resolve_placeholders(layers).await?;
        let mut named = vec![];
        for layer in &layers {
            if let Some(path) = named_file(layer) {
                named.push(files::read(&path).await.ok());
            }
        }
        Ok(Inputs::File { layers, named })
    }
}

/// The addresses and the credentials for a source. Its connections share their tokens.
pub(super) struct Profile {
    /// The inputs are read before the connector reads its key stores, so a change in between is detected at the next
    /// comparison.
    pub inputs: Inputs,
    pub address: String,
    pub connector: Arc<Connector>,
}

impl Profile {
    pub async fn new(
        mirror: &str,
        inputs: Inputs,
        platform: Platform,
    ) -> Result<Profile, ClientSettingsError> {
        let plain = Connector::checking(&format!("norn-mirror-{mirror}"));
        let (address, connector) = match &inputs {
            Inputs::Address(address) => (address.clone(), plain),
            Inputs::File { layers, .. } => {
                let configured = plain.configure(layers.clone(), platform).await?;
                if let Some(warning) = configured.warning {
                    tracing::debug!("{mirror}.properties: {}", printable(&warning));
                }
                let missing = || SettingError {
                    name: "bootstrap.servers",
                    allowed: "set to the address of the source".to_owned(),
                };
                (configured.bootstrap.ok_or_else(missing)?, configured.connector)
            }
        };
        Ok(Profile { inputs, address, connector: Arc::new(connector) })
    }
}

/// Resolves the placeholders. Their providers cannot read files asynchronously, so each attempt reports the next file that they
/// need.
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
