//! Makes what is left of a tape simpler: fewer brokers and partitions, default settings, right clocks, whole numbers.

use std::fmt;

use norn_clients::workload::scenarios::Scenario;

use crate::faults::Fault;
use crate::tape::Tape;

/// Settings that say who a broker is, or on which the plan or the end of a world relies.
const NEEDED: [&str; 27] = [
    "advertised.listeners",
    "cleanup.policy",
    "controller.listener.names",
    "controller.quorum.voters",
    "flush.mode",
    "group.consumer.heartbeat.interval.ms",
    "group.consumer.min.heartbeat.interval.ms",
    "group.consumer.min.session.timeout.ms",
    "group.consumer.session.timeout.ms",
    "group.min.session.timeout.ms",
    "http.port",
    "internal.feature.level.max",
    "internal.journal.file.bytes",
    "internal.reserve.bytes",
    "listeners",
    "log.dirs",
    "log.message.timestamp.type",
    "log.retention.check.interval.ms",
    "log.segment.delete.delay.ms",
    "node.id",
    "offsets.topic.num.partitions",
    "process.roles",
    "retention.bytes",
    "retention.ms",
    "share.coordinator.state.topic.num.partitions",
    "transaction.max.timeout.ms",
    "transaction.state.log.num.partitions",
];

/// One change of a tape.
#[derive(Clone, Debug)]
pub enum Simplification {
    /// Only so many brokers, with the faults among them.
    Brokers(usize),
    NoReseeds,
    NoBuggify,
    NoTls,
    NoLogins,
    UsualLimits,
    /// The network loses and resets nothing by itself.
    ReliableNetwork,
    RightClocks,
    NoIdlePartitions,
    NoScenario(Scenario),
    /// Of the topic with this name.
    OnePartition(String),
    /// No broker and no topic has this setting.
    Default(String),
    /// Faults begin at multiples of so many milliseconds.
    RoundTimes(u64),
}

impl Simplification {
    /// What can be tried with a tape. Those that make runs cheaper come first.
    pub fn all(tape: &Tape) -> Vec<Self> {
        let (brokers, topics) = (&tape.world.brokers, &tape.clients.topics);
        // Topics keep their number of replicas.
        let controllers = brokers.iter().take_while(|host| !host.is_broker()).count();
        let fewest = controllers + usize::from(tape.clients.replication_factor.unsigned_abs());
        let mut all = Vec::from_iter((fewest..brokers.len()).map(Self::Brokers));
        all.extend([
            Self::NoIdlePartitions,
            Self::NoReseeds,
            Self::NoBuggify,
            Self::NoTls,
            Self::NoLogins,
            Self::UsualLimits,
            Self::ReliableNetwork,
            Self::RightClocks,
        ]);
        all.extend(tape.clients.scenarios.iter().copied().map(Self::NoScenario));
        all.extend(topics.iter().map(|topic| Self::OnePartition(topic.name.clone())));
        let settings = brokers[0].config.keys().chain(topics.iter().flat_map(|topic| topic.configs.keys()));
        // The timeouts of share groups are valid only together with their bounds.
        let is_needed = |name: &str| NEEDED.contains(&name) || name.starts_with("group.share.");
        all.extend(settings.filter(|name| !is_needed(name)).cloned().map(Self::Default));
        all.extend([1_000, 100].map(Self::RoundTimes));
        all
    }

    /// The simpler tape; `None` if this changes nothing.
    pub fn apply(&self, before: &Tape) -> Option<Tape> {
        let mut tape = before.clone();
        let (brokers, topics) = (tape.world.brokers.iter_mut(), tape.clients.topics.iter_mut());
        match self {
            Self::Brokers(count) => keep_brokers(&mut tape, *count),
            Self::NoReseeds => tape.reseeds.clear(),
            Self::NoTls => tape.world.security.tls = None,
            Self::NoLogins => tape.world.security.auth = None,
            Self::NoBuggify => tape.world.buggify = false,
            Self::UsualLimits => tape.world.small_limits = false,
            Self::ReliableNetwork => tape.world.net.heal(),
            Self::RightClocks => {
                brokers.for_each(|broker| (broker.clock_offset_ms, broker.clock_drift_ppm) = (0, 0))
            }
            Self::NoIdlePartitions => tape.clients.idle_partitions = 0,
            Self::NoScenario(scenario) => tape.clients.scenarios.retain(|other| other != scenario),
            Self::OnePartition(name) => {
                topics.filter(|topic| topic.name == *name).for_each(|topic| topic.partitions = 1)
            }
            Self::Default(name) => {
                let configs =
                    brokers.map(|broker| &mut broker.config).chain(topics.map(|topic| &mut topic.configs));
                configs.for_each(|config| _ = config.remove(name));
            }
            Self::RoundTimes(ms) => tape.faults.iter_mut().for_each(|timed| timed.at_ms -= timed.at_ms % ms),
        }
        (serde_json::to_value(&tape).ok() != serde_json::to_value(before).ok()).then_some(tape)
    }
}

fn keep_brokers(tape: &mut Tape, count: usize) {
    tape.world.brokers.truncate(count);
    for voters in
        tape.world.brokers.iter_mut().filter_map(|broker| broker.config.get_mut("controller.quorum.voters"))
    {
        *voters = voters.split(',').take(count).collect::<Vec<_>>().join(",");
    }
    tape.faults.retain(|timed| match timed.fault {
        Fault::PeerCut { other, .. }
        | Fault::PeerSlow { other, .. }
        | Fault::PeerLoss { other, .. }
        | Fault::PeerThrottle { other, .. }
        | Fault::PeerReset { other, .. }
            if other >= count =>
        {
            false
        }
        Fault::PeerMisresolved { other, to, .. } if other.max(to) >= count => false,
        ref fault => fault.broker().is_none_or(|broker| broker < count),
    });
}

impl fmt::Display for Simplification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Brokers(count) => write!(f, "{count} brokers"),
            Self::NoReseeds => f.write_str("the random choices of its seed"),
            Self::NoTls => f.write_str("no TLS"),
            Self::NoLogins => f.write_str("no logins"),
            Self::NoBuggify => f.write_str("no rare branches"),
            Self::ReliableNetwork => f.write_str("a reliable network"),
            Self::RightClocks => f.write_str("right clocks"),
            Self::NoIdlePartitions => f.write_str("no idle partitions"),
            Self::NoScenario(scenario) => write!(f, "no scenario {scenario:?}"),
            Self::OnePartition(topic) => write!(f, "one partition of {topic}"),
            Self::Default(name) => write!(f, "default {name}"),
            Self::UsualLimits => write!(f, "the usual limits"),
            Self::RoundTimes(ms) => write!(f, "faults at multiples of {ms} ms"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_simplest_tape_is_valid_and_has_three_brokers_at_most() {
        for mut tape in (0..20).map(Tape::draw) {
            for step in Simplification::all(&tape) {
                tape = step.apply(&tape).unwrap_or(tape);
            }
            assert_eq!(tape.contradictions(), [""; 0]);
            assert!(tape.world.brokers.iter().filter(|host| host.is_broker()).count() <= 3);
            assert!(Simplification::all(&tape).iter().all(|step| step.apply(&tape).is_none()));
        }
    }
}
