//! Which extensions and chains are admitted. Algorithms are tested in `tests/blackbox/security/test_certificate_kinds.py`.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa,
    KeyIdMethod, KeyPair, KeyUsagePurpose, NameConstraints, date_time_ymd,
};
use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode, Tag};

use super::TlsOptions;
use super::certificate::Role;
use super::trust::Trust;
use super::trust_tests::{CA, Holder, REVOKED, UNTRUSTED, params};
use crate::testing::run;

const POLICIES: &[u64] = &[2, 5, 29, 32];
const POLICY_CONSTRAINTS: &[u64] = &[2, 5, 29, 36];
const NETSCAPE_TYPE: &[u64] = &[2, 16, 840, 1, 113_730, 1, 1];
const UNKNOWN: &[u64] = &[1, 2, 3];
/// A list with only the policy 1.2.3.4.
const ONE_POLICY: &[u8] = &[0x30, 7, 0x30, 5, 6, 3, 42, 3, 4];
const REQUIRE_EXPLICIT_POLICY: &[u8] = &[0x30, 3, 0x80, 1, 0];
const ONLY_SERVER: &[u8] = &[3, 2, 6, 0x40];
const NULL: &[u8] = &[5, 0];

fn leaf() -> CertificateParams {
    params("leaf", 9, IsCa::ExplicitNoCa)
}

fn changed(mut params: CertificateParams, change: impl FnOnce(&mut CertificateParams)) -> CertificateParams {
    change(&mut params);
    params
}

fn with_critical(params: CertificateParams, id: &[u64], content: &[u8]) -> CertificateParams {
    let mut extension = CustomExtension::from_oid_content(id, content.to_vec());
    extension.set_criticality(true);
    changed(params, |params| params.custom_extensions.push(extension))
}

fn expired(params: CertificateParams) -> CertificateParams {
    changed(params, |params| params.not_after = date_time_ymd(2001, 1, 1))
}

fn without_key_id(params: CertificateParams) -> CertificateParams {
    changed(params, |params| params.use_authority_key_identifier_extension = false)
}

#[test]
fn the_extensions_of_a_peers_certificate_count_as_in_java() {
    run(|| async {
        let root = Holder::root();
        let any_usage = vec![ExtendedKeyUsagePurpose::Any];
        let only_issuing = vec![KeyUsagePurpose::KeyCertSign];
        for (params, refusal) in [
            (params("leaf", 9, CA), None),
            (changed(leaf(), |params| params.extended_key_usages = any_usage), None),
            (with_critical(leaf(), POLICIES, ONE_POLICY), None),
            (with_critical(leaf(), UNKNOWN, NULL), Some("unhandled critical extension")),
            (with_critical(leaf(), NETSCAPE_TYPE, ONLY_SERVER), Some("nsCertType")),
            (
                changed(params("leaf", 9, CA), |params| params.key_usages = only_issuing),
                Some("digitalSignature"),
            ),
        ] {
            let holder = root.sign(params);
            holder.assert(&[&root], &[], refusal);
            holder.assert(&[&holder], &[], None);
        }
    });
}

#[test]
fn an_authority_that_requires_a_policy_gets_one() {
    run(|| async {
        let root = Holder::root();
        let with_policy = with_critical(params("upper", 2, CA), POLICIES, ONE_POLICY);
        let upper = root.sign(with_critical(with_policy, POLICY_CONSTRAINTS, REQUIRE_EXPLICIT_POLICY));
        upper.sign(with_critical(leaf(), POLICIES, ONE_POLICY)).assert(&[&root], &[], None);
        upper.sign(leaf()).assert(&[&root], &[], Some("no explicit policy"));
    });
}

#[test]
fn only_an_authority_in_the_trust_store_is_exempt_from_checks() {
    run(|| async {
        let root = Holder::root();
        let future = changed(params("upper", 2, CA), |params| params.not_before = date_time_ymd(4000, 1, 1));
        for (params, refusal) in [
            (expired(params("upper", 2, CA)), "has expired"),
            (future, "is not valid yet"),
            (with_critical(params("upper", 2, CA), UNKNOWN, NULL), "unhandled critical extension"),
            (params("upper", 2, IsCa::Ca(BasicConstraints::Constrained(0))), "path length"),
        ] {
            let upper = root.sign(params);
            let lower = upper.issue("lower", 3, CA);
            lower.leaf(4).assert(&[&root], &[], Some(refusal));
            lower.leaf(4).assert(&[&upper], &[], None);
            lower.leaf(4).assert(&[&Holder::root()], &[], Some(UNTRUSTED));
            lower.sign(expired(leaf())).assert(&[&upper], &[], Some("has expired"));
        }
    });
}

#[test]
fn an_expiry_is_named_even_without_a_trusted_issuer() {
    run(|| async {
        let other = Holder::new(params("other", 1, CA));
        Holder::root().sign(expired(leaf())).assert(&[&other], &[], Some("has expired"));
    });
}

#[test]
fn another_encoding_of_a_listed_certificate_does_not_evade_its_revocation() {
    run(|| async {
        let outside = Holder::new(params("outside", 1, CA));
        let listed = outside.issue("listed", 2, CA);
        let namesake = listed.issue("outside", 3, CA);

        // The identifier of the signature algorithm gets a length in the long form.
        let parts = Vec::<AnyRef<'_>>::from_der(&listed.chain[0]).unwrap();
        let algorithm = [&[6, 0x81], &parts[1].value()[1..]].concat();
        let parts = [parts[0], AnyRef::new(Tag::Sequence, &algorithm).unwrap(), parts[2]];
        let chain = vec![parts.to_der().unwrap().into(), namesake.chain[0].clone()];

        let roots = vec![listed.chain[0].clone()];
        let options = TlsOptions { roots, crls: vec![outside.list(&[2])], ..TlsOptions::default() };
        let trust = Trust::new(&options).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        let verify = |chain: &[CertificateDer<'_>]| trust.verify(&chain[0], &chain[1..], Role::Client, now);
        assert_eq!(verify(&listed.chain).unwrap_err(), CertificateError::Revoked);
        assert_eq!(verify(&chain).unwrap_err(), CertificateError::UnknownIssuer);
    });
}

#[test]
fn name_constraints_apply_also_in_the_trust_store() {
    run(|| async {
        let root = Holder::root();
        for (permitted, refusal) in [("localhost", None), ("example.org", Some("permitted subtree"))] {
            let permitted_subtrees = vec![GeneralSubtree::DnsName(permitted.to_owned())];
            let constraints = NameConstraints { permitted_subtrees, excluded_subtrees: vec![] };
            let upper = root
                .sign(changed(params("upper", 2, CA), |params| params.name_constraints = Some(constraints)));
            upper.leaf(3).assert(&[&root], &[], refusal);
            upper.leaf(3).assert(&[&upper], &[], refusal);
        }
    });
}

#[test]
fn a_host_matches_only_an_alternative_name() {
    run(|| async {
        let root = Holder::root();
        let names = CertificateParams::new(["*.a.test", "x*.b.test", "::1"].map(String::from))
            .unwrap()
            .subject_alt_names;
        let mut holder = root.sign(changed(leaf(), |params| params.subject_alt_names = names));
        for host in ["x.a.test", "X.A.test.", "[::1]"] {
            holder.host = Some(host);
            holder.assert(&[&root], &[], None);
        }
        for host in ["a.test", "y.x.a.test", "xy.b.test", "127.0.0.1", "leaf"] {
            holder.host = Some(host);
            holder.assert(&[&root], &[], Some("are DNS:*.a.test, DNS:x*.b.test, IP:::1,"));
        }
        let only_subject =
            changed(params("localhost", 9, IsCa::NoCa), |params| params.subject_alt_names.clear());
        root.sign(only_subject).assert(&[&root], &[], Some("(SAN) are none"));
    });
}

#[test]
fn a_chain_may_have_any_order_and_dead_ends() {
    run(|| async {
        let root = Holder::root();
        let upper = root.issue("upper", 2, CA);
        let same_key = || KeyPair::try_from(upper.issuer.key().serialized_der()).unwrap();
        let foreign = Holder::new(params("foreign", 1, CA)).sign_key(params("upper", 2, CA), same_key());
        let outdated = root.sign_key(expired(params("upper", 3, CA)), same_key());
        let withdrawn = root.sign_key(params("upper", 4, CA), same_key());

        let mut holder = upper.issue("lower", 5, CA).leaf(6);
        holder.chain[1..].reverse();
        holder.chain.splice(1..1, [&foreign.chain[..], &outdated.chain[..1], &withdrawn.chain[..1]].concat());
        holder.assert(&[&root], &[root.list(&[4])], None);
        holder.assert(&[&root], &[root.list(&[2, 4])], Some(REVOKED));
    });
}

#[test]
fn an_authority_may_be_renewed_with_another_key_identifier() {
    run(|| async {
        let root = Holder::root();
        let former = root.issue("issuer", 2, CA);
        let identifier = KeyIdMethod::PreSpecified(vec![7; 20]);
        let renewal = changed(params("issuer", 3, CA), |params| params.key_identifier_method = identifier);
        let mut holder = former.leaf(4);
        holder.chain[1] = root.sign_key(renewal, former.key()).chain[0].clone();
        holder.assert(&[&root], &[], None);
    });
}

#[test]
fn without_key_identifiers_the_signature_finds_the_issuer() {
    run(|| async {
        let old = Holder::root();
        let new = Holder::root();
        for name in ["leaf", "root"] {
            let own = || without_key_id(params(name, 2, IsCa::NoCa));
            new.sign(own()).assert(&[&old, &new], &[], None);
            new.sign(own()).assert(&[&old, &new], &[new.list(&[2])], Some(REVOKED));
            new.sign(expired(own())).assert(&[&old, &new], &[], Some("has expired"));
            new.sign(own()).assert(&[&old], &[], Some(UNTRUSTED));
            let namesake = new.sign(without_key_id(params("root", 3, CA)));
            let holder = namesake.sign(own());
            holder.assert(&[&old, &new], &[], None);
            holder.assert(&[&holder], &[], None);
            holder.assert(&[&old], &[], Some(UNTRUSTED));
            Holder::new(own()).assert(&[&old, &new], &[], Some(UNTRUSTED));
        }
    });
}

#[test]
fn a_client_has_at_most_eight_certificates_in_its_path() {
    run(|| async {
        let root = Holder::root();
        let mut lowest = root.issue("1", 2, CA);
        for level in 2..=7 {
            lowest = lowest.issue(&level.to_string(), 2, CA);
        }
        lowest.leaf(3).assert(&[&root], &[], None);
        lowest.issue("8", 2, CA).leaf(3).assert(&[&root], &[], Some(UNTRUSTED));
    });
}
