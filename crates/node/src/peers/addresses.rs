//! Chooses the address at which to connect to another node. It has no I/O. In order of preference:
//!
//! 1. Its address in `controller.quorum.voters`, which may be a route for this node alone, unless the node has moved since.
//! 2. The address in its last handshake, or at which it last responded.
//! 3. The address in the newest quorum membership. If that fails, it alternates with the configured address, because all nodes
//!    may have moved at once.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::Endpoint;
use norn_quorum::{Address, Member, Members, bootstrap::Hello};

/// The longest name in the DNS.
const HOST_LEN_MAX: usize = 255;

/// What this process knows of the addresses of other nodes.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    stated: BTreeMap<u64, Endpoint>,
    /// `controller.quorum.bootstrap.servers`
    servers: Vec<Endpoint>,
    /// The addresses of nodes that have seen another process run with this node's data directory, and so reject this one as a
    /// clone. They forget that when they restart.
    refused_as_copy: Vec<Endpoint>,
    /// The newest quorum membership seen in this node's log or in a Hello.
    members: Members,
    /// The addresses from handshakes. They are keyed by data directory, so that a second process with a member's node id cannot
    /// overwrite the member's address.
    pub introduced: BTreeMap<Member, Endpoint>,
    pub reached: BTreeMap<u64, Endpoint>,
    /// The nodes whose last connection failure was not at their configured address, so that address is tried next.
    stated_is_next: BTreeSet<u64>,
}

impl Addresses {
    pub fn new(settings: &norn_config::Quorum) -> Addresses {
        let stated = settings.voters.iter().map(|(node, at)| (*node as u64, Endpoint::from(at))).collect();
        let servers = settings.bootstrap_servers.iter().map(Endpoint::from).collect();
        Addresses { stated, servers, ..Addresses::default() }
    }

    /// The node's address in `controller.quorum.voters`.
    pub fn stated(&self, node: u64) -> Option<&Endpoint> {
        self.stated.get(&node)
    }

    /// The node ids in `controller.quorum.voters`.
    pub fn listed(&self) -> BTreeSet<u64> {
        self.stated.keys().copied().collect()
    }

    /// Returns whether this node's configured voters contradict `listed`, the voters in a member's settings. They do if `listed`
    /// lacks this node, and this node expects the member at an address other than `claims`, the one that the member advertises.
    pub fn contradicts(&self, own: u64, member: &Member, claims: &Endpoint, listed: &BTreeSet<u64>) -> bool {
        let is_left_out = self.stated.contains_key(&own) && !listed.is_empty() && !listed.contains(&own);
        let is_elsewhere = self.stated(member.node).is_some_and(|stated| stated != claims);
        is_left_out && is_elsewhere && stored(&self.members, member).as_ref() != Some(claims)
    }

    /// Returns whether the membership stores an address for this member that differs from the one that it advertises.
    pub fn is_displaced(&self, member: &Member, claims: &Endpoint) -> bool {
        stored(&self.members, member).is_some_and(|stored| stored != *claims)
    }

    /// Returns the address that the member's admitted process advertises.
    pub fn advertised(&self, member: &Member) -> Option<Endpoint> {
        self.introduced.get(member).cloned().or_else(|| stored(&self.members, member))
    }

    /// Returns the stored address of a member that has the node id of `own`, and another data directory.
    pub fn of_predecessor(&self, own: &Member) -> Option<Endpoint> {
        let mut of_node = self.members.of_node(own.node).filter_map(|raft_id| self.members.get(raft_id));
        stored(&self.members, of_node.find(|member| *member != own)?)
    }

    /// Returns the address at which the sender of `own` last ran, according to its own metadata log or else its settings.
    pub fn recorded(&self, own: &Hello) -> Option<Endpoint> {
        let in_log = own.members().and_then(|members| stored(members, &own.member()));
        in_log.or_else(|| self.stated(own.from.node).cloned())
    }

    /// Records that the node at this address has rejected this process as a clone.
    pub fn note_refused_as_copy(&mut self, at: &Endpoint) {
        if !self.is_refused_as_copy(at) {
            self.refused_as_copy.push(at.clone());
        }
    }

    pub fn is_refused_as_copy(&self, at: &Endpoint) -> bool {
        self.refused_as_copy.contains(at)
    }

    /// Whether the settings name this address, and not only the metadata.
    pub fn is_stated(&self, endpoint: &Endpoint) -> bool {
        self.stated.values().chain(&self.servers).any(|stated| stated == endpoint)
    }

    /// Returns the configured addresses that other members have never had, provided that the `own` member is not at its original
    /// address either. The settings then belong to a cluster that was moved or cloned.
    pub fn stated_elsewhere(&self, own: &Member) -> BTreeMap<u64, Endpoint> {
        let members = &self.members;
        let is_displaced =
            stored(members, own).is_some_and(|stored| self.introduced.get(own) != Some(&stored));
        if !is_displaced && !members.has_moved(own.node) {
            return BTreeMap::new();
        }
        let elsewhere = |member: &Member| {
            if member.node == own.node || members.has_moved(member.node) {
                return None;
            }
            let stated = self.stated(member.node)?;
            let stored_address = stored(members, member)?;
            (stored_address != *stated).then(|| (member.node, stated.clone()))
        };
        members.raft_ids().filter_map(|raft_id| elsewhere(members.get(raft_id)?)).collect()
    }

    /// Returns whether another node places the member at an address that this node does not know, either in its settings
    /// (`expected`) or in its membership (`theirs`).
    pub fn is_disputed(
        &self,
        member: &Member,
        expected: Option<&Endpoint>,
        theirs: Option<&Members>,
    ) -> bool {
        let Some(ours) = stored(&self.members, member) else { return false };
        // While the member moves, nodes may disagree.
        if self.introduced.get(member).is_some_and(|introduced| *introduced != ours) {
            return false;
        }

        let may_be_outdated = |theirs: &Members| {
            theirs.last_raft_id() < self.members.last_raft_id() && self.members.has_moved(member.node)
        };
        let theirs = theirs.filter(|theirs| !may_be_outdated(theirs));
        let their_address = theirs.and_then(|theirs| stored(theirs, member));
        let is_unknown = |address: &Endpoint| *address != ours && Some(address) != self.stated(member.node);
        expected.is_some_and(is_unknown) || their_address.as_ref().is_some_and(is_unknown)
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Adopts this membership if it is newer. Another cluster's membership reaches only a node without a log, and then replaces
    /// the previous one.
    pub fn learn(&mut self, members: &Members) {
        if members.last_raft_id() > self.members.last_raft_id()
            || members.initial_voters() != self.members.initial_voters()
        {
            self.members = members.clone();
        }
    }

    /// Notes the address in a handshake. Returns whether it is new.
    pub fn introduced(&mut self, member: Member, endpoint: Endpoint) -> bool {
        let members = &self.members;
        self.introduced.retain(|other, _| {
            other.node != member.node
                || *other == member
                || members.raft_id(other.node, other.directory).is_some()
        });
        let previous = self.introduced.insert(member, endpoint.clone());
        previous != Some(endpoint)
    }

    /// Records the outcome of a handshake attempt with `node`. `own` is this node's Hello.
    pub fn note_response(&mut self, node: u64, endpoint: Endpoint, own: &Hello, response: Option<&Hello>) {
        match response.filter(|response| response.from.node == node && own.accept(response).is_ok()) {
            Some(response) => {
                if let Some(members) = response.members() {
                    self.learn(members);
                }
                self.reached(node, endpoint);
            }
            None => self.failed(node, &endpoint),
        }
    }

    pub fn reached(&mut self, node: u64, endpoint: Endpoint) {
        self.reached.insert(node, endpoint);
    }

    pub fn failed(&mut self, node: u64, endpoint: &Endpoint) {
        self.reached.retain(|other, reached| *other != node || *reached != *endpoint);
        if self.stated.get(&node).is_some_and(|stated| stated != endpoint) {
            self.stated_is_next.insert(node);
        } else {
            self.stated_is_next.remove(&node);
        }
        if cfg!(debug_assertions) {
            super::invariants::check_next_address(self, node, endpoint);
        }
    }

    /// The address of the node's voter, or else of its newest data directory.
    pub fn for_node(&self, node: u64) -> Option<Endpoint> {
        let raft_id = self.members.of_node(node).max_by_key(|id| (self.members.is_voter(*id), *id));
        let member = raft_id.and_then(|raft_id| self.members.get(raft_id));
        match member.or_else(|| self.introduced.keys().find(|member| member.node == node)) {
            Some(member) => self.for_member(member),
            None => self.choose(node, None, None),
        }
    }

    pub fn for_member(&self, member: &Member) -> Option<Endpoint> {
        self.choose(member.node, self.introduced.get(member), stored(&self.members, member))
    }

    pub fn choose(
        &self,
        node: u64,
        introduced: Option<&Endpoint>,
        stored: Option<Endpoint>,
    ) -> Option<Endpoint> {
        let stated = self.stated.get(&node);
        let unmoved = if self.members.has_moved(node) { None } else { stated };
        let certain = unmoved.or(introduced).or(self.reached.get(&node));
        let stored = if self.stated_is_next.contains(&node) { None } else { stored };
        certain.cloned().or(stored).or_else(|| stated.cloned())
    }

    /// Returns the addresses that nodes have advertised for themselves, to be stored in the membership.
    pub fn to_store(&self) -> BTreeMap<Member, Address> {
        let valid = self.introduced.iter().filter(|(_, at)| (1..=HOST_LEN_MAX).contains(&at.host.len()));
        valid.map(|(member, at)| (member.clone(), Address { host: at.host.clone(), port: at.port })).collect()
    }
}

/// Returns the address that this membership stores for `member`.
pub(super) fn stored(members: &Members, member: &Member) -> Option<Endpoint> {
    let raft_id = members.raft_id(member.node, member.directory)?;
    let Address { host, port } = members.address(raft_id)?;
    Some(Endpoint { host: host.clone(), port: *port })
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    fn at(port: u16) -> Endpoint {
        Endpoint { host: "h".to_owned(), port }
    }

    #[test]
    fn neither_a_handshake_nor_a_second_process_changes_the_route_to_a_member() {
        let member = |node, id| Member { node, directory: Uuid::from_u128(id) };
        let mut addresses = Addresses { stated: [(1, at(10))].into(), ..Addresses::default() };
        addresses
            .learn(&Members::bootstrapped_with(&[(1, Uuid::from_u128(1)), (2, Uuid::from_u128(2))].into()));
        assert_eq!(addresses.for_node(2), None);
        addresses.reached(2, at(20));
        assert_eq!(addresses.for_node(2), Some(at(20)));
        for (member, port) in [(member(1, 1), 11), (member(2, 2), 21), (member(2, 8), 28), (member(2, 9), 29)]
        {
            assert!(addresses.introduced(member, at(port)));
        }
        assert_eq!([1, 2].map(|node| addresses.for_node(node)), [Some(at(10)), Some(at(21))]);
        assert_eq!(
            addresses.to_store().values().map(|address| address.port).collect::<Vec<_>>(),
            [11, 21, 29]
        );
    }
}
