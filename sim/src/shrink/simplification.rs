//! Simplifies the remainder of a tape: fewer brokers and partitions, default settings, accurate clocks and round numbers.

use std::rc::Rc;

use crate::tape::{Onset, STORE_URL, Tape};

/// Settings that identify a broker, or that the client plan or the final checks rely on.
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
#[derive(Clone)]
pub struct Simplification {
    /// The description of the change, such as "a reliable network".
    pub name: String,
    change: Rc<dyn Fn(&mut Tape)>,
}

fn step(name: impl ToString, change: impl Fn(&mut Tape) + 'static) -> Simplification {
    Simplification { name: name.to_string(), change: Rc::new(change) }
}

impl Simplification {
    /// Removes everything that follows the final read. A run that fails earlier keeps its schedule.
    pub fn no_final_checks() -> Self {
        step("no experiments or scenarios", |tape| {
            tape.experiments = Some(vec![]);
            tape.liveness = None;
            tape.clients.scenarios.clear();
            remove_store_experiments(tape);
        })
    }

    /// The removals that make each later run much cheaper: experiments, features and brokers.
    pub fn large(tape: &Tape) -> Vec<Self> {
        let brokers = &tape.world.brokers;
        // Topics keep their number of replicas.
        let controllers = brokers.iter().take_while(|host| !host.is_broker()).count();
        let fewest = controllers + usize::from(tape.clients.replication_factor.unsigned_abs());
        let mut all = vec![
            step("no experiments", |tape| tape.experiments = Some(vec![])),
            step("no liveness phase", |tape| tape.liveness = None),
            step("no scenarios", |tape| tape.clients.scenarios.clear()),
            step("no idle partitions", |tape| tape.clients.idle_partitions = 0),
            step("no mirror", |tape| tape.remove_mirrored(crate::tape::mirror::PREFIX)),
            step("no operator actions on the mirror", |tape| {
                if let Some(mirror) = &mut tape.mirror {
                    mirror.acts = crate::tape::mirror::MirrorScenarios::default();
                }
            }),
            step("no tiering", Tape::remove_tiering),
            step("no object store experiments", remove_store_experiments),
            step("no TLS", |tape| tape.world.security.tls = None),
            step("no logins", |tape| tape.world.security.auth = None),
        ];
        let without =
            |name: String| step(format!("no topic {name}"), move |tape| tape.remove_mirrored(&name));
        all.extend(tape.mirrored_topics().map(|topic| without(topic.name.clone())));

        let with_brokers = |count| step(format!("{count} brokers"), move |tape| keep_brokers(tape, count));
        all.extend((fewest..brokers.len()).map(with_brokers));
        all
    }

    /// All that can be tried with a tape.
    pub fn all(tape: &Tape) -> Vec<Self> {
        let brokers = &tape.world.brokers;
        let topics = &tape.clients.topics;
        let mut all = Self::large(tape);
        all.extend([
            step("no forks of the seed", |tape| tape.reseeds.clear()),
            step("the permanent fault on only one node", |tape| {
                if let Some(phase) = &mut tape.liveness {
                    phase.nodes_max = 1;
                }
            }),
            step("a permanent fault that begins immediately", |tape| {
                if let Some(phase) = &mut tape.liveness {
                    phase.onset = Onset::Timed { after_ms: 0 };
                }
            }),
            step("no duplicates", |tape| tape.misbehaviour.repeat_percent = 0),
            step("no lost responses", |tape| tape.misbehaviour.loss_percent = 0),
            step("no misbehaving group members", |tape| tape.misbehaviour.has_fickle_members = false),
            step("no buggify branches", |tape| tape.world.buggify = false),
            step("default limits", |tape| tape.world.small_limits = false),
            step("an operator who waits", |tape| tape.world.hasty_operator = false),
            step("a reliable network", |tape| tape.world.net.heal()),
            step("no throughput limits of disks", |tape| {
                for broker in &mut tape.world.brokers {
                    broker.disk.throughput = None;
                }
            }),
            step("accurate clocks", |tape| {
                for broker in &mut tape.world.brokers {
                    broker.clock_offset_ms = 0;
                    broker.clock_drift_ppm = 0;
                }
            }),
        ]);
        all.extend(tape.clients.scenarios.iter().map(|&scenario| {
            step(format!("no scenario {scenario:?}"), move |tape| {
                tape.clients.scenarios.retain(|other| *other != scenario)
            })
        }));
        all.extend(topics.iter().enumerate().map(|(at, topic)| {
            step(format!("one partition of {}", topic.name), move |tape| {
                tape.clients.topics[at].partitions = 1;
                let faults = std::mem::take(&mut tape.faults).into_iter();
                tape.faults = faults.filter(|timed| tape.missing_partition(timed).is_none()).collect();
            })
        }));

        let settings = brokers[0].config.keys().chain(topics.iter().flat_map(|topic| topic.configs.keys()));
        // The timeouts of share groups are valid only together with their bounds. With the store's default intervals, no run
        // would last until its cleanup.
        let is_needed = |name: &str| {
            NEEDED.contains(&name)
                || name.starts_with("group.share.")
                || name == STORE_URL.0
                || (name.contains("remote.log.") && name.ends_with(".ms"))
                || name.starts_with("mirror.")
        };
        all.extend(settings.filter(|name| !is_needed(name)).cloned().map(|name| {
            step(format!("default {name}"), move |Tape { world, clients, .. }| {
                for broker in &mut world.brokers {
                    broker.config.remove(&name);
                }
                for topic in &mut clients.topics {
                    topic.configs.remove(&name);
                }
            })
        }));
        all.extend([1_000, 100].map(|ms| {
            step(format!("faults at multiples of {ms} ms"), move |tape| {
                for timed in &mut tape.faults {
                    timed.at_ms -= timed.at_ms % ms;
                }
            })
        }));
        all
    }

    /// The simpler tape; `None` if this changes nothing.
    pub fn apply(&self, before: &Tape) -> Option<Tape> {
        let mut tape = before.clone();
        (self.change)(&mut tape);
        (serde_json::to_value(&tape).ok() != serde_json::to_value(before).ok()).then_some(tape)
    }
}

fn remove_store_experiments(tape: &mut Tape) {
    if let Some(store) = &mut tape.world.store {
        store.has_drill = false;
        store.ends_dead = false;
        store.act = None;
    }
}

fn keep_brokers(tape: &mut Tape, count: usize) {
    tape.world.brokers.truncate(count);
    for broker in &mut tape.world.brokers {
        if let Some(voters) = broker.config.get_mut("controller.quorum.voters") {
            *voters = voters.split(',').take(count).collect::<Vec<_>>().join(",");
        }
    }

    let exists = |index: u64| index < count as u64;
    tape.faults.retain(|timed| {
        ["broker", "other", "to"].iter().all(|field| timed.fault.number(field).is_none_or(exists))
    });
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
