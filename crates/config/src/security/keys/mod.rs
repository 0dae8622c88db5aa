//! Key stores and trust stores as `openssl` and `keytool` write them, and the names of principals in certificates.
//!
//! A store's format is detected by its content, since Java reads PKCS12 under the type JKS too. This module decodes PEM and JKS. The
//! program supplies the decoders that need ciphers, as a [`Platform`].

mod certificate;
mod entries;
mod error;
mod format;
mod identity;
mod jks;
mod pem;
mod platform;
mod rules;
mod store;
mod subject;

pub use certificate::{Certificate, CertificateError, date};
pub use entries::Entries;
pub use error::{Cause, SettingError, StoreError};
pub use norn_env::tls::Identity;
pub use platform::{Decoders, Platform};
pub use rules::PrincipalRules;
pub use store::{Content, KeyStore, TrustStore, revocation_lists};

#[cfg(test)]
mod tests;
