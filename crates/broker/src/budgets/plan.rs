//! Divides a node's memory. Every buffer limit and the replica limit come from here, so that together they fit.
//!
//! | part | size |
//! | --- | --- |
//! | the process itself | [`PROCESS_BYTES`] |
//! | buffers, or recovery, which ends before the buffers fill | half of the memory, or more for many journals |
//! | replicas | the rest |
//!
//! The buffers are multiples of one *unit*, which is the default of `queued.max.request.bytes`. The unit grows with the number of
//! workers, and shrinks until all buffers fit. They are rarely full at once, and the page cache uses what they leave.

use crate::config::{Config, Threads};

/// The unit of a node with few workers: enough for several of the largest requests that clients send by default.
const UNIT_BYTES: u64 = 64 << 20;
const UNIT_BYTES_MIN: u64 = 1 << 20;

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

/// The memory that `norn_log::Decoding` allows for each decoder of records.
const DECODER_BYTES: u64 = 32 << 20;

/// The sizes of a node's memory budgets, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MemoryPlan {
    /// The memory of the process, if it is known.
    limit: Option<u64>,
    dirs: u64,
    unit: u64,
    /// `queued.max.request.bytes`: the unit, unless the setting is stated.
    requests: u64,
    is_stated: bool,
    decoders: u64,
}

impl MemoryPlan {
    /// Returns the plan for a node with these settings and `dirs` open log directories on this machine.
    pub fn of(config: &Config, dirs: usize) -> Self {
        let limit = norn_env::memory::limit();
        MemoryPlan::new(limit, config.network.queued_max_request_bytes, config.threads(), dirs)
    }

    /// `request_bytes` is `queued.max.request.bytes`, if it is set. It applies even if it does not [fit](Self::fits).
    pub fn new(limit: Option<u64>, request_bytes: Option<u64>, threads: Threads, dirs: usize) -> Self {
        let wanted = UNIT_BYTES * threads.scale() as u64;
        let with_unit = |unit: u64| MemoryPlan {
            limit,
            dirs: dirs.max(1) as u64,
            unit,
            requests: unit,
            is_stated: false,
            decoders: (threads.disk.io as u64 * unit / wanted).max(1),
        };

        let available = limit.map_or(u64::MAX, |limit| limit / 2);
        let mut plan = with_unit(wanted);
        while plan.buffers() > available && plan.unit > UNIT_BYTES_MIN {
            plan = with_unit(plan.unit - UNIT_BYTES_MIN);
        }

        match request_bytes {
            // A budget holds at most 4 GiB, so larger values only risk an overflow.
            Some(requests) => MemoryPlan { requests: requests.min(1 << 40), is_stated: true, ..plan },
            None => plan,
        }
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

    /// The memory for records that leaders cache for their followers.
    pub fn tails(&self) -> u64 {
        self.unit / 2
    }

    /// The most replicas that the controller may place on this node. A node too small for the plan still gets a few.
    pub fn replicas_max(&self) -> Option<u32> {
        let limit = self.limit?;
        let reserved = PROCESS_BYTES + self.recovery().max(limit / 2);
        let bytes = limit.saturating_sub(reserved).max(limit / 8);
        Some(u32::try_from(bytes / REPLICA_BYTES).unwrap_or(u32::MAX))
    }

    /// The memory that the node needs with the most replicas, and with full buffers or during recovery.
    pub fn total(&self) -> u64 {
        let replicas = u64::from(self.replicas_max().unwrap_or(0)) * REPLICA_BYTES;
        PROCESS_BYTES + self.buffers().max(self.recovery()) + replicas
    }

    /// Returns whether the [`total`](Self::total) is within the node's memory.
    pub fn fits(&self) -> bool {
        self.limit.is_none_or(|limit| self.total() <= limit)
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const MIB: u64 = 1 << 20;

    fn threads(workers: usize) -> Threads {
        Threads { workers, lanes: 1, disk: Default::default() }
    }

    #[test]
    fn buffers_grow_with_the_workers_only_as_far_as_the_memory_allows() {
        let requests = |limit, workers| MemoryPlan::new(limit, None, threads(workers), 1).requests() / MIB;
        assert_eq!([1, 16, 64].map(|workers| requests(None, workers)), [64, 256, 512]);
        assert_eq!(requests(Some(2048 * MIB), 1), 64);
        assert_eq!(requests(Some(1024 * MIB), 1), 38);
        assert_eq!(requests(Some(128 * MIB), 64), 3);
    }

    #[test]
    fn each_of_many_directories_has_a_minimum_unless_the_limit_is_set() {
        assert_eq!(MemoryPlan::new(None, None, threads(1), 20).data(), DIR_BYTES_MIN);
        assert_eq!(MemoryPlan::new(None, Some(40 * MIB), threads(16), 20).data(), MIB);
    }

    #[test]
    fn a_stated_limit_applies_even_if_it_does_not_fit() {
        let plan = MemoryPlan::new(Some(512 * MIB), Some(1024 * MIB), threads(32), 1);
        assert_eq!(plan.data(), 512 * MIB);
        assert!(!plan.fits());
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
    }
}
