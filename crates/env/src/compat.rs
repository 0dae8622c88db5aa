//! Released items that Norn no longer uses. Each is re-exported at its released path.

use crate::crypto::RsaScheme;

/// Verifies a signature of [`RsaScheme::Rs256`].
#[deprecated(note = "use `RsaScheme::verify`")]
pub fn verify_rs256(n: &[u8], e: &[u8], message: &[u8], signature: &[u8]) -> bool {
    RsaScheme::Rs256.verify(n, e, message, signature)
}

/// Verifies a signature of [`RsaScheme::Ps256`].
#[deprecated(note = "use `RsaScheme::verify`")]
pub fn verify_ps256(n: &[u8], e: &[u8], message: &[u8], signature: &[u8]) -> bool {
    RsaScheme::Ps256.verify(n, e, message, signature)
}
