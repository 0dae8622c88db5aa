//! Reloads, and the connections between nodes.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use futures::future::join;
use norn_config::{Config, Layer, Source};
use norn_env::clock::{self, Duration};
use norn_env::net::Listener;
use norn_env::testing::{remove_file, run, write_file};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, date_time_ymd};

use super::PeerTransport;
use crate::error::BrokerError;

const CLUSTER: &str = "controller.quorum.voters=1@127.0.0.1:1,2@127.0.0.1:2";
const OPTIONAL: &str = "peer.tls.optional=true";

/// An authority, with a directory for its certificate and for key stores.
struct Authority {
    issuer: CertifiedIssuer<'static, KeyPair>,
    dir: PathBuf,
}

impl Authority {
    fn new(dir: &Path) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let issuer = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
        write_file(&dir.join("ca"), issuer.pem().as_bytes());
        Authority { issuer, dir: dir.to_owned() }
    }

    /// Writes the key store `file`, with a certificate for `host` that expires at the beginning of `year`.
    fn issue(&self, file: &str, name: &str, host: &str, year: i32) {
        let mut params = CertificateParams::new(vec![host.to_owned()]).unwrap();
        let key = KeyPair::generate().unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_after = date_time_ymd(year, 1, 1);
        let store = key.serialize_pem() + &params.signed_by(&key, &self.issuer).unwrap().pem();
        write_file(&self.dir.join(file), store.as_bytes());
    }

    /// The configuration of a node with the key store `file`.
    fn config(&self, file: &str, more: &str) -> Config {
        // A path may contain spaces, so each is a setting of its own.
        let keys = format!("ssl.keystore.location={}", self.dir.join(file).display());
        let trust = format!("ssl.truststore.location={}", self.dir.join("ca").display());
        let protocols = "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:SSL";
        let settings = CLUSTER.split_whitespace().chain([protocols, &keys, &trust]);
        config_of(settings.chain(more.split_whitespace()))
    }

    /// A node whose subject and key store have this name.
    async fn node(&self, name: &str, more: &str) -> PeerTransport {
        self.issue(name, name, "127.0.0.1", 4000);
        PeerTransport::load(&mut self.config(name, more)).await.unwrap()
    }
}

fn config(settings: &str) -> Config {
    config_of(settings.split_whitespace())
}

fn config_of<'a>(settings: impl Iterator<Item = &'a str>) -> Config {
    let layer = |setting: &str| {
        let (name, value) = setting.split_once('=').unwrap();
        Layer::new(Source::Flag { arg: name.to_owned() }, name, value)
    };
    Config::from_layers(settings.map(layer).collect()).unwrap().0
}

fn with_authority<F: Future<Output = ()>>(test: impl FnOnce(Authority) -> F + Send + 'static) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    run(|| async move { test(Authority::new(&path)).await });
}

/// Whether a dial from one node to another gets TLS, or the error of the dialing one.
async fn dial(from: &PeerTransport, to: &PeerTransport) -> io::Result<bool> {
    let listener = Listener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let (dialed, mut has_dialed) = norn_env::task::shutdown();
    let accept_all = async {
        loop {
            let (stream, peer) = listener.accept().await.unwrap();
            let (mut reader, mut writer) = stream.split();
            let mut first = BytesMut::new();
            while first.len() < 2 && reader.read_buf(&mut first).await.is_ok_and(|len| len > 0) {}
            let _logged = to.admit(&first, (&mut reader, &mut writer), peer).await;
        }
    };
    let accept = async {
        norn_env::select! {
            () = has_dialed.signaled() => {}
            () = accept_all => {}
        }
    };
    let dial = async {
        let halves = from
            .dial("127.0.0.1", listener.local_addr().port(), clock::now() + Duration::from_secs(60))
            .await;
        dialed.signal();
        halves.map(|(_, writer)| writer.is_tls())
    };
    join(dial, accept).await.0
}

fn assert_refused(dialed: io::Result<bool>, cause: &str) {
    let error = dialed.unwrap_err();
    assert!(error.to_string().contains(cause) && error.kind() != io::ErrorKind::ConnectionRefused, "{error}");
}

#[test]
fn each_end_checks_that_the_other_is_a_node() {
    with_authority(|authority| async move {
        let nodes = "peer.principals=User:CN=one;User:CN=two";
        let one = authority.node("one", nodes).await;
        let two = authority.node("two", nodes).await;
        assert!(dial(&one, &two).await.unwrap());
        let client = authority.node("client", &format!("{nodes};User:CN=client")).await;
        assert_refused(dial(&client, &one).await, "does not accept the subject \"CN=client\"");
        assert_refused(dial(&one, &client).await, "\"CN=client\" is not an allowed node principal");
    });
}

#[test]
fn only_optional_tls_falls_back_to_plaintext() {
    with_authority(|authority| async move {
        let plain = PeerTransport::load(&mut config(CLUSTER)).await.unwrap();
        let strict = authority.node("node", "").await;
        let optional = authority.node("node", OPTIONAL).await;
        assert_refused(dial(&strict, &plain).await, "does not answer with TLS");
        assert!(!dial(&optional, &plain).await.unwrap());
        assert!(dial(&optional, &strict).await.unwrap() && dial(&strict, &optional).await.unwrap());
        assert!(!strict.is_open() && optional.is_open());
    });
}

#[test]
fn invalid_files_leave_the_former_keys_in_use() {
    with_authority(|authority| async move {
        let node = authority.node("node", "ssl.allow.dn.changes=false").await;
        let keys = node.keys().unwrap();
        let path = authority.dir.join("node");
        let changes: [(&dyn Fn(), &str); 6] = [
            (&|| remove_file(&path), "could not read"),
            (&|| write_file(&path, b"-----BEGIN CERTIFICATE-----\nMII"), "keeps its former keys"),
            (&|| authority.issue("node", "node", "127.0.0.1", 2001), "expired on 2001-01-01"),
            (&|| authority.issue("node", "node", "elsewhere", 4000), "is not valid for the host 127.0.0.1"),
            (
                &|| authority.issue("node", "node", "advertised", 4000),
                "with that name to advertised.listeners",
            ),
            (&|| authority.issue("node", "other", "127.0.0.1", 4000), "ssl.allow.dn.changes"),
        ];
        for (change, cause) in changes {
            change();
            keys.reload().await;
            let issues = keys.health_issues().concat();
            assert!(issues.contains(cause) && issues.contains(path.to_str().unwrap()), "{issues}");
            assert_eq!(keys.reloads(), (0, true));
            assert!(dial(&node, &node).await.unwrap());
        }
        authority.issue("node", "node", "127.0.0.1", 3000);
        keys.reload().await;
        keys.reload().await;
        assert_eq!((keys.reloads(), keys.health_issues()), ((1, false), vec![]));
    });
}

/// KAFKA-13474.
#[test]
fn dials_use_reloaded_keys() {
    with_authority(|authority| async move {
        let first = authority.node("node", "").await;
        let second = Authority::new(&authority.dir).node("node", "").await;
        assert_refused(dial(&first, &second).await, "not from a trusted authority");
        first.keys().unwrap().reload().await;
        assert!(dial(&first, &second).await.unwrap() && dial(&second, &first).await.unwrap());
    });
}

#[test]
fn only_a_node_that_is_alone_starts_without_the_port_that_it_cannot_protect() {
    with_authority(|authority| async move {
        authority.issue("node", "node", "elsewhere", 4000);
        let alone = "controller.quorum.voters=1@127.0.0.1:1";
        let mut config = authority.config("node", alone);
        assert!(PeerTransport::load(&mut config).await.is_ok() && config.quorum.is_none());
        for more in [String::new(), format!("{alone} {OPTIONAL}")] {
            let loaded = PeerTransport::load(&mut authority.config("node", &more)).await;
            assert!(matches!(loaded, Err(BrokerError::Keys { .. })));
        }
    });
}

/// Version 0.6 sends and expects these bytes after a TLS handshake.
#[test]
fn the_verdict_on_a_certificate_keeps_its_encoding() {
    assert_eq!([super::peers::ADMITTED, super::peers::REFUSED], [0, 1]);
}
