//! `tier-delay`: a committed object is deleted only `remote.log.delete.delay.ms` after a manifest
//! listed it as deleted. Nobody purges the topics of the world's own cluster, so nothing shortens that delay.

use std::collections::BTreeMap;

use norn_core::tier::Manifest;

/// The known times of a committed object, in Unix ms.
struct Committed {
    /// The slowest clock of a broker at the commit.
    since_ms: i64,
    /// The earliest time that a manifest gives for its deletion.
    dropped_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Delays {
    delay_ms: i64,
    objects: BTreeMap<String, Committed>,
}

impl Delays {
    pub fn new(delay_ms: i64) -> Self {
        Self { delay_ms, objects: BTreeMap::new() }
    }

    pub fn committed(&mut self, manifest: &Manifest, slowest_clock_ms: i64) {
        if self.delay_ms == 0 {
            return;
        }
        for entry in &manifest.objects {
            let committed = Committed { since_ms: slowest_clock_ms, dropped_ms: None };
            self.objects.entry(manifest.name_of(entry)).or_insert(committed);
        }
    }

    /// Records a manifest that a broker is uploading. Unless a clock has jumped, its deletion times cannot precede the commit.
    pub fn written(&mut self, manifest: &Manifest, has_clock_jumped: bool) {
        let extension = &manifest.extension;
        let mut listed: Vec<_> =
            extension.dropped.iter().map(|dropped| (dropped.object, dropped.at_ms)).collect();
        if let Some(deleted_ms) = extension.deleted_ms {
            listed.extend(manifest.objects.iter().map(|entry| (*entry, deleted_ms)));
            // The tombstone's time applies to the whole folder, even if a faster clock timestamped an earlier deletion.
            listed.extend(extension.dropped.iter().map(|dropped| (dropped.object, deleted_ms)));
        }

        for (entry, stated_ms) in listed {
            let Some(object) = self.objects.get_mut(&manifest.name_of(&entry)) else { continue };
            let at_ms = if has_clock_jumped { stated_ms } else { stated_ms.max(object.since_ms) };
            object.dropped_ms = Some(object.dropped_ms.map_or(at_ms, |known| known.min(at_ms)));
        }
    }

    /// Returns the reason why the object must not be deleted yet, if there is one.
    pub fn objection(&self, name: &str, fastest_clock_ms: i64) -> Option<String> {
        let Some(dropped_ms) = self.objects.get(name)?.dropped_ms else {
            return Some(format!("{name} was deleted, but no manifest listed it as pending deletion"));
        };
        let waited_ms = fastest_clock_ms - dropped_ms;
        let delay_ms = self.delay_ms;
        (waited_ms < delay_ms).then(|| {
            format!("{name} was deleted after {waited_ms} ms, but the deletion delay is {delay_ms} ms")
        })
    }
}
