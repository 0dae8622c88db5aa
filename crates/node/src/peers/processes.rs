//! Tracks which process currently represents each member of the quorum. It has no I/O.
//!
//! A copy of a data directory has all the ids of its original. Only the incarnation, a random id that each process generates,
//! distinguishes the two.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::Endpoint;
use norn_quorum::{Member, Members, bootstrap::Identity};
use uuid::Uuid;

/// The processes that this one has admitted, or has reached itself.
#[derive(Debug, Default)]
pub(super) struct Processes(BTreeMap<Member, Process>);

#[derive(Debug)]
struct Process {
    incarnation: Uuid,
    /// The address at which the process has responded. Cleared when a connection to it ends or fails.
    reached_at: Option<Endpoint>,
}

/// The sender's view of the other nodes, as included in a handshake. It reveals whether the sender belongs to a clone of the
/// cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Company {
    /// The incarnations that the sender reaches.
    pub reached: BTreeMap<Member, Uuid>,
    /// The addresses that the sender's settings have for nodes that it cannot reach, where its metadata has different addresses.
    pub expected: BTreeMap<u64, Endpoint>,
    /// The node ids in the sender's `controller.quorum.voters`.
    pub listed: BTreeSet<u64>,
    /// Whether the node at the target address has already seen the sender and its original run at the same time.
    pub is_known_copy: bool,
    /// The epoch of each registration in the sender's metadata, by node id. Older builds send none.
    pub broker_epochs: Option<BTreeMap<i32, i64>>,
}

/// The result of probing a member's address, compared with the process that a handshake names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbedProcess {
    Same,
    /// Another process with the member's data directory.
    Other,
    Nobody,
    /// Another process is still connected, but has not answered in time.
    Unknown,
}

impl Processes {
    /// Admits this process as the member's current one. Of a node's data directories that are not members, only the latest is
    /// kept.
    pub fn admit(&mut self, member: &Member, incarnation: Uuid, members: &Members) {
        if !self.is_admitted(member, incarnation) {
            let is_member = |other: &Member| members.raft_id(other.node, other.directory).is_some();
            self.0.retain(|other, _| other.node != member.node || is_member(other));
            self.0.insert(member.clone(), Process { incarnation, reached_at: None });
        }
    }

    /// Notes where the member's process has answered.
    pub fn reached(&mut self, member: &Member, endpoint: Endpoint) {
        if let Some(process) = self.0.get_mut(member) {
            process.reached_at = Some(endpoint);
        }
    }

    /// Notes that the chosen members are no longer reached.
    pub fn lost(&mut self, is_chosen: impl Fn(&Member) -> bool) {
        let chosen = self.0.iter_mut().filter(|(member, _)| is_chosen(member));
        for (_, process) in chosen {
            process.reached_at = None;
        }
    }

    pub fn is_admitted(&self, member: &Member, incarnation: Uuid) -> bool {
        self.0.get(member).is_some_and(|process| process.incarnation == incarnation)
    }

    /// Returns whether a process other than this one represents the member.
    pub fn is_replaced(&self, member: &Member, incarnation: Uuid) -> bool {
        self.0.get(member).is_some_and(|process| process.incarnation != incarnation)
    }

    /// Returns the member that an admitted process of the node represents.
    pub fn member_of(&self, node: u64, incarnation: Uuid) -> Option<&Member> {
        let found =
            self.0.iter().find(|(member, process)| member.node == node && process.incarnation == incarnation);
        found.map(|(member, _)| member)
    }

    pub fn reached_at(&self, member: &Member) -> Option<&Endpoint> {
        self.0.get(member)?.reached_at.as_ref()
    }

    /// The incarnation of each member that is reached.
    pub fn all_reached(&self) -> BTreeMap<Member, Uuid> {
        let reached = self.0.iter().filter(|(_, process)| process.reached_at.is_some());
        reached.map(|(member, process)| (member.clone(), process.incarnation)).collect()
    }

    /// Classifies the response at a member's address. `named` is `None` if the handshake says that no process of the member runs there.
    pub fn classify(
        &self,
        member: &Member,
        named: Option<Uuid>,
        response: Result<&Identity, Silence>,
    ) -> ProbedProcess {
        let is_other = |process: &Process| process.reached_at.is_some() && Some(process.incarnation) != named;
        match response {
            Ok(from) if (from.node, from.directory) != (member.node, member.directory) => {
                ProbedProcess::Nobody
            }
            Ok(from) if Some(from.incarnation) == named => ProbedProcess::Same,
            Ok(_) => ProbedProcess::Other,
            Err(Silence::Open) if self.0.get(member).is_some_and(is_other) => ProbedProcess::Unknown,
            Err(Silence::Open | Silence::Refused) => ProbedProcess::Nobody,
        }
    }
}

/// The reason why a probe got no response.
#[derive(Clone, Copy, Debug)]
pub(super) enum Silence {
    /// No process listens at the address.
    Refused,
    /// The process may be busy or frozen, or its machine may be down.
    Open,
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Uuid = Uuid::from_u128(1);
    const SECOND: Uuid = Uuid::from_u128(2);

    fn member(directory: u128) -> Member {
        Member { node: 1, directory: Uuid::from_u128(directory) }
    }

    #[test]
    fn a_silent_process_keeps_its_place_while_it_is_connected() {
        let mut processes = Processes::default();
        let member = member(7);
        processes.admit(&member, FIRST, &Members::default());
        processes.reached(&member, Endpoint { host: "h".to_owned(), port: 1 });
        let response = |directory, incarnation| Identity::of_this_build(1, directory, incarnation, None);
        let responses =
            [response(member.directory, FIRST), response(member.directory, SECOND), response(FIRST, FIRST)];
        let found = responses.map(|from| processes.classify(&member, Some(SECOND), Ok(&from)));
        assert_eq!(found, [ProbedProcess::Other, ProbedProcess::Same, ProbedProcess::Nobody]);
        assert_eq!(processes.classify(&member, Some(SECOND), Err(Silence::Refused)), ProbedProcess::Nobody);
        assert_eq!(processes.classify(&member, Some(SECOND), Err(Silence::Open)), ProbedProcess::Unknown);
        processes.lost(|_| true);
        assert_eq!(processes.classify(&member, Some(SECOND), Err(Silence::Open)), ProbedProcess::Nobody);
    }

    #[test]
    fn a_second_data_directory_with_a_node_id_displaces_no_member() {
        let members = Members::bootstrapped_with(&[(1, member(7).directory)].into());
        let mut processes = Processes::default();
        for directory in [7, 8, 9] {
            processes.admit(&member(directory), FIRST, &members);
        }
        assert_eq!(
            [7, 8, 9].map(|directory| processes.is_admitted(&member(directory), FIRST)),
            [true, false, true]
        );
        processes.admit(&member(7), SECOND, &members);
        assert!(processes.is_replaced(&member(7), FIRST));
    }
}
