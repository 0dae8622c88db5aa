//! One valid set of a listener's key, certificates, trust and revocation lists.

use bytes::Bytes;
use norn_config::{
    PeerRules, TlsSettings,
    security::keys::{self, Cause, Certificate, Content, Platform, StoreError, date},
};
use norn_env::tls::{CertificateDer, ClientTls, Identity, ServerTls, TlsError, TlsOptions};
use norn_env::{clock, files};

/// Why the files of a listener cannot be used. Each message names the file and the cause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeysError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("{file}: {cause}")]
    Invalid { file: String, cause: String },
    /// The keys are valid for clients, but other nodes would reject them.
    #[error("{file}: other nodes with these settings would reject this node, since {cause}")]
    NotForPeers { file: String, cause: String },
}

/// The content of a listener's files at one time.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Contents {
    key_store: Content,
    trust_store: Option<Content>,
    revocation_lists: Option<Bytes>,
}

impl Contents {
    pub async fn read(settings: &TlsSettings) -> Result<Contents, KeysError> {
        let mut contents = Contents {
            key_store: settings.key_store.read().await?,
            trust_store: None,
            revocation_lists: None,
        };
        if let Some(store) = &settings.trust_store {
            contents.trust_store = Some(store.read().await?);
        }
        if let Some(path) = &settings.revocation_lists {
            let unreadable = |error: std::io::Error| StoreError {
                store: path.display().to_string(),
                cause: Cause::Unreadable(error.to_string()),
            };
            contents.revocation_lists = Some(files::read(path).await.map_err(unreadable)?);
        }
        Ok(contents)
    }
}

/// One valid set of a listener's key, certificates, trust and revocation lists.
pub(super) struct KeySet {
    pub contents: Contents,
    pub certificate: Certificate,
    pub server: ServerTls,
    /// The configuration for outgoing connections. Only the listener for other nodes has one.
    pub client: Option<ClientTls>,
}

impl KeySet {
    /// Decodes and validates `contents`, which blocks. With `peers`, the certificate must also pass this node's checks of other nodes.
    pub fn decode(
        contents: Contents,
        settings: &TlsSettings,
        peers: Option<&PeerRules>,
        platform: Platform,
    ) -> Result<KeySet, KeysError> {
        let identity = settings.key_store.decode(&contents.key_store, platform)?;
        let file = settings.key_store.to_string();
        let certificate =
            own_certificate(&identity).map_err(|cause| KeysError::Invalid { file: file.clone(), cause })?;
        let lists = settings.revocation_lists.as_ref().zip(contents.revocation_lists.as_ref());
        let lists = lists.map(|(path, content)| keys::revocation_lists(&path.display().to_string(), content));
        let options = TlsOptions {
            identity: Some(identity),
            roots: roots(&contents, settings, platform)?,
            crls: lists.transpose()?.unwrap_or_default(),
            protocols: settings.protocols.clone(),
            cipher_suites: settings.cipher_suites.clone(),
        };
        let server =
            ServerTls::new(&options, settings.client_auth).map_err(|error| blame(&error, settings))?;
        let Some(peers) = peers else { return Ok(KeySet { contents, certificate, server, client: None }) };
        let client =
            ClientTls::new(&options, settings.host_check).map_err(|error| blame(&error, settings))?;
        if let Err(error) = options.check_own_identity(None) {
            return Err(KeysError::NotForPeers { file, cause: error.to_string() });
        }
        if let Some(host) = &peers.host
            && options.check_own_identity(Some(host)).is_err()
        {
            return Err(KeysError::NotForPeers { file, cause: wrong_host(host, &certificate) });
        }
        if !peers.admits(&certificate.subject, &certificate.subject, &settings.rules) {
            let cause = format!(
                "its subject {:?} is not in peer.principals: {}",
                certificate.subject,
                PeerRules::advice(&certificate.subject)
            );
            return Err(KeysError::NotForPeers { file, cause });
        }
        Ok(KeySet { contents, certificate, server, client: Some(client) })
    }

    /// Checks that the settings allow this set to replace the `former` one.
    pub fn may_follow(&self, former: &KeySet, settings: &TlsSettings) -> Result<(), KeysError> {
        let old = &former.certificate;
        let new = &self.certificate;
        let missing = old.alt_names.iter().find(|name| !new.alt_names.contains(name));
        let cause = if !settings.allows_subject_changes && old.subject != new.subject {
            format!(
                "the subject has changed from {:?} to {:?}, and ssl.allow.dn.changes is false",
                old.subject, new.subject
            )
        } else if settings.allows_name_changes {
            return Ok(());
        } else if let Some(name) = missing {
            format!("the certificate lacks the former name {name:?}, and ssl.allow.san.changes is false")
        } else {
            return Ok(());
        };
        Err(KeysError::Invalid { file: settings.key_store.to_string(), cause })
    }
}

/// Explains that the certificate does not name this node's address for other nodes. That address is often a default, so it may be
/// wrong rather than the certificate.
fn wrong_host(host: &str, certificate: &Certificate) -> String {
    let cause = format!("the certificate is not valid for the host {host}, at which they would reach it");
    let reissue = format!("the certificate with {host} as a subject alternative name (SAN)");
    if certificate.alt_names.is_empty() {
        return format!("{cause}. The CN does not count: reissue {reissue}");
    }
    let names = certificate.alt_names.join(", ").replace(char::is_control, "?");
    format!(
        "{cause}. If they can reach it as one of the certificate's names ({names}), add the controller listener with that name to \
         advertised.listeners, as in CONTROLLER://NAME:PORT. Otherwise reissue {reissue}"
    )
}

/// The certificate of `identity`, or why no client would accept it.
fn own_certificate(identity: &Identity) -> Result<Certificate, String> {
    let der = identity.chain.first().ok_or_else(|| TlsError::NoIdentity.to_string())?;
    let certificate = Certificate::parse(der).map_err(|error| error.to_string())?;
    identity.check().map_err(|error| error.to_string())?;
    let now = clock::wall_ms();
    let subject = &certificate.subject;
    if now > certificate.not_after_ms {
        return Err(format!(
            "the certificate of {subject:?} expired on {}: renew it",
            date(certificate.not_after_ms)
        ));
    }
    if now < certificate.not_before_ms {
        let from = date(certificate.not_before_ms);
        return Err(format!(
            "the certificate of {subject:?} is not valid before {from}: check this node's clock"
        ));
    }
    Ok(certificate)
}

/// The trusted CAs. A port without a trust store asks for no certificates.
fn roots(
    contents: &Contents,
    settings: &TlsSettings,
    platform: Platform,
) -> Result<Vec<CertificateDer<'static>>, StoreError> {
    match settings.trust_store.as_ref().zip(contents.trust_store.as_ref()) {
        Some((store, content)) => store.decode(content, platform),
        None => Ok(vec![]),
    }
}

/// Converts `error` into an error that names the file or setting that caused it.
fn blame(error: &TlsError, settings: &TlsSettings) -> KeysError {
    let file = match (error, &settings.trust_store, &settings.revocation_lists) {
        (TlsError::NoRoots, Some(store), _) => store.to_string(),
        (TlsError::NoRoots, None, _) => "ssl.truststore.location".to_owned(),
        (TlsError::RevocationList(_), _, Some(path)) => path.display().to_string(),
        (TlsError::NoCipherSuite, ..) => "ssl.cipher.suites".to_owned(),
        _ => settings.key_store.to_string(),
    };
    KeysError::Invalid { file, cause: error.to_string() }
}
