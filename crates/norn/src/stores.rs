//! The decoders for key stores that need ciphers: PKCS12, and encrypted keys in PEM. The broker decodes the other formats itself.

use norn_config::security::keys::{Cause, Decoders, Entries, Platform};
use norn_env::tls::{CertificateDer, PrivateKeyDer};
use p12_keystore::error::Error;
use p12_keystore::{Pkcs12Archive, PrivateKeyBag};
use pkcs8::der::asn1::{Any, AnyRef, ObjectIdentifier};
use pkcs8::der::{self, Decode, Encode, Tag, TagNumber};
use rustls::pki_types::pem::PemObject;

/// The decoders for key and trust stores that this program passes to a broker or a client.
pub const PLATFORM: Platform = Platform::new(&DECODERS);

static DECODERS: Decoders = Decoders { pkcs12, encrypted_key, system_roots };

const DATA: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.7.1");
const SHROUDED_KEY_BAG: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.2.840.113549.1.12.10.1.2");
const PKCS12_VERSION: u8 = 3;

const REWRITE_STORE: &str = "openssl pkcs12 -legacy -in FILE -out NEW.pem";

fn pkcs12(content: &[u8], password: &str, key_password: &str) -> Result<Entries, Cause> {
    let unsupported = |what| Cause::Unsupported { what, command: REWRITE_STORE };
    let archive = match Pkcs12Archive::from_pkcs12(content, password) {
        Err(error) if is_decryption_failure(&error) => by_parts(content, password, key_password),
        decoded => decoded,
    };
    let Pkcs12Archive { keys, mut certs, .. } = archive.map_err(|error| match error {
        Error::MacError(_) if password.is_empty() => Cause::NoPassword,
        Error::MacError(_) => Cause::WrongPassword,
        _ if is_decryption_failure(&error) => Cause::WrongKeyPassword,
        // 0x80 is BER's indefinite length: the content ends with a marker.
        Error::DerError(_) if content.get(1) == Some(&0x80) => unsupported("PKCS12 in BER"),
        Error::DerError(_) | Error::X509Error(_) => Cause::Corrupt("it is not valid PKCS12"),
        _ => unsupported("the encryption of this PKCS12 store"),
    })?;
    certs.sort_by_key(|bag| bag.local_key_id.is_none());

    let mut entries = Entries { keys: keys.iter().map(private_key).collect(), ..Entries::default() };
    for bag in certs {
        let certificate = CertificateDer::from(bag.cert.as_der().to_vec());
        // Only `keytool` marks certificates as trusted. A store without keys can only be a trust store, so all its certificates
        // are trusted.
        if bag.trusted || bag.local_key_id.is_some() || keys.is_empty() {
            entries.trusted.push(certificate.clone());
        }
        entries.certificates.push(certificate);
    }
    Ok(entries)
}

/// Decrypts the key as the only entry of a PKCS12 store. That decoder limits the work of the key derivation, and also knows
/// PBE-SHA1-3DES, with which keys for Kafka on older JDKs are encrypted.
fn encrypted_key(info: &[u8], password: &str) -> Result<PrivateKeyDer<'static>, Cause> {
    let corrupt = || Cause::Corrupt("its key is malformed");
    let store = typed(SHROUDED_KEY_BAG, info.to_vec()).and_then(list_as_data).and_then(store_of);
    match Pkcs12Archive::from_pkcs12(&store.map_err(|_| corrupt())?, password) {
        Ok(archive) => archive.keys.first().map(private_key).ok_or_else(corrupt),
        Err(error) if is_decryption_failure(&error) => Err(Cause::WrongKeyPassword),
        Err(_) => Err(Cause::Unsupported {
            what: "the encryption of this key",
            command: "openssl pkcs8 -topk8 -provider legacy -provider default -in FILE -out NEW.key",
        }),
    }
}

/// Decodes each part of a store with either of the two passwords. The store's MAC has already been checked. Java's `KeyStore` can
/// give a key its own password, and Kafka reads such stores.
fn by_parts(content: &[u8], password: &str, key_password: &str) -> Result<Pkcs12Archive, Error> {
    let pfx = AnyRef::from_der(content)?;
    let auth_safe = second_field(pfx)?;
    let data = second_field(auth_safe)?;
    let mut all = Pkcs12Archive::default();
    let octets = AnyRef::from_der(data.value())?;
    for part in Vec::<AnyRef<'_>>::from_der(octets.value())? {
        let store = store_of(part.to_der()?)?;
        let decode = |password| Pkcs12Archive::from_pkcs12(&store, password);
        let Pkcs12Archive { keys, certs, .. } = decode(password).or_else(|_| decode(key_password))?;
        all.keys.extend(keys);
        all.certs.extend(certs);
    }
    Ok(all)
}

fn second_field(sequence: AnyRef<'_>) -> Result<AnyRef<'_>, Error> {
    sequence.decode_as::<Vec<AnyRef<'_>>>()?.get(1).copied().ok_or(Error::InvalidData)
}

/// Builds a PKCS12 store (RFC 7292) with one part and no MAC.
fn store_of(part: Vec<u8>) -> der::Result<Vec<u8>> {
    wrap(Tag::Sequence, [PKCS12_VERSION.to_der()?, list_as_data(part)?].concat())
}

/// Builds an unencrypted `ContentInfo` that contains a one-element list.
fn list_as_data(only: Vec<u8>) -> der::Result<Vec<u8>> {
    let list = wrap(Tag::Sequence, only)?;
    typed(DATA, wrap(Tag::OctetString, list)?)
}

fn typed(kind: ObjectIdentifier, content: Vec<u8>) -> der::Result<Vec<u8>> {
    let explicit = wrap(Tag::ContextSpecific { constructed: true, number: TagNumber(0) }, content)?;
    wrap(Tag::Sequence, [kind.to_der()?, explicit].concat())
}

fn wrap(tag: Tag, content: Vec<u8>) -> der::Result<Vec<u8>> {
    Any::new(tag, content)?.to_der()
}

fn is_decryption_failure(error: &Error) -> bool {
    matches!(error, Error::Pkcs5Error(_) | Error::UnpadError | Error::InvalidPrivateKey)
}

fn private_key(bag: &PrivateKeyBag) -> PrivateKeyDer<'static> {
    PrivateKeyDer::Pkcs8(bag.key.as_der().to_vec().into())
}

/// Loads the system's CA certificates. Honours `SSL_CERT_FILE` and `SSL_CERT_DIR`. Unreadable files are
/// skipped, as by OpenSSL.
#[allow(clippy::disallowed_methods, reason = "the simulation has no system certificates")]
fn system_roots() -> Vec<CertificateDer<'static>> {
    let mut roots = rustls_native_certs::load_native_certs().certs;
    // The library overlooks a certificate after a byte order mark, and all certificates of a file in UTF-16.
    if let Some(content) = std::env::var_os("SSL_CERT_FILE").and_then(|path| std::fs::read(path).ok()) {
        let text = norn_env::text::decode_lossy(&content).replace('\u{feff}', "");
        for certificate in CertificateDer::pem_slice_iter(text.as_bytes()).map_while(Result::ok) {
            if !roots.contains(&certificate) {
                roots.push(certificate);
            }
        }
    }
    roots
}
