//! The keys of a world with TLS: its authorities, the files of its brokers, and the settings of its clients.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use norn_clients::broker_name;
use norn_env::clock;
use norn_env::sim::node;
use norn_env::sync::Mutex;
use norn_env::testing::{remove_file, write_file};
use norn_env::tls::{ClientTls, HostCheck, TlsOptions, certificates_of_pem};
use serde::{Deserialize, Serialize};

use super::authority::{Authority, Credentials, lasting};
use crate::run::secrets;
use crate::tape::{ClientAuth, Tls, broker_ip};

/// An inconsistent state that a certificate renewal tool may temporarily leave in a broker's key files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyHarm {
    TruncatedKeyStore,
    TruncatedTrustStore,
    MissingKeyStore,
    /// The key is new, and the certificate is not.
    Mismatch,
}

impl KeyHarm {
    pub const ALL: [Self; 4] =
        [Self::TruncatedKeyStore, Self::TruncatedTrustStore, Self::MissingKeyStore, Self::Mismatch];
}

/// Returns the directory of the key files for the host with this index. It is on none of the disks that get faults.
fn directory(index: usize) -> String {
    format!("/etc/{}/", broker_name(index))
}

pub(super) fn key_store(index: usize) -> String {
    directory(index) + "keystore.pem"
}

pub(super) fn trust_store(index: usize) -> String {
    directory(index) + "truststore.pem"
}

/// The common name in the certificate of a node.
pub(super) fn subject(tls: &Tls, index: usize) -> String {
    if tls.names_peers { broker_name(index) } else { "node".to_owned() }
}

/// Clones refer to the same keys.
#[derive(Clone)]
pub struct Keys {
    pub tls: Arc<Tls>,
    hosts: usize,
    state: Arc<Mutex<State>>,
}

struct State {
    /// The CA that signs new certificates.
    authority: Authority,
    generation: usize,
    /// The content of each trust store.
    trusted: String,
    /// The settings of the clients so far, by their nodes.
    clients: BTreeMap<u64, ClientTls>,
    /// Whether a fault has exclusive access to the files.
    is_claimed: bool,
}

/// Exclusive access to the key files, until this guard is dropped.
pub struct KeyFilesGuard(Keys);

impl Drop for KeyFilesGuard {
    fn drop(&mut self) {
        self.0.with(|state| state.is_claimed = false);
    }
}

impl Keys {
    /// Writes the files of this number of `hosts`.
    pub(super) fn new(tls: Tls, hosts: usize) -> Self {
        let authority = Authority::new("authority-1");
        let trusted = authority.certificate();
        let clients = BTreeMap::new();
        let state = State { authority, generation: 1, trusted: trusted.clone(), clients, is_claimed: false };
        let keys = Self { tls: Arc::new(tls), hosts, state: Arc::new(Mutex::new(state)) };
        keys.trust(trusted);
        keys.renew_all();
        keys
    }

    fn with<T>(&self, f: impl FnOnce(&mut State) -> T) -> T {
        f(&mut self.state.lock())
    }

    pub(super) fn hosts(&self) -> usize {
        self.hosts
    }

    /// Acquires exclusive access to the key files. Returns `None` while another fault is changing them. Two changes at once could
    /// lock out a correct node.
    pub fn claim(&self) -> Option<KeyFilesGuard> {
        let is_free = self.with(|state| !std::mem::replace(&mut state.is_claimed, true));
        is_free.then(|| KeyFilesGuard(self.clone()))
    }

    /// A certificate of the present authority.
    pub(super) fn issue(&self, name: &str, valid_ms: Range<i64>) -> Credentials {
        self.with(|state| state.authority.issue(name, vec![], valid_ms))
    }

    /// The settings of a client with these credentials. It checks the broker's certificate and address.
    pub(super) fn client_tls(&self, credentials: Option<Credentials>) -> ClientTls {
        let roots = self.with(|state| certificates_of_pem(state.trusted.as_bytes()));
        let identity = credentials.map(|credential| credential.identity());
        let roots = roots.expect("it was just encoded");
        ClientTls::new(&TlsOptions { identity, roots, ..TlsOptions::default() }, HostCheck::Verify)
            .expect("the TLS options are valid")
    }

    /// The settings of the calling client. Its subject is the name of its host.
    pub(super) fn for_client(&self) -> ClientTls {
        let host = node::current();
        if let Some(known) = self.with(|state| state.clients.get(&host).cloned()) {
            return known;
        }
        let has_certificate = match self.tls.client_auth {
            ClientAuth::None => false,
            ClientAuth::Requested => host.is_multiple_of(2),
            ClientAuth::Required => true,
        };
        let tls = self.client_tls(has_certificate.then(|| self.issue(&node::name(host), lasting())));
        self.with(|state| state.clients.insert(host, tls.clone()));
        tls
    }

    fn for_broker(&self, index: usize, valid_ms: Range<i64>) -> Credentials {
        let subject = subject(&self.tls, index);
        let hosts = vec![broker_name(index), broker_ip(index).to_string()];
        let credentials = self.with(|state| state.authority.issue(&subject, hosts, valid_ms));
        let name = format!("a key of {}", broker_name(index));
        // The end of the first line of PEM is a part of the seed. The others are how `{:x}` and `{:?}` print its beginning.
        secrets::add(&name, &credentials.key.lines().nth(1).expect("the PEM key has a second line")[40..]);
        let first = &credentials.seed[..12];
        secrets::add(&name, &first.iter().map(|byte| format!("{byte:02x}")).collect::<String>());
        secrets::add(&name, format!("{first:?}").trim_matches(['[', ']']));
        credentials
    }

    /// Gives a broker a new key and certificate, and an intact trust store.
    pub fn renew(&self, index: usize) {
        write(&key_store(index), &self.for_broker(index, lasting()).store());
        write(&trust_store(index), &self.with(|state| state.trusted.clone()));
    }

    /// Renews the certificates of all brokers and clients.
    pub fn renew_all(&self) {
        for index in 0..self.hosts {
            self.renew(index);
        }
        self.with(|state| state.clients.clear());
    }

    /// Gives a broker a certificate that expires at this Unix time.
    pub fn let_expire(&self, index: usize, at_ms: i64) {
        write(&key_store(index), &self.for_broker(index, lasting().start..at_ms).store());
    }

    /// Damages a broker's files. `choice` selects the position of a truncation.
    pub fn corrupt(&self, index: usize, harm: KeyHarm, choice: u64) {
        let truncated = |text: &str| text[..(choice % text.trim_end().len() as u64) as usize].to_owned();
        let renewed = || self.for_broker(index, lasting());
        match harm {
            KeyHarm::TruncatedKeyStore => write(&key_store(index), &truncated(&renewed().store())),
            KeyHarm::TruncatedTrustStore => {
                write(&trust_store(index), &self.with(|state| truncated(&state.trusted)));
            }
            KeyHarm::MissingKeyStore => remove_file(Path::new(&key_store(index))),
            KeyHarm::Mismatch => {
                write(&key_store(index), &Credentials { key: renewed().key, ..renewed() }.store());
            }
        }
    }

    fn trust(&self, trusted: String) {
        for index in 0..self.hosts {
            write(&trust_store(index), &trusted);
        }
        self.with(|state| {
            state.trusted = trusted;
            state.clients = BTreeMap::new();
        });
    }

    /// Replaces the authority: all trust the new one, then get its certificates, and then stop trusting the old one. Each step waits
    /// until the brokers have had the time to load it.
    pub async fn replace_authority(&self) {
        let (old, generation) = self.with(|state| (state.authority.certificate(), state.generation + 1));
        let authority = Authority::new(&format!("authority-{generation}"));
        let new = authority.certificate();
        self.trust(old + &new);
        clock::sleep(self.tls.reloaded_within()).await;
        self.with(|state| {
            state.authority = authority;
            state.generation = generation;
        });
        self.renew_all();
        clock::sleep(self.tls.reloaded_within()).await;
        self.trust(new);
        clock::sleep(self.tls.reloaded_within()).await;
    }
}

fn write(path: &str, text: &str) {
    write_file(Path::new(path), text.as_bytes());
}
