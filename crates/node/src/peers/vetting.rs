//! Decides whether a process with a member's ids is that member, or a clone that was started from a copy of
//! its data.
//!
//! A clone has the original's node id, directory id and Raft id. If both took part, one Raft id could vote
//! twice, and a leader could count the clone's acknowledgements for the original. Only the incarnation, a
//! random id per process, differs. Invariant: this node admits one incarnation per member at a time.
//!
//! Rejecting every new incarnation would also reject restarts and moved nodes. These differ from a clone only
//! in that the former process has ended. So this node asks at the addresses that it knows itself, with a
//! handshake that changes nothing there. A process that answers keeps its place:
//!
//! 1. This node asks at the member's address. The newcomer is admitted if it answers there, and refused if
//!    another process does.
//! 2. If nobody answers, the original may only be down. This node then asks each other member about which the
//!    newcomer's handshake disagrees with it. If one of them runs, the newcomer belongs to a clone of the
//!    cluster.
//! 3. If none runs, only the handshake can reveal a clone. The newcomer may state that it was refused as a
//!    clone before. Or it may have new addresses for several voters, and omit this node from its list of
//!    voters.
//! 4. Voters that have moved keep all committed metadata. So a majority at new addresses that lacks this
//!    node's registration was started from a backup. Only a node without a vote applies this rule.
//! 5. Otherwise the member has moved, and is admitted. A clone that passes all these checks is not detected.
//!
//! A silent original keeps its place while its connection is open, since it may only be busy. The newcomer
//! then gets an error and tries again. A refused process ignores the rest of the response, so it learns nothing
//! about the original cluster's members.
//!
//! The other protocols rely on the outcome. A gRPC caller must be admitted or registered, and a replication
//! peer must be registered with its broker epoch and incarnation. Both checks wait up to 2 s, because a call
//! can overtake its sender's handshake or registration.
//!
//! These checks prevent mistakes, not attacks, and have limits. An original counts as down if it does not
//! respond within `controller.quorum.request.timeout.ms`. If all voters are down, a running node rejects
//! clones of them that are older than its own startup, but cannot detect newer ones. The checks that apply
//! while an original is down need feature level 2. A clone stores a refusal by a node that its settings
//! name, and does not start again (`norn_core::startup::identity`). It remembers other refusals only until it
//! restarts, because the nodes of a restore drill get those too.

use std::{collections::BTreeSet, io};

use futures::future::join_all;
use norn_core::metadata::{Endpoint, FeatureLevel};
use norn_env::{
    clock::{self, Duration, Instant},
    select,
    stall::{Awaited, Work},
    task::wait,
};
use norn_protocol::types::NodeId;
use norn_quorum::{
    Member,
    bootstrap::{Hello, HelloError},
};
use uuid::Uuid;

use super::{
    connection::Purpose,
    context::{HANDSHAKE_TIMEOUT, PeerContext},
    handshake::{HandshakeRequest, Refusal},
    processes::{Company, ProbedProcess, Silence},
};

/// The timeout for each of the two rounds of probes. Both rounds fit into the handshake timeout.
const QUESTION_TIMEOUT: Duration = Duration::from_millis(750);

impl PeerContext {
    /// Returns the reason to reject the sender of a handshake, or `None` if it is not a clone or an unknown peer.
    ///
    /// # Errors
    /// If that cannot be decided yet. The sender tries again.
    pub(super) async fn vet(&self, handshake: &HandshakeRequest) -> io::Result<Option<Refusal>> {
        let own = self.hello();
        let hello = &handshake.hello;
        let member = hello.member();
        let incarnation = hello.from.incarnation;
        // A clone must not learn of the original's removal, so it is vetted despite such errors. All other errors reject the
        // sender as a node of another cluster.
        let is_ours =
            matches!(own.accept(hello), Ok(()) | Err(HelloError::Ended { .. } | HelloError::RaftId { .. }));
        let is_bootstrapping = own.members().is_none() && hello.members().is_none();
        if !is_ours || is_bootstrapping || self.knows(member.node, incarnation) {
            return Ok(None);
        }

        let endpoint = self.place_of(&member, Some(&handshake.endpoint));
        let mut found = vec![self.ask_for(member, Some(incarnation), endpoint).await];
        let mut evident = None;
        let mut is_displaced_quorum = false;
        if found[0].0 == ProbedProcess::Nobody {
            let disputed = self.disputed(handshake, &own).into_iter().map(|(member, named)| {
                let endpoint = self.place_of(&member, None);
                self.ask_for(member, named, endpoint)
            });
            found = join_all(disputed.into_iter().collect::<Vec<_>>()).await;

            let absent = found.iter().filter(|(found, ..)| *found == ProbedProcess::Nobody);
            let absent: BTreeSet<u64> = absent.map(|(_, node, _)| *node).collect();
            evident = self.evident_copy(handshake, !absent.is_empty());
            is_displaced_quorum = self.is_displaced_quorum(handshake, absent);
        }
        if let Some((_, node, Some(at))) = found.iter().find(|(found, ..)| *found == ProbedProcess::Other) {
            let advertised = self.addresses.borrow().advertised(&hello.member());
            return Ok(Some(refusal(handshake, *node, at, advertised)));
        }
        if evident.is_none() && is_displaced_quorum {
            evident = self.outdated_copy(handshake)?;
        }
        if evident.is_none() && found.iter().any(|(found, ..)| *found == ProbedProcess::Unknown) {
            Err(io::Error::other("another process is still connected as that node"))
        } else {
            Ok(evident)
        }
    }

    /// Returns the refusal for a process whose original is down, if its own handshake shows that it is a clone and has not merely
    /// moved. `has_other_peers` says that the sender also knows another member that is not running at the address that this node
    /// knows.
    fn evident_copy(&self, handshake: &HandshakeRequest, has_other_peers: bool) -> Option<Refusal> {
        let own = self.hello().from.node;
        let member = handshake.hello.member();
        let company = &handshake.company;
        let Endpoint { host, port } = &handshake.endpoint;
        let is_contradicted =
            self.addresses.borrow().contradicts(own, &member, &handshake.endpoint, &company.listed);
        let reason = if company.is_known_copy {
            format!(
                "the process at {host}:{port} has run at the same time as node {} with a copy of its data \
                 directory: stop it, or restart it if it is to replace that node permanently",
                member.node
            )
        } else if has_other_peers && is_contradicted {
            format!(
                "the process at {host}:{port} has new addresses for several voters and does not list node {own}, so it belongs to a copy of \
                 the cluster: stop it, or list all voters in its controller.quorum.voters"
            )
        } else {
            return None;
        };
        Some(Refusal::new(reason))
    }

    /// Whether the sender has a new address, and is a majority of the voters together with the other `displaced` nodes. Always false
    /// on a voter, since the sender may need its vote to learn what is committed.
    fn is_displaced_quorum(&self, handshake: &HandshakeRequest, mut displaced: BTreeSet<u64>) -> bool {
        let own = self.hello().from.node;
        let member = handshake.hello.member();
        displaced.insert(member.node);

        let addresses = self.addresses.borrow();
        let voters = addresses.members().voting_nodes();
        let is_majority = voters.intersection(&displaced).count() * 2 > voters.len();
        is_majority && !voters.contains(&own) && addresses.is_displaced(&member, &handshake.endpoint)
    }

    /// Returns the refusal for a process whose metadata lacks this node's registration. A voter that merely lags is admitted once
    /// it has caught up.
    ///
    /// # Errors
    /// If the sender has not loaded its metadata yet.
    pub(super) fn outdated_copy(&self, handshake: &HandshakeRequest) -> io::Result<Option<Refusal>> {
        let own = self.hello().from.node as i32;
        let own_epoch = self.image.borrow().broker(NodeId(own)).map(|broker| broker.epoch.0);
        let Some(own_epoch) = own_epoch else { return Ok(None) };
        let Some(epochs) = &handshake.company.broker_epochs else { return Ok(None) };
        if epochs.is_empty() {
            return Err(io::Error::other("the node has a new address, and has not loaded its metadata yet"));
        }
        if epochs.get(&own).is_some_and(|epoch| *epoch >= own_epoch) {
            return Ok(None);
        }

        let Endpoint { host, port } = &handshake.endpoint;
        let reason = format!(
            "the process at {host}:{port} has new addresses for most voters, and metadata from before the start of node {own}, so it \
             belongs to a copy of the cluster: stop it, or restore node {own} from the same backup"
        );
        Ok(Some(Refusal::new(reason)))
    }

    /// Returns the address at which this node believes the member runs. If the process advertises the configured address, that
    /// one is used: if this node is a clone too, the stored address belongs to the original.
    fn place_of(&self, member: &Member, claims: Option<&Endpoint>) -> Option<Endpoint> {
        let reached = self.processes.borrow().reached_at(member).cloned();
        let stated = claims.filter(|claimed| self.addresses.borrow().stated(member.node) == Some(*claimed));
        reached.or_else(|| stated.cloned()).or_else(|| self.endpoint_of_member(member))
    }

    /// The other members about which a handshake disagrees with this node, each with the process that the handshake names.
    fn disputed(&self, handshake: &HandshakeRequest, own: &Hello) -> Vec<(Member, Option<Uuid>)> {
        let Company { reached, expected, .. } = &handshake.company;
        let sender = handshake.hello.from.node;
        let mut known = self.processes.borrow().all_reached();
        known.insert(own.member(), own.from.incarnation);
        let addresses = self.addresses.borrow();
        let members = addresses.members();
        let others =
            members.raft_ids().filter_map(|id| members.get(id)).filter(|member| member.node != sender);
        let dispute = |member: &Member| match reached.get(member) {
            Some(named) => (known.get(member) != Some(named)).then(|| (member.clone(), Some(*named))),
            None => addresses
                .is_disputed(member, expected.get(&member.node), handshake.hello.members())
                .then(|| (member.clone(), None)),
        };
        others.filter_map(dispute).collect()
    }

    /// Asks which process answers for a member. Returns the outcome with the node id and the address.
    async fn ask_for(
        &self,
        member: Member,
        named: Option<Uuid>,
        endpoint: Option<Endpoint>,
    ) -> (ProbedProcess, u64, Option<Endpoint>) {
        let hello = self.hello();
        if member == hello.member() {
            return (ProbedProcess::Other, member.node, Some(self.endpoint.clone()));
        }

        let Some(to) = &endpoint else { return (ProbedProcess::Nobody, member.node, None) };
        let question = HandshakeRequest::question(hello, self.endpoint.clone());
        let deadline = clock::now() + QUESTION_TIMEOUT;
        let requested =
            clock::timeout_at(deadline, question.send(&self.transport, to, Purpose::Raft, deadline));
        let response =
            wait(|| format!("the process of node {} to identify itself", member.node), requested).await;
        let response = match &response {
            Ok(Ok((response, ..))) => Ok(&response.hello.from),
            Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Err(Silence::Refused),
            _ => Err(Silence::Open),
        };
        let found = self.processes.borrow().classify(&member, named, response);
        (found, member.node, endpoint)
    }

    /// Admits the sender of `hello` as its member's process. `reached_at` is the address at which it has answered, if any.
    pub(super) fn admit(&self, hello: &Hello, reached_at: Option<Endpoint>) {
        let member = hello.member();
        let addresses = self.addresses.borrow();
        self.processes.send_modify(|processes| {
            processes.admit(&member, hello.from.incarnation, addresses.members());
            if let Some(endpoint) = reached_at {
                processes.reached(&member, endpoint);
            }
        });
    }

    /// Notes that the chosen members are no longer reached.
    pub(super) fn lost(&self, is_chosen: impl Fn(&Member) -> bool) {
        self.processes.send_if_modified(|processes| {
            processes.lost(is_chosen);
            false
        });
    }

    /// Fails if another process has taken the place of this one, whose connections then have to end.
    pub(super) fn check_present(&self, member: &Member, incarnation: Uuid) -> io::Result<()> {
        if self.processes.borrow().is_replaced(member, incarnation) {
            Err(io::Error::other("another process has replaced this one as that node"))
        } else {
            Ok(())
        }
    }

    /// Whether the process is registered as that node, or has been admitted and may be about to register.
    pub fn knows(&self, node: u64, incarnation: Uuid) -> bool {
        if self
            .image
            .borrow()
            .broker(NodeId(node as i32))
            .is_some_and(|broker| broker.incarnation == incarnation)
        {
            return true;
        }
        let member = self.processes.borrow().member_of(node, incarnation).cloned();
        member.is_some_and(|member| !self.addresses.borrow().members().has_ended(&member))
    }

    /// Whether a call that does not identify its process may be served. Brokers before version 0.4 send such calls, and a node
    /// that waits for the upgrade may be their controller.
    pub fn admits_anonymous_caller(&self) -> bool {
        !self.image.borrow().has_level(FeatureLevel::LOWEST_SERVED)
    }

    /// Whether a call of this process may be served. A call may overtake both the handshake and the registration of its sender.
    pub async fn admits_caller(&self, node: u64, incarnation: Uuid, deadline: Instant) -> bool {
        if self.knows(node, incarnation) {
            return true;
        }

        let mut images = self.image.clone();
        let mut processes = self.processes.subscribe();
        let known = async {
            while !self.knows(node, incarnation) {
                select! {
                    Ok(()) = images.changed() => {}
                    // The sender is part of `self`.
                    _ = processes.changed() => {}
                }
            }
        };
        let introduced_by = clock::now() + HANDSHAKE_TIMEOUT;
        let work = Work::new("admit a caller", Awaited::Admission(incarnation.into_bytes()));
        let known = work.timeout_at(deadline.min(introduced_by), known);
        let is_known = wait(|| format!("the greeting of node {node}"), known).await.is_ok();
        if !is_known && introduced_by <= deadline {
            self.unknown_peers.refused(
                node,
                "it sent a call, but is not a registered broker and has not completed a handshake with \
                 this node",
            );
        }
        is_known
    }
}

/// Builds the refusal of a handshake, with the reason that `node` is already running at this endpoint. `advertised` is the
/// address of the admitted process of the sender's member.
fn refusal(
    handshake: &HandshakeRequest,
    node: u64,
    endpoint: &Endpoint,
    advertised: Option<Endpoint>,
) -> Refusal {
    let Endpoint { host, port } = endpoint;
    let sender = handshake.hello.from.node;
    let from = &handshake.endpoint;
    let is_copy = node == sender;
    let from = format!("{}:{}", from.host, from.port);
    let reason = if is_copy {
        format!(
            "node {node} runs at {host}:{port}, and a second process, which advertises {from}, has a copy of its data directory: \
             stop the copy, or give it a node.id of its own and empty log.dirs"
        )
    } else {
        format!(
            "node {node} runs at {host}:{port}, but the process at {from} knows a different node {node}, \
             so it belongs to a copy of the cluster: stop it, or correct its controller.quorum.voters"
        )
    };
    let original = is_copy.then(|| advertised.unwrap_or_else(|| endpoint.clone()));
    Refusal { is_copy, original, ..Refusal::new(reason) }
}
