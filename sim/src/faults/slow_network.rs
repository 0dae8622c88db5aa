//! Faults under which brokers still reach each other, but too slowly for a deadline that covers a whole step.

use std::time::Duration;

use norn_env::sim::{NetCtl, Stream};

use super::injector::FaultInjector;
use super::{Fault, FaultKind};

/// The kinds of these faults. Only clusters have them.
pub const KINDS: [FaultKind; 3] = [FaultKind::PeerThrottle, FaultKind::SlowResolver, FaultKind::DeadAddress];

/// A fault of one of [`KINDS`].
pub fn draw(kind: FaultKind, rng: &Stream, broker: usize, other: usize, for_ms: u64) -> Fault {
    match kind {
        FaultKind::PeerThrottle => {
            Fault::PeerThrottle { broker, other, bytes_per_s: 1 << rng.range(10..17), for_ms }
        }
        FaultKind::SlowResolver => Fault::SlowResolver { broker, delay_ms: rng.range(100..6_000), for_ms },
        _ => Fault::DeadAddress { broker, for_ms },
    }
}

impl FaultInjector {
    /// Delays or prevents the new connections of a broker.
    pub(super) async fn hinder_connections(&self, fault: &Fault, broker: usize) {
        let net = NetCtl::current();
        let key = self.brokers[broker].key;
        let until = self.after_ms(fault.lasts_ms());
        self.note(fault);
        match *fault {
            Fault::SlowResolver { delay_ms, .. } => {
                net.slow_lookups(key, Duration::from_millis(delay_ms), until)
            }
            Fault::DeadAddress { .. } => net.add_dead_address(key, until),
            _ => net.fail_accepts(key, until),
        }
        self.wait_ms(fault.lasts_ms()).await;
    }
}
