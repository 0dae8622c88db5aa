//! The identity provider of a world. It signs tokens with ES256, and serves its keys over HTTP unless it has an outage.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use bytes::{Bytes, BytesMut};
use norn_clients::check::{History, ProviderPlan};
use norn_clients::workload::access::{Flaw, Issuer, Token};
use norn_env::clock;
use norn_env::net::{Listener, Stream};
use norn_env::seeded::Stream as Rng;
use norn_env::sim::ClockCtl;
use norn_env::task::Tasks;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey};
use serde_json::json;

use crate::world::{BrokerHost, host_numbers};

pub(super) const IP: IpAddr = host_numbers::address(host_numbers::TOKEN_PROVIDER);
pub(super) const PORT: u16 = 80;
pub(super) const ISSUER: &str = "https://provider.test";
pub(super) const AUDIENCE: &str = "kafka";
/// `{"alg":`, encoded.
pub(super) const TOKEN_BEGINS: &str = "eyJhbGciO";

/// The length of a coordinate, and of each half of a signature.
const NUMBER_LEN: usize = 32;
/// Longer than a broker waits for the keys.
const CONNECTION_LASTS_MAX: Duration = Duration::from_secs(15);

/// Clones are the same provider.
#[derive(Clone)]
pub(super) struct Provider {
    plan: ProviderPlan,
    /// The signing keys, by their numbers. The last is never published.
    keys: Arc<Vec<KeyPair>>,
    hosts: Arc<Vec<BrokerHost>>,
    history: History,
}

impl Provider {
    pub fn new(plan: ProviderPlan, hosts: Arc<Vec<BrokerHost>>, history: History) -> Self {
        let generate = |_| KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("ring has this curve");
        let keys = Arc::new((0..plan.rotations_ms.len() + 2).map(generate).collect::<Vec<_>>());
        Self { plan, keys, hosts, history }
    }

    /// Serves the keys over HTTP. Never returns.
    pub async fn serve(self, seed: u64) {
        let listener = Listener::bind(SocketAddr::new(IP, PORT)).await.expect("the host is new");
        let rng = Rng::traced(seed, "provider");
        let mut connections = Tasks::new();
        loop {
            let Ok((stream, _)) = listener.accept().await else { continue };
            let response = clock::timeout_at(
                clock::now() + CONNECTION_LASTS_MAX,
                self.clone().respond(stream, rng.clone()),
            );
            connections.spawn("request for keys", response);
            // Reaps the finished tasks, without waiting for the others.
            while let Ok(Some(_)) = clock::timeout_at(clock::now(), connections.join_next()).await {}
        }
    }

    async fn respond(self, stream: Stream, rng: Rng) -> std::io::Result<()> {
        let (mut reader, mut writer) = stream.split();
        let mut request = BytesMut::new();
        while !request.ends_with(b"\r\n\r\n") {
            let read = reader.read_buf(&mut request).await?;
            if read == 0 {
                break;
            }
        }

        let keys = self.key_set();
        let now = self.history.since(self.history.now());
        let (status, body) = match rng.below(4) {
            _ if self.plan.is_up(now) => ("200 OK", keys.as_str()),
            0 => ("503 Service Unavailable", "{\"keys\":[]}"),
            1 => ("200 OK", &keys[..keys.len() / 2]),
            2 => return Ok(()),
            _ => std::future::pending().await,
        };
        let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
        writer.write_all(&mut VecDeque::from([Bytes::from(response)])).await?;
        // The client closes first, so that no reset overtakes the response.
        reader.read_buf(&mut request).await.map(drop)
    }

    /// The JWKS of this moment.
    fn key_set(&self) -> String {
        let published =
            self.keys.iter().enumerate().filter(|(key, _)| self.plan.publishes(*key, self.history.now()));
        let keys = published.map(|(key, pair)| {
            let (x, y) = pair.public_key_raw()[1..].split_at(NUMBER_LEN);
            json!({ "kty": "EC", "crv": "P-256", "kid": format!("key-{key}"), "x": encoded(x), "y": encoded(y) })
        });
        let keys: Vec<_> = keys.collect();
        json!({ "keys": keys }).to_string()
    }
}

impl Issuer for Provider {
    fn issue(&self, token: &Token<'_>) -> String {
        let unless = |flaw, right: &'static str, wrong| if token.flaw == Some(flaw) { wrong } else { right };
        let key = if token.flaw == Some(Flaw::UnknownKey) { self.keys.len() - 1 } else { token.key };
        let header = json!({ "alg": unless(Flaw::Unsigned, "ES256", "none"), "kid": format!("key-{key}") });
        let issuer = unless(Flaw::OtherIssuer, ISSUER, "other");
        let audience = unless(Flaw::OtherAudience, AUDIENCE, "other");
        let claims = json!({ "iss": issuer, "aud": audience, "sub": token.user, "exp": token.expires_s });
        let text = format!("{}.{}", encoded(header.to_string()), encoded(claims.to_string()));
        let signed = if token.flaw == Some(Flaw::WrongSignature) { &text[1..] } else { &text[..] };
        let signature = match token.flaw {
            Some(Flaw::Unsigned) => vec![],
            _ => fixed(&self.keys[key].sign(signed.as_bytes()).expect("the key is valid")),
        };
        format!("{text}.{}", encoded(signature))
    }

    fn clock_error_ms(&self, broker: usize) -> i64 {
        ClockCtl::current().error_ms(self.hosts[broker].key)
    }
}

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// The two integers of a signature in DER, with the fixed lengths that they have in a JWT.
fn fixed(der: &[u8]) -> Vec<u8> {
    let (r, rest) = der[4..].split_at(usize::from(der[3]));
    let padded = |number: &[u8]| [&[0; NUMBER_LEN][..], number].concat().split_off(number.len());
    [padded(r), padded(&rest[2..])].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_signed_integers_get_their_fixed_lengths() {
        let der = [&[0x30, 38, 2, 1, 7, 2, 33, 0][..], &[0xff; 32][..]].concat();
        assert_eq!(fixed(&der), [&[0; 31][..], &[7][..], &[0xff; 32][..]].concat());
    }
}
