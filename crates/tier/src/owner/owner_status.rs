//! Tracks whether this broker may modify the store, and lets other tasks query that status.

use std::{
    collections::BTreeSet,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use bytes::Bytes;
use norn_core::{
    controller::TierRequest,
    metadata::Image,
    tier::{
        CONFIRMED_INTERVALS, FencingToken, Lease, LeaseState, OwnerEpoch, Prefix, closed_name,
        cluster_folder, marker_name, reopened_name, store_folder,
    },
};
use norn_env::{
    clock::{self, Duration, Instant},
    rand,
    sync::Mutex,
    task,
};
use norn_node::status::TierWork;
use norn_protocol::types::TopicId;
use tokio::sync::{Notify, watch};
use tracing::info;
use uuid::Uuid;

use crate::{
    TierContext,
    error::TierError,
    probe::{put_marker_back, put_while_mounted},
};

/// How long a shutdown waits for the lease to be released. If it is not released, the next startup waits until the lease has
/// gone silent.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a command keeps the ownership of a store that no topic uses. No command lasts longer.
const WANTED_FOR: Duration = Duration::from_secs(900);
/// The maximum number of committed manifests that a reclaim looks for to recognise a directory as the cluster's store.
const MANIFESTS_TRIED: usize = 100;

/// The keeper's latest confirmation that this broker acts for the owner.
#[derive(Clone, Copy)]
pub(super) struct Confirmation {
    pub epoch: OwnerEpoch,
    /// The start time of the listing on which the confirmation is based.
    pub at: Instant,
    pub may_delete: bool,
    /// Whether the store has not accepted this cluster's epoch or lease. The broker then only deletes.
    pub is_provisional: bool,
}

/// The ownership status that the keeper shares with the other tasks. No lock is held across an await.
pub(crate) struct OwnerStatus {
    /// The store and the owner epoch that were in the metadata when this process started.
    at_start: Option<(Uuid, OwnerEpoch)>,
    is_vouched: AtomicBool,
    is_used: AtomicBool,
    wanted_until: Mutex<Option<Instant>>,
    /// Makes the keeper check the store at once.
    pub changed: Notify,
    pub(super) confirmation: watch::Sender<Option<Confirmation>>,
    pub(super) taken: Mutex<BTreeSet<TopicId>>,
    /// The last lease that this process has tried to put, with its folder.
    pub(super) lease: Mutex<Option<(String, Lease)>>,
    /// Whether this broker has modified the store since it last raised the fencing token.
    pub(super) has_changed_store: AtomicBool,
    /// Whether the keeper's last check had no reason to raise the fencing token.
    pub(super) is_idle: AtomicBool,
    pub(super) is_reclaimed: AtomicBool,
}

impl OwnerStatus {
    /// Creates the status. `image` must include this process's registration, and thus everything that was committed before
    /// startup.
    pub fn new(image: &Image) -> OwnerStatus {
        OwnerStatus {
            at_start: epoch_of(image),
            is_vouched: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            wanted_until: Mutex::default(),
            changed: Notify::new(),
            confirmation: watch::Sender::new(None),
            taken: Mutex::default(),
            lease: Mutex::default(),
            has_changed_store: AtomicBool::new(false),
            is_idle: AtomicBool::new(true),
            is_reclaimed: AtomicBool::new(false),
        }
    }

    /// Whether running brokers have committed the image's owner epoch, so that no clone can be a member of it.
    pub(super) fn is_member(&self, image: &Image) -> bool {
        self.is_vouched.load(SeqCst) || epoch_of(image) != self.at_start
    }

    /// Records that a peer is a member of the owner epoch.
    pub(super) fn set_vouched(&self) {
        self.is_vouched.store(true, SeqCst);
    }

    pub fn set_used(&self, is_used: bool) {
        if self.is_used.swap(is_used, SeqCst) != is_used {
            self.changed.notify_one();
        }
    }

    /// Whether a topic or a command needs the store.
    pub(super) fn is_needed(&self) -> bool {
        self.is_used.load(SeqCst) || self.wanted_until.lock().is_some_and(|until| clock::now() < until)
    }
}

fn epoch_of(image: &Image) -> Option<(Uuid, OwnerEpoch)> {
    image.tier_store().map(|store| (store.id, image.tier_owner().epoch))
}

impl TierContext {
    /// Returns whether this broker acts for the store's owner. The result does not change while the store is down.
    pub(crate) fn may_change(&self) -> bool {
        let image = self.controller.image();
        if !self.is_verified() || image.tier_store().is_none_or(|store| store.is_superseded) {
            return false;
        }
        let confirmed = self.owner_status.confirmation.borrow().map(|confirmation| confirmation.epoch);
        confirmed == Some(image.tier_owner().epoch)
    }

    /// Returns whether this broker may also delete objects, which needs conditional puts or the operator's permission.
    pub(crate) fn may_delete(&self) -> bool {
        let is_permitted =
            self.owner_status.confirmation.borrow().is_some_and(|confirmation| confirmation.may_delete);
        self.may_change() && is_permitted
    }

    /// Fails while this broker is only the provisional owner, which must write neither records nor manifests.
    pub(crate) fn require_lease(&self) -> Result<(), TierError> {
        if self.owner_status.confirmation.borrow().is_some_and(|confirmation| confirmation.is_provisional) {
            return Err(self.not_owner());
        }
        Ok(())
    }

    /// Whether the objects of this topic belong to a topic that was restored from it.
    pub(crate) fn is_taken(&self, topic: TopicId) -> bool {
        self.owner_status.taken.lock().contains(&topic)
    }

    /// Waits for a recent listing that shows this cluster as the owner. If the broker was paused, another cluster may have
    /// become the owner since.
    pub(crate) async fn confirm_owner(&self) -> Result<(), TierError> {
        let requested_at = clock::now();
        let valid_for = CONFIRMED_INTERVALS * self.manifest_interval();
        let mut confirmations = self.owner_status.confirmation.subscribe();
        let decided =
            confirmations.wait_for(|last| last.is_none_or(|last| requested_at <= last.at + valid_for));
        let decided = clock::timeout_at(self.store.deadline(), decided);
        let is_decided = task::wait(|| "the object store to name its owner".into(), decided).await.is_ok();
        if is_decided && self.may_change() { Ok(()) } else { Err(self.not_owner()) }
    }

    /// Waits until this broker acts for the owner, even if no topic uses the store yet.
    pub(crate) async fn await_owner(&self, deadline: Instant) -> Result<(), TierError> {
        if self.controller.image().tier_store().is_some_and(|store| store.is_superseded) {
            return Err(TierError::Superseded(self.store.objects.location().to_owned()));
        }

        *self.owner_status.wanted_until.lock() = Some(clock::now() + WANTED_FOR);
        let mut confirmations = self.owner_status.confirmation.subscribe();
        loop {
            if !self.may_change() {
                self.owner_status.changed.notify_one();
            }
            while !self.may_change() {
                let changed = clock::timeout_at(deadline, confirmations.changed());
                if task::wait(|| "the ownership of the object store".into(), changed).await.is_err() {
                    return Err(self.not_owner());
                }
            }

            // A provisional owner steps down for one check before it becomes the owner.
            let confirmed = self.confirm_owner().await;
            if confirmed.is_ok() || self.may_change() {
                return confirmed;
            }
        }
    }

    fn not_owner(&self) -> TierError {
        let waiting =
            "after a crash of all brokers, this takes twelve times remote.log.manager.task.interval.ms";
        TierError::NotOwner(
            self.shared_status.tier.cause(TierWork::Check).unwrap_or_else(|| waiting.to_owned()),
        )
    }

    /// Requests a higher fencing token, so that metadata from before this change can be recognised as stale.
    pub(crate) fn note_change(&self) {
        self.owner_status.has_changed_store.store(true, SeqCst);
        // Further changes wait for the next regular check.
        if self.owner_status.is_idle.swap(false, SeqCst) {
            self.owner_status.changed.notify_one();
        }
    }

    /// Confirms that this cluster is not a recovery drill, and reopens its folder. The cluster still becomes the owner only
    /// after all other leases have gone silent.
    pub(crate) async fn reclaim(&self) -> Result<(), TierError> {
        let Some(store) = self.controller.image().tier_store() else { return Ok(()) };
        let objects = &self.store.objects;
        let location = objects.location().to_owned();
        let folder = store_folder(&self.cluster, store.id);
        let marker = marker_name(&folder);
        // A marker in an empty store would make all tiered records seem lost.
        if objects.list(&cluster_folder(&self.cluster), None, 1, self.store.deadline()).await?.is_empty() {
            return Err(TierError::EmptyStore { location, marker, id: store.id });
        }

        let names = self.store.list(&folder).await?;
        let has_marker = names.contains(&marker);
        if !has_marker {
            self.check_directory(store.id).await?;
        }
        // Only a lease could prove that this metadata is not from an old backup, so the leaders must look for newer manifests.
        let has_expired = !names.iter().any(|name| *name == marker || FencingToken::of_name(name).is_some());
        if has_expired {
            let epoch = self.controller.image().tier_owner().epoch;
            self.request(TierRequest::Resign(epoch)).await?;
        }

        if !has_marker {
            put_marker_back(self, store.id, self.check_directory(store.id)).await?;
        }
        let closed = closed_name(&folder);
        if names.contains(&closed) {
            self.store.put(&reopened_name(&folder, rand::u64()), vec![self.lease_text()]).await?;
            objects.delete(&[closed], self.store.deadline()).await?;
        }
        self.owner_status.is_reclaimed.store(true, SeqCst);
        self.owner_status.changed.notify_one();
        Ok(())
    }

    /// Fails unless a directory is closed or has a committed manifest. An unmount during a put leaves other objects in the mount point.
    async fn check_directory(&self, id: Uuid) -> Result<(), TierError> {
        let store = &self.store;
        let folder = store_folder(&self.cluster, id);
        if !store.objects.is_directory() || store.list(&folder).await?.contains(&closed_name(&folder)) {
            return Ok(());
        }

        let image = self.controller.image();
        let mut committed = vec![];
        for topic in image.topics() {
            for (index, tier) in topic.tiers() {
                let Some(manifest) = tier.manifest else { continue };
                let prefix = Prefix { cluster: self.cluster.clone(), topic_id: topic.id, partition: index.0 };
                committed.push((prefix, manifest));
            }
        }
        committed.truncate(MANIFESTS_TRIED);
        for (prefix, manifest) in committed {
            if store.newest_readable(&prefix, vec![manifest]).await?.is_some() {
                return Ok(());
            }
        }
        let location = store.objects.location().to_owned();
        Err(TierError::EmptyStore { location, marker: marker_name(&folder), id })
    }

    /// Releases the lease, which tells the next startup that this process no longer modifies the store.
    pub async fn release_lease(&self) {
        let former = self.owner_status.confirmation.send_replace(None);
        let was_owner = former.is_some_and(|confirmation| !confirmation.is_provisional);
        self.metrics.tier.owner.set(0);
        let last = self.owner_status.lease.lock().take();
        let Some((folder, mut lease)) = last else { return };
        if !was_owner {
            return;
        }

        lease.renewal += 1;
        lease.state = LeaseState::Released;
        let name = lease.name(&folder);
        let put = put_while_mounted(self, &name, vec![self.lease_text()]);
        if !matches!(clock::timeout_at(clock::now() + RELEASE_TIMEOUT, put).await, Ok(Ok(()))) {
            info!(
                "the lease on the remote storage could not be released, so uploads will be delayed after \
                 the next restart of all brokers"
            );
        }
    }

    /// Returns the content of a lease object. It is meant for people, and never parsed.
    pub(super) fn lease_text(&self) -> Bytes {
        Bytes::from(format!("broker {}\n", self.controller.node()))
    }
}
