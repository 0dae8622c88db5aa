//! Key stores and trust stores as Kafka's settings describe them: a file with its passwords, or PEM in the settings themselves.

use std::fmt;
use std::path::PathBuf;

use bytes::Bytes;
use norn_env::tls::{CertificateDer, CertificateRevocationListDer, Identity};
use norn_env::{files, task};

use super::error::{Cause, SettingError, StoreError};
use super::format::{self, Purpose};
use super::platform::Platform;
use super::{identity, pem};
use crate::Secret;

const KEY_LOCATION: &str = "ssl.keystore.location";
const KEY: &str = "ssl.keystore.key";
const CHAIN: &str = "ssl.keystore.certificate.chain";
const TRUST_LOCATION: &str = "ssl.truststore.location";
const CERTIFICATES: &str = "ssl.truststore.certificates";

/// The bytes of a store. Equal content decodes to equal keys.
#[derive(Clone, PartialEq, Eq)]
pub struct Content(Bytes);

impl From<Vec<u8>> for Content {
    fn from(bytes: Vec<u8>) -> Content {
        Content(bytes.into())
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Content({} bytes)", self.0.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Location {
    File(PathBuf),
    Inline { setting: &'static str, text: Secret },
}

impl Location {
    /// The file in the setting `name`, or else the `text` of the setting `inline`.
    fn choose(
        name: &'static str,
        path: Option<String>,
        inline: &'static str,
        text: Option<String>,
    ) -> Result<Option<Location>, SettingError> {
        let invalid = |allowed| Err(SettingError { name, allowed });
        match (path, text) {
            (Some(_), Some(_)) => invalid(format!("empty, since {inline} is set too; remove one of the two")),
            (Some(path), None) if path.contains("-----BEGIN") => {
                invalid(format!("the path of a file; PEM itself belongs in {inline}"))
            }
            (Some(path), None) => Ok(Some(Location::File(path.into()))),
            (None, text) => {
                Ok(text.map(|text| Location::Inline { setting: inline, text: Secret::new(text) }))
            }
        }
    }

    async fn read(&self) -> Result<Content, StoreError> {
        match self {
            Location::File(path) => files::read(path)
                .await
                .map(Content)
                .map_err(|error| self.error(Cause::Unreadable(error.to_string()))),
            Location::Inline { text, .. } => Ok(text.expose().as_bytes().to_vec().into()),
        }
    }

    fn error(&self, cause: Cause) -> StoreError {
        StoreError { store: self.to_string(), cause }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Location::File(path) => write!(f, "{}", path.display()),
            Location::Inline { setting, .. } => f.write_str(setting),
        }
    }
}

/// Checks a store's type. The content decides among the file formats. Other types, such as PKCS11, keep their keys outside a file.
fn check_type(name: &'static str, kind: Option<String>) -> Result<(), SettingError> {
    match kind.map(|kind| kind.to_ascii_uppercase()).as_deref() {
        None | Some("JKS" | "PKCS12" | "PEM") => Ok(()),
        Some(_) => Err(SettingError { name, allowed: "one of PEM, PKCS12, JKS".to_owned() }),
    }
}

/// The location of a private key and its certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyStore {
    location: Location,
    password: Option<Secret>,
    key_password: Option<Secret>,
}

impl KeyStore {
    /// The store that the settings describe, if any. `get` looks up a setting by Kafka's name.
    pub fn from_settings(get: impl Fn(&str) -> Option<String>) -> Result<Option<KeyStore>, SettingError> {
        let get = |name: &str| get(name).filter(|value| !value.is_empty());
        check_type("ssl.keystore.type", get("ssl.keystore.type"))?;
        let missing = |name, other| SettingError { name, allowed: format!("set, since {other} is") };
        let text = match (get(KEY), get(CHAIN)) {
            (Some(key), Some(chain)) if key == chain => Some(key),
            (Some(key), Some(chain)) => Some(format!("{chain}\n{key}")),
            (Some(_), None) => return Err(missing(CHAIN, KEY)),
            (None, Some(_)) => return Err(missing(KEY, CHAIN)),
            (None, None) => None,
        };
        let location = Location::choose(KEY_LOCATION, get(KEY_LOCATION), KEY, text)?;
        Ok(location.map(|location| KeyStore {
            location,
            password: get("ssl.keystore.password").map(Secret::new),
            key_password: get("ssl.key.password").map(Secret::new),
        }))
    }

    pub async fn read(&self) -> Result<Content, StoreError> {
        self.location.read().await
    }

    /// Decodes what [`KeyStore::read`] returned. Deriving keys from passwords is slow, so this belongs on a blocking thread.
    pub fn decode(&self, content: &Content, platform: Platform) -> Result<Identity, StoreError> {
        let purpose = Purpose::Key { key_password: self.key_password.as_ref().map(Secret::expose) };
        format::entries(&content.0, self.password.as_ref().map(Secret::expose), purpose, platform)
            .and_then(|entries| identity::assemble(format::only(entries.keys)?, entries.certificates))
            .map_err(|cause| self.location.error(cause))
    }

    /// Reads and decodes the store.
    pub async fn load(&self, platform: Platform) -> Result<Identity, StoreError> {
        let store = self.clone();
        let content = self.read().await?;
        task::blocking("decode a key store", move || store.decode(&content, platform)).await
    }
}

impl fmt::Display for KeyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.location)
    }
}

/// The location of trusted certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustStore {
    location: Location,
    password: Option<Secret>,
}

impl TrustStore {
    /// The store that the settings describe, if any. `get` looks up a setting by Kafka's name.
    pub fn from_settings(get: impl Fn(&str) -> Option<String>) -> Result<Option<TrustStore>, SettingError> {
        let get = |name: &str| get(name).filter(|value| !value.is_empty());
        check_type("ssl.truststore.type", get("ssl.truststore.type"))?;
        let location =
            Location::choose(TRUST_LOCATION, get(TRUST_LOCATION), CERTIFICATES, get(CERTIFICATES))?;
        Ok(location.map(|location| TrustStore {
            location,
            password: get("ssl.truststore.password").map(Secret::new),
        }))
    }

    pub async fn read(&self) -> Result<Content, StoreError> {
        self.location.read().await
    }

    /// Decodes what [`TrustStore::read`] returned, to at least one certificate. This belongs on a blocking thread.
    pub fn decode(
        &self,
        content: &Content,
        platform: Platform,
    ) -> Result<Vec<CertificateDer<'static>>, StoreError> {
        format::entries(&content.0, self.password.as_ref().map(Secret::expose), Purpose::Trust, platform)
            .and_then(|entries| {
                if entries.trusted.is_empty() { Err(Cause::NoCertificate) } else { Ok(entries.trusted) }
            })
            .map_err(|cause| self.location.error(cause))
    }

    /// Reads and decodes the store.
    pub async fn load(&self, platform: Platform) -> Result<Vec<CertificateDer<'static>>, StoreError> {
        let store = self.clone();
        let content = self.read().await?;
        task::blocking("decode a trust store", move || store.decode(&content, platform)).await
    }
}

impl fmt::Display for TrustStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.location)
    }
}

/// The certificate revocation lists in the file `name`: several in PEM, or one in DER.
pub fn revocation_lists(
    name: &str,
    content: &[u8],
) -> Result<Vec<CertificateRevocationListDer<'static>>, StoreError> {
    let lists = match pem::text_of(content) {
        Some(text) => pem::sections(&text).map(|sections| sections.revocation_lists),
        None if content.is_empty() => Err(Cause::Empty),
        None => Ok(vec![content.to_vec().into()]),
    };
    lists
        .and_then(|lists| if lists.is_empty() { Err(Cause::NoRevocationList) } else { Ok(lists) })
        .map_err(|cause| StoreError { store: name.to_owned(), cause })
}
