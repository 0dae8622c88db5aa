//! The state machine of a connection, against a client with its own messages.

use std::{num::NonZeroU32, sync::Arc, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use kafka_protocol::{
    messages::{
        ApiVersionsRequest, MetadataRequest, SaslAuthenticateRequest, SaslAuthenticateResponse,
        SaslHandshakeRequest,
    },
    protocol::{Request, StrBytes},
};
use norn_config::sasl::{Mechanism, SaslRules};
use norn_core::metadata::{CredentialId, ScramMechanism};
use norn_env::crypto::Hash;
use norn_protocol::client::{decode_response, encode_request};
use proptest::prelude::*;

use super::{Check, Checked, Identity, Login, Step, scram};

/// The exchange of RFC 7677, whose user has the password "pencil".
const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
const CLIENT_NONCE: &str = "rOprNGfwEbeRWgbNEkqO";
const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
const PROOF: &str = "dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
const SIGNATURE: &str = "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=";

const SECOND: Duration = Duration::from_secs(1);

fn frame<R: Request>(version: i16, request: &R) -> Bytes {
    encode_request(1, version, None, request).unwrap().slice(4..)
}

/// A connection to a broker where each password is "pencil", and each token is the number of seconds for which it is valid.
struct Connection {
    login: Login,
    now: Duration,
}

impl Connection {
    fn new(lifetime_max: Option<Duration>) -> Connection {
        let mechanisms = Mechanism::ALL.map(|mechanism| (mechanism, lifetime_max)).to_vec();
        let rules = SaslRules { mechanisms, request_bytes_max: 1000 };
        Connection { login: Login::new(Arc::new(rules)), now: Duration::ZERO }
    }

    fn send(&mut self, frame: Bytes) -> Step {
        match self.login.request(&frame, self.now) {
            Step::Check(requested) => self.login.checked(check(requested), self.now),
            step => step,
        }
    }

    fn handshake(&mut self, version: i16, mechanism: &'static str) -> Step {
        self.send(frame(
            version,
            &SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str(mechanism)),
        ))
    }

    fn say(&mut self, message: &str) -> Step {
        self.send(frame(2, &SaslAuthenticateRequest::default().with_auth_bytes(message.to_owned().into())))
    }

    fn log_in(&mut self, mechanism: &'static str, message: &str) -> Step {
        assert!(matches!(self.handshake(1, mechanism), Step::Respond(_)));
        self.say(message)
    }

    fn metadata(&mut self) -> Step {
        self.send(frame(1, &MetadataRequest::default()))
    }
}

fn check(check: Check) -> Checked {
    let identity = |user: &str, valid_for| Identity { user: user.to_owned(), credential: None, valid_for };
    match check {
        Check::Password { user, password } => Checked::Verified(
            (password.expose() == "pencil").then(|| identity(&user, None)).ok_or("wrong".into()),
        ),
        Check::Token(token) => {
            let valid_for = token.expose().parse().map(Duration::from_secs).map_err(|_| "invalid".to_owned());
            Checked::Verified(valid_for.map(|valid_for| identity("user", Some(valid_for))))
        }
        Check::Credential { user, mechanism } => Checked::Credential {
            credential: scram::credential_of(mechanism, "pencil", &STANDARD.decode(SALT).unwrap(), 4096),
            id: (user != "unknown").then_some(CredentialId { user, mechanism, serial: 1 }),
            nonce: SERVER_NONCE.to_owned(),
        },
    }
}

fn response(step: &Step) -> SaslAuthenticateResponse {
    let (Step::Respond(response)
    | Step::Accept(response)
    | Step::Reject { response: Some(response), .. }
    | Step::Close(Some(response))) = step
    else {
        panic!("{step:?}")
    };
    decode_response::<SaslAuthenticateRequest>(2, response.slice(4..)).unwrap().1
}

#[track_caller]
fn assert_rejected(step: &Step, reason: &str) {
    assert!(
        matches!(step, Step::Reject { failure, closes: true, .. } if failure.reason.contains(reason)),
        "{step:?}"
    );
}

/// The outcome of SCRAM-SHA-256 for a client that signs its messages correctly, whatever nonce it repeats.
fn scram_login(user: &str, password: &str, nonce: &str) -> (Step, Connection) {
    let mut connection = Connection::new(None);
    let hash = Hash::Sha256;
    let first = format!("n={user},r={CLIENT_NONCE}");
    let challenge = response(&connection.log_in("SCRAM-SHA-256", &format!("n,,{first}"))).auth_bytes;
    let salted =
        hash.pbkdf2(password.as_bytes(), &STANDARD.decode(SALT).unwrap(), NonZeroU32::new(4096).unwrap());
    let key = hash.hmac(&salted, b"Client Key");
    let signed = format!("{first},{},c=biws,r={nonce}", String::from_utf8_lossy(&challenge));
    let signature = hash.hmac(&hash.digest(&key), signed.as_bytes());
    let proof: Vec<_> = key.iter().zip(signature).map(|(key, signature)| key ^ signature).collect();
    (connection.say(&format!("c=biws,r={nonce},p={}", STANDARD.encode(proof))), connection)
}

#[test]
fn scram_follows_the_example_of_its_rfc() {
    let mut connection = Connection::new(None);
    let challenge = connection.log_in("SCRAM-SHA-256", &format!("n,,n=user,r={CLIENT_NONCE}"));
    assert_eq!(response(&challenge).auth_bytes, format!("r={CLIENT_NONCE}{SERVER_NONCE},s={SALT},i=4096"));
    let last = connection.say(&format!("c=biws,r={CLIENT_NONCE}{SERVER_NONCE},p={PROOF}"));
    assert!(matches!(last, Step::Accept(_)));
    assert_eq!((response(&last).auth_bytes, response(&last).session_lifetime_ms), (SIGNATURE.into(), 0));
    assert!(matches!(connection.metadata(), Step::Serve));
}

#[test]
fn scrams_final_nonce_must_be_the_servers_and_may_repeat_the_clients() {
    let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
    let (_, connection) = scram_login("a=2Cb=3D", "pencil", &format!("{CLIENT_NONCE}{nonce}"));
    assert_eq!(connection.login.session().unwrap().user, "a,b=");
    for other in [CLIENT_NONCE.to_owned(), format!("x{nonce}"), format!("{nonce}x")] {
        assert_rejected(&scram_login("user", "pencil", &other).0, "nonce");
    }
}

#[test]
fn an_unknown_user_gets_the_response_of_a_wrong_password() {
    let nonce = format!("{CLIENT_NONCE}{SERVER_NONCE}");
    let wrong = scram_login("user", "pen", &nonce).0;
    let unknown = scram_login("unknown", "pencil", &nonce).0;
    assert_rejected(&wrong, "wrong password");
    assert_rejected(&unknown, "no credential");
    assert_eq!((response(&wrong).error_code, response(&wrong)), (58, response(&unknown)));
    let salt = |user| scram::false_credential(ScramMechanism::Sha512, b"cluster", user).salt;
    assert!(salt("a") == salt("a") && salt("a") != salt("b"));
}

#[test]
fn nobody_acts_as_another_user() {
    for (mechanism, message) in [
        ("PLAIN", "admin\0user\0pencil"),
        ("SCRAM-SHA-512", "n,a=admin,n=user,r=1"),
        ("OAUTHBEARER", "n,a=admin,\x01auth=Bearer 5\x01\x01"),
    ] {
        assert_rejected(&Connection::new(None).log_in(mechanism, message), "authorization id");
    }
}

#[test]
fn only_two_api_versions_and_the_handshake_precede_a_login() {
    let mut connection = Connection::new(None);
    let versions = frame(0, &ApiVersionsRequest::default());
    assert!((0..2).all(|_| matches!(connection.send(versions.clone()), Step::Serve)));
    assert_rejected(&connection.send(versions), "instead of SaslHandshake");
    assert_rejected(&Connection::new(None).metadata(), "has sent Metadata");
    assert_rejected(&Connection::new(None).say("\0user\0pencil"), "instead of SaslHandshake");
    assert_rejected(
        &Connection::new(None).handshake(1, "GSSAPI"),
        "the listener offers PLAIN, SCRAM-SHA-256",
    );
    assert_rejected(
        &Connection::new(None).log_in("PLAIN", &"x".repeat(1000)),
        "sasl.server.max.receive.size",
    );
}

#[test]
fn a_session_of_bare_frames_expires_and_cannot_be_renewed_by_them() {
    let mut connection = Connection::new(Some(SECOND));
    connection.handshake(0, "PLAIN");
    let accepted = connection.send(Bytes::from_static(b"\0user\0pencil"));
    assert!(matches!(accepted, Step::Accept(response) if response[..] == [0; 4]));
    assert!(matches!(connection.handshake(0, "PLAIN"), Step::Serve));
    connection.now = SECOND;
    assert!(matches!(connection.metadata(), Step::Expire));
}

#[test]
fn an_expired_session_is_renewed_only_by_its_user_and_mechanism() {
    let renew = |mechanism, message| {
        let mut connection = Connection::new(Some(SECOND));
        assert_eq!(response(&connection.log_in("PLAIN", "\0user\0pencil")).session_lifetime_ms, 1000);
        connection.now = 5 * SECOND;
        (connection.log_in(mechanism, message), connection.metadata())
    };
    assert!(matches!(renew("PLAIN", "user\0user\0pencil"), (Step::Accept(_), Step::Serve)));
    assert_rejected(&renew("PLAIN", "\0admin\0pencil").0, "another user");
    assert_rejected(&renew("SCRAM-SHA-256", "n,,n=user,r=1").0, "another mechanism");
    assert!(matches!(renew("PLAIN", "\0user\0pen"), (Step::Reject { .. }, Step::Close(None))));
}

#[test]
fn a_session_ends_with_its_token_even_if_that_has_no_time_left() {
    for (lifetime_max, seconds, told_ms) in [(None, 5, 5000), (Some(SECOND), 5, 1000), (None, 0, 1)] {
        let mut connection = Connection::new(lifetime_max);
        let message = format!("n,a=user,\x01host=h\x01auth=Bearer {seconds}\x01traceId=a=b\x01\x01");
        assert_eq!(response(&connection.log_in("OAUTHBEARER", &message)).session_lifetime_ms, told_ms);
        connection.now = Duration::from_millis(told_ms as u64);
        assert!(matches!(connection.metadata(), Step::Expire));
    }
}

#[test]
fn an_invalid_token_fails_after_the_clients_acknowledgement() {
    let mut connection = Connection::new(None);
    let refusal = connection.log_in("OAUTHBEARER", "n,,\x01auth=Bearer x\x01\x01");
    assert!(matches!(refusal, Step::Reject { closes: false, .. }));
    assert_eq!(
        (response(&refusal).error_code, response(&refusal).auth_bytes),
        (0, r#"{"status":"invalid_token"}"#.into())
    );
    let last = connection.say("n,,\x01auth=Bearer 5\x01\x01");
    assert!(matches!(last, Step::Close(_)) && response(&last).error_code == 58);
}

proptest! {
    #![proptest_config(norn_test_size::config(256))]

    #[test]
    fn a_request_is_served_only_within_the_lifetime_of_a_login(steps in prop::collection::vec(0..7_u8, 0..24)) {
        let mut connection = Connection::new(Some(2 * SECOND));
        let mut valid_until = None;
        let mut has_failed = false;
        for number in steps {
            let step = match number {
                0 | 1 => connection.handshake(1, "PLAIN"),
                2 | 3 => connection.say("\0user\0pencil"),
                4 => connection.say("\0user\0pen"),
                5 => connection.metadata(),
                _ => {
                    connection.now += SECOND;
                    continue;
                }
            };
            match step {
                Step::Accept(_) => {
                    prop_assert!(matches!(number, 2 | 3) && !has_failed);
                    valid_until = Some(connection.now + 2 * SECOND);
                }
                Step::Serve => prop_assert!(valid_until.is_some_and(|end| connection.now < end) && !has_failed),
                Step::Respond(_) => {}
                _ => has_failed = true,
            }
        }
    }
}
