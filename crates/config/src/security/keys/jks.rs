//! Reads Java's own format of key stores. It has no specification; `sun.security.provider.JavaKeyStore` defines it.
//!
//! A file consists of a header, entries, and a SHA-1 digest over the password and those bytes. Certificates are unencrypted. Each
//! key is masked with a chain of SHA-1 digests of its own password.

use norn_env::crypto::{self, Hash};
use norn_env::tls::{CertificateDer, PrivateKeyDer};
use x509_cert::der::{Decode, asn1::AnyRef};

use super::entries::Entries;
use super::error::Cause;

pub(super) const MAGIC: [u8; 4] = [0xfe, 0xed, 0xfe, 0xed];
const KEY_ENTRY: u32 = 1;
const CERTIFICATE_ENTRY: u32 = 2;
const DIGEST_BYTES: usize = 20;
const DATE_BYTES: usize = 8;
/// The constant that is hashed between the password and the entries in the file's digest.
const DIGEST_PHRASE: &[u8] = b"Mighty Aphrodite";

const TRUNCATED: Cause = Cause::Corrupt("it ends within an entry");

/// The certificates of a store, and its keys as they are stored. As in Java, the digest is only checked if there is a password.
pub(super) fn read<'a>(content: &'a [u8], password: Option<&str>) -> Result<(Entries, Vec<&'a [u8]>), Cause> {
    let mut reader = Reader { rest: content, has_types: true };
    reader.take(MAGIC.len())?;
    reader.has_types = match reader.number()? {
        1 => false,
        2 => true,
        _ => return Err(Cause::Corrupt("its version of JKS is unknown")),
    };

    let mut entries = Entries::default();
    let mut keys = Vec::new();
    let mut others = Vec::new();
    for _ in 0..reader.number()? {
        let kind = reader.number()?;
        reader.skip_text()?;
        reader.take(DATE_BYTES)?;
        match kind {
            KEY_ENTRY => {
                keys.push(reader.bytes()?);
                let first = entries.certificates.len();
                for _ in 0..reader.number()? {
                    entries.certificates.push(reader.certificate()?);
                }
                entries.trusted.extend(entries.certificates.get(first).cloned());
            }
            CERTIFICATE_ENTRY => others.push(reader.certificate()?),
            _ => return Err(Cause::Corrupt("an entry has an unknown type")),
        }
    }

    let covered = &content[..content.len() - reader.rest.len()];
    let digest = reader.take(DIGEST_BYTES)?;
    if let Some(password) = password
        && !crypto::equal(digest, &sha1(&[&utf16(password), DIGEST_PHRASE, covered]))
    {
        return Err(Cause::WrongPassword);
    }
    entries.certificates.extend_from_slice(&others);
    entries.trusted.extend(others);
    Ok((entries, keys))
}

/// Decrypts a key that [`read`] returned.
pub(super) fn decrypt_key(stored: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, Cause> {
    let corrupt = || Cause::Corrupt("a key is malformed");
    let fields = Vec::<AnyRef<'_>>::from_der(stored).map_err(|_| corrupt())?;
    let [_algorithm, data] = fields[..] else { return Err(corrupt()) };
    let (salt, rest) = data.value().split_first_chunk::<DIGEST_BYTES>().ok_or_else(corrupt)?;
    let (masked, check) = rest.split_last_chunk::<DIGEST_BYTES>().ok_or_else(corrupt)?;
    let password = utf16(password);
    let mut key = Vec::with_capacity(masked.len());
    let mut mask = salt.to_vec();
    for block in masked.chunks(DIGEST_BYTES) {
        mask = sha1(&[&password, &mask]);
        key.extend(block.iter().zip(&mask).map(|(byte, mask)| byte ^ mask));
    }
    if crypto::equal(check, &sha1(&[&password, &key])) {
        Ok(PrivateKeyDer::Pkcs8(key.into()))
    } else {
        Err(Cause::WrongKeyPassword)
    }
}

fn sha1(parts: &[&[u8]]) -> Vec<u8> {
    Hash::Sha1.digest(&parts.concat())
}

fn utf16(password: &str) -> Vec<u8> {
    password.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

struct Reader<'a> {
    rest: &'a [u8],
    /// Whether each certificate is preceded by the name of its type.
    has_types: bool,
}

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], Cause> {
        self.rest.split_off(..len).ok_or(TRUNCATED)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Cause> {
        self.take(N)?.try_into().map_err(|_| TRUNCATED)
    }

    fn number(&mut self) -> Result<u32, Cause> {
        self.array().map(u32::from_be_bytes)
    }

    fn bytes(&mut self) -> Result<&'a [u8], Cause> {
        let len = self.number()?;
        self.take(len as usize)
    }

    fn skip_text(&mut self) -> Result<(), Cause> {
        let len = u16::from_be_bytes(self.array()?);
        self.take(len.into()).map(drop)
    }

    fn certificate(&mut self) -> Result<CertificateDer<'static>, Cause> {
        if self.has_types {
            self.skip_text()?;
        }
        Ok(self.bytes()?.to_vec().into())
    }
}
