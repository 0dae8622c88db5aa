//! Properties of JAAS texts, and of the frames that a client sends before its login.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use norn_config::{
    jaas,
    sasl::{Mechanism, SaslRules},
};
use norn_core::metadata::{CredentialId, ScramCredential};
use norn_node::security::sasl::{Check, Checked, Login, Step};

/// Separates the frames of an input. It is in no text.
const NEXT_FRAME: u8 = 0xfe;
const API_VERSIONS: [u8; 2] = [0, 18];

/// The first byte selects JAAS, a new connection, or one after a handshake. Any text is parsed or rejected. No frames log in a
/// client that knows no password, and none but ApiVersions reaches a handler.
pub fn sasl(input: &[u8]) {
    let Some((kind, input)) = input.split_first() else { return };
    let mut frames: Vec<_> = input.split(|byte| *byte == NEXT_FRAME).map(Bytes::copy_from_slice).collect();
    match usize::from(kind % 10) {
        8 => return texts(&String::from_utf8_lossy(input)),
        9 => {}
        number => frames.insert(0, handshake((number / 4) as u8, Mechanism::ALL[number % 4])),
    }

    let mechanisms = Mechanism::ALL.map(|mechanism| (mechanism, None)).to_vec();
    let mut login = Login::new(Arc::new(SaslRules { mechanisms, request_bytes_max: 1 << 16 }));
    for frame in frames {
        let step = match login.request(&frame, Duration::ZERO) {
            Step::Check(check) => login.checked(deny(check), Duration::ZERO),
            step => step,
        };
        match step {
            Step::Serve => assert!(frame.starts_with(&API_VERSIONS)),
            Step::Respond(response)
            | Step::Reject { response: Some(response), .. }
            | Step::Close(Some(response)) => {
                assert_eq!(response[..4], (response.len() as u32 - 4).to_be_bytes());
            }
            Step::Reject { .. } | Step::Close(_) => {}
            other => panic!("{other:?}"),
        }
        assert!(login.session().is_none());
    }
}

/// Modules mean the same inline and in a section.
fn texts(text: &str) {
    let _ = jaas::parse_file(text);
    if let Ok(modules) = jaas::parse_modules(text) {
        assert_eq!(jaas::parse_file(&format!("S {{ {text}\n}};")).unwrap()["S"], modules);
    }
}

fn handshake(version: u8, mechanism: Mechanism) -> Bytes {
    let name = mechanism.name().as_bytes();
    [&[0, 17, 0, version, 0, 0, 0, 1, 0, 0, 0, name.len() as u8][..], name].concat().into()
}

fn deny(check: Check) -> Checked {
    let Check::Credential { user, mechanism } = check else {
        return Checked::Verified(Err("wrong".to_owned()));
    };
    let key = vec![7; mechanism.key_bytes()];
    let credential =
        ScramCredential { salt: vec![1], stored_key: key.clone(), server_key: key, iterations: 4096 };
    Checked::Credential {
        id: Some(CredentialId { user, mechanism, serial: 1 }),
        credential,
        nonce: "s".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::nearly::nearly;

    const VALID: [&[u8]; 6] = [
        b"\x00\x00user\x00password",
        b"\x01n,a=u=2C,n=u=2C,r=c,x=y\xfec=bixhPXU9MkMs,r=cs,p=AAAA",
        b"\x03n,,\x01auth=Bearer a.b.c\x01x=y\x01\x01\xfe\x01",
        b"\x04\x00\x24\x00\x01\x00\x00\x00\x02\x00\x00\x00\x00\x00\x04\x00u\x00p",
        b"\x08a.B required /* c */ user_a=\"p\\101\" b='q'; // d",
        b"\x09\x00\x12\x00\x00\x00\x00\x00\x01\x00\x00\xfe\x00\x11\x00\x01\x00\x00\x00\x02\x00\x00\x00\x05PLAIN",
    ];

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn no_bytes_log_in_or_panic(input in nearly(prop::sample::select(VALID.to_vec()).prop_map(<[u8]>::to_vec))) {
            sasl(&input);
        }
    }
}
