//! Remembers promoted topics below feature level 7, where the metadata forgets a promotion when its topic is deleted. Each
//! broker does so until it stops, since any may become the supervisor.

use std::collections::{BTreeMap, BTreeSet};

use norn_core::metadata::{FeatureLevel, Image, ImageDelta};
use norn_env::sync::Mutex;
use uuid::Uuid;

/// The names of the promoted topics, by the ids of their mirrors. Never locked across an await.
#[derive(Default)]
pub(super) struct PromotedNames(Mutex<BTreeMap<Uuid, BTreeSet<String>>>);

impl PromotedNames {
    /// Updates the names for a change from one image to a later one. At level 7, only the supervisor keeps names, until it has
    /// stored them.
    pub fn observe(&self, before: &Image, after: &Image, is_supervisor: bool) {
        let mut all = self.0.lock();
        all.retain(|id, _| after.mirrors().any(|mirror| mirror.id == *id));
        let has_notes = after.has_level(FeatureLevel::CHECKED_MIRRORS);
        if has_notes && !is_supervisor {
            all.clear();
        }
        if has_notes || after.mirrors().next().is_none() {
            return;
        }

        for changed in ImageDelta::between(before, after).changed {
            let topic = changed.topic;
            let Some(mirror) = topic.origin().and_then(|origin| after.mirror(&origin.mirror)) else {
                continue;
            };
            let names = all.entry(mirror.id).or_default();
            if topic.mirrored().is_none() {
                names.insert(topic.name.to_string());
            } else {
                names.remove(&*topic.name);
            }
        }
    }

    pub fn for_mirror(&self, mirror: Uuid) -> BTreeSet<String> {
        self.0.lock().get(&mirror).cloned().unwrap_or_default()
    }

    pub fn forget(&self, mirror: Uuid) {
        self.0.lock().remove(&mirror);
    }
}
