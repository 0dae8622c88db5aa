//! Faults of the network links between a broker and clients or another broker.

use norn_env::sim::{NetCtl, node};
use serde::{Deserialize, Serialize};

use self::Direction::{Both, FromBroker, ToBroker};
use super::Fault;
use super::active::Target::{self, Cut, Loss, Slow, Throttle};
use super::injector::FaultInjector;

/// The direction in which a link is interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    Both,
    ToBroker,
    FromBroker,
}

impl FaultInjector {
    /// Applies a fault to the links of a broker with another one, with one client, or with all clients.
    pub(super) async fn link_fault(&self, fault: &Fault) {
        let broker = self.brokers[fault.broker().expect("one end of a link is a broker")].key;
        let peers = match (fault.number("other"), fault.client()) {
            (Some(other), _) => {
                self.brokers.get(other as usize).map(|host| host.key).into_iter().collect::<Vec<_>>()
            }
            (None, None) if !self.mirroring.is_empty() => self.mirroring.clone(),
            (None, Some(at)) if !self.mirroring.is_empty() => vec![self.mirroring[at % self.mirroring.len()]],
            (None, Some(client)) => self.clients.key(client).into_iter().collect::<Vec<_>>(),
            (None, None) => self.clients.keys(),
        };
        let ways = |target: fn(u64, u64) -> Target, direction: Direction| {
            let mut targets = vec![];
            for peer in &peers {
                if direction != ToBroker {
                    targets.push(target(broker, *peer));
                }
                if direction != FromBroker {
                    targets.push(target(*peer, broker));
                }
            }
            targets
        };
        let (targets, strength) = match *fault {
            Fault::LinkSlow { factor, .. } | Fault::PeerSlow { factor, .. } => (ways(Slow, Both), factor),
            Fault::LinkLoss { percent, .. } | Fault::PeerLoss { percent, .. } => (ways(Loss, Both), percent),
            Fault::LinkCut { cut, .. } | Fault::PeerCut { cut, .. } => (ways(Cut, cut), 1),
            // The lowest rate is the strongest fault.
            Fault::PeerThrottle { bytes_per_s, .. } => (ways(Throttle, ToBroker), u32::MAX - bytes_per_s),
            Fault::LinkReset { .. } | Fault::PeerReset { .. } => return self.reset(fault, broker, &peers),
            _ => unreachable!("{fault:?} is not a link fault"),
        };
        if !targets.is_empty() {
            self.note(fault);
            self.keep_active(&targets, strength, fault.lasts_ms(), set_strength).await;
        }
    }

    pub(super) async fn misresolve(&self, fault: &Fault) {
        let Fault::PeerMisresolved { broker, other, to, for_ms } = *fault else { return };
        let keys = [broker, other, to].map(|at| Some(self.brokers.get(at)?.key));
        let [Some(asking), Some(named), Some(to)] = keys else { return };
        self.note(fault);
        node::resolve_to(asking, named, to);
        NetCtl::current().reset_connections(asking, Some(named));
        self.wait_ms(for_ms).await;
        node::resolve_to(asking, named, named);
    }

    fn reset(&self, fault: &Fault, broker: u64, peers: &[u64]) {
        let net = NetCtl::current();
        let before = net.stats().resets;
        for peer in peers {
            net.reset_connections(broker, Some(*peer));
        }
        if net.stats().resets > before {
            self.note(fault);
        }
    }
}

/// Applies the strongest active fault to one direction of a link.
fn set_strength(target: Target, strength: Option<u32>) {
    let net = NetCtl::current();
    match (target, strength) {
        (Slow(from, to), factor) => net.slow(from, to, factor.map_or(1.0, f64::from)),
        (Loss(from, to), percent) => net.lose(from, to, f64::from(percent.unwrap_or_default()) / 100.0),
        (Cut(from, to), Some(_)) => net.cut(from, to),
        (Cut(from, to), None) => net.heal(from, to),
        (Throttle(from, to), Some(strength)) => net.throttle(from, to, (u32::MAX - strength).into()),
        (Throttle(from, to), None) => net.unthrottle(from, to),
        _ => unreachable!("{target:?} is not a link"),
    }
}
