//! The members of the quorum and their Raft ids. They are replicated with the log, beside the `ConfState` of raft-rs.
//!
//! raft-rs names a peer by one number. A voter whose disk was replaced has forgotten its votes and entries, so it must not
//! return under its former number. A Raft id therefore belongs to one pair of node id and directory id (Kafka: KIP-853), and
//! is never given again.

mod change;
mod invariants;

pub(crate) use change::Step;
pub use change::{Change, Refusal};

use crate::error::Fatal;
use bytes::Bytes;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use uuid::Uuid;

/// The initial voters of a metadata log: for each node id, the id of the data directory that holds the log. This set identifies a
/// cluster, since directory ids are random.
pub type InitialVoters = BTreeMap<u64, Uuid>;

/// The layout of the encoding.
const VERSION: u8 = 1;
/// The maximum number of removed members that are remembered. Each Hello carries them.
const ENDED_MAX: usize = 1024;

/// Where a member accepts the connections of other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Address {
    pub host: String,
    pub port: u16,
}

/// One data directory of one node that takes part in the quorum.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub node: u64,
    pub directory: Uuid,
}

/// The members of the quorum by their Raft ids.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Members {
    initial_voters: InitialVoters,
    /// The highest Raft id that was ever assigned.
    last_raft_id: u64,
    by_raft_id: BTreeMap<u64, Member>,
    /// Raft ids of the voters. While a change of voters is under way, raft-rs's `ConfState` has the former voters too.
    voters: BTreeSet<u64>,
    /// The members' addresses, by Raft id. This field and those below are empty until
    /// [`StateMachine::allows_member_changes`](crate::StateMachine::allows_member_changes).
    addresses: BTreeMap<u64, Address>,
    /// Node ids of the members that had another address before.
    moved: BTreeSet<u64>,
    /// The data directories that an operator has removed from the quorum, oldest first.
    ended: Vec<Member>,
}

/// The members with a new learner, for the leader to replicate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Admission {
    pub members: Members,
    /// The Raft id of the new learner.
    pub added: u64,
    /// Raft ids of learners that the same node had with an earlier directory.
    pub removed: Vec<u64>,
}

/// The membership after a node's new data directory has replaced its old one as a voter. The leader replicates it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replacement {
    pub members: Members,
    pub node: u64,
    /// The Raft id of the learner that votes from now on.
    pub added: u64,
    /// The Raft id of the voter that is replaced.
    pub removed: u64,
}

impl Members {
    /// The members of a log that begins with these voters: Raft ids from 1 on, in the order of their node ids.
    pub fn bootstrapped_with(initial_voters: &InitialVoters) -> Members {
        let member = |(node, directory): (&u64, &Uuid)| Member { node: *node, directory: *directory };
        Members {
            initial_voters: initial_voters.clone(),
            last_raft_id: initial_voters.len() as u64,
            by_raft_id: (1..).zip(initial_voters.iter().map(member)).collect(),
            voters: (1..=initial_voters.len() as u64).collect(),
            ..Members::default()
        }
    }

    /// Returns the initial voters of the log.
    pub fn initial_voters(&self) -> &InitialVoters {
        &self.initial_voters
    }

    /// Returns the highest Raft id that was ever assigned. Each membership change increases it, so it shows which membership is
    /// newer.
    pub fn last_raft_id(&self) -> u64 {
        self.last_raft_id
    }

    /// Returns whether the Raft id belongs to a former member.
    pub fn has_removed(&self, raft_id: u64) -> bool {
        raft_id <= self.last_raft_id && !self.by_raft_id.contains_key(&raft_id)
    }

    /// Returns the members' Raft ids in ascending order.
    pub fn raft_ids(&self) -> impl Iterator<Item = u64> {
        self.by_raft_id.keys().copied()
    }

    /// Returns the voters' Raft ids in ascending order.
    pub fn voters(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().copied()
    }

    /// Returns whether the member votes. The others are learners.
    pub fn is_voter(&self, raft_id: u64) -> bool {
        self.voters.contains(&raft_id)
    }

    /// The member with this Raft id.
    pub fn get(&self, raft_id: u64) -> Option<&Member> {
        self.by_raft_id.get(&raft_id)
    }

    /// Returns the node id for a Raft id. Returns `None` for a non-member, and for 0, which means "no node" in raft-rs.
    pub fn node_id(&self, raft_id: u64) -> Option<u64> {
        self.get(raft_id).map(|member| member.node)
    }

    /// The Raft id of a node with this directory.
    pub fn raft_id(&self, node: u64, directory: Uuid) -> Option<u64> {
        let member = Member { node, directory };
        self.by_raft_id.iter().find(|(_, found)| **found == member).map(|(raft_id, _)| *raft_id)
    }

    /// Node ids of the voters.
    pub fn voting_nodes(&self) -> BTreeSet<u64> {
        self.voters().filter_map(|raft_id| self.node_id(raft_id)).collect()
    }

    /// Returns a node's Raft ids in ascending order. A node has two while its new data directory waits to replace the old one as
    /// a voter.
    pub fn of_node(&self, node: u64) -> impl Iterator<Item = u64> {
        self.by_raft_id.iter().filter(move |(_, member)| member.node == node).map(|(raft_id, _)| *raft_id)
    }

    /// Returns the member's latest replicated address.
    pub fn address(&self, raft_id: u64) -> Option<&Address> {
        self.addresses.get(&raft_id)
    }

    /// Returns whether the node id has had another address or owner, so that an old list of voters may be wrong about it.
    pub fn has_moved(&self, node: u64) -> bool {
        self.moved.contains(&node) || self.ended.iter().any(|ended| ended.node == node)
    }

    /// Returns whether an operator has removed this data directory from the quorum. It can never rejoin.
    pub fn has_ended(&self, member: &Member) -> bool {
        self.ended.contains(member)
    }

    /// Returns whether an operator has removed the node, and no other data directory has reused its node id since.
    pub fn has_left(&self, node: u64) -> bool {
        self.ended.iter().any(|ended| ended.node == node) && self.of_node(node).next().is_none()
    }

    /// The members with these addresses; `None` if no address changes.
    pub(crate) fn with_addresses(&self, stated: &BTreeMap<Member, Address>) -> Option<Members> {
        let mut changed: Option<Members> = None;
        for (raft_id, member) in &self.by_raft_id {
            let Some(address) = stated.get(member).filter(|new| self.address(*raft_id) != Some(*new)) else {
                continue;
            };
            let members = changed.get_or_insert_with(|| self.successor());
            if self.of_node(member.node).filter_map(|id| self.address(id)).any(|old| old != address) {
                members.moved.insert(member.node);
            }
            members.addresses.insert(*raft_id, address.clone());
        }
        changed
    }

    /// The members with these voters and learners alone; `None` if nothing changes.
    pub(crate) fn with_voters(&self, voters: &[u64], learners: &[u64]) -> Option<Members> {
        let mut members = self.successor();
        members.retain(|raft_id| voters.contains(&raft_id) || learners.contains(&raft_id));
        members.voters = voters.iter().copied().collect();
        let is_changed = members.voters != self.voters || members.by_raft_id != self.by_raft_id;
        is_changed.then_some(members)
    }

    /// The members without a learner, which may be admitted again.
    pub(crate) fn without_directory(&self, learner: u64) -> Members {
        let mut members = self.successor();
        members.retain(|raft_id| raft_id != learner);
        members
    }

    /// Returns the membership after a learner is permanently removed.
    pub(crate) fn without(&self, learner: u64) -> Members {
        let mut members = self.without_directory(learner);
        if let Some(member) = self.get(learner) {
            members.moved.remove(&member.node);
            members.ended.push(member.clone());
        }
        if members.ended.len() > ENDED_MAX {
            members.ended.remove(0);
        }
        members
    }

    /// A copy for a change that adds no member. The copy still uses up a Raft id, since the highest id
    /// identifies the newest members.
    fn successor(&self) -> Members {
        Members { last_raft_id: self.last_raft_id + 1, ..self.clone() }
    }

    fn retain(&mut self, stays: impl Fn(u64) -> bool) {
        self.by_raft_id.retain(|raft_id, _| stays(*raft_id));
        self.addresses.retain(|raft_id, _| stays(*raft_id));
    }

    /// The members with this directory as a new learner, under a new Raft id. It replaces an earlier learner of the same node.
    /// An earlier voter of the node stays until [`Members::replacements`]. `None` if the directory is a member already, or
    /// its membership has ended.
    pub fn admit(&self, node: u64, directory: Uuid) -> Option<Admission> {
        if self.raft_id(node, directory).is_some() || self.has_ended(&Member { node, directory }) {
            return None;
        }
        let mut members = self.clone();
        let is_replaced =
            |(raft_id, member): (&u64, &Member)| member.node == node && !self.is_voter(*raft_id);
        let replaced = self.by_raft_id.iter().filter(|found| is_replaced(*found));
        let removed: Vec<u64> = replaced.map(|(raft_id, _)| *raft_id).collect();
        members.retain(|raft_id| !removed.contains(&raft_id));
        members.last_raft_id += 1;
        let added = members.last_raft_id;
        members.by_raft_id.insert(added, Member { node, directory });
        Some(Admission { members, added, removed })
    }

    /// The voters whose nodes have another data directory now, each with the learner that could vote in its place. Kafka's
    /// `controller.quorum.auto.join.enable` (KIP-1186) replaces a voter in the same way.
    pub fn replacements(&self) -> impl Iterator<Item = Replacement> {
        self.voters().filter_map(move |removed| {
            let node = self.node_id(removed)?;
            let added = self.of_node(node).find(|raft_id| !self.is_voter(*raft_id))?;
            Some(self.replace(node, removed, added))
        })
    }

    fn replace(&self, node: u64, removed: u64, added: u64) -> Replacement {
        let mut members = self.successor();
        members.retain(|raft_id| raft_id != removed);
        members.voters.remove(&removed);
        members.voters.insert(added);
        Replacement { members, node, added, removed }
    }

    pub(crate) fn encode(&self) -> Bytes {
        let initial_voter = |(node, directory): (&u64, &Uuid)| fields(0, *node, *directory);
        let member = |(raft_id, member): (&u64, &Member)| {
            let (host, port) = self
                .address(*raft_id)
                .map(|address| (address.host.clone(), address.port))
                .unwrap_or_default();
            MemberFields { host, port: port.into(), ..fields(*raft_id, member.node, member.directory) }
        };
        let all = MembersFields {
            initial_voters: self.initial_voters.iter().map(initial_voter).collect(),
            last_raft_id: self.last_raft_id,
            members: self.by_raft_id.iter().map(member).collect(),
            voters: self.voters.iter().copied().collect(),
            moved: self.moved.iter().copied().collect(),
            ended: self.ended.iter().map(|ended| fields(0, ended.node, ended.directory)).collect(),
        };
        [vec![VERSION], all.encode_to_vec()].concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Members, Fatal> {
        let unreadable = || Fatal("the members of the quorum cannot be read".to_owned());
        let (version, body) = bytes.split_first().ok_or_else(unreadable)?;
        if *version != VERSION {
            return Err(Fatal(format!(
                "the members of the quorum have format version {version}: start a newer Norn"
            )));
        }

        let all = MembersFields::decode(body).map_err(|_| unreadable())?;
        // Unknown fields are an error: the next change of the members, or the next snapshot, would drop them.
        if all.encoded_len() != body.len() {
            return Err(Fatal(
                "the members of the quorum have unknown fields: start a newer Norn".to_owned(),
            ));
        }

        let member = |fields: MemberFields| {
            let directory = Uuid::from_slice(&fields.directory).map_err(|_| unreadable())?;
            Ok((fields.raft_id, Member { node: fields.node, directory }))
        };
        let initial_voters = all.initial_voters.into_iter().map(member).map(|initial_voter| {
            let (_, Member { node, directory }) = initial_voter?;
            Ok((node, directory))
        });
        let initial_voters: InitialVoters = initial_voters.collect::<Result<_, Fatal>>()?;
        let addresses = all.members.iter().filter(|fields| !fields.host.is_empty()).map(|fields| {
            let port = u16::try_from(fields.port).map_err(|_| unreadable())?;
            Ok((fields.raft_id, Address { host: fields.host.clone(), port }))
        });
        let addresses = addresses.collect::<Result<_, Fatal>>()?;
        let ended = all.ended.into_iter().map(member).map(|ended| Ok(ended?.1));
        Ok(Members {
            addresses,
            moved: all.moved.into_iter().collect(),
            ended: ended.collect::<Result<_, Fatal>>()?,
            // Development builds before 0.2 never changed the voters, and left this field empty.
            voters: if all.voters.is_empty() {
                (1..=initial_voters.len() as u64).collect()
            } else {
                all.voters.into_iter().collect()
            },
            initial_voters,
            last_raft_id: all.last_raft_id,
            by_raft_id: all.members.into_iter().map(member).collect::<Result<_, Fatal>>()?,
        })
    }
}

fn fields(raft_id: u64, node: u64, directory: Uuid) -> MemberFields {
    MemberFields { raft_id, node, directory: directory.as_bytes().to_vec(), ..MemberFields::default() }
}

#[derive(Clone, PartialEq, prost::Message)]
struct MembersFields {
    #[prost(message, repeated, tag = "1")]
    initial_voters: Vec<MemberFields>,
    #[prost(uint64, tag = "2")]
    last_raft_id: u64,
    #[prost(message, repeated, tag = "3")]
    members: Vec<MemberFields>,
    #[prost(uint64, repeated, tag = "4")]
    voters: Vec<u64>,
    #[prost(uint64, repeated, tag = "5")]
    moved: Vec<u64>,
    #[prost(message, repeated, tag = "6")]
    ended: Vec<MemberFields>,
}

#[derive(Clone, PartialEq, prost::Message)]
struct MemberFields {
    #[prost(uint64, tag = "1")]
    raft_id: u64,
    #[prost(uint64, tag = "2")]
    node: u64,
    #[prost(bytes = "vec", tag = "3")]
    directory: Vec<u8>,
    /// Empty for a member without an address.
    #[prost(string, tag = "4")]
    host: String,
    #[prost(uint32, tag = "5")]
    port: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn initial_voters() -> InitialVoters {
        (5..8).map(|node| (node, Uuid::from_u128(u128::from(node)))).collect()
    }

    #[test]
    fn members_read_back_as_written_and_another_version_is_rejected_by_name() {
        let members = Members::bootstrapped_with(&initial_voters()).admit(6, Uuid::max()).unwrap().members;
        let encoded = members.encode();
        assert_eq!(Members::decode(&encoded), Ok(members));
        let newer = [&[9], &encoded[1..]].concat();
        assert!(Members::decode(&newer).unwrap_err().0.contains("version 9: start a newer Norn"));
        let with_field_99 = [&encoded[..], &[0x98, 0x06, 1]].concat();
        assert!(Members::decode(&with_field_99).unwrap_err().0.contains("unknown fields"));
    }

    #[test]
    fn a_new_directory_gets_a_new_raft_id_and_replaces_a_learner_but_no_voter() {
        let members = Members::bootstrapped_with(&initial_voters());
        assert_eq!([1, 2, 3, 4].map(|id| members.node_id(id)), [Some(5), Some(6), Some(7), None]);
        assert_eq!(members.admit(6, Uuid::from_u128(6)), None, "it is a member");
        let first = members.admit(6, Uuid::from_u128(60)).unwrap();
        assert_eq!((first.added, first.removed), (4, vec![]));
        let second = first.members.admit(6, Uuid::from_u128(61)).unwrap();
        assert_eq!((second.added, second.removed), (5, vec![4]));
        assert_eq!(second.members.raft_ids().collect::<Vec<_>>(), [1, 2, 3, 5]);
    }

    #[test]
    fn a_new_directory_replaces_the_voter_of_its_own_node_only() {
        let bootstrapped = Members::bootstrapped_with(&initial_voters());
        let other = bootstrapped.admit(9, Uuid::max()).unwrap().members;
        assert_eq!(other.replacements().next(), None, "node 9 never voted");
        let members = other.admit(6, Uuid::max()).unwrap().members;
        let [replacement] = &members.replacements().collect::<Vec<_>>()[..] else { panic!("there is one") };
        assert_eq!((replacement.removed, replacement.added), (2, 5));
        let after = &replacement.members;
        assert_eq!(after.raft_ids().filter(|id| after.is_voter(*id)).collect::<Vec<_>>(), [1, 3, 5]);
        assert_eq!((after.get(2), after.last_raft_id(), after.replacements().next()), (None, 6, None));
        // The former disk returns.
        assert_eq!(after.admit(6, Uuid::from_u128(6)).unwrap().added, 7);
    }

    #[test]
    fn members_of_an_earlier_build_vote_if_they_are_initial_voters() {
        let members = Members::bootstrapped_with(&initial_voters()).admit(6, Uuid::max()).unwrap().members;
        let mut fields = MembersFields::decode(&members.encode()[1..]).unwrap();
        fields.voters.clear();
        assert_eq!(Members::decode(&[vec![VERSION], fields.encode_to_vec()].concat()), Ok(members));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn any_bytes_are_decoded_without_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..80)) {
            let _ = Members::decode(&bytes);
        }
    }
}
