//! A host's node identity, and whether it belongs to the cluster. All hosts of a world exist from the start.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use norn_clients::broker_name;
use norn_env::sim::{node, world};
use norn_protocol::types::NodeId;

use super::BrokerHost;
use crate::tape::mirror::{at_source, source_ip};
use crate::tape::{BrokerNode, broker_ip};

/// A host's membership state, as the operator sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Presence {
    /// The node has never run.
    #[default]
    Spare,
    Member,
    /// The node's removal has begun.
    Leaving,
    /// The node is dead, and its removal has begun.
    Lost,
    Removed,
    /// The node was removed, but is started again with its old data.
    Returning,
}

impl Presence {
    pub(super) fn has_process(self) -> bool {
        matches!(self, Self::Member | Self::Leaving | Self::Returning)
    }
}

pub(super) fn name_and_ip(index: usize, spec: &BrokerNode) -> (String, Ipv4Addr) {
    if spec.is_source() {
        (at_source(&broker_name(index)), source_ip(index))
    } else {
        (broker_name(index), broker_ip(index))
    }
}

impl BrokerHost {
    pub fn node(&self) -> NodeId {
        Self::node_of(self.index)
    }

    pub fn node_of(index: usize) -> NodeId {
        NodeId(index as i32 + 1)
    }

    pub fn name(&self) -> String {
        name_and_ip(self.index, &self.spec).0
    }

    /// Where clients connect, if it is a broker.
    pub fn address(&self) -> SocketAddr {
        SocketAddr::from((name_and_ip(self.index, &self.spec).1, 9092))
    }

    pub fn presence(&self) -> Presence {
        self.with(|state| state.presence)
    }

    /// Whether the cluster counts on this node, alive or not.
    pub fn is_member(&self) -> bool {
        matches!(self.presence(), Presence::Member | Presence::Leaving | Presence::Lost)
    }

    /// Whether it is a member that serves clients, and no dedicated controller.
    pub fn is_broker(&self) -> bool {
        self.is_member() && self.spec.is_broker()
    }

    /// When its first process began.
    pub fn joined_at(&self) -> Duration {
        self.with(|state| state.joined_at)
    }

    /// Changes the host's membership state, and kills or starts its process to match. A fault may delay the start.
    pub fn set_presence(&self, presence: Presence) {
        let (former, is_free) = self.with(|state| {
            match (state.presence, presence) {
                (Presence::Spare, _) => state.joined_at = world().elapsed(),
                (_, Presence::Removed) => {
                    state.removed_at.get_or_insert(world().elapsed());
                }
                _ => {}
            }
            (std::mem::replace(&mut state.presence, presence), state.stop_requests == 0)
        });
        if !presence.has_process() {
            self.kill();
        } else if !former.has_process() && is_free {
            self.start();
        }
    }
}

/// The host on which the calling task runs, if it is one of these.
pub fn current_host(hosts: &[BrokerHost]) -> Option<&BrokerHost> {
    let key = node::current();
    hosts.iter().find(|host| host.key == key)
}

/// The hosts that belong to the cluster.
pub fn members(hosts: &[BrokerHost]) -> Vec<BrokerHost> {
    hosts.iter().filter(|host| host.is_member()).cloned().collect()
}

/// The members that serve clients.
pub fn brokers(hosts: &[BrokerHost]) -> Vec<BrokerHost> {
    hosts.iter().filter(|host| host.is_broker()).cloned().collect()
}

/// The addresses for clients of these hosts.
pub fn addresses<'a>(hosts: impl IntoIterator<Item = &'a BrokerHost>) -> Vec<SocketAddr> {
    hosts.into_iter().map(BrokerHost::address).collect()
}
