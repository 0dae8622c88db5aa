//! Three nodes that start for the first time, again, and with a disk that was replaced, in every order: the states that any
//! interleaving of starts, crashes, wipes, Hellos and writes can reach are enumerated, not sampled.
//!
//! A Hello that is lost is one that is not sent. Each response is given twice. It may be late: then anything can happen before
//! it arrives, until the same voter is asked again. Raft itself is a majority that is up: it admits learners, has them vote in
//! place of directories that are gone, and all of it have the newest members. Each state is checked, and also what becomes of
//! it once all three nodes are up and nothing fails any more.

mod search;

use super::*;
use crate::members::Member;
use norn_test_size::Size;
use std::hash::{Hash, Hasher};
use std::rc::Rc;
use uuid::Uuid;

const NODES: std::ops::RangeInclusive<u64> = 1..=3;
const MAJORITY: usize = 2;
/// Rounds of Hellos in which all must have come together.
const HEAL_ROUNDS: usize = 8;

/// What may still happen in one history.
#[derive(Debug, Clone, Copy, Hash)]
struct Faults {
    crashes: u8,
    wipes: u8,
    /// How many answers may be under way at once, while anything else happens.
    late_responses: usize,
}

#[derive(Debug, Clone, Copy)]
enum Step {
    Start(u64),
    Crash(u64),
    /// The disk is replaced by an empty one.
    Wipe(u64),
    /// The disk that was replaced returns in place of the new one.
    Return(u64),
    /// Only the metadata log is gone: `meta.properties` is still there.
    LoseLog(u64),
    /// One asks another, which answers at once.
    Ask(u64, u64),
    /// The response arrives.
    Deliver(u64, u64),
    /// The next durable write of a start.
    Write(u64),
}

#[derive(Debug, Clone, Hash)]
struct Disk {
    /// Counts the directory ids of the node.
    generation: u64,
    /// Before the first start there is nothing to be replaced.
    is_used: bool,
    /// What `meta.properties` says.
    had_log: bool,
    log: Option<Members>,
}

#[derive(Debug, Clone, Hash)]
struct Process {
    bootstrap: ClusterBootstrap,
    start: Option<(InitialVoters, u64)>,
    takes_part: bool,
}

/// Most of a state is as in the one before it, and shared with it.
#[derive(Debug, Clone, Hash)]
struct World {
    disks: BTreeMap<u64, Rc<Disk>>,
    /// By node, the last disk that was replaced after the bootstrap. One that returns during it can found a cluster of its own:
    /// nobody else has a log by which it would be known.
    former: BTreeMap<u64, Rc<Disk>>,
    processes: BTreeMap<u64, Rc<Process>>,
    /// By the node that asked, and the node that was asked.
    responses: BTreeMap<(u64, u64), Rc<Hello>>,
    faults: Faults,
    /// The directory that has taken part under each Raft id of a bootstrap.
    owners: Rc<BTreeMap<(InitialVoters, u64), Member>>,
}

/// Most of the time goes into hashing states: eight bytes at once are several times faster than the standard hasher.
#[derive(Default)]
struct WordHasher(u64);

impl Hasher for WordHasher {
    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let word = chunk.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
            self.write_u64(word);
        }
    }

    fn write_u64(&mut self, word: u64) {
        let mixed = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed ^ (mixed >> 29);
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl ClusterBootstrap {
    fn knows(&self, hello: &Hello) -> bool {
        self.responses.get(&hello.from.node).is_some_and(|response| response.as_ref() == Ok(hello))
    }
}

fn directory(node: u64, generation: u64) -> Uuid {
    Uuid::from_u64_pair(node, generation)
}

impl World {
    fn new(faults: Faults) -> World {
        let disk = Rc::new(Disk { generation: 1, is_used: false, had_log: false, log: None });
        World {
            disks: NODES.map(|node| (node, disk.clone())).collect(),
            former: BTreeMap::new(),
            processes: BTreeMap::new(),
            responses: BTreeMap::new(),
            faults,
            owners: Rc::default(),
        }
    }

    fn key(&self) -> u64 {
        let mut hasher = WordHasher::default();
        self.hash(&mut hasher);
        hasher.finish()
    }

    fn member(&self, node: u64) -> Member {
        Member { node, directory: directory(node, self.disks[&node].generation) }
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = vec![];
        for node in NODES {
            let Some(process) = self.processes.get(&node) else {
                steps.push(Step::Start(node));
                if self.faults.wipes > 0 && self.disks[&node].is_used {
                    steps.push(Step::Wipe(node));
                    if self.disks[&node].log.is_some() {
                        steps.push(Step::LoseLog(node));
                    }
                    if self.former.contains_key(&node) {
                        steps.push(Step::Return(node));
                    }
                }
                continue;
            };
            if self.faults.crashes > 0 {
                steps.push(Step::Crash(node));
            }
            if process.start.is_some() {
                if !process.takes_part {
                    steps.push(Step::Write(node));
                }
                continue;
            }
            for other in NODES.filter(|other| *other != node) {
                if self.processes.contains_key(&other) {
                    steps.push(Step::Ask(node, other));
                }
                if self.responses.contains_key(&(node, other)) {
                    steps.push(Step::Deliver(node, other));
                }
            }
        }
        steps
    }

    fn step(&mut self, step: Step) -> Result<(), String> {
        match step {
            Step::Start(node) => return self.start(node),
            Step::Crash(node) => {
                self.faults.crashes -= 1;
                self.processes.remove(&node);
                self.responses.retain(|(asker, _), _| *asker != node);
            }
            Step::Wipe(node) => {
                self.faults.wipes -= 1;
                let generation = self.next_generation(node);
                let empty = Disk { generation, is_used: false, had_log: false, log: None };
                let is_bootstrapped = self.disks.values().all(|disk| disk.log.is_some());
                let former = self.disks.insert(node, Rc::new(empty));
                if is_bootstrapped {
                    self.former.extend(former.map(|disk| (node, disk)));
                }
            }
            Step::Return(node) => {
                self.faults.wipes -= 1;
                self.disks.extend(self.former.remove(&node).map(|disk| (node, disk)));
            }
            Step::LoseLog(node) => {
                self.faults.wipes -= 1;
                self.disk(node).log = None;
            }
            Step::Ask(node, other) => {
                self.ask(node, other)?;
                let is_late = self.responses.len() <= self.faults.late_responses;
                if !is_late && self.responses.contains_key(&(node, other)) {
                    return self.step(Step::Deliver(node, other));
                }
            }
            Step::Deliver(node, other) => {
                let hello = Hello::clone(&self.responses[&(node, other)]);
                let response = Event::Response { requested: other, hello };
                self.responses.remove(&(node, other));
                self.pass_event(node, response.clone())?;
                let once = self.processes[&node].bootstrap.clone();
                self.pass_event(node, response)?;
                return if self.processes[&node].bootstrap == once {
                    Ok(())
                } else {
                    Err(format!("an answer of node {other} counts twice at node {node}"))
                };
            }
            Step::Write(node) => return self.write(node),
        }
        Ok(())
    }

    /// The generation of a data directory that the node never had.
    fn next_generation(&self, node: u64) -> u64 {
        let disks = [self.disks.get(&node), self.former.get(&node)];
        disks.into_iter().flatten().map(|disk| disk.generation).max().unwrap_or(0) + 1
    }

    fn disk(&mut self, node: u64) -> &mut Disk {
        Rc::make_mut(self.disks.get_mut(&node).expect("each node has a disk"))
    }

    fn process(&mut self, node: u64) -> Option<&mut Process> {
        self.processes.get_mut(&node).map(Rc::make_mut)
    }

    fn start(&mut self, node: u64) -> Result<(), String> {
        let own = Identity {
            node,
            directory: self.member(node).directory,
            incarnation: Uuid::nil(),
            protocol: ProtocolVersions { min: 1, max: 1 },
            cluster_id: None,
        };
        let log = match &*self.disks[&node] {
            Disk { log: Some(members), .. } => LogAtStart::Bootstrapped(members.clone()),
            Disk { had_log: true, .. } => LogAtStart::Missing,
            _ => LogAtStart::None,
        };
        self.disk(node).is_used = true;

        let bootstrap = ClusterBootstrap::new(own, NODES.collect(), log);
        self.processes.insert(node, Rc::new(Process { bootstrap, start: None, takes_part: false }));
        self.pass_event(node, Event::Tick)
    }

    fn pass_event(&mut self, node: u64, event: Event) -> Result<(), String> {
        let Some(process) = self.process(node) else { return Ok(()) };
        let mut actions = vec![];
        process.bootstrap.step(event, &mut actions);
        for action in actions {
            match action {
                Action::Start { initial_voters, raft_id } => {
                    self.process(node).expect("it runs").start = Some((initial_voters, raft_id));
                    self.responses.retain(|(asker, _), _| *asker != node);
                    // Only a crash can come between the writes.
                    while self.faults.crashes == 0 && !self.processes[&node].takes_part {
                        self.write(node)?;
                    }
                    return Ok(());
                }
                Action::RenewDirectory => {
                    let generation = self.next_generation(node);
                    let disk = self.disk(node);
                    disk.generation = generation;
                    disk.had_log = false;
                    return self.start(node);
                }
                Action::Ask { .. } => {}
                other => return Err(format!("node {node} does {other:?}")),
            }
        }
        Ok(())
    }

    fn ask(&mut self, node: u64, other: u64) -> Result<(), String> {
        let hello = self.processes[&node].bootstrap.hello();
        let Some(requested) = self.process(other) else { return Ok(()) };
        let mut actions = vec![];
        requested.bootstrap.step(Event::Hello(hello), &mut actions);
        self.responses.remove(&(node, other));
        for action in actions {
            match action {
                // What it knows already changes nothing.
                Action::Respond(hello) if !self.processes[&node].bootstrap.knows(&hello) => {
                    self.responses.insert((node, other), Rc::new(hello));
                }
                Action::Admit(from) => self.admit(&from)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// The first durable write is the log, the second `meta.properties`; then the node takes part.
    fn write(&mut self, node: u64) -> Result<(), String> {
        let Some((initial_voters, raft_id)) = self.processes[&node].start.clone() else { return Ok(()) };
        if self.disks[&node].log.is_none() {
            let member = self.member(node);
            if self.owners.values().any(|owner| *owner == member) {
                return Err(format!("{member:?} has forgotten its votes"));
            }
            self.disk(node).log = Some(Members::bootstrapped_with(&initial_voters));
            let logs = self.disks.values().filter_map(|disk| disk.log.as_ref());
            return if logs.into_iter().all(|members| *members.initial_voters() == initial_voters) {
                Ok(())
            } else {
                Err(format!("two clusters: node {node} founds {initial_voters:?}"))
            };
        }
        self.disk(node).had_log = true;

        let member = self.member(node);
        let owners = Rc::make_mut(&mut self.owners);
        let owner = owners.entry((initial_voters, raft_id)).or_insert_with(|| member.clone());
        if *owner != member {
            return Err(format!("Raft id {raft_id}: {member:?} takes part as {owner:?}"));
        }
        self.process(node).expect("it runs").takes_part = true;
        self.replicate(None);
        Ok(())
    }

    /// The newest members, if a majority of the voters is up.
    fn led(&self) -> Option<Members> {
        let running = || self.processes.iter().filter(|(_, process)| process.takes_part);
        let logs = running().filter_map(|(node, _)| self.disks[node].log.as_ref());
        let newest = logs.max_by_key(|members| members.last_raft_id())?;
        let voting = running().filter_map(|(_, process)| process.start.as_ref());
        let voting = voting.filter(|(_, raft_id)| newest.is_voter(*raft_id)).count();
        (voting >= MAJORITY).then(|| newest.clone())
    }

    fn admit(&mut self, from: &Identity) -> Result<(), String> {
        let Some(members) = self.led() else { return Ok(()) };
        let admission = members.admit(from.node, from.directory);
        if let Some(admission) = admission.as_ref().filter(|new| new.added <= members.last_raft_id()) {
            return Err(format!("Raft id {} is given again", admission.added));
        }
        self.replicate(admission.map(|admission| admission.members));
        Ok(())
    }

    /// Gives these members, or the newest, to all that take part, if a majority does.
    fn replicate(&mut self, members: Option<Members>) {
        let Some(newest) = self.led() else { return };
        let mut members = members.unwrap_or(newest);
        let takes_part = |raft_id: u64| {
            let mut starts = self.processes.values().filter(|process| process.takes_part);
            starts.any(|process| process.start.as_ref().is_some_and(|(_, started)| *started == raft_id))
        };
        loop {
            let next = members.replacements().find(|replacement| takes_part(replacement.added));
            let Some(next) = next else { break };
            members = next.members;
        }
        for node in NODES {
            if self.disks[&node].log.as_ref() == Some(&members) {
                continue;
            }
            let Some(process) = self.process(node).filter(|process| process.takes_part) else { continue };
            process.bootstrap.step(Event::Members(members.clone()), &mut vec![]);
            self.disk(node).log = Some(members.clone());
        }
    }

    /// Without faults all three take part in one cluster, unless most disks of the one that there was are gone: then nobody
    /// takes part whose log would be new. Gives which it is. `known` has the outcomes of states that were met on the way.
    fn heal(mut self, known: &mut BTreeMap<u64, bool>) -> Result<bool, String> {
        let mut met = vec![];
        for node in NODES {
            if !self.processes.contains_key(&node) {
                self.start(node)?;
            }
        }
        for _ in 0..HEAL_ROUNDS {
            met.push(self.key());
            let outcome = met.last().and_then(|key| known.get(key)).copied();
            if let Some(can_vote) = outcome {
                known.extend(met.into_iter().map(|key| (key, can_vote)));
                return Ok(can_vote);
            }
            if self.processes.values().all(|process| process.takes_part) {
                break;
            }
            for node in NODES {
                for other in NODES.filter(|other| *other != node) {
                    if self.processes[&node].start.is_none() {
                        self.step(Step::Ask(node, other))?;
                    }
                    if self.processes[&node].start.is_none() && self.responses.contains_key(&(node, other)) {
                        self.step(Step::Deliver(node, other))?;
                    }
                }
                while self.processes[&node].start.is_some() && !self.processes[&node].takes_part {
                    self.write(node)?;
                }
            }
        }

        let logs = self.disks.values().filter_map(|disk| disk.log.as_ref());
        let newest = logs.max_by_key(|members| members.last_raft_id());
        let newest = newest.ok_or("liveness: all are up, and nobody founds a cluster")?;
        let is_intact = |node: &u64| {
            let raft_id = newest.raft_id(*node, self.member(*node).directory);
            raft_id.is_some_and(|raft_id| newest.is_voter(raft_id))
        };
        let can_vote = NODES.filter(is_intact).count() >= MAJORITY;
        for (node, process) in &self.processes {
            let Process { bootstrap, takes_part, start } = &**process;
            let is_listed =
                start.as_ref().is_some_and(|(_, raft_id)| newest.node_id(*raft_id) == Some(*node));
            if can_vote && !(*takes_part && is_listed) {
                return Err(format!("liveness: node {node} does not take part: {:?}", bootstrap.obstacles()));
            }
            if !can_vote && !takes_part && bootstrap.obstacles().is_empty() {
                return Err(format!("bootstrap is blocked on node {node}, but it reports no obstacle"));
            }
        }
        known.extend(met.into_iter().map(|key| (key, can_vote)));
        Ok(can_vote)
    }
}

/// Explores with the given numbers of faults, or with as many as `NORN_CRASHES` and `NORN_WIPES` say.
fn explore_all(crashes: u8, wipes: u8, late_responses: usize) -> (usize, usize) {
    let number = |name, default| {
        std::env::var(name).ok().and_then(|value| value.parse::<u8>().ok()).unwrap_or(default)
    };
    let faults = Faults {
        crashes: number("NORN_CRASHES", crashes),
        wipes: number("NORN_WIPES", wipes),
        late_responses,
    };
    search::explore(faults)
}

#[test]
fn no_order_of_starts_and_wipes_ends_in_two_clusters_or_a_forgotten_vote() {
    let size = Size::current();
    let (states, working) = match size {
        Size::Small => explore_all(1, 1, 0),
        Size::Medium => explore_all(1, 2, 0),
        Size::Full => explore_all(2, 2, 0),
    };
    assert!(working > 1000, "{working} of {states}");
    // With fewer faults, the cluster recovers from every state.
    if size == Size::Full {
        assert!(working < states, "{working} of {states}");
    }
}

#[test]
fn nor_does_one_with_a_late_response() {
    let crashes = if Size::current() == Size::Full { 1 } else { 0 };
    let (states, working) = explore_all(crashes, 1, 1);
    assert!(working > 1000, "{working} of {states}");
}
