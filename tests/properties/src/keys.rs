//! Properties of the parsers for key stores, certificates, mapping rules, placeholders, JWKS and tokens.

use std::io;
use std::path::Path;

use norn::settings::providers::{Surroundings, resolve};
use norn::stores::PLATFORM;
use norn_config::security::keys::{
    Certificate, Content, Identity, KeyStore, PrincipalRules, TrustStore, revocation_lists,
};
use norn_config::security::oauth::{Endpoint, Expected, KeySet};
use norn_config::{Layer, Source};

const PASSWORD: &str = "Hunter2x";
/// The bytes before the secret in a private key (RFC 8410, section 10.3).
const ED25519_HEADER: &[u8] = b"\x30\x2e\x02\x01\0\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// The first byte selects a parser. None of them panics, no message has a password or a second line, and no token is valid.
pub fn keys(input: &[u8]) {
    let Some((parser, bytes)) = input.split_first() else { return };
    let text = String::from_utf8_lossy(bytes);
    let (first, second) = text.split_once('\0').unwrap_or((&*text, "CN=a,OU=b"));
    match parser % 5 {
        0 => {
            stores(bytes);
            certificate(bytes);
        }
        1 => stores(&[b"\xfe\xed\xfe\xed\0\0\0\x02", bytes].concat()),
        2 => {
            if let Ok(rules) = PrincipalRules::parse(first) {
                let is_default = first.trim_start().starts_with("DEFAULT");
                let name = rules.name(second);
                assert!(!is_default || name.as_deref() == Some(second));
            }
        }
        3 => tokens(first, second),
        _ => placeholders(&text),
    }
}

fn check_message(message: &str) {
    assert!(!message.contains(PASSWORD) && !message.contains(['\n', '\r']), "{message}");
}

fn stores(bytes: &[u8]) {
    let content = Content::from(bytes.to_vec());
    // Without a password for the store, JKS has no digest that would hide its entries from a fuzzer.
    let get = |name: &str| match name {
        "ssl.keystore.location" | "ssl.truststore.location" => Some("store".to_owned()),
        "ssl.key.password" => Some(PASSWORD.to_owned()),
        _ => None,
    };
    match KeyStore::from_settings(get).ok().flatten().expect("a store").decode(&content, PLATFORM) {
        Ok(identity) => assert!(Certificate::parse(&identity.chain[0]).is_ok()),
        Err(error) => check_message(&error.to_string()),
    }
    match TrustStore::from_settings(get).ok().flatten().expect("a store").decode(&content, PLATFORM) {
        Ok(certificates) => assert!(!certificates.is_empty()),
        Err(error) => check_message(&error.to_string()),
    }
    assert!(revocation_lists("lists", bytes).map_or(true, |lists| !lists.is_empty()));
}

/// Reads any bytes as TLS reads a peer's certificate.
fn certificate(bytes: &[u8]) {
    let mut key = ED25519_HEADER.to_vec();
    key.extend([0_u8; 32]);
    let identity =
        Identity { chain: vec![bytes.to_vec().into()], key: key.try_into().expect("a key in PKCS #8") };
    if let Err(error) = identity.check() {
        check_message(&error.to_string());
    }
}

fn tokens(jwks: &str, token: &str) {
    let _any = Endpoint::parse(jwks);
    let expected = Expected {
        issuer: "idp".to_owned(),
        audiences: vec!["norn".to_owned()],
        subject_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
        clock_skew_ms: 30_000,
    };
    let keys = KeySet::parse(jwks.as_bytes()).inspect_err(|error| check_message(&error.to_string()));
    let error = expected.validate(token, &keys.unwrap_or_default(), 0).expect_err("nobody has signed it");
    assert!(!error.to_string().contains(['\n', '\r']), "{error}");
}

/// Each file and each variable has the password.
struct Secrets;

impl Surroundings for Secrets {
    fn file(&self, _: &Path) -> io::Result<String> {
        Ok(format!("key={PASSWORD}"))
    }

    fn variable(&self, _: &str) -> Option<String> {
        Some(PASSWORD.to_owned())
    }
}

fn placeholders(value: &str) {
    let class = |name| format!("org.apache.kafka.common.config.provider.{name}ConfigProvider");
    let layers = vec![
        Layer::new(Source::Default, "config.providers", "f,d,e"),
        Layer::new(Source::Default, "config.providers.f.class", class("File")),
        Layer::new(Source::Default, "config.providers.d.class", class("Directory")),
        Layer::new(Source::Default, "config.providers.e.class", class("EnvVar")),
        Layer::new(Source::Default, "ssl.key.password", value),
    ];
    match resolve(layers, &Secrets) {
        Ok(layers) => assert!(value.contains("${") || layers[1].value == value),
        Err(error) => assert!(value.contains(PASSWORD) || !error.to_string().contains(PASSWORD), "{error}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::keys;
    use crate::nearly::nearly;

    const SAMPLES: &[&[u8]] = &[
        b"\0-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n-----BEGIN PRIVATE KEY-----MAMCAQA=-----END PRIVATE KEY-----",
        b"\0-----BEGIN ENCRYPTED PRIVATE KEY-----\nMAMCAQE=\n-----END ENCRYPTED PRIVATE KEY-----\n",
        b"\0\x30\x14\x30\x0d\x02\x01\x01\x30\0\x30\0\x30\0\x30\0\x30\0\x30\0\x03\x01\0",
        b"\x01\0\0\0\x01\0\0\0\x02\0\x01a\0\0\0\0\0\0\0\0\0\x05X.509\0\0\0\x02\x30\0twenty bytes of hash",
        b"\x02RULE:^CN=(?<n>.*?),OU=(.*)$/${n}\\/$2$12/L, RULE:x*/\\$/U,DEFAULT\0CN=\xc3\xa4,OU=b",
        b"\x03{\"keys\":[{\"kty\":\"EC\",\"crv\":\"P-256\",\"x\":\"AA\",\"y\":\"AA\"}]}\0eyJhbGciOiJFUzI1NiJ9.e30.AAAA",
        b"\x03https://[::1]:8443/keys?a=%20\0a.b.c",
        b"\x04a${f:/p:key}${d:/p:key}${e:V}${x:y}",
    ];

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_parsed_or_rejected(
            random in prop::collection::vec(any::<u8>(), 0..200),
            nearly_right in nearly(prop::sample::select(SAMPLES).prop_map(<[u8]>::to_vec)),
        ) {
            keys(&random);
            keys(&nearly_right);
        }
    }
}
