//! The security state of a running world: its rollout stage, the keys, and the resulting settings of brokers and clients.
//!
//! TLS is the real `rustls` over the simulated TCP. `ring` takes its random numbers from a stream of the
//! calling node, so a seed has the same encrypted bytes in each run. Each broker checks certificates against
//! its own wall clock, which may be wrong. A setting in a broker's own `config` overrides a derived security
//! setting.
//!
//! # Not covered
//!
//! - TLS keys are always Ed25519 in unencrypted PEM files, which disk faults do not affect.
//! - No key exchange uses P-384, although brokers offer it in production.
//! - No world has revocation lists, intermediate CAs, principal mapping rules, or a host that poses as a
//!   broker.

pub mod auth;
mod authority;
pub mod check;
mod keys;
mod settings;
mod visitor;
mod wire;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

pub use keys::{KeyHarm, Keys};
use norn_clients::client::{Access, AccessSource};
use norn_env::sim::provided::provide;
use norn_env::sync::Mutex;
pub use settings::Stage;
pub use visitor::{BrokerClock, UnknownPeer, Visitor};

use crate::report::Finding;
use crate::run::secrets;
use crate::tape::{Security, Tape};

/// The security of one world. Clones refer to the same.
#[derive(Clone, Default)]
pub struct Secured {
    pub spec: Arc<Security>,
    /// `None` without TLS.
    pub keys: Option<Keys>,
    progress: Arc<Mutex<Progress>>,
    wire: wire::Wire,
}

/// The progress of the security rollout. Most worlds are fully secured from the start.
#[derive(Clone, Copy, Default)]
struct Progress {
    /// The stage of each process that starts now.
    stage: Stage,
    uses_old_listener: bool,
    /// Whether processes of an earlier stage may run.
    is_incomplete: bool,
}

impl Secured {
    /// Prepares the world of `tape`, before any of its processes starts.
    pub fn install(tape: &Tape) {
        if tape.world.security.is_off() {
            return;
        }

        let progress = if tape.is_secured_later() {
            Progress { stage: Stage::Open, uses_old_listener: true, is_incomplete: true }
        } else {
            Progress::default()
        };
        let spec = Arc::new(tape.world.security.clone());
        let keys = spec.tls.clone().map(|tls| Keys::new(tls, tape.world.brokers.len()));
        let secured = Self { spec, keys, progress: Arc::new(Mutex::new(progress)), wire: Default::default() };
        if secured.keys.is_some() {
            let watched = secured.clone();
            secured.wire.watch(move || watched.is_complete());
        }

        let of_clients = secured.clone();
        provide(AccessSource(Box::new(move |addr| of_clients.access(addr))));
        provide(secured);
    }

    /// The security state of the current world.
    pub fn current() -> Self {
        norn_env::testing::provided::<Self>().as_deref().cloned().unwrap_or_default()
    }

    fn with<T>(&self, f: impl FnOnce(&mut Progress) -> T) -> T {
        f(&mut self.progress.lock())
    }

    /// The stage of the processes that start now.
    pub fn stage(&self) -> Stage {
        self.with(|progress| progress.stage)
    }

    /// Changes the settings of later processes.
    pub fn enter(&self, stage: Stage) {
        self.with(|progress| progress.stage = stage);
    }

    /// Whether new connections of clients go to the secured listener.
    pub fn have_clients_moved(&self) -> bool {
        self.with(|progress| !progress.uses_old_listener)
    }

    pub fn move_clients(&self) {
        self.with(|progress| progress.uses_old_listener = false);
    }

    /// Whether every process runs with all the security settings that the tape specifies.
    pub fn is_complete(&self) -> bool {
        self.with(|progress| !progress.is_incomplete)
    }

    pub fn complete(&self) {
        self.with(|progress| progress.is_incomplete = false);
    }

    /// Completes the settings of a process that starts now on the host with this index.
    pub fn add_settings(&self, index: usize, settings: &mut BTreeMap<String, String>) {
        if !self.spec.is_off() {
            let hosts = self.keys.as_ref().map_or(0, Keys::hosts);
            settings::add(&self.spec, self.stage(), index, hosts, settings);
        }
    }

    /// The settings with which the calling client connects to the broker that has this address among its listeners.
    fn access(&self, addr: SocketAddr) -> Access {
        if crate::tape::mirror::is_of_source(addr.ip()) {
            return Access::open(addr);
        }
        if !self.have_clients_moved() && !auth::is_administrator() {
            return Access::open(settings::for_old_listener(addr));
        }
        let tls = self.keys.as_ref().map(Keys::for_client);
        Access { addr: settings::for_secured_listener(addr), tls, login: auth::login() }
    }

    /// Returns the findings of `no-secret` in the logs and on the network.
    pub fn leaks(&self) -> impl Iterator<Item = Finding> + use<> {
        secrets::finding().into_iter().chain(self.wire.finding())
    }
}
