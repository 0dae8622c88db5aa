//! Checks each put and deletion at the moment at which a node sends it: its sender, its time and its content.

use bytes::Bytes;
use norn_core::tier::{Manifest, ObjectKind, ObjectName, is_fork};
use norn_env::sim::objects::RequestedChange;
use norn_env::sim::{node, world};

use super::COMPLETE;
use super::delay::Delays;
use super::owner::{Owners, Party};
use crate::faults::FaultKind;
use crate::invariants::{Checked, ensure};
use crate::report::Finding;
use crate::world::tier::times::{self, Times};
use crate::world::{BrokerHost, FaultLog};

#[derive(Default)]
pub(super) struct RequestCheck {
    pub owners: Owners,
    pub delays: Delays,
}

impl RequestCheck {
    pub fn new(broker: &BrokerHost) -> Self {
        let times = Times::new(broker);
        Self {
            owners: Owners::new(2 * times.lease_interval + times.timeout),
            delays: Delays::new(times.delete_delay.as_millis() as i64),
        }
    }

    pub fn observe(&mut self, request: &RequestedChange, faults: &FaultLog) -> Checked {
        let name = &request.name;
        let sender = node::current();
        let party = if faults.host_keys.contains(&sender) { Party::World } else { Party::Other(sender) };
        let is_admitted = self.owners.admit(party, name, request.content.as_ref(), world().elapsed());
        ensure(is_admitted, "tier-owner", || {
            format!("{} modified {name}, but another cluster owns the store", node::name(sender))
        })?;
        if party != Party::World {
            return Ok(());
        }

        if let Some(content) = &request.content {
            return self.check_put(name, content, faults);
        }
        // A corrupted object has nothing that a restore could bring back.
        if faults.tiers.before_corruption(name).is_some() {
            return Ok(());
        }
        match self.delays.objection(name, times::fastest_clock_ms()) {
            Some(detail) => Err(Finding::new("tier-delay", detail)),
            None => Ok(()),
        }
    }

    fn check_put(&mut self, name: &str, content: &Bytes, faults: &FaultLog) -> Checked {
        if ObjectName::parse(name).is_none_or(|object| object.kind != ObjectKind::Manifest) {
            return Ok(());
        }
        let manifest =
            Manifest::decode(content).map_err(|error| Finding::new(COMPLETE, format!("{name}: {error}")))?;
        self.delays.written(&manifest, faults.any(&[FaultKind::ClockJump]));

        // No clone of this cluster ever becomes the owner, so only lost records can make its log diverge from a manifest.
        let is_explained = !is_fork(manifest.prefix.topic_id)
            || faults.may_have_dropped()
            || faults.corrupt_partitions().any(|(topic, _)| !topic.starts_with("__"));
        ensure(is_explained, COMPLETE, || {
            format!("{name} forks the remote log, although no fault lost any records")
        })
    }
}
