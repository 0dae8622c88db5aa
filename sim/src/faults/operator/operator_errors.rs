//! `unsafe-refused`: a careless operator sends one harmful request without checking the cluster's state. The cluster must reject
//! it as `docs/operating/` promises. The checks tolerate no effect of the request, so they detect anything that it changes.
//!
//! Seeds generate only the demotion, which may be legal and must then be undone. The operation `requests` covers the other kinds,
//! which tapes may still contain.

use std::time::Duration;

use norn_core::metadata::Topic;
use norn_env::sim::world;
use serde::{Deserialize, Serialize};

use super::Operator;
use crate::faults::Fault;
use crate::faults::FaultKind::{DiskReplace, MetadataCorruption};
use crate::report::Finding;
use crate::world::BrokerHost;

/// How long after a voter's session expires all nodes know that the voter is down.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OperatorError {
    /// Unregisters a node that is a voter.
    Unregister,
    /// Removes a broker although topics need all brokers.
    Remove,
    /// Demotes a voter while another may be down. The node gets its vote back afterwards.
    Demote,
    MoveToUnknown,
    MoveToTwice,
    Downgrade,
}

impl Operator {
    pub(super) async fn blunder(&mut self, change: &Fault, host: &BrokerHost, blunder: OperatorError) {
        let image = self.newest.image();
        let node = host.node();
        let voters = self.newest.voters();
        // A removal lowers the replication factor of an internal topic.
        let needs_all = |topic: &Topic| {
            !topic.is_internal()
                && topic
                    .partitions()
                    .all(|(_, partition)| partition.target().len() >= image.brokers().count())
        };
        let is_unsafe = match blunder {
            OperatorError::Unregister => voters.contains(&node) && !self.log(|log| log.needs_all_voters),
            // Two such topics are needed, since a move that is under way may reduce the replicas of one.
            OperatorError::Remove => image.topics().filter(|topic| needs_all(topic)).count() > 1,
            OperatorError::Demote => {
                voters.len() == 3
                    && voters.contains(&node)
                    && self.log(|log| log.unrecovered(&[MetadataCorruption, DiskReplace]).next().is_none())
            }
            _ => image.topic_by_name("t0").is_some(),
        };
        if !is_unsafe {
            return;
        }
        self.injector.note(change);

        let response = match blunder {
            OperatorError::Unregister => self.tools().unregister(node.0).await,
            OperatorError::Remove => self.tools().command("remove", Some(node.0)).await,
            OperatorError::Demote => self.demote_carelessly(host).await,
            OperatorError::MoveToUnknown => self.tools().reassign("t0", &[(0, Some(vec![node.0, 99]))]).await,
            OperatorError::MoveToTwice => {
                self.tools().reassign("t0", &[(0, Some(vec![node.0, node.0]))]).await
            }
            OperatorError::Downgrade => self.tools().raise_level(1).await,
        };
        if response == Some(0) {
            let detail = format!("the cluster accepted the unsafe request {change}");
            self.log(|log| log.findings.push(Finding::new("unsafe-refused", detail)));
        }
    }

    /// Requests the host's demotion. Returns the response only if another voter was down the whole time.
    async fn demote_carelessly(&mut self, host: &BrokerHost) -> Option<i16> {
        let members = self.newest.members();
        let voters = self.newest.voters();
        let hosts = self.injector.brokers.clone();
        let own = members.of_node(host.node().0 as u64).find(|raft_id| members.is_voter(*raft_id))?;
        let known_since = world().elapsed().saturating_sub(host.silence_timeout() + KNOWN_WITHIN);
        let change = Fault::Demote { broker: host.index };
        self.log(|log| log.needs_all_voters = true);
        self.begin(&change);

        let response = self.tools().remove_voter(host.node().0, members.get(own)?.directory).await;
        let is_down =
            |other: &BrokerHost| !other.is_running() && other.restarts().last() < Some(&known_since);
        let lacks_majority = hosts
            .iter()
            .any(|other| other.key != host.key && voters.contains(&other.node()) && is_down(other));
        self.set_vote(&Fault::Promote { broker: host.index }, host, true).await;
        if lacks_majority { response } else { None }
    }
}
