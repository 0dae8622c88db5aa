//! TLS faults. The checks tolerate effects only for an expired certificate: clients must not notice the other faults.

mod securing;

use std::time::Duration;

use norn_env::clock;
use norn_env::sim::{ClockCtl, NetCtl};
use norn_env::task::Tasks;

use super::Fault;
use super::injector::FaultInjector;
use crate::world::security::{BrokerClock, Keys, Visitor};
pub use crate::world::security::{KeyHarm, UnknownPeer};

/// How long a certificate that is about to expire stays valid after the broker has loaded it. Certificates count whole seconds.
pub const EXPIRES_AFTER_MS: u64 = 2_000;
const POLL_MS: u64 = 50;

impl FaultInjector {
    /// Applies a TLS fault, unless the world is still being secured.
    pub(super) async fn tls_fault(&self, fault: &Fault) {
        let Some(keys) = self.security.keys.as_ref() else { return };
        if !self.security.is_complete() {
            return;
        }

        let visitor = |broker: usize, at_peer_port| Visitor {
            keys: keys.clone(),
            host: self.brokers[broker].clone(),
            at_peer_port,
        };
        match *fault {
            Fault::TlsRotation { is_new_authority } => self.rotate(fault, keys, is_new_authority).await,
            Fault::TlsExpiry { broker, for_ms } => self.expire(fault, keys, broker, for_ms).await,
            Fault::TlsFileCorruption { broker, harm, choice, for_ms } => {
                let Some(_claim) = keys.claim() else { return };
                self.note(fault);
                keys.corrupt(broker, harm, choice);
                self.renew_after(keys, broker, for_ms).await;
            }
            Fault::TlsStall { broker, at_peer_port, count, for_ms } => {
                self.note(fault);
                let mut stalls = Tasks::new();
                for number in 0..count {
                    let stall = visitor(broker, at_peer_port).stall(for_ms + number, self.after_ms(for_ms));
                    stalls.spawn("stalled handshake", stall);
                }
                while stalls.join_next().await.is_some() {}
            }
            Fault::TlsUnknownPeer { broker, at_peer_port, unknown_peer } => {
                self.note(fault);
                let visitor = visitor(broker, at_peer_port);
                let admitted =
                    clock::timeout_at(self.end, visitor.try_as(unknown_peer, BrokerClock::MayJump)).await;
                if let Ok(Some(finding)) = admitted {
                    self.fault_log.lock().findings.push(finding);
                }
            }
            _ => {}
        }
    }

    /// Returns whether a fault of this duration would end before the chaos phase does.
    fn has_time_for(&self, time: Duration) -> bool {
        clock::now() + time <= self.end
    }

    async fn rotate(&self, fault: &Fault, keys: &Keys, is_new_authority: bool) {
        let Some(_claim) = keys.claim() else { return };
        if !self.has_time_for(3 * keys.tls.reloaded_within()) {
            return;
        }

        self.note(fault);
        if is_new_authority { keys.replace_authority().await } else { keys.renew_all() }
    }

    /// The certificate expires by the broker's own clock. Other clocks find it expired minutes earlier, or later.
    async fn expire(&self, fault: &Fault, keys: &Keys, broker: usize, for_ms: u64) {
        let Some(_claim) = keys.claim() else { return };
        if !self.has_time_for(Duration::from_millis(for_ms)) {
            return;
        }

        self.note(fault);
        let key = self.brokers[broker].key;
        let reloaded_ms = keys.tls.reloaded_within().as_millis() as u64;
        let valid_ms = (reloaded_ms + EXPIRES_AFTER_MS).min(for_ms);

        // The last second of a certificate is still valid.
        let broker_now_ms = clock::wall_ms() + ClockCtl::current().error_ms(key);
        let last_ms = broker_now_ms + valid_ms as i64 - 1_000;
        keys.let_expire(broker, last_ms);
        self.wait_ms(valid_ms).await;
        NetCtl::current().reset_connections(key, None);
        self.wait_ms(for_ms.saturating_sub(valid_ms + reloaded_ms)).await;
        keys.renew(broker);
        self.wait_ms(reloaded_ms).await;

        // A peer whose clock is behind still accepts the old certificate, and would close its connections long after the fault.
        for peer in self.brokers.iter().filter(|peer| peer.key != key) {
            if clock::wall_ms() + ClockCtl::current().error_ms(peer.key) < last_ms + 1_000 {
                NetCtl::current().reset_connections(key, Some(peer.key));
            }
        }
    }

    /// Repairs a broker's files after some time. If they keep a process from starting, the operator repairs them at once.
    async fn renew_after(&self, keys: &Keys, broker: usize, for_ms: u64) {
        let host = &self.brokers[broker];
        let until = self.after_ms(for_ms);
        let exits = host.exits().len();
        let is_refused = || host.exits()[exits..].iter().any(|exit| !exit.served);
        while clock::now() < until && !is_refused() {
            self.wait_ms(POLL_MS).await;
        }
        keys.renew(broker);
        if is_refused() {
            host.keep_stopped();
            host.allow_start();
        }
    }
}
