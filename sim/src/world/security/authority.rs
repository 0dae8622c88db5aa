//! A certificate authority. Its keys are Ed25519, whose signatures have a fixed length.

use std::ops::Range;
use std::time::Duration;

use norn_env::clock;
use norn_env::tls::Identity;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
    PKCS_ED25519,
};

/// More than any clock of a world is wrong by.
pub const DAY_MS: i64 = 86_400_000;

pub struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A key and its certificate, in PEM.
#[derive(Clone)]
pub struct Credentials {
    pub key: String,
    pub certificate: String,
    /// The 32 bytes that are secret.
    pub seed: Vec<u8>,
}

/// A period of validity, in Unix ms, that includes all of a run by any clock.
pub fn lasting() -> Range<i64> {
    clock::wall_ms() - 2 * DAY_MS..clock::wall_ms() + 3_650 * DAY_MS
}

impl Authority {
    pub fn new(name: &str) -> Self {
        let mut params = params(name, vec![], lasting());
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, new_key()).expect("the parameters are valid"))
    }

    /// The CA's own certificate, in PEM.
    pub fn certificate(&self) -> String {
        self.0.pem()
    }

    /// A new key, with a certificate for the subject `CN=name` and these host names or addresses.
    pub fn issue(&self, name: &str, hosts: Vec<String>, valid_ms: Range<i64>) -> Credentials {
        let key = new_key();
        let certificate = params(name, hosts, valid_ms).signed_by(&key, &*self.0);
        let certificate = certificate.expect("the parameters are valid").pem();
        // RFC 8410: the seed follows a header of a fixed length.
        Credentials { key: key.serialize_pem(), certificate, seed: key.serialized_der()[16..48].to_vec() }
    }
}

impl Credentials {
    pub fn identity(&self) -> Identity {
        Identity::from_pem(self.certificate.as_bytes(), self.key.as_bytes()).expect("it was just encoded")
    }

    /// The content of a key store.
    pub fn store(&self) -> String {
        format!("{}{}", self.key, self.certificate)
    }
}

fn new_key() -> KeyPair {
    KeyPair::generate_for(&PKCS_ED25519).expect("a world has random numbers")
}

fn params(name: &str, hosts: Vec<String>, valid_ms: Range<i64>) -> CertificateParams {
    let date = |ms: i64| rcgen::date_time_ymd(1970, 1, 1) + Duration::from_secs(ms.unsigned_abs() / 1_000);
    let mut params = CertificateParams::new(hosts).expect("the names are ASCII");
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date(valid_ms.start);
    params.not_after = date(valid_ms.end);
    params
}
