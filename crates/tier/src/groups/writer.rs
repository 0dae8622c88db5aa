//! The task that saves the offsets of this broker's coordinators in the store. It has no queue, and may be cancelled at any
//! point, because the next leader of a coordinator's partition lists its folder.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use norn_coordinators::groups::OFFSETS_TOPIC;
use norn_core::{
    metadata::Image,
    tier::{
        OwnerEpoch,
        api::Source,
        groups::{Ends, History, OffsetSnapshot, SNAPSHOT_BYTES_MAX, SnapshotName, groups_folder},
        restoring::OFFSETS_MARKER_LIFETIME_MS,
    },
};
use norn_env::backoff::Backoff;
use norn_env::{
    clock::{self, Duration, Instant},
    rand, task,
    watched_task::WatchedTask,
};
use norn_node::status::TierWork;
use norn_protocol::types::{LeaderEpoch, NodeId, PartitionIndex, TopicId};
use tracing::debug;

use super::{
    TierGroups,
    reader::{self, OFFSETS_AT_ONCE, STEP_TIMEOUT},
};
use crate::{
    TierContext,
    admin::has_objects,
    error::TierError,
    probe::{put_while_mounted, while_mounted},
    reporter::Reporter,
    sealed,
};

/// The time between two rounds, as a number of manifest intervals.
const ROUND_INTERVALS: u32 = 2;
/// The maximum number of rounds that a snapshot waits for a leader's high watermark.
const POSTPONED_MAX: u32 = 3;
/// The longest pause between attempts to clean a store that no topic uses, and that may be gone.
const UNUSED_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// The snapshots of one coordinator, during one leader epoch and one owner epoch.
struct Shelf {
    folder: String,
    leader_epoch: LeaderEpoch,
    owner_epoch: OwnerEpoch,
    began: Instant,
    history: History,
    /// The temporary files that interrupted puts have left behind.
    unfinished: Vec<String>,
    list_at: Instant,
    /// Whether a put that has failed, or one of a former leader, may still arrive.
    expects_late_puts: bool,
}

struct Writer<'a> {
    groups: &'a TierGroups,
    shelves: BTreeMap<PartitionIndex, Shelf>,
    postponed: u32,
    /// The topics that used the store when the `unknown` cache was last reset.
    known: BTreeSet<TopicId>,
    /// Whether a restore may need the offsets in each topic that the metadata does not have.
    unknown: BTreeMap<TopicId, bool>,
}

pub(super) async fn run(groups: &TierGroups) {
    let context = &groups.context;
    let mut images = context.controller.images();
    let has_store = images.wait_for(|image| image.tier_store().is_some());
    if task::idle(|| "a store for the offsets of groups".into(), has_store).await.is_err() {
        return;
    }

    let interval = ROUND_INTERVALS * context.manifest_interval();
    let mut reporter = Reporter::new(context, TierWork::Groups, "the offsets of groups".to_owned());
    let mut unused = Backoff::new(interval, UNUSED_PAUSE_MAX.max(interval));
    let mut writer = Writer {
        groups,
        shelves: BTreeMap::new(),
        postponed: 0,
        known: BTreeSet::new(),
        unknown: BTreeMap::new(),
    };
    let mut clean_at = clock::now();
    let watched_task = WatchedTask::new("group snapshots");
    loop {
        watched_task.due_in(interval);
        task::idle(|| "the next snapshot of groups' offsets".into(), clock::idle_for(interval)).await;
        let is_used = context.controller.image().uses_store();
        if !is_used && clock::now() < clean_at {
            continue;
        }
        match Box::pin(writer.round()).await {
            Ok(()) => reporter.succeeded(),
            Err(error) if is_used => reporter.failed(error).await,
            Err(error) => {
                debug!("the offsets of groups may be left behind in the unused remote storage: {error}");
                reporter.succeeded();
                clean_at = clock::now() + unused.next_pause();
            }
        }
    }
}

impl Writer<'_> {
    async fn round(&mut self) -> Result<(), TierError> {
        let context = &*self.groups.context;
        let image = context.controller.image();
        let Some(store) = image.tier_store().filter(|store| !store.is_superseded) else { return Ok(()) };
        let folder = groups_folder(&context.cluster, store.id);
        follow(&mut self.shelves, &image, context.controller.node(), &folder);
        if self.shelves.is_empty() || (image.uses_store() && !context.may_change()) {
            return Ok(());
        }

        for shelf in self.shelves.values_mut() {
            if shelf.list_at <= clock::now() {
                shelf.list(context).await?;
                self.unknown.clear();
            }
        }
        // A full store accepts no new snapshot, but the old ones must still be deleted.
        let put = self.put_changed(&image).await;
        self.prune().await.and(put)
    }

    async fn put_changed(&mut self, image: &Arc<Image>) -> Result<(), TierError> {
        let context = &*self.groups.context;
        let tiers = reader::tiered_ends(image);
        if tiers.is_empty() {
            return Ok(());
        }

        let mut outcome = Ok(());
        let mut changed = vec![];
        for (index, shelf) in &mut self.shelves {
            // A coordinator that is loading or stopping is handled in a later round, or by another broker.
            let Ok(coordinator) = self.groups.coordinators.at(*index) else { continue };
            let Ok(reading) = reader::offsets(context, coordinator, image).await else { continue };
            if reading.is_full() {
                outcome = Err(TierError::TooManyOffsets(index.0));
            }
            let snapshot = reading.snapshot;
            if task::compute(snapshot.offsets.len() > OFFSETS_AT_ONCE, || {
                shelf.history.lacks(&snapshot, &tiers)
            }) {
                changed.push((*index, shelf, snapshot));
            }
        }
        if changed.is_empty() {
            return outcome;
        }

        // The deletion of a topic removes its offsets, and a snapshot must not say that it had none.
        let image = context.controller.current_image(clock::now() + STEP_TIMEOUT).await?;
        let (ends, is_complete) = reader::high_watermarks(context, &image, &tiers).await;
        if !is_complete && self.postponed < POSTPONED_MAX {
            self.postponed += 1;
            return outcome;
        }
        self.postponed = 0;

        let ends = Arc::new(ends);
        for (index, shelf, mut snapshot) in changed {
            let partition = image.topic_by_name(OFFSETS_TOPIC).and_then(|topic| topic.partition(index));
            if partition.is_some_and(|partition| partition.leader_epoch == shelf.leader_epoch) {
                snapshot.offsets.retain(|stored| ends.contains_key(&stored.topic));
                snapshot.ends = ends.clone();
                snapshot.taken_ms = clock::wall_ms();
                shelf.put(context, &snapshot).await?;
            }
        }
        outcome
    }

    async fn prune(&mut self) -> Result<(), TierError> {
        let context = &*self.groups.context;
        let image = context.controller.image();
        let tiers = reader::tiered_ends(&image);
        let restorable = self.restorable(&image).await?;
        for shelf in self.shelves.values_mut() {
            if !shelf.history.is_empty() || !shelf.unfinished.is_empty() {
                shelf.prune(context, &image, &tiers, &restorable).await?;
            }
        }
        Ok(())
    }

    /// Returns the topics in the snapshots whose records can still be restored.
    async fn restorable(&mut self, image: &Image) -> Result<BTreeSet<TopicId>, TierError> {
        let mut known: BTreeSet<_> = image.deleted_tiers().collect();
        known.extend(image.topics().filter(|topic| topic.uses_store()).map(|topic| topic.id));
        if self.known != known {
            self.known = known;
            self.unknown.clear();
        }

        let topics: BTreeSet<_> = self.shelves.values().flat_map(|shelf| shelf.history.topics()).collect();
        let mut restorable = BTreeSet::new();
        for topic in topics {
            let is_needed = if self.known.contains(&topic) {
                !image.is_deleted_tier(topic) || image.tier_purged_ms(topic).is_none()
            } else if let Some(is_needed) = self.unknown.get(&topic) {
                *is_needed
            } else {
                let context = &*self.groups.context;
                let is_needed = while_mounted(context, is_in_store(context, topic)).await?;
                self.unknown.insert(topic, is_needed);
                is_needed
            };
            if is_needed {
                restorable.insert(topic);
            }
        }
        Ok(restorable)
    }
}

/// Keeps one `Shelf` of snapshots for each coordinator that `node` leads.
fn follow(shelves: &mut BTreeMap<PartitionIndex, Shelf>, image: &Image, node: NodeId, folder: &str) {
    let owner_epoch = image.tier_owner().epoch;
    let mut former = std::mem::take(shelves);
    let Some(topic) = image.topic_by_name(OFFSETS_TOPIC) else { return };
    for (index, partition) in topic.partitions() {
        if partition.leader != Some(node) {
            continue;
        }
        let leader_epoch = partition.leader_epoch;
        let is_current =
            |shelf: &Shelf| shelf.leader_epoch == leader_epoch && shelf.owner_epoch == owner_epoch;
        let shelf = former.remove(&index).filter(is_current).unwrap_or_else(|| Shelf {
            folder: format!("{folder}/{index}"),
            leader_epoch,
            owner_epoch,
            began: clock::now(),
            history: History::default(),
            unfinished: vec![],
            list_at: clock::now(),
            expects_late_puts: true,
        });
        shelves.insert(index, shelf);
    }
}

/// Whether a topic that the metadata has lost can be restored, or was restored just now.
async fn is_in_store(context: &TierContext, topic_id: TopicId) -> Result<bool, TierError> {
    let source = Source { cluster: context.cluster.to_string(), topic_id };
    if !has_objects(&context.store, &source).await? {
        return Ok(false);
    }
    let taken = sealed::taken(&context.store, &source).await?;
    Ok(taken.is_none_or(|taken| clock::wall_ms().saturating_sub(taken.at_ms) <= OFFSETS_MARKER_LIFETIME_MS))
}

impl Shelf {
    /// Lists the store, and updates the history of snapshots to match.
    async fn list(&mut self, context: &TierContext) -> Result<(), TierError> {
        let store = &context.store;
        let folder = &self.folder;
        let mut listed = while_mounted(context, store.list(folder)).await?;
        let names: BTreeSet<_> = listed.iter().filter_map(|name| SnapshotName::parse(folder, name)).collect();
        self.history.retain(|name| names.contains(name));
        for name in names {
            if self.history.contains(name) {
                continue;
            }
            let object = name.within(folder);
            let read = sealed::read(store, &object, SNAPSHOT_BYTES_MAX, OffsetSnapshot::decode);
            match while_mounted(context, read).await {
                Ok(Some(snapshot)) => self.history.add(name, &snapshot),
                Ok(None) => {}
                // No topic needs an empty snapshot, so this one is replaced.
                Err(error) if error.is_lost_object() => self.history.add(name, &OffsetSnapshot::default()),
                Err(error) => return Err(error),
            }
        }

        listed.retain(|name| {
            name.split_once('#').is_some_and(|(put, _)| SnapshotName::parse(folder, put).is_some())
        });
        self.unfinished = listed;
        let settings = &context.settings;
        let pause = if self.expects_late_puts { settings.deletion_grace } else { settings.sweep_interval };
        self.list_at = clock::now() + pause.min(settings.sweep_interval);
        self.expects_late_puts = false;
        Ok(())
    }

    async fn put(&mut self, context: &TierContext, snapshot: &OffsetSnapshot) -> Result<(), TierError> {
        let is_long = snapshot.offsets.len() > OFFSETS_AT_ONCE;
        let bytes = task::compute(is_long, || snapshot.encode());
        debug_assert_eq!(
            OffsetSnapshot::decode(&bytes).as_ref(),
            Ok(snapshot),
            "a snapshot must decode to the value that was encoded"
        );
        let name = self.history.next_name(self.owner_epoch.number, rand::u64());
        context.confirm_owner().await?;
        if let Err(error) = put_while_mounted(context, &name.within(&self.folder), vec![bytes]).await {
            self.list_at = clock::now();
            self.expects_late_puts = true;
            return Err(error);
        }
        task::compute(is_long, || self.history.add(name, snapshot));
        Ok(())
    }

    async fn prune(
        &mut self,
        context: &TierContext,
        image: &Image,
        tiers: &Ends,
        restorable: &BTreeSet<TopicId>,
    ) -> Result<(), TierError> {
        let kept_for = context.settings.delete_delay.max(context.settings.deletion_grace);
        let is_inherited = image.tier_store().is_some_and(|store| store.is_inherited);
        let keeps = is_inherited && clock::now() < self.began + kept_for;
        let obsolete =
            self.history.obsolete(tiers, restorable, if keeps { self.owner_epoch.number } else { 0 });
        let mut names = self.unfinished.clone();
        names.extend(obsolete.iter().map(|name| name.within(&self.folder)));
        if names.is_empty() {
            return Ok(());
        }

        if image.uses_store() {
            context.confirm_owner().await?;
        } else {
            context.await_owner(context.store.deadline()).await?;
        }
        if context.may_delete() {
            let store = &context.store;
            let delete = async { Ok(store.objects.delete(&names, store.deadline()).await?) };
            while_mounted(context, delete).await?;
            self.unfinished.clear();
            self.history.retain(|name| !obsolete.contains(name));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use norn_core::metadata::{Record, TierOwner};

    use super::*;
    use crate::testing::{INDEX, NODE, image_of, led_topic};

    fn image(leader_epoch: i32, owner_epoch: u64) -> Image {
        let mut records = led_topic(OFFSETS_TOPIC, LeaderEpoch(leader_epoch));
        records.push(Record::TierOwner(TierOwner {
            epoch: OwnerEpoch::new(owner_epoch, 0),
            has_yielded: false,
        }));
        image_of(records)
    }

    #[test]
    fn a_new_leader_epoch_or_owner_epoch_discards_the_known_snapshots_and_lists_the_folder() {
        norn_env::testing::run(|| async {
            for (leader_epoch, owner_epoch, is_kept) in [(1, 1, true), (2, 1, false), (1, 2, false)] {
                let mut shelves = BTreeMap::new();
                follow(&mut shelves, &image(1, 1), NODE, "groups");
                let shelf = shelves.get_mut(&INDEX).unwrap();
                let name = shelf.history.next_name(1, 0);
                shelf.history.add(name, &OffsetSnapshot::default());
                shelf.list_at += Duration::from_secs(86_400);

                follow(&mut shelves, &image(leader_epoch, owner_epoch), NODE, "groups");
                let shelf = &shelves[&INDEX];
                let case = format!("leader epoch {leader_epoch}, owner epoch {owner_epoch}");
                assert_eq!(shelf.history.contains(name), is_kept, "{case}");
                assert_eq!(shelf.list_at > clock::now(), is_kept, "{case}");
            }
        });
    }
}
