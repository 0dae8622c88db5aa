//! `positions`: each current offset, leader, epoch and feature in a response is a value that the broker had between the request
//! and the response. The rule also holds during faults, because a broker is compared only with itself.
//!
//! The rule does not cover committed offsets, the start offsets of share groups, or the base offset of a retry, which are not
//! current positions.
//!
//! Responses are also compared with their requests ([`forms`]), the [`audit`] log and the metrics ([`counts`]).
//!
//! A leader's log start offset, last stable offset, high watermark and log end offset must also be in that
//! order. A read must be served or rejected as its leader epoch and offset require.
//!
//! # Not covered
//!
//! - A view that is stale but consistent, a share group's lag that is too small, and the sizes of logs.
//! - ListOffsets v0, late duplicates, and the listed partitions of a topic beyond its first 16.

mod audit;
mod counts;
mod features;
mod forms;
mod recent;
mod replica;
mod responses;
mod routes;
mod scanner;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::messages::{ApiKey, ApiVersionsResponse};
use norn_clients::client::{ObservedResponse, ResponseObserver};
use norn_core::metadata::{Image, Partition};
use norn_env::clock;
use norn_env::sim::{provided, world};
use norn_env::sync::Mutex;
use norn_env::task::Tasks;
use norn_node::observation::{AuditedChange, Observation, PublishedPositions};
use norn_protocol::types::{NodeId, PartitionId, PartitionIndex, TopicId};

use self::audit::AuditLog;
use self::counts::Counts;
use self::recent::Recent;
use self::replica::{Position, Replica};
use self::responses::{Leadership, Statement, TopicKey};
use crate::report::Finding;
use crate::tape::Tape;
use crate::world::{BrokerHost, Cluster, current_host, host_numbers, observe, on_host};

/// The states that the nodes have published recently.
#[derive(Default)]
struct Published {
    /// By the index of the host.
    nodes: Vec<Node>,
    /// The ids that the logs of each name have had.
    topic_ids: BTreeMap<Arc<str>, BTreeSet<TopicId>>,
    /// The APIs and contradictions that have a finding.
    reported: BTreeSet<String>,
}

#[derive(Default)]
struct Node {
    images: Recent<Arc<Image>>,
    replicas: BTreeMap<PartitionId, Recent<Replica>>,
    /// The replicas that this node has named as leaders while it was isolated.
    redirects: BTreeSet<(PartitionId, NodeId)>,
    audit: AuditLog,
}

/// The partition, the host and the time of a statement.
#[derive(Clone, Copy)]
struct Subject<'a> {
    host: usize,
    topic: TopicKey<'a>,
    index: PartitionIndex,
    sent: Duration,
}

pub fn watch(tape: &Tape, cluster: &Cluster, tasks: &mut Tasks<()>) {
    let Cluster { hosts, fault_log } = cluster;
    let nodes = hosts.iter().map(|_| Node::default()).collect();
    let published = Arc::new(Mutex::new(Published { nodes, ..Published::default() }));
    let shared = published.clone();
    let observed = cluster.clone();
    observe(hosts, move |value| {
        let finding = shared.lock().observe(&observed.hosts, value);
        if let Some(finding) = finding {
            observed.fault_log.lock().findings.push(finding);
        }
    });

    let until = Duration::from_millis(tape.world.phases.chaos().end);
    if !tape.clients.clients.is_empty() {
        let work = scanner::run(tape.seed, hosts.clone(), fault_log.lock().newest.clone(), until);
        tasks.spawn("host of the surveyor", async move {
            on_host(scanner::NAME, host_numbers::SCANNER, work).await;
        });
    }

    let ips: Vec<_> = hosts.iter().map(|host| host.address().ip()).collect();
    let fault_log = fault_log.clone();
    let counts = Mutex::new(Counts::new(hosts, until));
    let hosts = hosts.clone();
    provided::provide(ResponseObserver::new(move |response| {
        let Some(host) = ips.iter().position(|ip| *ip == response.broker) else { return };
        let sent = world().elapsed().saturating_sub(clock::now() - response.sent);
        let wrong = published.lock().check_response(host, response, sent);
        let uncounted = counts.lock().note(&hosts, host, response, sent);
        for finding in wrong.into_iter().chain(uncounted) {
            fault_log.lock().findings.push(finding);
        }
    }));
}

impl Published {
    fn observe(&mut self, hosts: &[BrokerHost], value: &dyn Any) -> Option<Finding> {
        let running = || current_host(hosts).map(|host| host.index);
        if let Some(Observation::Image(image)) = value.downcast_ref() {
            self.nodes[running()?].images.push(world().elapsed(), image.clone());
        }

        if let Some(change) = value.downcast_ref::<AuditedChange>() {
            self.nodes[running()?].audit.push(world().elapsed(), change);
        }

        let positions = value.downcast_ref::<PublishedPositions>()?;
        let host = running()?;
        let log = &positions.log;
        let node = &mut self.nodes[host];
        if let Some(leader) = positions.redirects_to {
            node.redirects.insert((log.partition_id(), leader));
        }
        let states = node.replicas.entry(log.partition_id()).or_insert_with(|| {
            self.topic_ids.entry(log.topic.clone()).or_default().insert(log.topic_id);
            Recent::default()
        });
        let replica = Replica::new(positions);
        let contradiction = replica.contradiction();
        states.push(world().elapsed(), replica);

        let what = contradiction?;
        let detail = format!(
            "{} is the leader of {log}, but {what}: {:?}",
            hosts[host].name(),
            Replica::new(positions)
        );
        self.report("positions", what.to_owned(), detail)
    }

    fn check_response(
        &mut self,
        host: usize,
        response: &ObservedResponse<'_>,
        sent: Duration,
    ) -> Option<Finding> {
        let node = &self.nodes[host];
        let mut wrong = forms::refute(response)
            .or_else(|| node.refute_features(response, sent))
            .or_else(|| node.refute_routes(response, sent));
        responses::read(response, &mut |topic, index, statement| {
            let subject = Subject { host, topic, index: PartitionIndex(index), sent };
            let actual = match statement {
                Statement::Position(position) => self.refute_position(subject, position),
                Statement::Leadership(leadership) => self.refute_leadership(subject, leadership),
            };
            if let Some(actual) = actual {
                wrong = Some(format!("{statement:?} for {}-{index}, but {actual}", self.name_of(topic)));
            }
        });

        let (check, wrong) = match wrong {
            Some(wrong) => ("positions", wrong),
            None => ("audited", node.audit.refute(response, sent)?),
        };
        let now = world().elapsed();
        let api = format!("{:?}", ApiKey::try_from(response.key).ok()?);
        let broker = norn_clients::broker_name(host);
        let version = response.version;
        let detail =
            format!("{broker} answered {api} v{version} between {sent:.3?} and {now:.3?} with {wrong}");
        self.report(check, api, detail)
    }

    fn report(&mut self, check: &'static str, kind: String, detail: String) -> Option<Finding> {
        let is_first = self.reported.insert(kind);
        is_first.then(|| Finding::new(check, detail))
    }

    /// Describes the replica's states during the request, if none of them matches the position.
    fn refute_position(&self, subject: Subject<'_>, position: Position) -> Option<String> {
        let own = &self.nodes[subject.host];
        // The coordinator of a group asks the leader for the lag.
        let nodes = if matches!(position, Position::Lag { .. }) {
            &self.nodes[..]
        } else {
            std::slice::from_ref(own)
        };
        let ids: Vec<TopicId> = match subject.topic {
            TopicKey::Id(id) => vec![id],
            TopicKey::Name(name) => self.topic_ids.get(name).into_iter().flatten().copied().collect(),
        };

        let mut others = vec![];
        for id in ids {
            let position = match position {
                // A mirrored or promoted topic translates the epochs of its source.
                Position::EpochEnd { end, .. } if own.may_be_copy(id) => Position::UpToEnd(end),
                _ => position,
            };
            let partition = PartitionId::new(id, subject.index);
            for states in nodes.iter().filter_map(|node| node.replicas.get(&partition)) {
                for replica in states.since(subject.sent)? {
                    if replica.has(position) {
                        return None;
                    }
                    others.push(replica);
                }
            }
        }
        Some(format!(
            "during the request its replica's state went from {:?} to {:?}",
            others.last(),
            others.first()
        ))
    }

    /// Describes the partition in the node's metadata images, if none of them matches the stated leadership.
    fn refute_leadership(&self, subject: Subject<'_>, stated: Leadership<'_>) -> Option<String> {
        let node = &self.nodes[subject.host];
        let mut others = vec![];
        for image in node.images.since(subject.sent)? {
            let Some(topic) = subject.topic.find(image) else { continue };
            let Some(partition) = topic.partition(subject.index) else { continue };
            let id = PartitionId::new(topic.id, subject.index);
            let is_redirect = |leader| node.redirects.contains(&(id, leader));
            if has_leadership(partition, stated, is_redirect) {
                return None;
            }
            others.push(partition);
        }
        Some(format!("during the request its metadata went from {:?} to {:?}", others.last(), others.first()))
    }

    fn name_of(&self, topic: TopicKey<'_>) -> String {
        match topic {
            TopicKey::Name(name) => name.to_owned(),
            TopicKey::Id(id) => {
                let known = self.topic_ids.iter().find(|(_, ids)| ids.contains(&id));
                known.map_or_else(|| id.0.to_string(), |(name, _)| name.to_string())
            }
        }
    }
}

impl Node {
    /// Describes the features in a response to ApiVersions, if none of the node's images has them.
    fn refute_features(&self, reply: &ObservedResponse<'_>, sent: Duration) -> Option<String> {
        let response = reply.response.downcast_ref::<ApiVersionsResponse>()?;
        if response.error_code != 0 || reply.version < features::SINCE {
            return None;
        }
        let levels: Vec<_> = self.images.since(sent)?.map(|image| image.feature_level()).collect();
        if levels.iter().any(|level| features::are_those_of(*level, response, reply.version)) {
            return None;
        }
        let ApiVersionsResponse { finalized_features, supported_features, .. } = response;
        Some(format!(
            "the finalized features {finalized_features:?} and the supported features \
             {supported_features:?}, but its feature levels were {levels:?}"
        ))
    }

    /// Describes the first route in a response that none of the node's images has.
    fn refute_routes(&self, response: &ObservedResponse<'_>, sent: Duration) -> Option<String> {
        for route in routes::read(response) {
            if !self.images.since(sent)?.any(|image| route.is_in(image)) {
                return Some(format!("{route:?}, which contradicts its metadata"));
            }
        }
        None
    }

    fn may_be_copy(&self, id: TopicId) -> bool {
        let topic = self.images.newest().and_then(|image| image.topic(id));
        topic.is_none_or(|topic| topic.origin().is_some())
    }
}

fn has_leadership(
    partition: &Partition,
    stated: Leadership<'_>,
    is_redirect: impl Fn(NodeId) -> bool,
) -> bool {
    let Leadership { leader, epoch, replicas, isr } = stated;
    let has_leader = leader.is_none_or(|leader| {
        partition.leader.map_or(-1, |node| node.0) == leader || is_redirect(NodeId(leader))
    });
    let has_replicas = replicas
        .is_none_or(|nodes| nodes.iter().map(|node| NodeId(node.0)).eq(partition.replicas.iter().copied()));
    let has_isr = isr.is_none_or(|nodes| {
        nodes.len() == partition.isr.len() && nodes.iter().all(|node| partition.isr.contains(&NodeId(node.0)))
    });
    has_leader && has_replicas && has_isr && epoch.is_none_or(|epoch| epoch == partition.leader_epoch.0)
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::BrokerId;
    use norn_core::metadata::PartitionEpoch;

    use super::*;
    use crate::invariants::tests::assignment;

    #[test]
    fn a_leadership_is_that_of_the_image_unless_an_isolated_leader_redirects() {
        let partition = Partition { partition_epoch: PartitionEpoch(9), ..assignment(4, &[2, 1], &[1]) };
        let nodes = [BrokerId(2), BrokerId(1)];
        let right = Leadership {
            leader: Some(1),
            epoch: Some(4),
            replicas: Some(&nodes[..]),
            isr: Some(&nodes[1..]),
        };
        let redirect = Leadership { leader: Some(2), ..right };
        assert!(has_leadership(&partition, right, |_| false));
        assert!(has_leadership(&partition, redirect, |node| node == NodeId(2)));
        for wrong in
            [redirect, Leadership { epoch: Some(9), ..right }, Leadership { isr: right.replicas, ..right }]
        {
            assert!(!has_leadership(&partition, wrong, |_| false), "{wrong:?}");
        }
    }
}
