//! Which certificates of a trust store vouch for others, and which revocation lists count. Each check is that of both ends.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertifiedIssuer, DnType, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SigningKey, date_time_ymd,
};
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::{Decode, Encode};

use super::{CertificateDer, CertificateRevocationListDer, Identity, PrivateKeyDer, TlsOptions};
use crate::testing::run;

pub(super) const CA: IsCa = IsCa::Ca(BasicConstraints::Unconstrained);
pub(super) const UNTRUSTED: &str = "is not from a trusted authority";
pub(super) const REVOKED: &str = "is revoked";

/// A key with its certificate, and the chain that it presents.
pub(super) struct Holder {
    pub issuer: CertifiedIssuer<'static, KeyPair>,
    pub chain: Vec<CertificateDer<'static>>,
    /// The name for which the certificate must be valid.
    pub host: Option<&'static str>,
}

pub(super) fn params(name: &str, serial: u64, is_ca: IsCa) -> CertificateParams {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.serial_number = Some(serial.into());
    params.is_ca = is_ca;
    params.use_authority_key_identifier_extension = true;
    params
}

impl Holder {
    pub fn new(params: CertificateParams) -> Holder {
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        Holder { chain: vec![issuer.der().clone()], issuer, host: Some("localhost") }
    }

    pub fn root() -> Holder {
        Holder::new(params("root", 1, CA))
    }

    pub fn issue(&self, name: &str, serial: u64, is_ca: IsCa) -> Holder {
        self.sign(params(name, serial, is_ca))
    }

    pub fn sign(&self, params: CertificateParams) -> Holder {
        self.sign_key(params, KeyPair::generate().unwrap())
    }

    pub fn sign_key(&self, params: CertificateParams, key: KeyPair) -> Holder {
        let issuer = CertifiedIssuer::signed_by(params, key, &self.issuer).unwrap();
        Holder { chain: [&[issuer.der().clone()], &self.chain[..]].concat(), issuer, host: Some("localhost") }
    }

    pub fn leaf(&self, serial: u64) -> Holder {
        self.issue("leaf", serial, IsCa::ExplicitNoCa)
    }

    pub fn key(&self) -> KeyPair {
        KeyPair::try_from(self.issuer.key().serialize_der()).unwrap()
    }

    /// Signs a certificate again, without its version and its extensions.
    fn sign_version_1(&self, mut holder: Holder) -> Holder {
        let parts = Vec::<AnyRef<'_>>::from_der(&holder.chain[0]).unwrap();
        let former = parts[0].to_der().unwrap();
        let mut fields = Vec::<AnyRef<'_>>::from_der(&former).unwrap();
        fields.remove(0);
        fields.pop();
        let content = fields.to_der().unwrap();

        let signature = self.issuer.key().sign(&content).unwrap();
        let signature = BitStringRef::from_bytes(&signature).unwrap().to_der().unwrap();
        let signed = [AnyRef::from_der(&content).unwrap(), parts[1], AnyRef::from_der(&signature).unwrap()];
        let der = signed.to_der().unwrap();
        holder.chain[0] = der.into();
        holder.host = None;
        holder
    }

    pub fn list(&self, serials: &[u64]) -> CertificateRevocationListDer<'static> {
        let entry = |serial: &u64| RevokedCertParams {
            serial_number: (*serial).into(),
            revocation_time: date_time_ymd(2001, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2001, 1, 1),
            next_update: date_time_ymd(2002, 1, 1),
            crl_number: 1u64.into(),
            issuing_distribution_point: None,
            revoked_certs: serials.iter().map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap().der().clone()
    }

    /// Asserts the cause of the refusal, or that there is none, with the store and the lists in both orders.
    #[track_caller]
    pub fn assert(
        &self,
        store: &[&Holder],
        lists: &[CertificateRevocationListDer<'static>],
        refusal: Option<&str>,
    ) {
        let key = PrivateKeyDer::Pkcs8(self.issuer.key().serialize_der().into());
        let mut options = TlsOptions {
            identity: Some(Identity { chain: self.chain.clone(), key }),
            roots: store.iter().map(|holder| holder.chain[0].clone()).collect(),
            crls: lists.to_vec(),
            ..TlsOptions::default()
        };
        for _ in 0..2 {
            match (options.check_own_identity(self.host), refusal) {
                (Ok(()), None) => {}
                (Err(error), Some(cause)) if error.to_string().contains(cause) => {}
                (outcome, _) => panic!("{outcome:?} instead of {refusal:?}"),
            }
            options.roots.reverse();
            options.crls.reverse();
        }
    }
}

#[test]
fn only_an_authority_in_the_trust_store_vouches_for_others() {
    run(|| async {
        let mut without_signing = params("app", 1, CA);
        without_signing.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        for params in [params("app", 1, IsCa::ExplicitNoCa), params("app", 1, IsCa::NoCa), without_signing] {
            let app = Holder::new(params);
            app.assert(&[&app], &[], None);
            let mut forged = app.leaf(2);
            forged.chain.truncate(1);
            forged.assert(&[&app], &[], Some(UNTRUSTED));
        }
    });
}

#[test]
fn a_listed_certificate_is_trusted_beside_an_authority_with_its_issuers_name() {
    run(|| async {
        let listed = Holder::root().leaf(2);
        listed.assert(&[&listed, &Holder::root()], &[], None);
    });
}

#[test]
fn each_list_of_an_authority_counts() {
    run(|| async {
        let root = Holder::root();
        let lists = [root.list(&[2]), root.list(&[2, 3]), root.list(&[4])];
        for (serial, refusal) in [(2, Some(REVOKED)), (3, Some(REVOKED)), (4, Some(REVOKED)), (5, None)] {
            root.leaf(serial).assert(&[&root], &lists, refusal);
        }
    });
}

#[test]
fn authorities_with_one_name_have_their_own_lists() {
    run(|| async {
        let old = Holder::root();
        let new = Holder::root();
        let lists = [old.list(&[2]), new.list(&[3])];
        for store in [&[&old, &new][..], &[&new]] {
            new.leaf(2).assert(store, &lists, None);
            new.leaf(3).assert(store, &lists, Some(REVOKED));
            new.leaf(2).assert(store, &lists[..1], None);
        }
        old.leaf(2).assert(&[&old, &new], &lists, Some(REVOKED));
    });
}

#[test]
fn a_revocation_counts_for_certificates_in_the_trust_store_and_all_below_them() {
    run(|| async {
        let root = Holder::root();
        let upper = root.issue("upper", 2, CA);
        let lower = upper.issue("lower", 3, CA);
        let leaf = lower.leaf(4);
        for store in [&[&root][..], &[&root, &upper, &lower], &[&root, &leaf]] {
            leaf.assert(store, &[root.list(&[3, 4])], None);
            for list in [root.list(&[2]), upper.list(&[3]), lower.list(&[4])] {
                leaf.assert(store, &[list], Some(REVOKED));
            }
        }
        leaf.assert(&[&leaf], &[lower.list(&[4])], Some(REVOKED));

        let mut alone = lower.leaf(5);
        alone.chain.truncate(1);
        for list in [root.list(&[2]), upper.list(&[3])] {
            alone.assert(&[&root, &upper, &lower], &[list], Some(REVOKED));
        }
    });
}

#[test]
fn a_certificate_in_the_trust_store_can_be_revoked_although_it_has_its_issuers_name() {
    run(|| async {
        let root = Holder::root();
        let namesake = root.issue("root", 2, CA);
        namesake.leaf(3).assert(&[&root, &namesake], &[root.list(&[2])], Some(REVOKED));
        let listed = root.issue("root", 4, IsCa::ExplicitNoCa);
        listed.assert(&[&listed], &[root.list(&[4])], Some(REVOKED));
    });
}

#[test]
fn a_root_remains_trusted_once_its_cross_certificate_is_revoked() {
    run(|| async {
        let old = Holder::new(params("old", 1, CA));
        let root = Holder::root();
        let cross = old.sign_key(params("root", 2, CA), root.key());
        let lower = root.issue("lower", 3, CA);
        lower.leaf(4).assert(&[&old, &root, &cross, &lower], &[old.list(&[2])], None);
    });
}

#[test]
fn a_corrupt_list_refuses_all_certificates_of_its_authority() {
    run(|| async {
        let root = Holder::root();
        let mut list = root.list(&[2]).to_vec();
        *list.last_mut().unwrap() ^= 1;
        root.leaf(3).assert(&[&root], &[list.clone().into()], Some("ssl.crl.location"));
        root.leaf(3).assert(&[&root], &[list.into(), root.list(&[3])], Some(REVOKED));
    });
}

#[test]
fn a_certificate_of_version_1_needs_a_chain_or_its_own_entry_and_can_be_revoked() {
    run(|| async {
        let root = Holder::root();
        let upper = root.issue("upper", 2, CA);
        let mut leaf = upper.sign_version_1(upper.leaf(3));
        for store in [&[&root][..], &[&upper], &[&leaf], &[&upper, &leaf]] {
            leaf.assert(store, &[upper.list(&[4])], None);
            leaf.assert(store, &[upper.list(&[3])], Some(REVOKED));
        }
        leaf.assert(&[&root], &[root.list(&[2])], Some(REVOKED));
        leaf.assert(&[&Holder::root()], &[], Some(UNTRUSTED));
        Holder::root().sign_version_1(root.leaf(3)).assert(&[&root], &[], Some(UNTRUSTED));

        leaf.host = Some("localhost");
        leaf.assert(&[&root], &[], Some("(SAN) are none"));
    });
}

#[test]
fn an_issued_certificate_of_version_1_vouches_for_no_other() {
    run(|| async {
        let root = Holder::root();
        for name in ["app", "root"] {
            let app = root.sign_version_1(root.issue(name, 2, CA));
            for mut issued in [app.leaf(3), app.sign_version_1(app.leaf(3))] {
                issued.chain.truncate(2);
                issued.assert(&[&root, &app], &[], Some(UNTRUSTED));
            }
        }
    });
}

#[test]
fn a_certificate_of_version_1_with_any_changed_byte_is_rejected() {
    run(|| async {
        let root = Holder::root();
        let mut leaf = root.sign_version_1(root.leaf(2));
        leaf.chain.truncate(1);
        leaf.assert(&[&root], &[], None);
        let original = leaf.chain[0].to_vec();
        for (at, byte) in original.iter().enumerate() {
            let mut changed = original.clone();
            changed[at] = byte ^ 1;
            leaf.chain[0] = changed.into();
            leaf.assert(&[&root], &[], Some("the certificate"));
        }
    });
}
