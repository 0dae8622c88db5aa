//! Faults under which brokers still reach each other, but later than a deadline for a whole step would allow.

use std::time::Duration;

use norn_env::sim::{NetCtl, Stream};

use super::active::Target;
use super::injector::FaultInjector;
use super::Fault;

/// The kinds of these faults. Only clusters have them.
pub const KINDS: [&str; 3] = ["peer-throttle", "slow-resolver", "dead-address"];

/// A fault of one of [`KINDS`].
pub fn draw(kind: &str, rng: &Stream, (broker, other): (usize, usize), for_ms: u64) -> Fault {
    match kind {
        "peer-throttle" => Fault::PeerThrottle { broker, other, bytes_per_s: 1 << rng.range(10..17), for_ms },
        "slow-resolver" => Fault::SlowResolver { broker, delay_ms: rng.range(100..6_000), for_ms },
        _ => Fault::DeadAddress { broker, for_ms },
    }
}

impl FaultInjector {
    /// Applies a fault of one of [`KINDS`].
    pub(super) async fn slow_network(&self, fault: &Fault) {
        let (net, until) = (NetCtl::current(), self.after_ms(fault.lasts_ms()));
        let key = |broker: usize| self.brokers[broker].key;
        match *fault {
            Fault::PeerThrottle { other, .. } if other >= self.brokers.len() => return,
            Fault::PeerThrottle { broker, other, bytes_per_s, for_ms } => {
                self.note(fault);
                let (from, to) = (key(other), key(broker));
                // The lowest rate is the strongest fault.
                let set = |_, strength: Option<u32>| match strength {
                    Some(strength) => NetCtl::current().throttle(from, to, (u32::MAX - strength).into()),
                    None => NetCtl::current().unthrottle(from, to),
                };
                return self
                    .keep_active(&[Target::Throttle(from, to)], u32::MAX - bytes_per_s, for_ms, set)
                    .await;
            }
            Fault::SlowResolver { broker, delay_ms, .. } => {
                net.slow_lookups(key(broker), Duration::from_millis(delay_ms), until);
            }
            Fault::DeadAddress { broker, .. } => net.add_dead_address(key(broker), until),
            _ => unreachable!("{fault:?} does not slow the network down"),
        }
        self.note(fault);
        self.wait_ms(fault.lasts_ms()).await;
    }
}
