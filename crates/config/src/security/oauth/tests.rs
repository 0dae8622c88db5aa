//! HTTPS and the algorithms other than ES256 are tested with `openssl`, in `tests/blackbox/security/test_oauth.py`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::{Bytes, BytesMut};
use norn_env::clock::{self, Duration};
use norn_env::net::Listener;
use norn_env::{task, testing};
use rcgen::{KeyPair, SigningKey};
use serde_json::{Value, json};
use tokio::sync::watch;
use x509_cert::der::{Decode, asn1::UintRef};

use super::JwksMetrics;
use super::*;
use crate::security::keys::Platform;

const NOW_MS: i64 = 1_000_000;

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

struct Signer(&'static str, KeyPair);

impl Signer {
    fn new(id: &'static str) -> Signer {
        Signer(id, KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
    }

    fn jwks(&self, more: Value) -> String {
        let (x, y) = self.1.public_key_raw()[1..].split_at(32);
        let key = json!({"kty": "EC", "crv": "P-256", "kid": self.0, "x": encode(x), "y": encode(y)});
        json!({"keys": [{"kty": "oct", "k": "AA"}, merged(key, more)]}).to_string()
    }

    fn token(&self, header: Value, claims: Value) -> String {
        let header = merged(json!({"alg": "ES256", "kid": self.0}), header);
        let claims = merged(json!({"iss": "idp", "aud": "norn", "sub": "alice", "exp": 1e11}), claims);
        let signed = format!("{}.{}", encode(header.to_string()), encode(claims.to_string()));
        let der = self.1.sign(signed.as_bytes()).unwrap();
        let padded = |number: &UintRef<'_>| [&[0; 32][number.as_bytes().len()..], number.as_bytes()].concat();
        let fixed: Vec<u8> = Vec::<UintRef<'_>>::from_der(&der).unwrap().iter().flat_map(padded).collect();
        format!("{signed}.{}", encode(fixed))
    }
}

fn merged(mut object: Value, changes: Value) -> Value {
    object.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
    object
}

fn expected() -> Expected {
    Expected {
        issuer: "idp".to_owned(),
        audiences: vec!["other".to_owned(), "norn".to_owned()],
        subject_claim: "sub".to_owned(),
        scope_claim: "scope".to_owned(),
        clock_skew_ms: 30_000,
    }
}

#[test]
fn a_token_needs_issuer_audience_subject_and_a_time_of_validity() {
    let signer = Signer::new("a");
    let keys = KeySet::parse(signer.jwks(json!({})).as_bytes()).unwrap();
    let validate = |claims| expected().validate(&signer.token(json!({}), claims), &keys, NOW_MS);
    let token = validate(json!({"exp": 1000.5, "nbf": 1030, "aud": ["x", "norn"], "scope": "a b"})).unwrap();
    assert_eq!(
        token,
        Token { subject: "alice".into(), expires_ms: 1_000_500, scopes: vec!["a".into(), "b".into()] }
    );
    for subject in ["alice ", "\talice", "alice\u{a0}", "Alice"] {
        assert_eq!(validate(json!({"sub": subject})).unwrap().subject, subject);
    }
    assert_eq!(validate(json!({"exp": 971})).unwrap().expires_ms, 1_001_000);
    for (claims, error) in [
        (json!({"exp": 970}), TokenError::Expired(970_000)),
        (json!({"exp": null}), TokenError::Claim("exp".into())),
        (json!({"exp": "never"}), TokenError::Claim("exp".into())),
        (json!({"nbf": 1031}), TokenError::Early(1_031_000)),
        (json!({"iss": "idp/\n"}), TokenError::Issuer("\"idp/\\n\"".into())),
        (json!({"aud": null}), TokenError::Audience("null".into())),
        (json!({"aud": ["norn2"]}), TokenError::Audience("[\"norn2\"]".into())),
        (json!({"sub": " "}), TokenError::Claim("sub".into())),
    ] {
        assert_eq!(validate(claims), Err(error));
    }
}

#[test]
fn the_key_decides_which_signatures_are_valid() {
    let signer = Signer::new("a");
    let validate = |token: &str, key| {
        expected().validate(token, &KeySet::parse(signer.jwks(key).as_bytes()).unwrap(), NOW_MS)
    };
    let with_header = |header| validate(&signer.token(header, json!({})), json!({}));
    assert!(with_header(json!({"kid": null})).is_ok());
    assert!(matches!(with_header(json!({"kid": "b"})), Err(TokenError::UnknownKey(_))));
    assert!(matches!(with_header(json!({"alg": "RS256"})), Err(TokenError::Signature(_))));
    assert!(matches!(with_header(json!({"alg": "HS256"})), Err(TokenError::Algorithm(_))));
    assert!(matches!(with_header(json!({"alg": "none"})), Err(TokenError::Algorithm(_))));
    assert_eq!(with_header(json!({"crit": ["b64"]})), Err(TokenError::Critical));

    let of_another_key = Signer::new("a").token(json!({}), json!({}));
    assert!(matches!(validate(&of_another_key, json!({})), Err(TokenError::Signature(_))));
    let valid = signer.token(json!({}), json!({}));
    for key in [
        json!({"alg": "RS256"}),
        json!({"alg": "ECDH-ES"}),
        json!({"use": "enc"}),
        json!({"key_ops": ["encrypt"]}),
    ] {
        assert!(validate(&valid, key).is_err());
    }

    let valid: Vec<&str> = valid.split('.').collect();
    let root = signer.token(json!({}), json!({"sub": "root"}));
    let changed = [valid[0], root.split('.').nth(1).unwrap(), valid[2]].join(".");
    assert!(matches!(validate(&changed, json!({})), Err(TokenError::Signature(_))));
}

#[test]
fn an_endpoint_is_a_file_or_a_url_without_a_user() {
    let shown = |url| Endpoint::parse(url).map(|endpoint| endpoint.to_string());
    for url in ["file:/a%20b/k.json", "file:///a b/k.json", "file://localhost/a b/k.json"] {
        assert_eq!(shown(url).as_deref(), Some("/a b/k.json"));
    }
    assert_eq!(shown("https://[::1]:8443/keys?secret=1").as_deref(), Some("https://[::1]:8443/keys"));
    for url in ["", "/k.json", "file:", "ftp://h/k", "https://", "https://u:p@h/k", "http://h:99999/k"] {
        assert_eq!(shown(url), None, "{url}");
    }
}

/// Answers each request with the current document, or with an error while there is none.
async fn serve(listener: Listener, document: watch::Receiver<Option<String>>, requests: Arc<AtomicUsize>) {
    loop {
        let (mut reader, mut writer) = listener.accept().await.unwrap().0.split();
        let mut request = BytesMut::new();
        while !request.ends_with(b"\r\n\r\n") && reader.read_buf(&mut request).await.unwrap() > 0 {}
        requests.fetch_add(1, Ordering::Relaxed);
        let response = match &*document.borrow() {
            Some(body) => format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()),
            None => "HTTP/1.1 503 Unavailable\r\ncontent-length: 0\r\n\r\n".to_owned(),
        };
        writer.write_all(&mut VecDeque::from([Bytes::from(response)])).await.unwrap();
    }
}

#[test]
fn unknown_keys_share_a_fetch_and_an_outage_keeps_the_last_keys() {
    testing::run(|| async {
        let old = Signer::new("old");
        let new = Signer::new("new");
        let old_token = old.token(json!({}), json!({}));
        let new_token = new.token(json!({}), json!({}));
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap()).await.unwrap();
        let hour = Duration::from_secs(3600);
        let settings = OauthSettings {
            listener: "L".to_owned(),
            expected: expected(),
            endpoint: Endpoint::parse(&format!("http://{}/keys", listener.local_addr())).unwrap(),
            trust_store: None,
            refresh_interval: hour,
            retry_backoff: hour,
            retry_backoff_max: hour,
        };
        let (publish, document) = watch::channel(Some(old.jwks(json!({}))));
        let requests = Arc::<AtomicUsize>::default();
        let _provider = task::spawn("provider", serve(listener, document, requests.clone()));
        let metrics = JwksMetrics::default();
        let began = clock::now();
        let (validator, refresher) = Validator::new(settings, Platform::default());
        let _refresher = task::spawn("jwks", refresher.reporting_to(&metrics).run());
        let in_time = || assert!(clock::now() < began + Duration::from_secs(120));
        while validator.validate(&old_token).await.is_err() {
            in_time();
        }

        publish.send_replace(None);
        while metrics.health_issues().is_empty() {
            let outcomes = futures::future::join_all((0..50).map(|_| validator.validate(&new_token))).await;
            assert!(outcomes.iter().all(Result::is_err));
            in_time();
        }
        assert!(
            metrics.health_issues()[0].contains("the last keys stay in use: the answer has the status 503")
        );
        assert!(validator.validate(&old_token).await.is_ok());

        publish.send_replace(Some(new.jwks(json!({}))));
        while validator.validate(&new_token).await.is_err() {
            in_time();
        }
        assert_eq!(metrics.health_issues(), [""; 0]);
        assert!(requests.load(Ordering::Relaxed) as u64 <= 1 + (clock::now() - began).as_secs() / 2);
    });
}
