//! Checks that connections between nodes are long-lived, and that the traffic between nodes is proportional to the client
//! traffic.

use std::collections::BTreeMap;

use norn_env::sim::activity::Activity;
use norn_env::sim::{NetCtl, node};

use super::{Figure, WINDOW};

/// A snapshot has a connection of its own, and a node may notice only late that a fault has broken one.
const REPLACED_MAX: u64 = 2;
/// Raft, RPCs, a snapshot and up to five replication connections each connect on first use.
const OPENED_MAX: u64 = 8 + REPLACED_MAX;
/// The bytes that a node sends to one peer without any load: heartbeats, pings, and the positions of replicas.
const IDLE_BYTES_PER_S: u64 = 4 << 10;
/// A fetch reads whole blocks, their index, and ahead.
const STORE_READ_FACTOR: u64 = 3;
/// Manifests, leases and snapshots are read without a client.
const STORE_BYTES_PER_S: u64 = 8 << 10;

/// The keys of the node that connects and of its peer.
type Link = (u64, u64);
type ByLink = BTreeMap<Link, u64>;

/// The totals of one cluster since the world began.
#[derive(Clone, Default)]
pub(super) struct Traffic {
    opened: ByLink,
    closed: ByLink,
    /// The bytes from clients, and from the source of a mirror.
    received: u64,
    served: u64,
    between_nodes: u64,
    from_store: u64,
}

impl Traffic {
    pub fn so_far(keys: &[u64]) -> Self {
        let activity = Activity::so_far();
        let bytes = |from_node: bool, to_node: bool| -> u64 {
            let links = activity.bytes_sent.iter();
            links
                .filter(|((src, dst), _)| keys.contains(src) == from_node && keys.contains(dst) == to_node)
                .map(|(_, bytes)| *bytes)
                .sum()
        };
        let mut opened = activity.connections_opened.clone();
        opened.retain(|(src, dst), _| keys.contains(src) && keys.contains(dst));
        let mut closed = opened.clone();
        for connection in NetCtl::current().connections() {
            closed.entry(connection.nodes.into()).and_modify(|count| *count -= 1);
        }
        Self {
            opened,
            closed,
            received: bytes(false, true),
            served: bytes(true, false),
            between_nodes: bytes(true, true),
            from_store: keys.iter().filter_map(|key| activity.store_bytes_read.get(key)).sum(),
        }
    }
}

/// Accumulates the traffic of the windows without disruptions.
#[derive(Default)]
pub(super) struct Quiet {
    last: Traffic,
    after_disruption: Traffic,
    seconds: u64,
    between_nodes: u64,
    from_store: u64,
}

impl Quiet {
    /// Ends a window that had a disruption.
    pub fn skip(&mut self, now: Traffic) {
        self.after_disruption = now.clone();
        self.last = now;
    }

    /// Ends a window without disruptions. The load of the whole run counts, because a fault may have postponed work.
    pub fn count(&mut self, now: Traffic, nodes: u64) -> [Figure; 2] {
        self.seconds += WINDOW.as_secs();
        self.between_nodes += now.between_nodes - self.last.between_nodes;
        self.from_store += now.from_store - self.last.from_store;
        let Traffic { received, served, .. } = now;
        self.last = now;

        let subject = format!(
            "{nodes} nodes during {} s without faults, with {received} bytes received and {served} served",
            self.seconds
        );
        let idle = IDLE_BYTES_PER_S * self.seconds * nodes * (nodes - 1);
        [
            Figure {
                kind: "bytes between nodes",
                subject: subject.clone(),
                value: self.between_nodes,
                bound: nodes * received + served + idle,
            },
            Figure {
                kind: "bytes from the store",
                subject,
                value: self.from_store,
                bound: STORE_READ_FACTOR * served + nodes * (received + STORE_BYTES_PER_S * self.seconds),
            },
        ]
    }

    /// Returns the links that replaced and opened the most connections since the last disruption.
    ///
    /// A closed connection alone is not waste: the connections of a node that lost power time out on its peers much later.
    pub fn connections(&self) -> Vec<Figure> {
        let rise = |before: &ByLink, now: &ByLink, link: Link| now[&link] - before.get(&link).unwrap_or(&0);
        let opened = |link: Link| rise(&self.after_disruption.opened, &self.last.opened, link);
        let closed = |link: Link| rise(&self.after_disruption.closed, &self.last.closed, link);
        let busiest = |kind: &'static str, count: &dyn Fn(Link) -> u64, bound: u64| {
            let (value, (src, dst)) = self.last.opened.keys().map(|link| (count(*link), *link)).max()?;
            let subject = format!("from {} to {}", node::name(src), node::name(dst));
            Some(Figure { kind, subject, value, bound })
        };
        let replaced = busiest("replaced connections", &|link| opened(link).min(closed(link)), REPLACED_MAX);
        replaced.into_iter().chain(busiest("new connections", &opened, OPENED_MAX)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_load_or_a_fault_explains_bytes() {
        let moved = Traffic { between_nodes: 4 << 20, from_store: 4 << 20, ..Traffic::default() };
        assert!(Quiet::default().count(moved.clone(), 3).iter().all(Figure::is_excess));

        let loaded = Traffic { received: 1 << 20, served: 1 << 20, ..moved.clone() };
        assert!(!Quiet::default().count(loaded, 3).iter().any(Figure::is_excess));

        let mut quiet = Quiet::default();
        quiet.skip(moved.clone());
        assert!(!quiet.count(moved, 3).iter().any(Figure::is_excess));
    }
}
