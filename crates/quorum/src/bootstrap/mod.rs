//! Decides how a node comes into its quorum: by bootstrapping it with all other stated voters, or by following one that exists.
//! Pure: the owner of a [`ClusterBootstrap`] has the connections, the clock and the disk.
//!
//! To *found* a quorum is to bootstrap the cluster, and the *stated* voters are those in
//! `controller.quorum.voters`. The difficulty is that an empty disk looks the same in a new cluster and after
//! a disk replacement. Letting a majority of empty voters bootstrap would create a second cluster beside the
//! data of the first. Letting an empty voter resume its old Raft id would let it forget its votes. The
//! invariants are that a set of voters bootstraps at most one cluster while any of its logs remains, and that
//! a Raft id belongs to one log. `histories` checks the protocol by enumerating the starts, crashes, disk
//! replacements and message faults of three nodes.
//!
//! A node that has its metadata log first learns the current members from a majority of the voters, which may include itself.
//! The node may have run with another data directory in the meantime. Then the present directory has lost its Raft id, and
//! needs a new one. A node without a log has nothing to vote with, and waits:
//!
//! - If a stated voter has a log, the node takes its members. If they list this directory, it begins with the same bootstrap
//!   snapshot as all others; if not, the leader admits it first, as a learner under a new Raft id.
//! - If no stated voter has one, they found it together. Each says in its Hello which directories it has heard of, and bootstraps
//!   with them once every other says the same. Without that second exchange one voter could found with a directory that
//!   another voter has already seen replaced, and there would be two clusters.
//!
//! A node without stated voters never bootstraps. It learns the members from a bootstrap server, and then asks their voters, as each
//! node does beside the stated ones: all of those may have left.
//!
//! So two voters with empty disks never found a second cluster while the third is down. And a voter whose disk was replaced
//! never votes under its former Raft id.

mod encoding;
mod ending;
mod hello;
#[cfg(test)]
mod histories;
mod obstacle;
mod recovered;
mod renewal;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_joining;

pub use hello::{Hello, HelloError, HelloLog, Identity, ProtocolVersions};
pub use obstacle::Obstacle;

use crate::members::{InitialVoters, Members};
use std::collections::{BTreeMap, BTreeSet};

/// The state of the metadata log that a node finds on its disk at startup.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum LogAtStart {
    /// This directory never had a log.
    None,
    /// The node has a log, which lists these members.
    Bootstrapped(Members),
    /// The directory had a log, as `meta.properties` says. The log is gone or corrupt, and its votes are lost.
    Missing,
}

/// An input to the bootstrap state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The node has started, or it is time to ask again.
    Tick,
    /// The node `requested` has answered a Hello. One voter's responses arrive in request order, because a new request cancels the
    /// earlier one.
    Response { requested: u64, hello: Hello },
    /// A node has connected and sent this Hello.
    Hello(Hello),
    /// The members as the replicated log now has them.
    Members(Members),
    /// The newest members in any other node's Hello. Their voters are asked too.
    Introduced(Members),
}

/// An action for the owner to perform. Actions are performed in the given order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Connect to the voter, send the Hello, and report its response as an event.
    Ask { to: u64, hello: Hello },
    /// Answer the Hello on its connection.
    Respond(Hello),
    /// Close the connection of the Hello. The other node finds the same error when it checks the response.
    Refuse(HelloError),
    /// Ask the leader to add the Hello's sender as a learner; see [`Members::admit`].
    Admit(Identity),
    /// Quarantine the remains of the log. Then durably assign the directory a new id in the quorum, and restart with that id.
    RenewDirectory,
    /// Fail the startup: the log is missing, and too few other voters exist to replace it.
    LogMissing,
    /// Fail the startup: an operator has removed this node.
    MembershipEnded,
    /// Join the quorum. A node without a log first writes the bootstrap snapshot with these initial voters, and then records in
    /// `meta.properties` that it has a log. Both writes must be durable.
    Start { initial_voters: InitialVoters, raft_id: u64 },
}

/// The bootstrap state machine of one node. It decides how the node joins the quorum, and afterwards answers other nodes' Hellos.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ClusterBootstrap {
    own: Identity,
    /// The node ids of the configured voters.
    stated: BTreeSet<u64>,
    log: LogAtStart,
    /// Node ids of the voters of the last [`Event::Introduced`].
    introduced: BTreeSet<u64>,
    /// Each node's last response, or the reason why it was rejected. Empty once this node has joined the quorum.
    responses: BTreeMap<u64, Result<Hello, HelloError>>,
    /// This node's Raft id, which is set once the node has joined the quorum.
    raft_id: Option<u64>,
}

impl ClusterBootstrap {
    pub fn new(own: Identity, stated: BTreeSet<u64>, log: LogAtStart) -> ClusterBootstrap {
        ClusterBootstrap {
            own,
            stated,
            log,
            introduced: BTreeSet::new(),
            responses: BTreeMap::new(),
            raft_id: None,
        }
    }

    /// From now on, only nodes with one of these versions are accepted.
    pub fn set_protocol(&mut self, protocol: ProtocolVersions) {
        self.own.protocol = protocol;
    }

    pub fn step(&mut self, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Tick => self.tick(actions),
            Event::Response { requested, hello } => self.on_response(requested, hello, actions),
            Event::Hello(hello) => self.hello_of_peer(&hello, actions),
            Event::Members(members) => self.log = LogAtStart::Bootstrapped(members),
            Event::Introduced(members) => self.introduced = members.voting_nodes(),
        }
    }

    fn tick(&mut self, actions: &mut Vec<Action>) {
        if self.raft_id.is_some() {
            return;
        }
        if self.has_ended() {
            return actions.push(Action::MembershipEnded);
        }
        if let Some(decided) = self.renewal() {
            return actions.push(decided);
        }
        self.start_if_decided(actions);
        if self.raft_id.is_none() {
            let others = self.other_voters().into_iter();
            actions.extend(others.map(|to| Action::Ask { to, hello: self.hello() }));
        }
    }

    /// The other nodes that vote according to the settings, this node's log, or other nodes.
    fn other_voters(&self) -> BTreeSet<u64> {
        let mut voters = &self.stated | &self.introduced;
        if let LogAtStart::Bootstrapped(members) = &self.log {
            voters.extend(members.voting_nodes());
        }
        voters.extend(self.newest_of_others().into_iter().flat_map(Members::voting_nodes));
        voters.remove(&self.own.node);
        voters
    }

    fn newest_of_others(&self) -> Option<&Members> {
        self.members_of_others().into_iter().max_by_key(|members| members.last_raft_id())
    }

    fn on_response(&mut self, requested: u64, hello: Hello, actions: &mut Vec<Action>) {
        if self.raft_id.is_some() {
            return;
        }
        if hello.members().is_none() && !self.stated.contains(&requested) {
            // That node does not participate in the bootstrap.
            self.responses.remove(&requested);
            return;
        }

        let accepted = match hello.from.node {
            found if found != requested => Err(HelloError::OtherNode { expected: requested, found }),
            _ => self.hello().accept(&hello),
        };
        self.responses.insert(requested, accepted.map(|()| hello));
        if self.has_ended() {
            return actions.push(Action::MembershipEnded);
        }
        actions.extend(self.renewal());
        self.start_if_decided(actions);
    }

    fn hello_of_peer(&self, hello: &Hello, actions: &mut Vec<Action>) {
        if let Err(error) = self.hello().accept(hello) {
            actions.extend([Action::Respond(self.hello()), Action::Refuse(error)]);
            return;
        }
        if let LogAtStart::Bootstrapped(members) = &self.log {
            let has_left = hello.from.cluster_id.is_some() && members.has_left(hello.from.node);
            if members.raft_id(hello.from.node, hello.from.directory).is_none() && !has_left {
                actions.push(Action::Admit(hello.from.clone()));
            }
        }
        actions.push(Action::Respond(self.hello()));
    }

    /// Returns this node's Hello.
    pub fn hello(&self) -> Hello {
        let log = match &self.log {
            LogAtStart::Bootstrapped(members) => HelloLog::Bootstrapped(members.clone()),
            _ => HelloLog::Unfounded { stated: self.stated.clone(), proposed: self.proposal() },
        };
        Hello { from: self.own.clone(), raft_id: self.raft_id, log }
    }

    fn start_if_decided(&mut self, actions: &mut Vec<Action>) {
        let decided = self.listed().or_else(|| {
            let members = Members::bootstrapped_with(&self.agreed()?);
            let raft_id = members.raft_id(self.own.node, self.own.directory)?;
            Some((members, raft_id))
        });
        if let Some((members, raft_id)) = decided {
            self.raft_id = Some(raft_id);
            self.responses.clear();
            actions.push(Action::Start { initial_voters: members.initial_voters().clone(), raft_id });
            if self.log == LogAtStart::None {
                self.log = LogAtStart::Bootstrapped(Members::bootstrapped_with(members.initial_voters()));
            }
        }
    }

    /// The newest members that this node has heard of, and this directory's Raft id among them. `None` if they do not list the
    /// directory. A node with a log first needs answers from a majority of the voters, since any majority includes one with the
    /// newest members.
    fn listed(&self) -> Option<(Members, u64)> {
        let own_log = match &self.log {
            LogAtStart::Bootstrapped(members) => Some(members),
            LogAtStart::None => None,
            // The lost log's Raft id must not be used again.
            LogAtStart::Missing => return None,
        };
        let others = self.members_of_others();
        let newest = others.into_iter().chain(own_log).max_by_key(|members| members.last_raft_id())?;
        let votes = |from: &Identity| {
            newest.raft_id(from.node, from.directory).is_some_and(|raft_id| newest.is_voter(raft_id))
        };
        let has_log = |hello: &&Hello| matches!(hello.log, HelloLog::Bootstrapped(_));
        let others =
            self.responses.values().flatten().filter(has_log).filter(|hello| votes(&hello.from)).count();
        if own_log.is_some() && (others + usize::from(votes(&self.own))) * 2 <= newest.voters().count() {
            return None;
        }
        let raft_id = newest.raft_id(self.own.node, self.own.directory)?;
        Some((newest.clone(), raft_id))
    }

    /// The members according to each node that has answered with a log. Empty if these nodes belong to two clusters: a node without
    /// a log cannot know which is its own.
    fn members_of_others(&self) -> Vec<&Members> {
        let mut logs: Vec<&Members> = self.responses.values().flatten().filter_map(Hello::members).collect();
        // A node that predates a recovery may have answered, and shut down since.
        let latest = logs.iter().map(|members| members.recovery()).max();
        logs.retain(|members| Some(members.recovery()) == latest);
        if logs.array_windows().all(|[one, next]| one.initial_voters() == next.initial_voters()) {
            logs
        } else {
            vec![]
        }
    }

    /// Returns the proposed initial voters: the directories of all configured voters, if none has a log or ever belonged to a
    /// cluster.
    fn proposal(&self) -> Option<InitialVoters> {
        let is_new = |from: &Identity| from.cluster_id.is_none();
        if self.log != LogAtStart::None || !is_new(&self.own) {
            return None;
        }
        let heard = self.responses.values().flatten();
        let unfounded =
            heard.filter(|hello| matches!(hello.log, HelloLog::Unfounded { .. }) && is_new(&hello.from));
        let directories = unfounded.map(|hello| (hello.from.node, hello.from.directory));
        let initial_voters: InitialVoters =
            directories.chain([(self.own.node, self.own.directory)]).collect();
        (initial_voters.keys().eq(&self.stated)).then_some(initial_voters)
    }

    /// Returns this node's proposal once all other voters propose the same.
    fn agreed(&self) -> Option<InitialVoters> {
        let own = self.proposal()?;
        let agrees = |hello: &Hello| match &hello.log {
            HelloLog::Unfounded { proposed, .. } => proposed.as_ref() == Some(&own),
            HelloLog::Bootstrapped(_) => false,
        };
        self.responses.values().flatten().all(agrees).then_some(own)
    }
}
