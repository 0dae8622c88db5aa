//! Why a store cannot be used. No message contains anything from a key or a password.

/// A store that cannot be used, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{store}: {cause}")]
pub struct StoreError {
    /// The path of the file, or the setting that has the content.
    pub store: String,
    pub cause: Cause,
}

/// What is wrong with a store.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Cause {
    #[error("could not read the file: {0}")]
    Unreadable(String),
    #[error("it is empty")]
    Empty,
    #[error("it is neither PEM, PKCS12 nor JKS")]
    UnknownFormat,
    #[error("{what} is not supported; convert it with: {command}")]
    Unsupported { what: &'static str, command: &'static str },
    #[error("{0} needs a decoder that only the `norn` binary includes; use PEM without encryption")]
    NoDecoder(&'static str),
    #[error("it is incomplete or corrupt: {0}")]
    Corrupt(&'static str),
    #[error("it needs a password, and none is set")]
    NoPassword,
    #[error("wrong password for the store, or the file was changed after it was written")]
    WrongPassword,
    #[error("its key is encrypted: set ssl.key.password")]
    NoKeyPassword,
    #[error("wrong password for its key: check ssl.key.password, which defaults to the store's password")]
    WrongKeyPassword,
    #[error("it has no private key; a key store needs a key and its certificate")]
    NoKey,
    #[error("it has {0} private keys; keep one, and give each listener that needs another key its own store")]
    SeveralKeys(usize),
    #[error("it has no certificate")]
    NoCertificate,
    #[error("it has a key but no certificate; append the certificate and its chain")]
    KeyWithoutCertificate,
    #[error("it has no certificate revocation list")]
    NoRevocationList,
}

/// The error for invalid key store or trust store settings.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name} must be {allowed}")]
pub struct SettingError {
    /// Kafka's name, without a prefix.
    pub name: &'static str,
    /// The end of a sentence that starts with "must be".
    pub allowed: String,
}
