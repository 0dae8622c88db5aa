//! Corrupts an object at the moment of its upload, before the broker can verify it. The disks still have its records, so the
//! checks tolerate no effect.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use norn_core::metadata::Image;
use norn_core::tier::{ObjectKind, ObjectName};
use norn_protocol::batch::BatchHeader;
use norn_protocol::types::PartitionIndex;

use super::store;
use crate::faults::FaultKind;
use crate::faults::store::ObjectHarm;
use crate::tape::Tape;

#[derive(Debug, Default)]
pub(super) struct StoreCorruptions {
    /// The topics whose disks keep each committed record until its local retention.
    topics: BTreeSet<String>,
    /// The corruption to apply to the next upload, and the number that selects its position.
    pub pending: Option<(ObjectHarm, u64)>,
    /// The bytes that each corrupted object should have.
    pub originals: BTreeMap<String, Bytes>,
}

impl StoreCorruptions {
    pub fn new(tape: &Tape) -> Self {
        let elects_uncleanly = tape.world.brokers.iter().any(|broker| {
            broker.config.get("unclean.leader.election.enable").is_some_and(|value| value == "true")
        });
        // Together with a corrupt object, these faults could leave no copy of a record.
        let losses =
            [FaultKind::CORRUPTIONS, &[FaultKind::LostMajority, FaultKind::UncleanElection]].concat();
        if elects_uncleanly || tape.faults.iter().any(|timed| losses.contains(&timed.fault.kind())) {
            return Self::default();
        }
        let durable = tape.clients.topics.iter().filter(|topic| topic.sync);
        Self { topics: durable.map(|topic| topic.name.clone()).collect(), ..Self::default() }
    }

    /// Applies the pending corruption, if the object that was just written is a suitable upload.
    pub fn inject(&mut self, name: &str, image: &Image) {
        if self.originals.contains_key(name) {
            return;
        }
        let Some((harm, choice)) = self.pending else { return };
        let Some(bytes) = self.upload(name, image) else { return };
        let position = (choice % bytes.len() as u64) as usize;
        match harm {
            ObjectHarm::Lost => store().remove(name),
            ObjectHarm::Shortened => store().shorten(name, position),
            ObjectHarm::Flipped => {
                let mut flipped = bytes.to_vec();
                flipped[position] ^= 1;
                store().insert(name, flipped.into());
            }
        }
        self.pending = None;
        self.originals.insert(name.to_owned(), bytes);
    }

    /// The object's bytes, if its records are not tiered yet. The disks may lack those of a merged object.
    fn upload(&self, name: &str, image: &Image) -> Option<Bytes> {
        let object = ObjectName::parse(name).filter(|object| object.kind == ObjectKind::Records)?;
        let topic = image.topic(object.prefix.topic_id).filter(|topic| topic.is_tiered())?;
        let tier = topic.tier(PartitionIndex(object.prefix.partition))?;
        let bytes = store().get(name)?;
        let is_new = BatchHeader::parse(&bytes).ok()?.base_offset >= tier.end;
        let is_repairable = self.topics.contains(&topic.name.to_string());
        (is_new && is_repairable).then_some(bytes)
    }
}
