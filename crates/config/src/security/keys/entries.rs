//! The content of a store, whatever its format.

use norn_env::tls::{CertificateDer, PrivateKeyDer};

/// Keys and certificates after decryption.
#[derive(Debug, Default)]
pub struct Entries {
    pub keys: Vec<PrivateKeyDer<'static>>,
    /// All certificates. Those that the store links to a key come first.
    pub certificates: Vec<CertificateDer<'static>>,
    /// The certificates that are trusted if the store is used as a trust store. As in Java, the issuers in a key's chain are
    /// excluded.
    pub trusted: Vec<CertificateDer<'static>>,
}
