//! Which certificates are accepted, and an authority for the tests of this crate.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose, IsCa, KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};

use super::{ClientAuth, Identity, ServerTls, TlsOptions, cipher_suites};
use crate::testing::run;

pub(crate) struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    pub(crate) fn new(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    /// The options of an end that trusts this authority, and has a certificate of it for `localhost`.
    pub(crate) fn options(&self) -> TlsOptions {
        self.issue(|_| {})
    }

    fn issue(&self, change: impl FnOnce(&mut CertificateParams)) -> TlsOptions {
        let mut params = for_localhost();
        let key = KeyPair::generate().unwrap();
        change(&mut params);
        let pem = params.signed_by(&key, &self.0).unwrap().pem();
        let identity = Identity::from_pem(pem.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
        TlsOptions { identity: Some(identity), roots: vec![self.0.der().clone()], ..TlsOptions::default() }
    }
}

fn for_localhost() -> CertificateParams {
    CertificateParams::new(vec!["localhost".to_owned()]).unwrap()
}

fn assert_fails(options: &TlsOptions, host: Option<&str>, cause: &str) {
    let error = options.check_own_identity(host).unwrap_err().to_string();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn a_rejected_certificate_is_explained() {
    run(|| async {
        let authority = Authority::new("ours");
        let valid = authority.options();
        valid.check_own_identity(Some("localhost")).unwrap();
        assert_fails(&valid, Some("other"), "is not valid for the host other");
        let without_names = authority.issue(|params| params.subject_alt_names.clear());
        assert_fails(&without_names, Some("localhost"), "(SAN) are none");
        without_names.check_own_identity(None).unwrap();
        assert_fails(
            &authority.issue(|params| params.not_after = date_time_ymd(2001, 1, 1)),
            None,
            "has expired",
        );

        let only_server =
            authority.issue(|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]);
        assert_fails(&only_server, None, "extended key usage");
        for name in ["theirs", "ours"] {
            let foreign = TlsOptions { roots: valid.roots.clone(), ..Authority::new(name).options() };
            assert_fails(&foreign, None, "is not from a trusted authority");
        }
    });
}

#[test]
fn a_certificate_in_the_trust_store_is_trusted_until_it_expires() {
    run(|| async {
        let self_signed = |year| {
            let mut params = for_localhost();
            let key = KeyPair::generate().unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.not_after = date_time_ymd(year, 1, 1);
            let pem = params.self_signed(&key).unwrap().pem();
            let identity = Identity::from_pem(pem.as_bytes(), key.serialize_pem().as_bytes()).unwrap();
            TlsOptions { roots: identity.chain.clone(), identity: Some(identity), ..TlsOptions::default() }
        };
        let valid = self_signed(4000);
        valid.check_own_identity(Some("localhost")).unwrap();
        assert_fails(&valid, Some("other"), "is not valid for the host other");
        assert_fails(&self_signed(2001), None, "has expired");
        assert_fails(
            &TlsOptions { roots: valid.roots, ..self_signed(4000) },
            None,
            "is not from a trusted authority",
        );
    });
}

#[test]
fn only_a_listed_certificate_is_revoked() {
    run(|| async {
        let authority = Authority::new("ours");
        let revoked = RevokedCertParams {
            serial_number: 7u64.into(),
            revocation_time: date_time_ymd(2001, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2001, 1, 1),
            next_update: date_time_ymd(2002, 1, 1),
            crl_number: 1u64.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        let crls = vec![list.signed_by(&authority.0).unwrap().der().clone()];
        let with_serial = |serial: u64| TlsOptions {
            crls: crls.clone(),
            ..authority.issue(|params| params.serial_number = Some(serial.into()))
        };
        assert_fails(&with_serial(7), None, "is revoked");
        with_serial(8).check_own_identity(None).unwrap();
    });
}

#[test]
fn the_key_of_another_certificate_is_refused() {
    run(|| async {
        let authority = Authority::new("ours");
        let one = authority.options().identity.unwrap();
        let other = authority.options().identity.unwrap();
        let error = Identity { chain: one.chain, key: other.key }.check().unwrap_err();
        assert!(error.to_string().contains("does not match"), "{error}");
    });
}

#[test]
fn suites_have_the_names_of_java_and_need_their_protocol() {
    run(|| async {
        assert_eq!(
            cipher_suites()[..2],
            ["TLS_AES_128_GCM_SHA256", "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256"]
        );
        let mut options = Authority::new("ours").options();
        options.cipher_suites = vec!["TLS_AES_256_GCM_SHA384".to_owned()];
        assert!(ServerTls::new(&options, ClientAuth::None).is_ok());
        options.protocols = vec!["TLSv1.2".to_owned()];
        assert!(ServerTls::new(&options, ClientAuth::None).is_err());
    });
}
