//! Tracks the periods in which a partition rejects records until its leader gets a response from the object store.
//!
//! Each such wait is an outage of only that partition. It is tolerated while a node is unavailable or the store fails for that
//! leader, and then for the duration of one more attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use norn_core::metadata::Image;
use norn_protocol::types::PartitionId;

use super::times::Times;
use super::{ATTEMPT_PAUSE_MAX, RETRIES_WITHIN, read_faults};
use crate::faults::FaultKind;
use crate::tape::Tape;
use crate::world::{BrokerHost, FaultLog};

/// The requests to a healthy store that one attempt may need, one after the other.
const ROUND_TRIPS: u32 = 8;

/// The tolerated waits of a run.
#[derive(Clone, Debug, Default)]
pub struct WaitLog {
    /// The partitions that were waiting in the last sample.
    pub partitions: BTreeSet<PartitionId>,
    /// When any partition waited.
    pub spans: Vec<RangeInclusive<Duration>>,
}

/// Follows the waits of one world.
pub struct Waits {
    attempt_max: Duration,
    /// When each present wait must have ended, by its partition and the index of the leader.
    deadlines: BTreeMap<(PartitionId, usize), Duration>,
}

impl Waits {
    /// `None` in a world without a store.
    pub fn new(tape: &Tape, hosts: &[BrokerHost]) -> Option<Self> {
        let requests = Duration::from_millis(tape.world.store.as_ref()?.latency_ms) * ROUND_TRIPS;
        let pauses = ATTEMPT_PAUSE_MAX + RETRIES_WITHIN + Times::new(&hosts[0]).lease_interval;
        Some(Self { attempt_max: pauses + requests + tape.world.latency_max(), deadlines: BTreeMap::new() })
    }

    /// Records the waits of the interval from `before` to `now`.
    pub fn look(&mut self, hosts: &[BrokerHost], log: &mut FaultLog, before: Duration, now: Duration) {
        let former = std::mem::take(&mut self.deadlines);
        for wait in present(hosts, log, &log.newest.image()) {
            let has_fault =
                read_faults(log).iter().any(|(broker, span)| *broker == wait.leader && *span.end() >= before);
            let is_held_up = !log.disruptions.is_quiet() || (wait.needs_store && has_fault);
            let key = (wait.partition, wait.leader);
            let deadline = match former.get(&key) {
                Some(deadline) if !is_held_up => *deadline,
                _ => now + self.attempt_max,
            };
            self.deadlines.insert(key, deadline);
        }

        let tolerated = self.deadlines.iter().filter(|(_, deadline)| now <= **deadline);
        let waits = &mut log.store_waits;
        waits.partitions = tolerated.map(|((partition, _), _)| *partition).collect();
        if waits.partitions.is_empty() {
            return;
        }
        match waits.spans.last_mut() {
            Some(last) if *last.end() >= before => *last = *last.start()..=now,
            _ => waits.spans.push(before..=now),
        }
    }
}

struct Wait {
    partition: PartitionId,
    leader: usize,
    /// Whether only the store can end the wait, and no peer.
    needs_store: bool,
}

fn present(hosts: &[BrokerHost], log: &FaultLog, image: &Image) -> Vec<Wait> {
    let awaits_store = |host: &BrokerHost| host.monitor().map(|monitor| monitor.awaits_store());
    let can_vouch = hosts.iter().any(|host| host.is_broker() && awaits_store(host) == Some(false));
    let mut waits = vec![];
    for topic in image.topics().filter(|topic| topic.is_tiered()) {
        for (index, tier) in topic.tiers() {
            let Some(state) = topic.partition(index) else { continue };
            let Some(leader) = hosts.iter().find(|host| Some(host.node()) == state.leader) else { continue };
            let partition = PartitionId::new(topic.id, index);
            let is_recovered = tier.is_outdated && log.any(&[FaultKind::LostMajority]);
            let reads = is_recovered || log.tiers.lacks_producers(leader.key, partition);
            if reads || awaits_store(leader) == Some(true) {
                waits.push(Wait { partition, leader: leader.index, needs_store: reads || !can_vouch });
            }
        }
    }
    waits
}
