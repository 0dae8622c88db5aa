//! The checks and writes of a cluster before it becomes the owner of a store, apart from the leases that `ownership` watches.
//!
//! | name | meaning |
//! | --- | --- |
//! | `CLUSTER/store-ID/endpoints-HASH` | A broker of the last owner advertises the endpoints with this hash. |
//! | a lease of epoch 0 | An *announcement*: the broker runs, and waits to become the owner. |
//!
//! A clone of a stopped cluster looks like a restart of that cluster, except that it usually has other endpoints. Such a cluster
//! needs an operator's confirmation. It does not become the owner before that, so the original finds the store as it has left it.
//!
//! A cluster has no lease while it waits after a crash, so clones and takeovers would consider it lost. Its announcements prevent
//! that. Only an announcement in the state `held` makes other clusters wait, so that a recovery drill never delays its original.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Instant,
};

use super::{Lease, LeaseState, SILENT_CHECKS};
use crate::metadata::Endpoint;

/// The number of listings with a new announcement that proves that a rival cluster is alive. The first may only show the last put
/// of a former peer.
const RISES_OF_LIVING: u32 = 2;

/// Whether this is an announcement, and no lease of an owner.
pub fn is_announcement(lease: &Lease) -> bool {
    lease.epoch == 0
}

/// The content of the object that records a broker's endpoints. The names of the listeners do not count.
pub fn endpoints_text(endpoints: &BTreeMap<String, Endpoint>) -> String {
    let lines: BTreeSet<_> =
        endpoints.values().map(|endpoint| format!("{}:{}\n", endpoint.host, endpoint.port)).collect();
    lines.into_iter().collect()
}

/// The name of that object.
pub fn endpoints_name(folder: &str, endpoints: &BTreeMap<String, Endpoint>) -> String {
    format!("{folder}/endpoints-{:08x}", crc32c::crc32c(endpoints_text(endpoints).as_bytes()))
}

/// Whether [`endpoints_name`] has made this name.
pub fn is_endpoints_name(name: &str) -> bool {
    name.rsplit_once('/').is_some_and(|(_, last)| last.starts_with("endpoints-"))
}

#[derive(Debug)]
struct Rival {
    renewal: u64,
    rises: u32,
}

/// The announcements of other clusters that one process has seen.
#[derive(Debug, Default)]
pub struct Rivals {
    by_holder: BTreeMap<u64, Rival>,
    running_until: Option<Instant>,
}

impl Rivals {
    /// Processes the announcements of a listing. `peers` are the holders that are brokers of this cluster.
    pub fn observe<'a>(
        &mut self,
        announcements: impl Iterator<Item = &'a Lease>,
        peers: &BTreeSet<u64>,
        now: Instant,
    ) {
        let mut foreign: Vec<_> = announcements
            .filter(|lease| lease.state == LeaseState::Held && !peers.contains(&lease.holder))
            .collect();
        foreign.sort_by_key(|lease| lease.renewal);
        let latest: BTreeMap<_, _> = foreign.into_iter().map(|lease| (lease.holder, lease)).collect();

        self.by_holder.retain(|holder, _| latest.contains_key(holder));
        for (holder, lease) in latest {
            let rival = self.by_holder.entry(holder).or_insert(Rival { renewal: lease.renewal, rises: 0 });
            if lease.renewal <= rival.renewal {
                continue;
            }
            rival.renewal = lease.renewal;
            rival.rises = rival.rises.saturating_add(1);
            if rival.rises >= RISES_OF_LIVING {
                self.running_until = self.running_until.max(Some(now + lease.interval * SILENT_CHECKS));
            }
        }
    }

    /// Whether another cluster waits for the store too. There is no way to tell which of the two is the original.
    pub fn is_any_running(&self, now: Instant) -> bool {
        self.running_until.is_some_and(|until| now < until)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);
    const PEER: u64 = 1;
    const UNKNOWN_PEER: u64 = 2;

    /// Whether a rival runs after each listing. One listing in each interval shows the announcement with this renewal.
    #[allow(clippy::disallowed_methods, reason = "some instant to count from")]
    fn watch(holder: u64, state: LeaseState, renewals: &[u64]) -> Vec<bool> {
        let mut rivals = Rivals::default();
        let mut now = Instant::now();
        let mut running = vec![];
        for renewal in renewals {
            now += INTERVAL;
            let announcement = Lease { renewal: *renewal, state, ..Lease::new(holder, INTERVAL) };
            rivals.observe([announcement].iter(), &BTreeSet::from([PEER]), now);
            running.push(rivals.is_any_running(now));
        }
        running
    }

    #[test]
    fn a_rival_runs_from_its_second_new_announcement_until_it_has_fallen_silent() {
        let renewals = [vec![1, 5, 5], vec![6; 11]].concat();
        let expected = [vec![false; 3], vec![true; 10], vec![false]].concat();
        assert_eq!(watch(UNKNOWN_PEER, LeaseState::Held, &renewals), expected);
    }

    #[test]
    fn neither_a_peer_nor_a_cluster_that_only_reads_is_a_rival() {
        assert_eq!(watch(PEER, LeaseState::Held, &[1, 2, 3, 4]), [false; 4]);
        assert_eq!(watch(UNKNOWN_PEER, LeaseState::Isolated, &[1, 2, 3, 4]), [false; 4]);
    }

    #[test]
    fn hosts_and_ports_tell_brokers_apart_and_the_names_of_listeners_do_not() {
        let name = |listener: &str, host: &str, port| {
            let endpoint = Endpoint { host: host.to_owned(), port };
            endpoints_name("c/store-1", &BTreeMap::from([(listener.to_owned(), endpoint)]))
        };
        let original = name("PLAINTEXT", "a", 9092);
        assert!(is_endpoints_name(&original));
        assert_eq!(name("SSL", "a", 9092), original);
        assert_ne!(name("PLAINTEXT", "b", 9092), original);
        assert_ne!(name("PLAINTEXT", "a", 9093), original);
    }
}
