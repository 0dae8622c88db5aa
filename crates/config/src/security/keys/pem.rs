//! Reads PEM (RFC 7468). Unlike rustls's reader, this one needs no line breaks: a value that is continued over several lines of a
//! properties file has none.

use base64::{Engine, engine::general_purpose::STANDARD};
use norn_env::tls::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};

use super::error::Cause;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";

/// The sections of a text, in their order. Those of other kinds, and all text between them, are left out.
#[derive(Default)]
pub(super) struct Sections {
    pub certificates: Vec<CertificateDer<'static>>,
    pub keys: Vec<Key>,
    pub revocation_lists: Vec<CertificateRevocationListDer<'static>>,
}

pub(super) enum Key {
    Plain(PrivateKeyDer<'static>),
    /// An `EncryptedPrivateKeyInfo` of PKCS8.
    Encrypted(Vec<u8>),
    /// A key encrypted in the traditional format of RFC 1421, whose key derivation is one round of MD5.
    EncryptedTraditionally,
}

/// The text of `content`, if it is PEM.
pub(super) fn text_of(content: &[u8]) -> Option<String> {
    let text = norn_env::text::decode_lossy(content);
    text.contains(BEGIN).then_some(text)
}

pub(super) fn sections(text: &str) -> Result<Sections, Cause> {
    let mut sections = Sections::default();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once(BEGIN) {
        let incomplete = || Cause::Corrupt("a section has no END line");
        let (label, after) = after.split_once(DASHES).ok_or_else(incomplete)?;
        let line = before.rsplit(['\n', '\r']).next().unwrap_or_default();
        if line.trim_start().starts_with('#') {
            rest = after;
            continue;
        }
        let (body, after) = after.split_once(&format!("-----END {label}{DASHES}")).ok_or_else(incomplete)?;
        sections.add(label, body)?;
        rest = after;
    }
    Ok(sections)
}

impl Sections {
    fn add(&mut self, label: &str, body: &str) -> Result<(), Cause> {
        match label {
            "CERTIFICATE" | "X509 CERTIFICATE" => self.certificates.push(decode(body)?.into()),
            "X509 CRL" => self.revocation_lists.push(decode(body)?.into()),
            "RSA PRIVATE KEY" | "EC PRIVATE KEY" if body.contains("Proc-Type:") => {
                self.keys.push(Key::EncryptedTraditionally);
            }
            "PRIVATE KEY" => self.keys.push(Key::Plain(PrivateKeyDer::Pkcs8(decode(body)?.into()))),
            "RSA PRIVATE KEY" => self.keys.push(Key::Plain(PrivateKeyDer::Pkcs1(decode(body)?.into()))),
            "EC PRIVATE KEY" => self.keys.push(Key::Plain(PrivateKeyDer::Sec1(decode(body)?.into()))),
            "ENCRYPTED PRIVATE KEY" => self.keys.push(Key::Encrypted(decode(body)?)),
            "PKCS7" => {
                let command = "openssl pkcs7 -print_certs -in FILE -out NEW.pem";
                return Err(Cause::Unsupported { what: "PKCS7", command });
            }
            "TRUSTED CERTIFICATE" => {
                let command = "openssl x509 -in FILE -out NEW.pem";
                return Err(Cause::Unsupported { what: "a TRUSTED CERTIFICATE", command });
            }
            _ => {}
        }
        Ok(())
    }
}

fn decode(body: &str) -> Result<Vec<u8>, Cause> {
    // A value from an environment variable still contains the escapes that a properties file would have resolved.
    let mut body = body.replace("\\n", "").replace("\\r", "");
    body.retain(|c| !c.is_whitespace() && c != '\\');
    STANDARD.decode(body).map_err(|_| Cause::Corrupt("a section is not Base64"))
}
