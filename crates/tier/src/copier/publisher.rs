//! Puts and commits a partition's next manifest.

use norn_core::{
    metadata::{ConfigLayers, ConfigMap, Tier},
    tier::{Description, Manifest, Revision, TierChange},
};
use norn_env::{clock, rand, task};
use tracing::debug;

use super::{draft::Draft, invariants};
use crate::{
    error::TierError,
    led::{LedPartition, Snapshot, spans_from},
    producers::states_at,
    store::{is_long, put_manifest},
};

#[derive(Default)]
pub(super) struct Publisher {
    inherited: Option<Inherited>,
    last_commit: invariants::LastCommit,
}

/// The cached defaults that result from these settings. Resolving them costs more than the rest of a check of an idle
/// partition.
struct Inherited {
    broker: ConfigMap,
    cluster: ConfigMap,
    /// The settings of the file that other brokers overrule.
    overruled: Option<Vec<(&'static str, String)>>,
    defaults: ConfigMap,
}

impl Publisher {
    /// Commits the next manifest if it would differ from the last one. Returns whether it committed one.
    pub async fn step(&mut self, draft: &mut Draft<'_>) -> Result<bool, TierError> {
        let led = draft.led;
        if self.due(draft).is_none() {
            return Ok(false);
        }
        let _permit = led.context.permits.acquire(1).await;
        let Some((snapshot, description)) = self.due(draft) else { return Ok(false) };
        let tier = snapshot.tier;
        let base = draft.manifest(&snapshot).await?;
        let log = &snapshot.view.log;
        let Some(mut revision) =
            Revision::begin(&base, &draft.uploads, &draft.base.amendments, &tier, log.start)
        else {
            return Ok(false);
        };
        let local = spans_from(log, revision.end()).await;
        revision.expire(snapshot.total, local, snapshot.view.high_watermark, clock::wall_ms());
        drop(snapshot);

        let id = match draft.base.rival {
            Some(rival) => draft.uploads.id_above(rival, rand::u64()),
            None => draft.next_id(),
        };
        let (mut next, names) =
            task::compute(is_long(&base), || revision.finish(id, description, &led.delay(&tier)));
        next.extension.producers = states_at(led, &base, next.end).await?;

        let put = put_manifest(&led.context, &next).await;
        draft.base.is_blocked = put.is_err();
        put.inspect_err(|_| draft.needs_listing = true)?;
        norn_env::sometimes!("tier manifest put");
        if !commit(led, &tier, &next).await {
            draft.needs_listing = true;
            // A rejection that is caused by a new leader, a new setting or the commit of a restore does not count as a failure.
            let is_overtaken = led.snapshot().is_none_or(|snapshot| {
                snapshot.tier.generation != tier.generation || snapshot.tier.manifest != tier.manifest
            });
            return if is_overtaken { Ok(false) } else { Err(TierError::Rejected) };
        }

        norn_env::sometimes!("tier manifest committed");
        debug!(log = %led.name, start = %next.start, end = %next.end, "manifest committed");
        led.context.note_change();
        // Without the former manifest, only a listing shows what this one has replaced.
        draft.needs_listing |= tier.manifest != Some(base.id);
        draft.waiting.add_garbage(task::compute(is_long(&base), || base.bytes_of(&names)));
        draft.committed(&next, names);
        if cfg!(debug_assertions) {
            invariants::check_committed(draft, &mut self.last_commit);
        }
        Ok(true)
    }

    /// Permits a commit within the interval after the last one.
    pub fn waive_interval(&mut self) {
        self.last_commit = invariants::LastCommit::default();
    }

    /// Returns the partition's snapshot and description if it needs a new manifest and is allowed to write one.
    fn due(&mut self, draft: &mut Draft<'_>) -> Option<(Snapshot, Description)> {
        let snapshot = draft.owned_snapshot()?;
        let base = &draft.base;
        let summary = base.summary.as_ref()?;
        let description = self.describe(draft.led, &snapshot);
        let awaits_cut = summary.has_straddler && !base.amendments.has_replacements();
        if awaits_cut || !base.is_inspected {
            return None;
        }

        let has_changes =
            !draft.uploads.is_empty() || !base.amendments.is_empty() || snapshot.tier.is_trimmed;
        let is_outranked = base.has_orphans || base.rival.is_some();
        let is_due = has_changes || is_outranked || summary.description.as_ref() != Some(&description);
        is_due.then_some((snapshot, description))
    }

    pub fn describe(&mut self, led: &LedPartition, snapshot: &Snapshot) -> Description {
        let description = Description::of_topic(&snapshot.topic);
        let Some(store) = snapshot.image.tier_store() else { return description };

        let config = &led.context.effective_config;
        let layers = config.broker_layers(&snapshot.image);
        let overruled = config.overruled_settings(&snapshot.image);
        self.inherited.take_if(|known| {
            known.broker != *layers.broker || known.cluster != *layers.cluster || known.overruled != overruled
        });
        let inherited = self.inherited.get_or_insert_with(|| Inherited {
            broker: layers.broker.clone(),
            cluster: layers.cluster.clone(),
            overruled,
            defaults: Description::defaults(&ConfigLayers {
                file: &config.applied_file(&snapshot.image),
                ..layers
            }),
        });
        description.with_cluster(store.id, inherited.defaults.clone())
    }
}

/// Returns whether the controller has accepted the manifest.
async fn commit(led: &LedPartition, tier: &Tier, next: &Manifest) -> bool {
    if let Some(delay) = norn_env::fail_point!("tier commit is late") {
        clock::idle_for(delay).await;
    }
    let written = Tier::of(next);
    let change = if next.id.epoch > led.epoch {
        // This manifest supersedes that of a clone, and only a `Found` commit raises the leader epoch above the clone's.
        TierChange::Found { newest: written, is_continued: true }
    } else {
        TierChange::Manifest { base: tier.manifest, written }
    };
    led.commit(tier, change).await;
    led.tier().is_some_and(|tier| tier.manifest == written.manifest)
}
