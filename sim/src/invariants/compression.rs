//! `compression`: a leader writes records only with a codec that their topic's `compression.type` has named.
//!
//! A batch may wait for any time after its recompression, so each earlier value of the setting counts too. The scenario
//! `recompression` checks that a change takes effect.

use std::collections::{BTreeMap, BTreeSet};

use norn_clients::client::{COMPRESSION_TYPE, Compression};
use norn_clients::workload::IDLE_TOPIC;
use norn_core::metadata::Image;
use norn_node::observation::{DerivedObservation, Observation};
use norn_protocol::types::TopicId;

use super::{Checked, ensure};

/// The codecs that each topic has had. `None` stands for any codec.
#[derive(Default)]
pub(super) struct CompressionCheck(BTreeMap<TopicId, BTreeSet<Option<Compression>>>);

impl CompressionCheck {
    pub fn observe(&mut self, observation: &Observation) -> Checked {
        if let Observation::Image(image) = observation {
            self.follow(image);
        }
        let Observation::Derived(log, DerivedObservation::Appends { batches, .. }) = observation else {
            return Ok(());
        };
        let Some(codecs) = self.0.get(&log.topic_id).filter(|codecs| !codecs.contains(&None)) else {
            return Ok(());
        };
        for (batch, offset) in batches.iter().filter(|(batch, _)| !batch.header.is_control()) {
            let found = Compression::of_batch(&batch.bytes);
            ensure(codecs.contains(&found), "compression", || {
                format!(
                    "{log}: offset {offset} has the codec {found:?}, but the topic has had only {codecs:?}"
                )
            })?;
        }
        Ok(())
    }

    fn follow(&mut self, image: &Image) {
        for topic in image.topics().filter(|topic| !topic.name.starts_with(IDLE_TOPIC)) {
            // A mirror keeps the batches of its source.
            let setting = if topic.origin().is_some() { None } else { topic.configs.get(COMPRESSION_TYPE) };
            let named = |value: &String| Compression::ALL.into_iter().find(|codec| codec.setting() == value);
            self.0.entry(topic.id).or_default().insert(setting.and_then(named));
        }
    }
}
