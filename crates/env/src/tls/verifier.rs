//! Verifies the certificates of peers: by `webpki`'s rules, with two of Java's on top. A certificate that is itself in the trust store
//! is trusted, and a client may leave the host name unchecked.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_name, VerifierBuilderError, WebPkiServerVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme,
};

use super::error::{is_authority_as_peer, TlsError};
use super::options::{ClientAuth, TlsOptions};
use crate::crypto;

fn root_store(options: &TlsOptions) -> Arc<RootCertStore> {
    let mut store = RootCertStore::empty();
    // A store of public authorities may have some that cannot be used.
    store.add_parsable_certificates(options.roots.iter().cloned());
    Arc::new(store)
}

fn of_builder(error: VerifierBuilderError) -> TlsError {
    match error {
        VerifierBuilderError::InvalidCrl(error) => TlsError::RevocationList(format!("{error:?}")),
        _ => TlsError::NoRoots,
    }
}

/// Whether `error` is void, since the trust store has this very certificate. `webpki` checks the dates before it gives these errors.
fn is_trusted_itself(roots: &[CertificateDer<'static>], own: &CertificateDer<'_>, error: &Error) -> bool {
    let Error::InvalidCertificate(error) = error else { return false };
    (matches!(error, CertificateError::UnknownIssuer) || is_authority_as_peer(error))
        && roots.iter().any(|root| root.as_ref() == own.as_ref())
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    webpki: Arc<WebPkiServerVerifier>,
    roots: Vec<CertificateDer<'static>>,
    verifies_host: bool,
}

impl ServerVerifier {
    pub(super) fn new(options: &TlsOptions, verifies_host: bool) -> Result<ServerVerifier, TlsError> {
        let builder =
            WebPkiServerVerifier::builder_with_provider(root_store(options), Arc::new(crypto::provider()));
        let builder = builder.with_crls(options.crls.clone()).allow_unknown_revocation_status();
        Ok(ServerVerifier {
            webpki: builder.build().map_err(of_builder)?,
            roots: options.roots.clone(),
            verifies_host,
        })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match self.webpki.verify_server_cert(own, issuers, name, ocsp_response, now) {
            // The name is checked last, so the chain is valid.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.verifies_host => Ok(ServerCertVerified::assertion()),
            Err(error) if is_trusted_itself(&self.roots, own, &error) => {
                if self.verifies_host {
                    verify_server_name(&ParsedCertificate::try_from(own)?, name)?;
                }
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}

#[derive(Debug)]
pub(super) struct ClientVerifier {
    webpki: Arc<dyn ClientCertVerifier>,
    roots: Vec<CertificateDer<'static>>,
    is_required: bool,
}

impl ClientVerifier {
    pub(super) fn new(options: &TlsOptions, client_auth: ClientAuth) -> Result<ClientVerifier, TlsError> {
        let builder =
            WebPkiClientVerifier::builder_with_provider(root_store(options), Arc::new(crypto::provider()));
        let builder = builder.with_crls(options.crls.clone()).allow_unknown_revocation_status();
        Ok(ClientVerifier {
            webpki: builder.build().map_err(of_builder)?,
            roots: options.roots.clone(),
            is_required: client_auth == ClientAuth::Required,
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.webpki.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match self.webpki.verify_client_cert(own, issuers, now) {
            Err(error) if is_trusted_itself(&self.roots, own, &error) => Ok(ClientCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls12_signature(message, own, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.webpki.verify_tls13_signature(message, own, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.webpki.supported_verify_schemes()
    }
}
