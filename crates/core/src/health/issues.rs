//! Tracks the health issues of a node as a member of its cluster. An issue must last for a grace period first, so that an election or a
//! reconnect raises no alarm.

mod invariants;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use norn_protocol::types::NodeId;

use super::{HealthIssue, Partitions, Subject};
use crate::metadata::Image;
use crate::nodes::bootstraps_alone;

/// The grace period for an unreachable quorum or peer. It covers several Raft elections, or several connection attempts.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// The grace period for a fenced broker, since each broker is fenced briefly at startup. A broker that has lost its network is
/// fenced only after a timeout anyway.
const FENCED_FOR: Duration = Duration::from_secs(2);
/// The grace period for a blocked node removal, since a removal pauses briefly at each election.
const BLOCKED_FOR: Duration = Duration::from_secs(5);
/// The maximum number of characters of a cause that a message quotes. A cause may contain a long setting value.
const CAUSE_CHARS_MAX: usize = 300;

/// A kind of connection between two nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, strum::Display)]
pub enum Link {
    Raft,
    #[strum(to_string = "replication")]
    Replication,
}

/// A node's observations at one moment, from which its health issues are derived.
#[derive(Clone, Debug)]
pub struct Facts<'a> {
    pub node: NodeId,
    pub image: &'a Image,
    pub voters: BTreeSet<NodeId>,
    /// The last time at which a majority of the voters had a leader that this node reached.
    pub quorum_at: Instant,
    /// The connections that are not open, with the last error of each.
    pub unreachable: BTreeMap<(NodeId, Link), String>,
    /// The partitions led here whose replicas make no progress, by the nodes of those replicas.
    pub stuck: BTreeMap<NodeId, Partitions>,
    /// The partitions led here that accept no records, since another replica may lead them by now.
    pub isolated: Partitions,
    /// The topics with replicas here whose settings this node cannot apply, each with the cause.
    pub frozen: BTreeMap<String, String>,
    /// The leaving nodes whose removals cannot go on, each with the reasons.
    pub blocked_removals: BTreeMap<NodeId, String>,
    /// The share-partitions led here whose coordinators do not answer.
    pub stalled_shares: Partitions,
    /// Whether this node's settings name only itself as a voter.
    pub bootstraps_alone: bool,
    /// The nodes whose metadata contradicts this node's, each with the cause and its remedy.
    pub conflicts: BTreeMap<NodeId, String>,
}

impl Subject {
    /// Returns the log message for the end of the health issue.
    pub fn ended(self) -> String {
        match self {
            Subject::NoQuorum => "the metadata quorum is reachable again".to_owned(),
            Subject::Isolated => "this node is no longer isolated".to_owned(),
            Subject::Fenced(node) => format!("broker {node} is no longer reported as fenced"),
            Subject::Unreachable(node, link) => {
                format!("node {node} is no longer reported as unreachable for {link}")
            }
            Subject::Stuck(node) => format!("the replicas on node {node} are no longer reported as stuck"),
            Subject::Frozen => "this node honours the settings of all its topics again".to_owned(),
            Subject::BlockedRemoval(node) => format!("the removal of node {node} is no longer blocked"),
            Subject::StalledShares => {
                "no share-partition of this node waits for its state any more".to_owned()
            }
            Subject::BootstrapsAlone => "this node is the only voter again, as its settings say".to_owned(),
            Subject::Conflict(node) => format!("node {node} no longer connects with conflicting metadata"),
            untracked => format!("the health issue {untracked:?} has ended"),
        }
    }

    /// Returns the grace period before the health issue is reported. Issues without one have already lasted before they appear in
    /// the facts.
    fn reported_after(self) -> Duration {
        match self {
            Subject::Fenced(_) => FENCED_FOR,
            Subject::Unreachable(..) => SILENT_FOR,
            Subject::BlockedRemoval(_) => BLOCKED_FOR,
            _ => Duration::ZERO,
        }
    }
}

/// The start or end of a health issue, to be logged.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    Began(HealthIssue),
    Ended(Subject),
}

/// Tracks the health issues of one node over time.
#[derive(Clone, Debug, Default)]
pub struct HealthIssues {
    /// The time since which each subject has been in the facts without interruption.
    since: BTreeMap<Subject, Instant>,
    reported: Vec<HealthIssue>,
}

impl HealthIssues {
    /// Updates the health issues from the current facts, and returns the changes to log.
    pub fn step(&mut self, facts: &Facts<'_>, now: Instant) -> Vec<Change> {
        let mut present = facts.health_issues(now);
        let since = |subject| self.since.get(&subject).copied().unwrap_or(now);
        self.since = present.iter().map(|issue| (issue.subject, since(issue.subject))).collect();
        present.retain(|issue| self.since[&issue.subject] + issue.subject.reported_after() <= now);
        let lacks =
            |all: &[HealthIssue], one: &HealthIssue| all.iter().all(|other| other.subject != one.subject);
        let ended = self.reported.iter().filter(|issue| lacks(&present, issue));
        let began = present.iter().filter(|issue| lacks(&self.reported, issue));
        let ended = ended.map(|issue| Change::Ended(issue.subject));
        let changes: Vec<Change> = ended.chain(began.cloned().map(Change::Began)).collect();
        let before = std::mem::replace(&mut self.reported, present);
        if cfg!(debug_assertions) {
            invariants::check_step(self, &before, &changes, facts, now);
        }
        changes
    }

    /// Returns the health issues that have lasted beyond their grace period.
    pub fn reported(&self) -> &[HealthIssue] {
        &self.reported
    }
}

impl<'a> Facts<'a> {
    /// The facts of a node that reaches its quorum now, and knows nothing but the image.
    pub fn of(node: NodeId, image: &'a Image, now: Instant) -> Facts<'a> {
        Facts {
            node,
            image,
            voters: BTreeSet::new(),
            quorum_at: now,
            unreachable: BTreeMap::new(),
            stuck: BTreeMap::new(),
            isolated: Partitions::default(),
            frozen: BTreeMap::new(),
            blocked_removals: BTreeMap::new(),
            stalled_shares: Partitions::default(),
            bootstraps_alone: false,
            conflicts: BTreeMap::new(),
        }
    }

    fn health_issues(&self, now: Instant) -> Vec<HealthIssue> {
        let mut issues = vec![];
        let mut add = |subject, count, text: String| issues.push(HealthIssue { subject, count, text });

        for (node, text) in &self.conflicts {
            add(Subject::Conflict(*node), 1, text.replace(char::is_control, " "));
        }
        if self.quorum_at + SILENT_FOR <= now {
            let text = "this node reaches no metadata quorum: leaders, ISRs and topics cannot change. A \
                 majority of the voters must run and reach each other. If their disks are permanently \
                 lost, see `norn metadata recover`";
            add(Subject::NoQuorum, 1, text.to_owned());
        }
        if self.isolated.count > 0 {
            let text = format!(
                "this node is isolated from the controller and from replicas that may have become \
                 leaders, so it accepts no records for {}",
                self.isolated
            );
            add(Subject::Isolated, self.isolated.count, text);
        }

        for broker in self.image.registrations().filter(|broker| broker.fenced && self.is_needed(broker.node))
        {
            let text = match broker.node {
                node if !broker.is_broker() => {
                    format!(
                        "controller {node} is fenced: it has stopped, cannot reach the quorum, or is \
                         still starting"
                    )
                }
                node if node == self.node => {
                    format!(
                        "this broker, {node}, is fenced: it leads no partitions until the controller hears from it"
                    )
                }
                node => format!(
                    "broker {node} is fenced: it has stopped, cannot reach the controller, or is still \
                     starting"
                ),
            };
            add(Subject::Fenced(broker.node), 1, text);
        }
        for ((node, link), error) in self.unreachable.iter().filter(|((node, _), _)| self.is_needed(*node)) {
            let error = error.replace(char::is_control, " ");
            let text = format!(
                "node {node} is unreachable for {link} ({error}): check its process, the network and its controller listener"
            );
            add(Subject::Unreachable(*node, *link), 1, text);
        }

        // Skip the stuck replicas of a fenced broker, since they are expected.
        for (node, partitions) in self.stuck.iter().filter(|(node, _)| self.image.is_alive(**node)) {
            let text = format!(
                "the replicas of {partitions} on node {node} make no progress: check its log, its disks and the link to it"
            );
            add(Subject::Stuck(*node), partitions.count, text);
        }
        for (node, reasons) in self.blocked_removals.iter().filter(|(node, _)| self.image.is_leaving(**node))
        {
            add(
                Subject::BlockedRemoval(*node),
                1,
                format!("the removal of node {node} cannot go on: {reasons}"),
            );
        }

        if self.bootstraps_alone && self.voters.iter().any(|voter| *voter != self.node) {
            add(Subject::BootstrapsAlone, 1, bootstraps_alone(self.image, self.node).to_string());
        }

        issues.into_iter().chain(self.frozen_topics()).chain(self.stalled_shares()).collect()
    }

    fn stalled_shares(&self) -> Option<HealthIssue> {
        let stalled = &self.stalled_shares;
        if stalled.count == 0 {
            return None;
        }
        let text = format!(
            "share consumers get no records of {stalled}, since this node cannot read or store that state: check that the \
             partitions of __share_group_state have leaders, and enough replicas in sync"
        );
        Some(HealthIssue { subject: Subject::StalledShares, count: stalled.count, text })
    }

    fn frozen_topics(&self) -> Option<HealthIssue> {
        let (first, cause) = self.frozen.first_key_value()?;
        let cause = cause.chars().take(CAUSE_CHARS_MAX).collect::<String>().replace(char::is_control, " ");
        let mut names = Partitions::default();
        for name in self.frozen.keys() {
            names.add(name);
        }
        let text = format!(
            "this node cannot honour the settings of {names}, so it accepts no records there and deletes \
             none: correct the setting, or upgrade this node ({first}: {cause})"
        );
        Some(HealthIssue { subject: Subject::Frozen, count: names.count, text })
    }

    /// Whether the cluster needs this broker. A broker stays registered until it is removed. Nothing depends on it once it is fenced and has neither vote nor replicas.
    fn is_needed(&self, node: NodeId) -> bool {
        node == self.node
            || self.voters.contains(&node)
            || self.image.is_alive(node)
            || self.image.replicas_on(node).all > 0
    }
}
