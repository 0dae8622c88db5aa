//! Divides a node's memory. Every limit of buffers, replicas and the state of clients comes from here, so that together they fit.
//!
//! | part | size |
//! | --- | --- |
//! | the process itself | [`PROCESS_BYTES`] |
//! | buffers | 3/8 of the memory |
//! | the state of coordinators, and of producers | 9/32 and 1/12 of the rest, unless their settings are stated |
//! | replicas, connections, share-partitions and the cluster's metadata | 11, 3, 1 and 1 sixteenths of what remains |
//!
//! Recovery ends before clients connect, so it uses the parts of the buffers, the coordinators and the connections.
//!
//! The buffers are multiples of one *unit*, which is the default of `queued.max.request.bytes`. The unit grows with the number of
//! workers, and shrinks until all buffers fit. They are rarely full at once, and the page cache uses what they leave.
//!
//! A stated size that does not fit is lowered. Refusing it would stop a node whose container has become smaller.

use norn_config::{Config, Threads};
use norn_core::state_limit::RESERVE_DIVISOR;

/// The unit of a node with few workers: enough for several of the largest requests that clients send by default.
const UNIT_BYTES: u64 = 64 << 20;
const UNIT_BYTES_MIN: u64 = 1 << 20;

/// The most memory for requests. A budget holds at most 4 GiB, so larger values have no effect.
const REQUEST_BYTES_MAX: u64 = 256 << 30;

/// The minimum for the records of each log directory, if the memory allows it: enough for some group commits.
const DIR_BYTES_MIN: u64 = 16 << 20;

/// The minimum for decoded requests, so that a low `queued.max.request.bytes` does not make long polls take turns.
const DECODED_BYTES_MIN: u64 = 16 << 20;

/// The memory of a node without partitions, with its threads and some hundred connections.
const PROCESS_BYTES: u64 = 32 << 20;

/// The memory to replay the journal of one log directory.
const RECOVERY_BYTES: u64 = 64 << 20;

/// The memory of an idle replica, also while it is recovered.
const REPLICA_BYTES: u64 = 20 << 10;

/// The memory of an idle client connection with TLS. Without TLS it takes a quarter less.
const CONNECTION_BYTES: u64 = 60 << 10;

/// The connections of the smallest node. They are more than the silent ones of a port, which must not keep clients out.
const CONNECTIONS_MIN: u64 = 640;

/// The memory of a share-partition's task.
const SHARE_PARTITION_BYTES: u64 = 10 << 10;

/// The settings for the memory of coordinators and of producers.
pub(crate) const COORDINATOR_STATE_SETTING: &str = "coordinator.state.max.bytes";
pub(crate) const PRODUCER_STATE_SETTING: &str = "producer.state.max.bytes";

/// The memory that `norn_log::Decoding` allows for each decoder of records.
const DECODER_BYTES: u64 = 32 << 20;

/// The sizes of a node's memory budgets, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPlan {
    /// The memory of the process, if it is known.
    limit: Option<u64>,
    dirs: u64,
    unit: u64,
    /// `queued.max.request.bytes`: the unit, unless the setting is stated.
    requests: u64,
    is_stated: bool,
    decoders: u64,
    /// The stated sizes of the state of coordinators and of producers.
    coordinators: Option<u64>,
    producers: Option<u64>,
}

impl MemoryPlan {
    /// Returns the plan for a node with these settings and `dirs` open log directories on this machine.
    pub fn of(config: &Config, dirs: usize) -> Self {
        let limit = norn_env::memory::limit();
        let plan = MemoryPlan::new(limit, config.network.queued_max_request_bytes, config.threads(), dirs);
        let stated = |name| config.values().number(name).and_then(|bytes| u64::try_from(bytes).ok());
        MemoryPlan {
            coordinators: stated(COORDINATOR_STATE_SETTING),
            producers: stated(PRODUCER_STATE_SETTING),
            ..plan
        }
    }

    /// `request_bytes` is `queued.max.request.bytes`, if it is set.
    pub fn new(limit: Option<u64>, request_bytes: Option<u64>, threads: Threads, dirs: usize) -> Self {
        let wanted = UNIT_BYTES * threads.scale() as u64;
        let with_unit = |unit: u64| MemoryPlan {
            limit,
            dirs: dirs.max(1) as u64,
            unit,
            requests: unit,
            is_stated: false,
            decoders: (threads.disk.io as u64 * unit / wanted).max(1),
            coordinators: None,
            producers: None,
        };

        let available = limit.map_or(u64::MAX, buffer_part);
        let mut plan = with_unit(wanted);
        while plan.buffers() > available && plan.unit > UNIT_BYTES_MIN {
            plan = with_unit(plan.unit - UNIT_BYTES_MIN);
        }

        let Some(stated) = request_bytes else { return plan };
        let mut plan = MemoryPlan { requests: stated.min(REQUEST_BYTES_MAX), is_stated: true, ..plan };
        while plan.buffers() > available && plan.requests > plan.unit {
            plan.requests = plan.requests.saturating_sub(UNIT_BYTES_MIN).max(plan.unit);
        }
        plan
    }

    /// Returns the stated settings that this plan lowers, each with the value that applies.
    pub fn lowered(&self, config: &Config) -> Vec<(&'static str, u64)> {
        let sizes = [
            ("queued.max.request.bytes", config.network.queued_max_request_bytes, Some(self.requests)),
            (COORDINATOR_STATE_SETTING, self.coordinators, self.coordinator_state()),
            (PRODUCER_STATE_SETTING, self.producers, self.producer_state()),
        ];
        let mut lowered = vec![];
        for (name, stated, applied) in sizes {
            if let Some(applied) = applied.filter(|applied| stated > Some(*applied)) {
                lowered.push((name, applied));
            }
        }
        lowered
    }

    /// Returns the plan with another limit for requests.
    pub fn with_requests(self, requests: u64) -> Self {
        MemoryPlan { requests, ..self }
    }

    /// The memory for the frames of all requests.
    pub fn requests(&self) -> u64 {
        self.requests
    }

    /// The part of [`requests`](Self::requests) for the records of one log directory. With a common budget, records for a hanging
    /// disk would eventually use all of it.
    pub fn data(&self) -> u64 {
        let share = self.requests / 2 / self.dirs;
        if self.is_stated {
            return share;
        }
        share.max(DIR_BYTES_MIN.min(self.requests / 2))
    }

    /// The memory for decoded requests of ordinary size. Large ones have as much again, and Produce requests half as much.
    pub fn decoded(&self) -> u64 {
        self.requests.max(self.unit.min(DECODED_BYTES_MIN))
    }

    /// The most memory that one request may need. A request that exceeds its budget runs alone, but must still fit the node.
    pub fn request_max(&self) -> u64 {
        self.limit.map_or(u64::MAX, |limit| limit / 4)
    }

    /// The memory for unsent responses.
    pub fn responses(&self) -> u64 {
        self.requests / 2
    }

    /// The memory for long responses, which is also the size limit of one.
    pub fn long_responses(&self) -> u64 {
        self.requests.max(self.unit.min(UNIT_BYTES))
    }

    /// The memory for fetch sessions. Share sessions have as much again. Their size follows the number of replicas, and so the
    /// node's memory.
    pub fn sessions(&self) -> u64 {
        self.long_responses().max(self.limit.unwrap_or(0) / 256)
    }

    /// The number of batches that are decompressed at once.
    pub fn decoders(&self) -> usize {
        self.decoders as usize
    }

    /// The memory for records that the followers in one log directory have received, but not written.
    pub fn unwritten(&self) -> u64 {
        (2 * self.unit / self.dirs).max(DIR_BYTES_MIN.min(self.unit))
    }

    /// The memory for the newest records of logs: those that are not in their segments yet, and those that followers wait for.
    pub fn tails(&self) -> u64 {
        self.unit / 2
    }

    /// The memory for the state of all coordinators, without its reserve. `None` means no limit.
    pub fn coordinator_state(&self) -> Option<u64> {
        let Some(rest) = self.rest() else { return self.coordinators };
        Some(self.coordinators.map_or(rest / 32 * 9, |stated| stated.min(rest / 2)))
    }

    /// The memory for the producer state of all replicas. `None` means no limit.
    pub fn producer_state(&self) -> Option<u64> {
        let Some(rest) = self.rest() else { return self.producers };
        Some(self.producers.map_or(rest / 12, |stated| stated.min(rest / 4)))
    }

    /// The most replicas that the controller may place on this node. The controller derives its limit for the cluster's metadata
    /// from this number. A node too small for its journals still gets a few.
    pub fn replicas_max(&self) -> Option<u32> {
        let limit = self.limit?;
        let beside_recovery = limit.saturating_sub(PROCESS_BYTES + self.recovery() + self.producer_state()?);
        let bytes = (11 * self.sixteenth()?).min(beside_recovery.max(limit / 8));
        Some(u32::try_from(bytes / REPLICA_BYTES).unwrap_or(u32::MAX))
    }

    /// The default of `max.connections`.
    pub fn connections_max(&self) -> Option<u64> {
        Some((3 * self.sixteenth()? / CONNECTION_BYTES).max(CONNECTIONS_MIN))
    }

    /// The most share-partitions that may be in use.
    pub fn share_partitions_max(&self) -> Option<u64> {
        Some(self.sixteenth()? / SHARE_PARTITION_BYTES)
    }

    /// The memory that the node needs with all parts full, or during recovery.
    pub fn total(&self) -> u64 {
        let sixteenth = self.sixteenth().unwrap_or(0);
        let replicas = u64::from(self.replicas_max().unwrap_or(0)) * REPLICA_BYTES;
        let serving = self.buffers() + self.coordinator_part() + 5 * sixteenth;
        PROCESS_BYTES + replicas + self.producer_state().unwrap_or(0) + serving.max(self.recovery())
    }

    /// Returns whether the [`total`](Self::total) is within the node's memory.
    pub fn fits(&self) -> bool {
        self.limit.is_none_or(|limit| self.total() <= limit)
    }

    /// The memory beside the process and the buffers. A node too small for the plan still gets some.
    fn rest(&self) -> Option<u64> {
        let limit = self.limit?;
        Some(limit.saturating_sub(PROCESS_BYTES + buffer_part(limit)).max(limit / 4))
    }

    /// The memory for the state of all coordinators, with its reserve.
    fn coordinator_part(&self) -> u64 {
        let bytes = self.coordinator_state().unwrap_or(0);
        bytes + bytes / RESERVE_DIVISOR as u64
    }

    /// A sixteenth of the memory that the state of coordinators and producers leaves.
    fn sixteenth(&self) -> Option<u64> {
        Some((self.rest()? - self.coordinator_part() - self.producer_state()?) / 16)
    }

    fn recovery(&self) -> u64 {
        RECOVERY_BYTES * self.dirs
    }

    fn buffers(&self) -> u64 {
        // The conversion of old formats may use as much memory as the records.
        let of_dirs = self.dirs * (2 * self.data() + self.unwritten());
        let requests = self.requests / 2 + self.decoded() * 5 / 2 + self.decoders * DECODER_BYTES;
        let responses = self.responses() + self.long_responses();
        of_dirs + requests + responses + 2 * self.sessions() + self.tails()
    }
}

fn buffer_part(limit: u64) -> u64 {
    limit / 8 * 3
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn threads(workers: usize) -> Threads {
        Threads { workers, replication_connections: 1, disk: Default::default() }
    }

    #[test]
    fn buffers_grow_with_the_workers_only_as_far_as_the_memory_allows() {
        let requests = |limit, workers| MemoryPlan::new(limit, None, threads(workers), 1).requests() / MIB;
        assert_eq!([1, 16, 64].map(|workers| requests(None, workers)), [64, 256, 512]);
        assert_eq!(requests(Some(2048 * MIB), 1), 55);
        assert_eq!(requests(Some(1024 * MIB), 1), 28);
        assert_eq!(requests(Some(128 * MIB), 64), 1);
    }

    #[test]
    fn each_of_many_directories_has_a_minimum_unless_the_limit_is_set() {
        assert_eq!(MemoryPlan::new(None, None, threads(1), 20).data(), DIR_BYTES_MIN);
        assert_eq!(MemoryPlan::new(None, Some(40 * MIB), threads(16), 20).data(), MIB);
    }

    #[test]
    fn a_stated_limit_applies_as_far_as_it_fits() {
        let requests = |limit, stated| {
            MemoryPlan::new(Some(limit * MIB), Some(stated * MIB), threads(1), 1).requests() / MIB
        };
        assert_eq!(requests(512, 2), 2);
        assert_eq!(requests(16_384, 512), 512);
        assert!(requests(512, 1024) < 20);
    }

    #[test]
    fn a_node_with_2_gib_has_the_documented_limits() {
        let plan = MemoryPlan::new(Some(2048 * MIB), None, threads(1), 1);
        assert_eq!(plan.coordinator_state(), Some(351 * MIB));
        assert_eq!(plan.producer_state(), Some(104 * MIB));
        assert_eq!(plan.replicas_max(), Some(26_369));
        assert_eq!(plan.connections_max(), Some(2397));
        assert_eq!(plan.share_partitions_max(), Some(4794));
    }

    proptest! {
        #![proptest_config(norn_test_size::config(256))]

        #[test]
        fn the_default_plan_fits_and_more_memory_never_lowers_a_limit(
            mib_per_dir in prop_oneof![128..2048u64, 2048..1_000_000u64],
            added_mib in 0..1024u64,
            workers in 1..128usize,
            dirs in 1..24usize,
        ) {
            let limit = mib_per_dir * MIB * dirs as u64;
            let plan = MemoryPlan::new(Some(limit), None, threads(workers), dirs);
            prop_assert!(plan.fits(), "{plan:?} needs {} bytes", plan.total());
            prop_assert!(plan.replicas_max() >= Some(1000));
            prop_assert!(plan.data() > 0 && plan.unwritten() > 0 && plan.decoders() > 0);

            let larger = MemoryPlan::new(Some(limit + added_mib * MIB), None, threads(workers), dirs);
            prop_assert!(larger.requests() >= plan.requests());
            prop_assert!(larger.replicas_max() >= plan.replicas_max());
        }

        #[test]
        fn the_plan_fits_whatever_sizes_are_stated(
            mib in 128..100_000u64,
            stated in proptest::array::uniform3(proptest::option::of(1..(8u64 << 30))),
        ) {
            let [requests, coordinators, producers] = stated;
            let plan = MemoryPlan { coordinators, producers, ..MemoryPlan::new(Some(mib * MIB), requests, threads(1), 1) };
            prop_assert!(plan.fits(), "{plan:?} needs {} bytes", plan.total());
            prop_assert!(plan.replicas_max() > Some(0));
        }
    }
}
