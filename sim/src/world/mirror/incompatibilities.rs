//! `mirror-differences`: each listed incompatibility has a real cause, and only the operator accepts it. No
//! planned promotion ignores an incompatibility that held the whole time, unless the operator accepted it.
//!
//! A status may be as old as the last round that could read the source. So a cause counts if it has held at any time.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::acl::Mode;
use norn_core::mirror::api::ListedIncompatibility;
use norn_core::mirror::incompatibility::Incompatibility;
use norn_node::observation::{Observation, ReplicaObservation};

use super::scenarios::TAKEN_TOPIC;
use super::{Checked, Cluster, INCOMPATIBILITIES, MOVED_GROUP, NAME, Shared};
use crate::invariants::ensure;
use crate::tape::mirror::{MirroredTopic, PREFIX};

const FLUSH_MODE: &str = "flush.mode";
const UNCLEAN_ELECTIONS: &str = "unclean.leader.election.enable";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
/// Longer than any run together with all jumps of its clocks.
const LAG_MS_MAX: u64 = 36_000_000;

/// The numbers of replicas that the partitions of each topic have had.
type Replicas = BTreeMap<String, BTreeSet<usize>>;

/// Every condition that has ever held and may cause an incompatibility.
#[derive(Default)]
pub(super) struct Causes {
    at_source: Replicas,
    here: Replicas,
    /// The numbers of brokers that could get replicas while the mirror existed.
    brokers: BTreeSet<usize>,
    has_audited: bool,
    /// The topics of which the source has deleted records.
    trimmed: BTreeSet<String>,
    /// The topics for which the moved group has sent a commit to the mirroring cluster.
    pub committed_here: BTreeSet<String>,
    /// The incompatibilities that the operator has asked to accept.
    pub named: BTreeSet<String>,
}

impl Causes {
    pub fn observe_source(&mut self, observation: &Observation) {
        count_replicas(&mut self.at_source, observation);
        if let Observation::Replica(log, ReplicaObservation::LogStart(start)) = observation
            && start.0 > 0
        {
            self.trimmed.insert(log.topic.to_string());
        }
    }

    pub fn observe_mirror(&mut self, observation: &Observation) {
        count_replicas(&mut self.here, observation);
        let Observation::Image(image) = observation else { return };
        if image.mirror(NAME).is_some() {
            self.brokers.insert(image.brokers().filter(|broker| !image.is_leaving(broker.node)).count());
            self.has_audited |= image.authorizer_mode().is_some_and(|mode| mode != Mode::Enforce);
        }
    }

    fn fewest_brokers(&self) -> usize {
        self.brokers.first().copied().unwrap_or(usize::MAX)
    }
}

fn count_replicas(replicas: &mut Replicas, observation: &Observation) {
    let Observation::Image(image) = observation else { return };
    for topic in image.topics().filter(|topic| topic.name.starts_with(PREFIX)) {
        let counts = replicas.entry(topic.name.to_string()).or_default();
        for (_, partition) in topic.partitions() {
            counts.extend([partition.replication_factor(), partition.replicas.len()]);
        }
    }
}

fn fewest(replicas: &Replicas, topic: &str) -> usize {
    replicas.get(topic).and_then(|counts| counts.first()).copied().unwrap_or(usize::MAX)
}

fn most(replicas: &Replicas, topic: &str) -> usize {
    replicas.get(topic).and_then(|counts| counts.last()).copied().unwrap_or(0)
}

/// For each host of the cluster, whether it has this setting.
fn hosts_with(cluster: &Cluster, name: &str, value: &str) -> Vec<bool> {
    cluster.hosts.iter().map(|host| host.setting(name).as_deref() == Some(value)).collect()
}

fn allows_everyone(cluster: &Cluster) -> bool {
    let mut of_hosts = cluster.hosts.iter().map(|host| host.secured_settings());
    of_hosts.any(|settings| settings.get(ALLOW_EVERYONE).is_some_and(|value| value == "true"))
}

fn default_replicas(cluster: &Cluster) -> usize {
    let set: Option<usize> =
        cluster.hosts[0].setting("default.replication.factor").and_then(|factor| factor.parse().ok());
    set.unwrap_or(cluster.hosts.len().min(3))
}

/// Whether the mirroring cluster has ever had too few brokers to create a copy.
pub(super) fn has_lacked_brokers(shared: &Shared) -> bool {
    shared.causes.lock().fewest_brokers() < default_replicas(&shared.mirror)
}

fn has_brief_tombstones(topic: &MirroredTopic) -> bool {
    let kept_ms: Option<u64> = topic.plan.configs.get("delete.retention.ms").and_then(|ms| ms.parse().ok());
    topic.plan.is_compacted() && kept_ms.is_some_and(|ms| ms < LAG_MS_MAX)
}

fn has_cause(shared: &Shared, incompatibility: &Incompatibility) -> bool {
    let Shared { spec, source, mirror, .. } = shared;
    let may_be_rejected = has_lacked_brokers(shared);
    let causes = shared.causes.lock();
    let words: Vec<&str> = incompatibility.name.split(':').collect();
    let planned = spec.topics.iter().find(|topic| words.contains(&topic.plan.name.as_str()));
    // A tiered copy needs brokers that reach the store, and a local retention within the source's.
    let has_local_configs = planned.is_some_and(|topic| !topic.local_configs.is_empty());

    match words[..] {
        ["taken", TAKEN_TOPIC] => causes.at_source.contains_key(TAKEN_TOPIC),
        ["rejected", _] => may_be_rejected,
        ["rejected", topic, "partitions"] => {
            has_local_configs || causes.fewest_brokers() < most(&causes.here, topic)
        }
        ["rejected", _, "settings"] => has_local_configs,
        ["replicas", topic] => {
            // Until the mirrored topic exists, the incompatibility concerns the replicas that it would get.
            let here = fewest(&causes.here, topic).min(causes.fewest_brokers());
            here < most(&causes.at_source, topic)
        }
        ["setting", _, FLUSH_MODE] => hosts_with(mirror, FLUSH_MODE, "async").contains(&true),
        ["setting", _, UNCLEAN_ELECTIONS] => {
            hosts_with(mirror, UNCLEAN_ELECTIONS, "true").contains(&true)
                && hosts_with(source, UNCLEAN_ELECTIONS, "true").contains(&false)
        }
        ["records", topic, "skipped"] => causes.trimmed.contains(topic),
        ["records", _, "tombstones"] => planned.is_some_and(has_brief_tombstones),
        ["group", MOVED_GROUP] => {
            !incompatibility.topics.is_empty()
                && incompatibility.topics.iter().all(|topic| causes.committed_here.contains(topic))
        }
        ["acls", "authorizer"] => shared.has_acls && causes.has_audited,
        ["acls", _, "denial"] => shared.has_acls,
        ["acls", ALLOW_EVERYONE] => shared.has_acls && allows_everyone(mirror),
        _ => false,
    }
}

pub(super) fn check(shared: &Shared, listed: &ListedIncompatibility) -> Checked {
    let Incompatibility { name, text, .. } = &listed.incompatibility;
    ensure(has_cause(shared, &listed.incompatibility), INCOMPATIBILITIES, || {
        format!("the incompatibility {name} is reported without a cause: {text}")
    })?;
    ensure(!listed.accepted || is_named(shared, name), INCOMPATIBILITIES, || {
        format!("the incompatibility {name} is marked as accepted, but the operator never accepted it")
    })
}

pub(super) fn is_named(shared: &Shared, name: &str) -> bool {
    shared.causes.lock().named.contains(name)
}

/// Checks a planned promotion that succeeded despite this incompatibility.
pub(super) fn require_named(shared: &Shared, name: &str) -> Checked {
    ensure(is_named(shared, name), INCOMPATIBILITIES, || {
        format!("a planned promotion succeeded although the incompatibility {name} was never accepted")
    })
}

/// Returns the incompatibilities that a mirrored topic has had the whole time.
pub(super) fn lasting(shared: &Shared, topic: &str) -> Vec<String> {
    let causes = shared.causes.lock();
    let mut names = vec![];
    if most(&causes.here, topic) < fewest(&causes.at_source, topic) {
        names.push(format!("replicas:{topic}"));
    }
    let is_async_here = !hosts_with(&shared.mirror, FLUSH_MODE, "async").contains(&false);
    if is_async_here && !hosts_with(&shared.source, FLUSH_MODE, "async").contains(&true) {
        names.push(format!("setting:{topic}:{FLUSH_MODE}"));
    }
    names
}
