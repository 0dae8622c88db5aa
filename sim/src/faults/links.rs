//! Faults of the network links between a broker and clients or another broker.

use norn_env::sim::{node, NetCtl};
use serde::{Deserialize, Serialize};

use super::active::Target;
use super::injector::FaultInjector;
use super::Fault;

/// The direction in which a link is interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Direction {
    Both,
    ToBroker,
    FromBroker,
}

/// The other ends of the affected links.
#[derive(Clone, Copy)]
pub(super) enum Peers {
    /// One client, or all.
    Clients(Option<usize>),
    Broker(usize),
}

impl FaultInjector {
    /// The nodes of these peers.
    fn peers(&self, of: Peers) -> Vec<u64> {
        match of {
            Peers::Clients(Some(client)) => self.clients.key(client).into_iter().collect(),
            Peers::Clients(None) => self.clients.keys(),
            Peers::Broker(other) => self.brokers.get(other).map(|host| host.key).into_iter().collect(),
        }
    }

    pub(super) async fn link_slow(
        &self,
        fault: &Fault,
        broker: usize,
        peers: Peers,
        factor: u32,
        for_ms: u64,
    ) {
        let (broker, peers) = (self.brokers[broker].key, self.peers(peers));
        if peers.is_empty() {
            return;
        }
        self.note(fault);
        let set = |target, factor: Option<u32>| {
            if let Target::Slow(from, to) = target {
                NetCtl::current().slow(from, to, factor.map_or(1.0, f64::from));
            }
        };
        let ways = peers.iter().flat_map(|peer| [Target::Slow(broker, *peer), Target::Slow(*peer, broker)]);
        self.keep_active(&ways.collect::<Vec<_>>(), factor, for_ms, set).await;
    }

    pub(super) async fn link_loss(
        &self,
        fault: &Fault,
        broker: usize,
        peers: Peers,
        percent: u32,
        for_ms: u64,
    ) {
        let (broker, peers) = (self.brokers[broker].key, self.peers(peers));
        if peers.is_empty() {
            return;
        }
        self.note(fault);
        let set = |target, percent: Option<u32>| {
            if let Target::Loss(from, to) = target {
                NetCtl::current().lose(from, to, f64::from(percent.unwrap_or_default()) / 100.0);
            }
        };
        let ways = peers.iter().flat_map(|peer| [Target::Loss(broker, *peer), Target::Loss(*peer, broker)]);
        self.keep_active(&ways.collect::<Vec<_>>(), percent, for_ms, set).await;
    }

    pub(super) async fn link_cut(
        &self,
        fault: &Fault,
        broker: usize,
        peers: Peers,
        cut: Direction,
        for_ms: u64,
    ) {
        let (broker, peers) = (self.brokers[broker].key, self.peers(peers));
        if peers.is_empty() {
            return;
        }
        self.note(fault);
        let set = |target, cut: Option<u32>| match (target, cut) {
            (Target::Cut(from, to), Some(_)) => NetCtl::current().cut(from, to),
            (Target::Cut(from, to), None) => NetCtl::current().heal(from, to),
            _ => {}
        };
        let ways = peers.iter().flat_map(|peer| {
            let to_broker = (cut != Direction::FromBroker).then_some(Target::Cut(*peer, broker));
            let from_broker = (cut != Direction::ToBroker).then_some(Target::Cut(broker, *peer));
            from_broker.into_iter().chain(to_broker)
        });
        self.keep_active(&ways.collect::<Vec<_>>(), 1, for_ms, set).await;
    }

    pub(super) async fn misresolve(&self, fault: &Fault, brokers: [usize; 3], for_ms: u64) {
        let [Some(asking), Some(named), Some(to)] = brokers.map(|at| Some(self.brokers.get(at)?.key)) else {
            return;
        };
        self.note(fault);
        node::resolve_to(asking, named, to);
        NetCtl::current().reset_connections(asking, Some(named));
        self.wait_ms(for_ms).await;
        node::resolve_to(asking, named, named);
    }

    pub(super) fn link_reset(&self, fault: &Fault, broker: usize, peers: Peers) {
        let (net, broker) = (NetCtl::current(), self.brokers[broker].key);
        let before = net.stats().resets;
        for peer in self.peers(peers) {
            net.reset_connections(broker, Some(peer));
        }
        if net.stats().resets > before {
            self.note(fault);
        }
    }
}
