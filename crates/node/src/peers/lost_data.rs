//! Detects from other nodes' handshakes that a voter has lost its data, or was restored from an old copy.
//!
//! Several voters correct each other. A sole voter has only the brokers without a vote, which keep a copy of the metadata log
//! and connect to it at least twice a second. So it waits for their handshakes before it leads, and
//! [`norn_core::startup::identity`] decides on each:
//!
//! - A node without a log does not bootstrap a cluster if a peer knows it as a member of an existing one.
//! - A node with a log stops if a member has a committed entry that the log lacked at startup. Only the member's first handshake
//!   counts, since this process may send it entries afterwards. That handshake may arrive long after the startup.
//!
//! A node of another cluster never stops a node that has a log. If both clusters have the same voter at the same address, both
//! nodes report the split as a health issue.

use std::{collections::BTreeSet, io};

use norn_core::{
    metadata::Endpoint,
    startup::identity::{ClusterIds, EntryId, Evidence, LogTerms, Peer, RECOVER, Refusal, decide},
};
use norn_env::{clock::Duration, sync::Mutex, task};
use norn_protocol::types::NodeId;
use norn_quorum::{
    Member, Members, MetadataLog, StateMachine, Status,
    bootstrap::{Hello, HelloError, HelloLog},
};
use tokio::sync::watch;

use super::addresses::stored;

/// How long a sole voter waits for handshakes at startup: twice the longest pause between two connection attempts.
pub(super) const PEERS_TIMEOUT: Duration = Duration::from_secs(1);

/// Compares this node's metadata log with those of its peers.
pub struct LogCheck {
    /// Never locked across an await.
    state: Mutex<State>,
    /// The refusal, once a peer has been told.
    announced: watch::Sender<Option<Refusal>>,
}

struct State {
    own: Own,
    refusal: Option<Refusal>,
    committed_at_start: Option<EntryId>,
    /// Set once the quorum runs.
    status: Option<watch::Receiver<Status>>,
}

/// The state that the peers' handshakes are compared with.
enum Own {
    /// The node has no log, and is about to bootstrap a cluster alone.
    Empty { stated_cluster_id: Option<String> },
    /// The node has been the only voter since its startup. The `checked` members may have received entries from this process.
    SoleVoter { log: LogTerms, checked: BTreeSet<Member> },
    /// Other voters can correct this node's log, or this process has created it.
    Unchecked,
}

impl LogCheck {
    /// `own` is this node's Hello, and `endpoint` is the address that it advertises.
    pub(super) fn new<S: StateMachine>(
        log: &MetadataLog<S>,
        own: &Hello,
        endpoint: &Endpoint,
        stated_cluster_id: Option<&str>,
    ) -> LogCheck {
        let entries = || log.entries().map(|(index, term)| EntryId { index, term });
        let bootstraps_alone = matches!(own.log, HelloLog::Unfounded { proposed: Some(_), .. });
        // Kafka's images give a single node this address, and such a node must start at once.
        let expects_peers = endpoint.host != "localhost";
        let own = if log.is_sole_voter() {
            Own::SoleVoter { log: LogTerms::new(entries()), checked: BTreeSet::new() }
        } else if bootstraps_alone && expects_peers {
            Own::Empty { stated_cluster_id: stated_cluster_id.map(str::to_owned) }
        } else {
            Own::Unchecked
        };

        let committed_at_start = entries().find(|entry| entry.index == log.commit() && entry.term > 0);
        let state = State { own, refusal: None, committed_at_start, status: None };
        LogCheck { state: Mutex::new(state), announced: watch::Sender::new(None) }
    }

    /// Returns the last entry that this node knows to be committed.
    pub(super) fn committed(&self) -> Option<EntryId> {
        let state = self.state.lock();
        let status = state.status.as_ref().map(|status| *status.borrow());
        let current = status.map(|status| EntryId { index: status.commit, term: status.commit_term });
        current.filter(|entry| entry.term > 0).max(state.committed_at_start)
    }

    pub(super) fn follow(&self, status: watch::Receiver<Status>) {
        self.state.lock().status = Some(status);
    }

    /// Ends the comparison once another node votes, since that node can then send entries to the members.
    pub(super) fn members_changed(&self, members: &Members) {
        if members.voters().count() > 1 {
            self.state.lock().own = Own::Unchecked;
        }
    }

    /// Returns whether the startup should wait for more handshakes. A refused node waits too, so that its peers learn the cause.
    pub(super) fn awaits_peers(&self, own: &Hello) -> bool {
        let state = self.state.lock();
        match (&state.own, own.members()) {
            (Own::Empty { .. }, _) => true,
            (Own::SoleVoter { checked, .. }, Some(members)) => {
                let mut all = members.raft_ids().filter_map(|raft_id| members.get(raft_id));
                state.refusal.is_some()
                    || all.any(|member| member.node != own.from.node && !checked.contains(member))
            }
            _ => false,
        }
    }

    /// Ends the startup's wait for handshakes, and returns its verdict.
    pub(super) fn end_wait(&self) -> Result<(), Refusal> {
        let mut state = self.state.lock();
        if matches!(state.own, Own::Empty { .. }) {
            state.own = Own::Unchecked;
        }
        state.refusal.clone().map_or(Ok(()), Err)
    }

    /// Checks the handshake of a process that is not a clone. Returns the refusal of this node, if it must not run.
    ///
    /// # Errors
    /// If the other node belongs to another cluster, and this node must not adopt its members.
    pub(super) fn check(
        &self,
        own: Side<'_>,
        other: Side<'_>,
        committed: Option<EntryId>,
    ) -> io::Result<Option<Refusal>> {
        let node = NodeId(own.hello.from.node as i32);
        let peer = Peer { node: NodeId(other.hello.from.node as i32), endpoint: other.endpoint };
        // An old log may have assigned a later member's Raft id to another node.
        let is_same_cluster =
            matches!(own.hello.accept(other.hello), Ok(()) | Err(HelloError::RaftId { .. }));
        let mut state = self.state.lock();
        if state.refusal.is_some() {
            return Ok(state.refusal.clone());
        }

        let verdict = match (&mut state.own, other.hello.members()) {
            (Own::Empty { stated_cluster_id }, Some(members)) => {
                let found = other.hello.from.cluster_id.as_deref();
                let cluster_ids = ClusterIds { stated: stated_cluster_id.as_deref(), found };
                let is_member = peer.node != node && members.of_node(own.hello.from.node).next().is_some();
                let has_own_address =
                    addresses_of(members, own.hello.from.node).any(|at| at == *own.endpoint);
                let verdict =
                    decide(Evidence::EmptyVoter { node, peer, cluster_ids, is_member, has_own_address });
                if verdict.is_ok() {
                    return Err(io::Error::other("the node belongs to another cluster"));
                }
                verdict
            }
            (Own::SoleVoter { log, checked }, _) if is_same_cluster => {
                let is_first = checked.insert(other.hello.member());
                match committed {
                    Some(committed) if is_first => {
                        decide(Evidence::SoleVoterLog { node, log, peer, committed })
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        };
        state.refusal = verdict.err();
        Ok(state.refusal.clone())
    }

    /// Lets the node stop, after it has responded to a handshake with its refusal.
    pub(super) fn announce(&self) {
        let refusal = self.state.lock().refusal.clone();
        self.announced.send_replace(refusal);
    }

    /// Waits until a peer has shown that this node must stop.
    pub async fn refused(&self) -> Refusal {
        let mut announced = self.announced.subscribe();
        loop {
            let refusal = announced.borrow_and_update().clone();
            if let Some(refusal) = refusal {
                return refusal;
            }
            // The sender is part of `self`.
            let _ = task::idle(|| "a peer with newer metadata".into(), announced.changed()).await;
        }
    }
}

/// One of the two nodes of a handshake.
#[derive(Clone, Copy)]
pub(super) struct Side<'a> {
    pub hello: &'a Hello,
    pub endpoint: &'a Endpoint,
}

/// Returns the addresses that this membership stores for a node.
fn addresses_of(members: &Members, node: u64) -> impl Iterator<Item = Endpoint> {
    members.of_node(node).filter_map(move |raft_id| stored(members, members.get(raft_id)?))
}

/// Describes the split if `voter` has bootstrapped a new cluster at the address at which it votes in the cluster of `former`.
pub(super) fn describe_split(former: &Hello, voter: Side<'_>) -> Option<String> {
    let old = former.members()?;
    let new = voter.hello.members()?;
    let node = voter.hello.from.node;
    // A recovery replaces the initial voters too, and has its own messages.
    let is_new_cluster = new.initial_voters() != old.initial_voters()
        && new.recovery() == 0
        && new.initial_voters().contains_key(&node);
    let is_same_voter =
        old.voting_nodes().contains(&node) && addresses_of(old, node).any(|at| at == *voter.endpoint);
    if !is_new_cluster || !is_same_voter {
        return None;
    }

    let peer = former.from.node;
    Some(format!(
        "node {node} has bootstrapped a second cluster on an empty disk, and node {peer} belongs to the first one. To keep the \
         first cluster, stop node {node}, and restore its former data. If that data is lost, {RECOVER}. Then start \
         node {node} with empty log.dirs and node {peer} in \
         controller.quorum.bootstrap.servers instead of controller.quorum.voters. To keep the second cluster, empty the log.dirs \
         of node {peer}"
    ))
}
