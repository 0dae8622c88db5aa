//! Checks each put and deletion at the moment at which a node sends it: its sender, its time and its format.

use bytes::Bytes;
use norn_core::metadata::{FeatureLevel, Image};
use norn_core::tier::{is_fork, Claim, Lease, Manifest, ObjectKind, ObjectName};
use norn_env::sim::objects::RequestedChange;
use norn_env::sim::{node, world};

use super::delay::Delays;
use super::owner::{Owners, Party};
use super::{may_have_lost_records, COMPLETE};
use crate::faults::injector::FaultLog;
use crate::invariants::{ensure, Checked};
use crate::report::Finding;
use crate::world::tier::times::{self, Times};
use crate::world::BrokerHost;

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

    pub fn observe(&mut self, request: &RequestedChange, image: &Image, faults: &FaultLog) -> Checked {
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
            return self.check_put(name, content, image, faults);
        }
        // A damaged object has nothing that a restore could bring back.
        if faults.tiers.before_damage(name).is_some() {
            return Ok(());
        }
        match self.delays.objection(name, times::fastest_clock_ms()) {
            Some(detail) => Err(Finding::new("tier-delay", detail)),
            None => Ok(()),
        }
    }

    fn check_put(&mut self, name: &str, content: &Bytes, image: &Image, faults: &FaultLog) -> Checked {
        let is_allowed = image.has_level(FeatureLevel::GUARDED_STORE) || is_of_level_6(name, content);
        ensure(is_allowed, "feature-level", || {
            format!("{name} has a format that feature level {} does not support", image.feature_level())
        })?;

        if ObjectName::parse(name).is_none_or(|object| object.kind != ObjectKind::Manifest) {
            return Ok(());
        }
        let manifest =
            Manifest::decode(content).map_err(|error| Finding::new(COMPLETE, format!("{name}: {error}")))?;
        self.delays.written(&manifest, faults.any(&["clock-jump"]));

        // No clone of this cluster ever becomes the owner, so only lost records can make its log diverge from a manifest.
        let is_explained = !is_fork(manifest.prefix.topic_id)
            || may_have_lost_records(faults, |topic, _| !topic.starts_with("__"));
        ensure(is_explained, COMPLETE, || {
            format!("{name} forks the remote log, although no fault lost any records")
        })
    }
}

/// Whether a build of feature level 6 writes such objects.
fn is_of_level_6(name: &str, content: &[u8]) -> bool {
    if ObjectName::parse(name).is_some() {
        return format_version(content) == Some(1);
    }
    name.ends_with("/marker") || (Claim::of_name(name).is_some() && Lease::of_name(name).is_none())
}

/// The version of the manifest or footer with which these bytes end: magic, version, fields, length, checksum.
fn format_version(content: &[u8]) -> Option<u16> {
    let (covered, _checksum) = content.split_last_chunk::<4>()?;
    let len = u32::from_be_bytes(*covered.last_chunk::<4>()?);
    let start = content.len().checked_sub(len as usize)?;
    let (_magic, rest) = content[start..].split_first_chunk::<4>()?;
    Some(u16::from_be_bytes(*rest.first_chunk::<2>()?))
}
