//! `group-reload`, `txn-reload`, `share-reload`: a coordinator without pending changes has the same state that a reload of its
//! records would give, however they were compacted.
//!
//! A state that differs from its log harms clients only after the next failover, so these checks compare the
//! two during the run. The comparisons are in `crates/core/src/reload/`.
//!
//! # Not covered
//!
//! - Corrupt partitions, and classic groups that are empty or rebalancing.

use std::any::Any;
use std::collections::BTreeMap;

use norn_core::reload::{Logged, Reload, compacted};
use norn_core::{group, share_state, txn};
use norn_env::clock;
use norn_env::sim::Stream;
use norn_node::observation::{CoordinatorObservation, DerivedObservation, Observation};
use norn_protocol::batch::{DECOMPRESSED_MAX, Record, Records};
use norn_protocol::types::TopicId;

use super::{Checked, with_subject};
use crate::report::Finding;

/// The number of newest records that stay as they are. Older ones are compacted for good, which bounds the cost of a load.
const RECENT_RECORDS: usize = 60;
/// The records that may be loaded for each appended one.
const LOADS_PER_RECORD: usize = 8;

/// Identifies a coordinator: the key of its host, and its partition.
type Seat = (u64, TopicId, i32);

pub(super) struct ReloadCheck {
    coordinators: BTreeMap<Seat, Coordinator>,
    /// The coordinator whose core is shown next.
    idle: Option<Seat>,
    rng: Stream,
}

struct Coordinator {
    topic: &'static str,
    /// The records that the coordinator has loaded and appended.
    log: Vec<Logged>,
    /// The remaining budget of records that comparisons may load.
    credit: usize,
}

impl Default for ReloadCheck {
    fn default() -> Self {
        Self { coordinators: BTreeMap::new(), idle: None, rng: Stream::detached(0, "reload") }
    }
}

impl ReloadCheck {
    /// Follows one step of a coordinator. `is_corrupt` returns whether a partition may have lost records, in which case a reload
    /// cannot be exact.
    pub fn observe(&mut self, host: u64, value: &dyn Any, is_corrupt: impl Fn(&str, i32) -> bool) -> Checked {
        match value.downcast_ref() {
            Some(Observation::Coordinator(topic_id, index, observation)) => {
                let seat = (host, *topic_id, *index);
                match observation {
                    CoordinatorObservation::Loads(topic) => {
                        self.coordinators.insert(seat, Coordinator { topic, log: vec![], credit: 0 });
                    }
                    CoordinatorObservation::Reads(logged) => self.add(seat, [logged.clone()].into_iter()),
                    CoordinatorObservation::Idle => self.idle = Some(seat),
                }
            }
            Some(Observation::Derived(log, DerivedObservation::Appends { batches, .. })) => {
                let records = batches.iter().flat_map(|(batch, base)| {
                    let records =
                        Records::of(batch.bytes.clone(), DECOMPRESSED_MAX).into_iter().flatten().flatten();
                    records
                        .map(|record| (batch.header, Record { offset: base.plus(record.offset.0), ..record }))
                });
                self.add((host, log.topic_id, log.partition), records);
            }
            _ => {
                let Some(seat) = self.idle.take() else { return Ok(()) };
                return self.compare(seat, value, is_corrupt);
            }
        }
        Ok(())
    }

    fn add(&mut self, seat: Seat, records: impl Iterator<Item = Logged>) {
        if let Some(Coordinator { log, credit, .. }) = self.coordinators.get_mut(&seat) {
            log.extend(records.inspect(|_| *credit += LOADS_PER_RECORD));
        }
    }

    fn compare(&mut self, seat: Seat, core: &dyn Any, is_corrupt: impl Fn(&str, i32) -> bool) -> Checked {
        let Coordinator { topic, log, credit } =
            self.coordinators.get_mut(&seat).expect("the coordinator has loaded its log");
        // A change that was never written shows even if no record follows.
        *credit += 1;
        if *credit <= log.len() || is_corrupt(topic, seat.2) {
            return Ok(());
        }

        let groups =
            core.downcast_ref::<group::Coordinator>().map(|core| ("group-reload", core as &dyn Reload));
        let ids = core.downcast_ref::<txn::Coordinator>().map(|core| ("txn-reload", core as _));
        let shares = core.downcast_ref::<share_state::Coordinator>().map(|core| ("share-reload", core as _));
        let (check, core) =
            groups.or(ids).or(shares).expect("the core is a group, transaction or share coordinator");
        *log = compacted(log, 0..log.len().saturating_sub(RECENT_RECORDS));
        *credit = 0;

        let start = if self.rng.chance(0.3) { 0 } else { self.rng.below(log.len() as u64 + 1) };
        let range = start as usize..self.rng.range(start..log.len() as u64 + 1) as usize;
        let compared = core.compare_with_log(&compacted(log, range), clock::now());
        compared
            .map_err(|detail| with_subject(format_args!("{topic}-{}", seat.2), Finding::new(check, detail)))
    }
}
