//! Hooks that the binary supplies to the broker: decoders that need ciphers, and the operating system's trusted certificates. The
//! simulator and programs that embed a broker work without them.

use std::fmt;

use norn_env::tls::{CertificateDer, PrivateKeyDer};

use super::entries::Entries;
use super::error::Cause;

/// The functions of a [`Platform`]. Each may block for some time.
pub struct Decoders {
    /// Decodes a PKCS12 file with the passwords of the store and of its key. A password that is not set is passed as an empty
    /// string.
    pub pkcs12: fn(&[u8], &str, &str) -> Result<Entries, Cause>,
    /// Decrypts an `EncryptedPrivateKeyInfo` of PKCS8 with its password.
    pub encrypted_key: fn(&[u8], &str) -> Result<PrivateKeyDer<'static>, Cause>,
    pub system_roots: fn() -> Vec<CertificateDer<'static>>,
}

/// The optional platform hooks. The default has no decoders, and trusts no system certificates.
#[derive(Clone, Copy, Default)]
pub struct Platform(Option<&'static Decoders>);

impl Platform {
    pub const fn new(decoders: &'static Decoders) -> Platform {
        Platform(Some(decoders))
    }

    /// The certificates that the operating system trusts. Blocks.
    pub fn system_roots(self) -> Vec<CertificateDer<'static>> {
        self.0.map(|decoders| (decoders.system_roots)()).unwrap_or_default()
    }

    pub(super) fn decoders(self, format: &'static str) -> Result<&'static Decoders, Cause> {
        self.0.ok_or(Cause::NoDecoder(format))
    }
}

impl PartialEq for Platform {
    fn eq(&self, other: &Platform) -> bool {
        self.0.map(std::ptr::from_ref) == other.0.map(std::ptr::from_ref)
    }
}

impl Eq for Platform {}

impl fmt::Debug for Platform {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Platform").field("has_decoders", &self.0.is_some()).finish()
    }
}
