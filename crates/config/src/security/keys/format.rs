//! Detects the format of a store, and decodes its entries.

use norn_env::tls::{CertificateDer, PrivateKeyDer};

use super::certificate::Certificate;
use super::entries::Entries;
use super::error::Cause;
use super::platform::Platform;
use super::{jks, pem};

const JCEKS_MAGIC: [u8; 4] = [0xce; 4];
const DER_SEQUENCE: u8 = 0x30;
/// The first field of a PKCS12 file: the integer 3.
const PKCS12_VERSION: [u8; 3] = [2, 1, 3];

/// What a store is opened for.
#[derive(Clone, Copy)]
pub(super) enum Purpose<'a> {
    /// Only certificates are needed, so keys stay encrypted where the format allows it.
    Trust,
    Key {
        key_password: Option<&'a str>,
    },
}

pub(super) fn entries(
    content: &[u8],
    password: Option<&str>,
    purpose: Purpose<'_>,
    platform: Platform,
) -> Result<Entries, Cause> {
    if content.trim_ascii().is_empty() {
        Err(Cause::Empty)
    } else if content.starts_with(&jks::MAGIC) {
        let (mut entries, keys) = jks::read(content, password)?;
        if let Purpose::Key { key_password } = purpose {
            let decrypt = |key| jks::decrypt_key(key, key_password.or(password).ok_or(Cause::NoPassword)?);
            entries.keys.push(decrypt(only(keys)?)?);
        }
        Ok(entries)
    } else if content.starts_with(&JCEKS_MAGIC) {
        let command = "keytool -importkeystore -srckeystore FILE -destkeystore NEW.p12 -deststoretype PKCS12";
        Err(Cause::Unsupported { what: "JCEKS", command })
    } else if is_pkcs12(content) {
        let key_password = match purpose {
            Purpose::Trust => None,
            Purpose::Key { key_password } => key_password,
        };
        let decode = platform.decoders("PKCS12")?.pkcs12;
        decode(content, password.unwrap_or_default(), key_password.unwrap_or_default())
    } else if let Some(text) = pem::text_of(content) {
        let pem::Sections { certificates, keys, .. } = pem::sections(&text)?;
        let keys = match purpose {
            Purpose::Trust => Vec::new(),
            Purpose::Key { key_password } => vec![pem_key(only(keys)?, key_password.or(password), platform)?],
        };
        Ok(Entries { keys, trusted: certificates.clone(), certificates })
    } else if Certificate::parse(content).is_ok() {
        let certificates = vec![CertificateDer::from(content.to_vec())];
        Ok(Entries { keys: Vec::new(), trusted: certificates.clone(), certificates })
    } else if PrivateKeyDer::try_from(content).is_ok() {
        let command = "openssl pkey -inform DER -in FILE | cat - CERTIFICATE.pem > NEW.pem";
        Err(Cause::Unsupported { what: "a key in DER", command })
    } else {
        Err(Cause::UnknownFormat)
    }
}

/// Returns the store's only key, or an error if it has several. Java would choose among them in hash table order.
pub(super) fn only<K>(mut keys: Vec<K>) -> Result<K, Cause> {
    match keys.len() {
        0 | 1 => keys.pop().ok_or(Cause::NoKey),
        count => Err(Cause::SeveralKeys(count)),
    }
}

fn is_pkcs12(content: &[u8]) -> bool {
    let [DER_SEQUENCE, length, rest @ ..] = content else { return false };
    let length_bytes = usize::from(length.saturating_sub(0x80));
    rest.get(length_bytes..).is_some_and(|fields| fields.starts_with(&PKCS12_VERSION))
}

fn pem_key(
    key: pem::Key,
    password: Option<&str>,
    platform: Platform,
) -> Result<PrivateKeyDer<'static>, Cause> {
    match key {
        pem::Key::Plain(key) => Ok(key),
        pem::Key::Encrypted(info) => {
            let password = password.ok_or(Cause::NoKeyPassword)?;
            (platform.decoders("an encrypted key")?.encrypted_key)(&info, password)
        }
        pem::Key::EncryptedTraditionally => Err(Cause::Unsupported {
            what: "a key with OpenSSL's traditional encryption",
            command: "openssl pkcs8 -topk8 -in FILE -out NEW.key",
        }),
    }
}
