//! Stores that `openssl` and `keytool` write are tested in `tests/blackbox/security/test_key_stores.py`.

use std::str::FromStr;

use norn_env::crypto::Hash;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use x509_cert::der::asn1::{Any, AnyRef};
use x509_cert::der::{Decode, Encode, Tag};
use x509_cert::name::Name;

use super::subject::java_name;
use super::*;

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(["localhost".to_owned(), "::1".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_after = rcgen::date_time_ymd(2040, 1, 2);
    params
}

fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = params(name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

struct Issued {
    ca: CertifiedIssuer<'static, KeyPair>,
    key: KeyPair,
    own: rcgen::Certificate,
}

fn issue() -> Issued {
    let ca = authority("ca");
    let key = KeyPair::generate().unwrap();
    let own = params("node").signed_by(&key, &ca).unwrap();
    Issued { ca, key, own }
}

fn settings<'a>(pairs: &'a [(&'a str, &'a str)]) -> impl Fn(&str) -> Option<String> + 'a {
    move |name| pairs.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
}

fn decode(content: impl Into<Vec<u8>>, passwords: &[(&str, &str)]) -> Result<Identity, StoreError> {
    let pairs = [&[("ssl.keystore.location", "/k")], passwords].concat();
    let store = KeyStore::from_settings(settings(&pairs)).unwrap().unwrap();
    store.decode(&content.into().into(), Platform::default())
}

#[test]
fn pem_is_read_however_it_was_saved() {
    let Issued { ca, key, own } = issue();
    let text = key.serialize_pem() + &own.pem() + &ca.pem();
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let texts = [
        text.replace('\n', "\r\n"),
        text.replace('\n', " "),
        text.replace('\n', ""),
        text.replace('\n', "\\n"),
        format!("\u{feff}{text}"),
        text.replace("-----BEGIN", "Bag Attributes\n    localKeyID: 01 02\nsubject=CN = x\n-----BEGIN"),
        [ca.pem(), authority("other").pem(), own.pem(), key.serialize_pem(), ca.pem()].concat(),
        format!("# {}{text}", KeyPair::generate().unwrap().serialize_pem()),
    ];
    for (case, content) in texts.into_iter().map(String::into_bytes).chain([utf16]).enumerate() {
        let identity = decode(content, &[]).unwrap();
        assert_eq!(identity.chain, [own.der().clone(), ca.der().clone()], "{case}");
        assert_eq!(identity.key.secret_der(), key.serialized_der(), "{case}");
    }
}

#[test]
fn an_error_names_the_file_and_the_cause() {
    let Issued { key, own, .. } = issue();
    let key = key.serialize_pem();
    let own_pem = own.pem();
    let traditional =
        key.replace("PRIVATE KEY", "EC PRIVATE KEY").replacen("-\n", "-\nProc-Type: 4,ENCRYPTED\n", 1);
    let cases: [(Vec<u8>, &str); 11] = [
        ("\n".into(), "it is empty"),
        ("hello".into(), "neither PEM, PKCS12 nor JKS"),
        (own_pem.clone().into(), "no private key"),
        (own.der().to_vec(), "no private key"),
        (key.clone().into(), "a key but no certificate"),
        (format!("{key}{key}{own_pem}").into(), "2 private keys"),
        (format!("{key}{}", &own_pem[..100]).into(), "incomplete"),
        (key.replace("PRIVATE KEY", "ENCRYPTED PRIVATE KEY").into(), "set ssl.key.password"),
        (traditional.into(), "openssl pkcs8 -topk8"),
        (vec![0xce; 8], "keytool -importkeystore"),
        (vec![0x30, 0x82, 1, 0, 2, 1, 3], "PKCS12 needs a decoder"),
    ];
    for (content, cause) in cases {
        let error = decode(content, &[]).unwrap_err().to_string();
        assert!(error.starts_with("/k: ") && error.contains(cause), "{error}");
    }
}

#[test]
fn settings_that_describe_no_store_are_errors() {
    let name = |pairs: &[(&str, &str)]| KeyStore::from_settings(settings(pairs)).unwrap_err().name;
    let inline = [("ssl.keystore.key", "k"), ("ssl.keystore.certificate.chain", "c")];
    assert_eq!(name(&inline[..1]), "ssl.keystore.certificate.chain");
    assert_eq!(name(&inline[1..]), "ssl.keystore.key");
    assert_eq!(name(&[inline[0], inline[1], ("ssl.keystore.location", "/k")]), "ssl.keystore.location");
    assert_eq!(name(&[("ssl.keystore.type", "PKCS11")]), "ssl.keystore.type");
    assert_eq!(KeyStore::from_settings(settings(&[("ssl.keystore.location", "")])), Ok(None));
    let store = KeyStore::from_settings(settings(&[inline[0], inline[1], ("ssl.key.password", "hunter2")]));
    assert!(!format!("{store:?}").contains("hunter2"));
}

/// A store with one key entry, written from the description of the format.
fn jks(key: &[u8], chain: &[&[u8]], password: &str, key_password: &str) -> Vec<u8> {
    let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_be_bytes).collect::<Vec<u8>>();
    let keyed = |data: &[u8]| Hash::Sha1.digest(&[&utf16(key_password)[..], data].concat());
    let sized = |bytes: &[u8]| [&(bytes.len() as u32).to_be_bytes()[..], bytes].concat();
    let masks = std::iter::successors(Some(vec![7; 20]), |mask| Some(keyed(mask))).skip(1).flatten();
    let masked = key.iter().zip(masks).map(|(byte, mask)| byte ^ mask).collect();
    let data = Any::new(Tag::OctetString, [vec![7; 20], masked, keyed(key)].concat()).unwrap();
    let mut out = b"\xfe\xed\xfe\xed\0\0\0\x02\0\0\0\x01\0\0\0\x01\0\x01a\0\0\0\0\0\0\0\0".to_vec();
    out.extend(sized(&vec![Any::null(), data].to_der().unwrap()));
    out.extend((chain.len() as u32).to_be_bytes());
    for certificate in chain {
        out.extend([b"\0\x05X.509".to_vec(), sized(certificate)].concat());
    }
    let digest = Hash::Sha1.digest(&[&utf16(password)[..], b"Mighty Aphrodite", &out].concat());
    [out, digest].concat()
}

#[test]
fn jks_has_a_password_for_the_store_and_one_for_the_key() {
    let Issued { ca, key, own } = issue();
    let content = jks(key.serialized_der(), &[own.der(), ca.der()], "störe", "key");
    let open = |content: &[u8], store, key| {
        decode(content, &[("ssl.keystore.password", store), ("ssl.key.password", key)])
            .map_err(|error| error.cause)
    };
    assert_eq!(open(&content, "störe", "key").unwrap().key.secret_der(), key.serialized_der());
    assert_eq!(open(&content, "store", "key").unwrap_err(), Cause::WrongPassword);
    assert_eq!(open(&content, "störe", "").unwrap_err(), Cause::WrongKeyPassword);
    assert_eq!(open(&content, "", "").unwrap_err(), Cause::NoPassword);
    for len in 4..content.len() {
        assert!(matches!(open(&content[..len], "störe", "key"), Err(Cause::Corrupt(_))), "{len}");
    }
    let trust = TrustStore::from_settings(settings(&[("ssl.truststore.location", "/t")])).unwrap().unwrap();
    assert_eq!(trust.decode(&content.into(), Platform::default()).unwrap(), [own.der().clone()]);
}

#[test]
fn an_elliptic_curve_key_without_its_public_point_is_usable() {
    let Issued { key, own, .. } = issue();
    let mut outer = Vec::<AnyRef<'_>>::from_der(key.serialized_der()).unwrap();
    let inner = Vec::<AnyRef<'_>>::from_der(outer[2].value()).unwrap()[..2].to_vec().to_der().unwrap();
    outer[2] = AnyRef::new(Tag::OctetString, &inner).unwrap();
    let content = jks(&outer.to_der().unwrap(), &[own.der()], "p", "p");
    let identity = decode(content, &[("ssl.keystore.password", "p")]).unwrap();
    identity.check().unwrap();
}

#[test]
fn a_certificate_has_its_facts() {
    let Issued { own, .. } = issue();
    let facts = Certificate::parse(own.der()).unwrap();
    assert_eq!((facts.subject.as_str(), facts.issuer.as_str()), ("CN=node", "CN=ca"));
    assert_eq!(date(facts.not_after_ms), "2040-01-02T00:00:00Z");
    assert_eq!(facts.alt_names, ["localhost", "::1"]);
}

#[test]
fn fields_beyond_the_profile_of_rfc_5280_hide_no_facts() {
    let mut params = params("node");
    params.serial_number = Some(vec![1; 30].into());
    params.not_before = rcgen::date_time_ymd(1960, 1, 1);
    params.custom_extensions = vec![rcgen::CustomExtension::from_oid_content(&[2, 25, u64::MAX], vec![5, 0])];
    let facts = Certificate::parse(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der()).unwrap();
    assert_eq!((facts.subject.as_str(), facts.not_before_ms), ("CN=node", 0));
    assert_eq!(facts.alt_names, ["localhost", "::1"]);
}

/// The expected names are the output of JDK 25.
#[test]
fn subjects_are_printed_as_by_java() {
    for (name, printed) in [
        (
            "CN=a,OU=b,O=c,STREET=s,L=d,ST=e,C=US,DC=org,UID=u",
            "CN=a,OU=b,O=c,STREET=s,L=d,ST=e,C=US,DC=org,UID=u",
        ),
        ("1.2.840.113549.1.9.1=#1603614062,CN=a", "1.2.840.113549.1.9.1=#1603614062,CN=a"),
        ("2.5.4.5=#13023432", "2.5.4.5=#13023432"),
        ("OU=bb+CN=a,O=c", "CN=a+OU=bb,O=c"),
        ("CN=#0c0a612c3d2b3c3e233b225c", r#"CN=a\,\=\+\<\>\#\;\"\\"#),
        ("CN=#0c06202061206220", r"CN=\ \ a b\ "),
        ("CN=#0c03610062", r"CN=a\00b"),
        ("CN=#0c044ac3b667", "CN=Jög"),
        ("CN=#14034af667", "CN=Jög"),
        ("CN=#1e06004a00f60067", "CN=Jög"),
        ("CN=#12023432", "CN=#12023432"),
        ("CN=#0c00", "CN="),
    ] {
        assert_eq!(java_name(&Name::from_str(name).unwrap()).unwrap(), printed);
    }
}
