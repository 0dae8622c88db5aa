//! The versions and cipher suites of TLS, under Java's names.

use std::sync::LazyLock;

use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::version::{TLS12, TLS13};
use rustls::{NamedGroup, SignatureScheme, SupportedCipherSuite, SupportedProtocolVersion, Tls12CipherSuite};

use super::options::TlsOptions;
use crate::crypto;

/// The supported versions.
pub const PROTOCOLS: [&str; 2] = ["TLSv1.2", "TLSv1.3"];

/// The supported cipher suites, the preferred one first.
pub fn cipher_suites() -> Vec<String> {
    PREFERRED.iter().map(name).collect()
}

/// The cipher suites in order of preference. AES-128 comes first, since it needs the least CPU time.
static PREFERRED: LazyLock<Vec<SupportedCipherSuite>> = LazyLock::new(|| {
    let mut suites: Vec<_> = crypto::provider().cipher_suites.into_iter().map(with_ed448).collect();
    suites.sort_by_key(|suite| !name(suite).contains("AES_128"));
    suites
});

/// A suite of TLS 1.2 lists its signature schemes, and those of `ring` lack Ed448.
fn with_ed448(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let SupportedCipherSuite::Tls12(original) = suite else { return suite };
    if !original.sign.contains(&SignatureScheme::ED25519) {
        return suite;
    }
    let sign = [original.sign, &[SignatureScheme::ED448]].concat().leak();
    let extended = Tls12CipherSuite { common: CipherSuiteCommon { ..original.common }, sign, ..*original };
    SupportedCipherSuite::Tls12(Box::leak(Box::new(extended)))
}

fn name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}

/// A provider with the chosen suites, and the chosen versions that have one of these. Unknown names select nothing.
pub(super) fn select(options: &TlsOptions) -> (CryptoProvider, Vec<&'static SupportedProtocolVersion>) {
    let all = &*PREFERRED;
    let named = |wanted: &String| all.iter().find(|suite| name(suite) == *wanted).copied();
    let cipher_suites: Vec<SupportedCipherSuite> = if options.cipher_suites.is_empty() {
        all.clone()
    } else {
        options.cipher_suites.iter().filter_map(named).collect()
    };
    let mut versions = vec![];
    for (protocol, version) in PROTOCOLS.into_iter().zip([&TLS12, &TLS13]) {
        let is_chosen =
            options.protocols.is_empty() || options.protocols.iter().any(|chosen| chosen == protocol);
        if is_chosen && cipher_suites.iter().any(|suite| suite.version() == version) {
            versions.push(version);
        }
    }

    let mut provider = CryptoProvider { cipher_suites, ..crypto::provider() };
    if cfg!(madsim) {
        // A server picks P-384 wherever the list has it, and that key exchange takes most of the CPU time of a handshake.
        provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    }
    (provider, versions)
}
