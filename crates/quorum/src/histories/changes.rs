//! Histories in which operators promote, demote and remove nodes among the faults, and nodes change their addresses. At the end all
//! initial voters leave, one after the other, and all nodes lose power at each response.

use super::world::{Node, World};
use crate::core::{Event, Token};
use crate::error::ProposeError;
use crate::members::{Address, Change, Member, Members, Refusal};
use std::collections::{BTreeMap, BTreeSet};

const CHAOS_STEPS: u64 = 4_000;
/// Rounds within which a change must be made or refused, without faults.
const CHANGE_ROUNDS: u64 = 300;
/// Far above the tokens of proposals and reads.
const FIRST_TOKEN: Token = 1 << 40;

/// The changes of one history.
#[derive(Default)]
pub(super) struct Changes {
    requested: BTreeMap<Token, Change>,
    outcomes: BTreeMap<Token, Result<(), ProposeError>>,
    /// The data directories whose end was acknowledged.
    ended: BTreeSet<Member>,
    /// Changes that were acknowledged.
    pub made: u64,
}

impl Changes {
    pub fn has(&self, token: Token) -> bool {
        self.requested.contains_key(&token)
    }

    pub fn is_empty(&self) -> bool {
        self.requested.is_empty()
    }
}

impl World {
    /// Runs the history. Returns how many changes were made among the faults.
    pub fn run_with_changes(&mut self) -> Result<u64, String> {
        (0..self.size()).try_for_each(|at| self.start(at))?;
        // From the first change on, no disk is wiped: it might be needed for a majority.
        self.ask(0, Change::Promote(0))?;
        for _ in 0..CHAOS_STEPS {
            let node = self.random.below(self.size() as u64);
            match self.random.below(100) {
                0..3 => self.ask_any(node)?,
                3 => self.move_node(node as usize)?,
                4 if self.changes.ended.contains(&self.member(node as usize)) => {
                    self.return_after_end(node as usize)?
                }
                _ => self.chaos()?,
            }
            self.check_members()?;
        }

        let made = self.changes.made;
        self.restore_voters()?;
        let leaving = if self.size() > 1 { self.size() } else { 0 };
        for at in 0..leaving {
            self.make(Change::End(at as u64))?;
            for at in 0..self.size() {
                self.crash(at);
            }
            self.replace_disk(at);
            self.make(Change::Promote(at as u64))?;
        }
        self.heal().map(|()| made)
    }

    fn member(&self, at: usize) -> Member {
        Member { node: at as u64, directory: self.nodes[at].directory }
    }

    fn members_at(&self, at: usize) -> Option<&Members> {
        self.nodes[at].core.as_ref().map(|core| &core.machine.members)
    }

    fn ask(&mut self, at: usize, change: Change) -> Result<Token, String> {
        let token = FIRST_TOKEN + self.changes.requested.len() as u64;
        self.changes.requested.insert(token, change);
        self.event(at, Event::Change { token, change }).map(|()| token)
    }

    fn ask_any(&mut self, node: u64) -> Result<(), String> {
        let changes = [Change::Promote(node), Change::Promote(node), Change::Demote(node), Change::End(node)];
        let change = changes[self.random.below(4) as usize];
        let at = self.nodes.iter().position(Node::leads).unwrap_or(0);
        self.ask(at, change).map(drop)
    }

    /// Lets a random node hear of another address of this one.
    fn move_node(&mut self, at: usize) -> Result<(), String> {
        let address = Address { host: "host".to_owned(), port: self.random.below(2) as u16 };
        let hears = self.random.below(self.size() as u64) as usize;
        let member = self.member(at);
        self.event(hears, Event::Addresses([(member, address)].into()))
    }

    /// A removed node asks each other node to admit it, and then gets an empty disk.
    fn return_after_end(&mut self, at: usize) -> Result<(), String> {
        let member = self.member(at);
        (0..self.size()).try_for_each(|other| self.event(other, Event::Admit(member.clone())))?;
        self.replace_disk(at);
        Ok(())
    }

    pub(super) fn answered_change(
        &mut self,
        at: usize,
        token: Token,
        outcome: Result<(), ProposeError>,
    ) -> Result<(), String> {
        let change = self.changes.requested[&token];
        let members = if outcome.is_ok() { self.members_at(at).cloned() } else { None };
        if let Some(members) = members {
            if members.fulfil(change) != Ok(true) {
                return Err(format!(
                    "changes of members: {change:?} is acknowledged, and not made: {members:?}"
                ));
            }
            if let Change::End(node) = change {
                let member = self.member(node as usize);
                if members.has_ended(&member) {
                    self.changes.ended.insert(member);
                }
            }
            self.changes.made += 1;
        }
        self.changes.outcomes.insert(token, outcome);
        Ok(())
    }

    fn check_members(&self) -> Result<(), String> {
        for node in &self.nodes {
            // While a snapshot is installed, Raft is ahead of the members.
            let Some(core) = node.core.as_ref().filter(|core| core.accepts_messages()) else { continue };
            let members = &core.machine.members;
            let state = core.conf_state();
            let voters =
                if state.voters_outgoing.is_empty() { &state.voters } else { &state.voters_outgoing };
            if !members.voters().eq(voters.iter().copied().collect::<BTreeSet<_>>()) {
                return Err(format!(
                    "changes of members: Raft has {state:?}, and the members are {members:?}"
                ));
            }
            if node.leads() && !voters.contains(&node.id) && !state.voters.contains(&node.id) {
                return Err(format!("changes of members: {} leads without a vote", node.id));
            }
            if members.raft_ids().filter_map(|id| members.get(id)).any(|member| members.has_ended(member)) {
                return Err(format!("changes of members: a removed directory has returned: {members:?}"));
            }
        }
        Ok(())
    }

    /// Ends all faults, and makes each node a voter again.
    fn restore_voters(&mut self) -> Result<(), String> {
        self.partitioned.clear();
        self.loss = 0;
        // A change of no node, which follows all that are under way.
        self.make(Change::Demote(u64::MAX))?;
        for at in 0..self.size() {
            let member = self.member(at);
            if (0..self.size())
                .filter_map(|other| self.members_at(other))
                .any(|members| members.has_ended(&member))
            {
                self.replace_disk(at);
            }
        }
        (0..self.size()).try_for_each(|at| self.make(Change::Promote(at as u64)))
    }

    /// Repeats the change until it is made, with all nodes up.
    fn make(&mut self, change: Change) -> Result<(), String> {
        let mut requested: Option<Token> = None;
        for _ in 0..CHANGE_ROUNDS {
            self.start_all()?;
            match requested.map(|token| self.changes.outcomes.get(&token).map(Result::is_ok)) {
                Some(Some(true)) => return Ok(()),
                Some(None) => {}
                None | Some(Some(false)) => {
                    let leader = self.nodes.iter().position(Node::leads);
                    requested = leader.map(|at| self.ask(at, change)).transpose()?;
                }
            }
            self.round()?;
            self.check_members()?;
        }
        Err(format!("liveness: {change:?} is not made{}", self.states()))
    }

    /// The outcome of one attempt at the leader. No node is started.
    fn attempt(&mut self, leader: usize, change: Change) -> Option<Result<(), ProposeError>> {
        let token = self.ask(leader, change).unwrap();
        (0..CHANGE_ROUNDS).find_map(|_| {
            self.round().unwrap();
            self.changes.outcomes.remove(&token)
        })
    }

    /// Starts three nodes, makes one a learner, and crashes it long enough to count as silent. Returns the leader and the learner.
    fn with_silent_learner(&mut self) -> (usize, usize) {
        let leader = self.first_leader().unwrap();
        let learner = (leader + 1) % 3;
        assert_eq!(self.attempt(leader, Change::Demote(learner as u64)), Some(Ok(())));
        self.crash(learner);
        self.rounds(30);
        (leader, learner)
    }

    fn rounds(&mut self, count: u64) {
        for _ in 0..count {
            self.round().unwrap();
        }
    }
}

#[test]
fn a_change_that_would_leave_no_majority_is_refused_until_the_dead_voter_is_removed() {
    for mut world in (1..12).map(World::new).filter(|world| world.size() == 3) {
        let leader = world.first_leader().unwrap();
        let [own, alive, dead] = [0, 1, 2].map(|place| (leader as u64 + place) % 3);
        world.crash(dead as usize);
        let mut attempt = |change| world.attempt(leader, change).expect("an answer");
        for (leaving, staying) in [(alive, own), (own, alive)] {
            let voters = vec![staying.min(dead), staying.max(dead)];
            let refusal = Refusal::NoMajority { voters, silent: vec![dead] };
            assert_eq!(attempt(Change::Demote(leaving)), Err(refusal.into()));
        }
        assert_eq!(attempt(Change::Demote(dead)), Ok(()));
        assert_eq!(attempt(Change::Promote(dead)), Err(Refusal::Behind { node: dead }.into()));
        assert_eq!(attempt(Change::End(alive)), Ok(()));
        assert_eq!(attempt(Change::Demote(own)), Err(Refusal::LastVoter { node: own }.into()));
    }
}

#[test]
fn a_leader_hands_over_before_it_loses_its_vote() {
    for mut world in (1..12).map(World::new).filter(|world| world.size() >= 3) {
        let leader = world.first_leader().unwrap();
        let outcome = world.attempt(leader, Change::Demote(leader as u64));
        assert!(matches!(outcome, Some(Err(ProposeError::NotLeader { .. }))), "{outcome:?}");
        assert_eq!(world.members_at(leader).unwrap().voters().count(), world.size());
        assert_eq!(world.make(Change::Demote(leader as u64)), Ok(()));
    }
}

#[test]
fn a_second_process_with_a_members_node_id_takes_no_place_and_leaves_none() {
    for mut world in (1..12).map(World::new).filter(|world| world.size() == 3) {
        let leader = world.first_leader().unwrap();
        let [learner, voter] = [1, 2].map(|place| (leader as u64 + place) % 3);
        assert_eq!(world.attempt(leader, Change::Demote(learner)), Some(Ok(())));
        let second = |node| Event::Admit(Member { node, directory: uuid::Uuid::max() });
        world.event(leader, second(voter)).unwrap();
        for _ in 0..60 {
            world.event(leader, Event::Tick).unwrap();
            world.event(leader, second(learner)).unwrap();
            world.round().unwrap();
        }
        let members = world.members_at(leader).unwrap();
        assert!(members.has_removed(4) && members.raft_ids().eq(1..=3), "{members:?}");
    }
}

#[test]
fn a_new_leader_changes_no_member_before_it_has_committed_an_entry_of_its_term() {
    for mut world in (1..12).map(World::new).filter(|world| world.size() == 3) {
        let (former, learner) = world.with_silent_learner();
        let leader = world.hand_over(former);
        let last = |world: &World| world.nodes[leader].core.as_ref().unwrap().status().last;
        let before = last(&world);
        let token = world.ask(leader, Change::End(learner as u64)).unwrap();
        assert_eq!(last(&world), before);
        world.rounds(30);
        assert_eq!(world.changes.outcomes.get(&token), Some(&Ok(())));
    }
}

#[test]
fn a_learner_is_replaced_only_after_it_was_silent_in_the_current_term() {
    for mut world in (1..12).map(World::new).filter(|world| world.size() == 3) {
        let (leader, learner) = world.with_silent_learner();
        let successor = world.hand_over(leader);
        world.rounds(3);
        assert_eq!(world.hand_over(successor), leader);

        let is_replaced = |world: &mut World| {
            let second = Member { node: learner as u64, directory: uuid::Uuid::max() };
            world.event(leader, Event::Admit(second)).unwrap();
            world.rounds(30);
            world.members_at(leader).unwrap().has_removed(world.nodes[learner].id)
        };
        assert!(!is_replaced(&mut world), "the learner may have followed the other leader meanwhile");
        assert!(is_replaced(&mut world));
    }
}
