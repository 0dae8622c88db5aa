//! The errors of tiered storage steps. Each failed step is retried.

use norn_core::tier::FormatError;
use norn_env::objects::{StoreError, StoreErrorKind};
use norn_log::ReadError;
use norn_node::controller::RequestError;
use norn_protocol::types::Offset;
use uuid::Uuid;

#[derive(Debug, thiserror::Error)]
pub(super) enum TierError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Controller(#[from] RequestError),
    #[error("the local log cannot be read: {0}")]
    Log(#[from] ReadError),
    #[error(
        "the local records from offset {0} onward are corrupt and are waiting for repair, which needs all \
         replicas to be running"
    )]
    AwaitsRepair(Offset),
    #[error("{name} is corrupt: {cause}")]
    Corrupt { name: String, cause: FormatError },
    #[error(
        "{0} failed validation with different data on each read: check the network connection to the \
         remote storage"
    )]
    Garbled(String),
    #[error(
        "the manifest is lost ({cause}): restore the object, or discard the tiered records with `norn \
         topic trim TOPIC -p PARTITION --before {local_start}`"
    )]
    LostManifest { cause: Box<TierError>, local_start: Offset },
    #[error(
        "the remote storage has records from before a recovery, and the local log does not continue from \
         them: restore them into another cluster, and then discard them here with `norn topic trim TOPIC \
         -p PARTITION --before {0}`"
    )]
    OtherHistory(Offset),
    #[error(
        "a clone has tiered other records at the offsets from {first} up to {next}, and the fork that held \
         this cluster's records is purged or lost: continue with that clone, or recover its records with \
         `norn tier restore TOPIC --as NAME` and then delete the topic"
    )]
    Diverged { first: Offset, next: Offset },
    #[error(
        "{0} has objects that this cluster does not know, for example because it was started from an older \
         backup, and tiering would delete them: restore them into a new cluster with `norn tier restore`, \
         or delete that folder if it is not needed"
    )]
    UnknownObjects(String),
    #[error(
        "{location} is nearly full, and uploads must leave {kept} bytes free (derived from \
         log.dir.min.free.bytes): add space, or lower retention.ms or retention.bytes of tiered topics and \
         run `norn tier purge`"
    )]
    Full { location: String, kept: u64 },
    #[error(
        "{name} is missing or corrupt, and the local disks cannot provide the offsets from {first} up to \
         {next}: restore the object, or discard all records before that offset with `norn topic trim TOPIC \
         -p PARTITION --before {next}`"
    )]
    LostRecords { name: String, first: Offset, next: Offset },
    #[error(
        "{0} is missing or corrupt, and a trim would also delete records that the local disks still have: \
         restore the object, or continue with only the local records by running `norn topic config TOPIC \
         remote.storage.enable=false remote.log.delete.on.disable=true`"
    )]
    LostBeforePadding(String),
    #[error("{0} is missing or corrupt immediately after its upload: check the remote storage")]
    NotKept(String),
    #[error(
        "a restore has taken the topic's objects over, so this cluster neither uploads nor deletes its \
         records: copy out what you need with a consumer, then delete the topic here; the new owner keeps \
         the objects"
    )]
    Taken,
    #[error(
        "the partition rejects records until the topic is given the longer retention that its newest \
         manifest records ({cause}): set it with `norn topic config TOPIC {settings}`"
    )]
    ShorterRetention { settings: String, cause: RequestError },
    #[error(
        "the original cluster wrote {0} after the backup was taken, and a restore would mistake it for the \
         newest manifest: if you need its records, restore without --take-over and copy them out; then \
         delete that manifest"
    )]
    ForeignManifest(String),
    #[error(
        "{0} is corrupt, and may list records that this cluster does not know: restore the object, or \
         delete it to discard those records"
    )]
    CorruptNewest(String),
    #[error("the controller has not accepted the partition's manifest")]
    Rejected,
    #[error("the partition's leader on this broker does not answer: if this persists, check its disk")]
    PartitionUnavailable,
    #[error(
        "idempotent producers are rejected until the leader has read their producer state from the remote \
         storage ({0}). If the tiered records are permanently lost, discard them with `norn topic trim`"
    )]
    AwaitsProducers(Box<TierError>),
    #[error(
        "{location} lacks this cluster's marker {marker}: remote.log.storage.url must name the same store \
         on all brokers, and a directory must be shared between them. If this is the right store, `norn \
         tier reclaim` recreates the marker"
    )]
    OtherStore { location: String, marker: String },
    #[error(
        "{location} lacks this cluster's marker, and formerly tiered topics are still waiting to be \
         deleted from the store that has the marker: mount that store, or correct remote.log.storage.url. \
         To abandon that store and its objects permanently, create {marker} with the text {id} in the new \
         store"
    )]
    PendingDeletions { location: String, marker: String, id: Uuid },
    #[error(
        "this cluster was started from a backup or recovered, so it treats {0} as read-only while the \
         original cluster may still be using it. It takes the store over after ten times \
         remote.log.manager.task.interval.ms with no activity of the original. If both clusters have run \
         at the same time, or if this cluster's broker addresses differ from the last owner's, you must \
         also run `norn tier reclaim`"
    )]
    Superseded(String),
    #[error(
        "another cluster has taken topics of this one over, so this cluster treats {0} as read-only. Stop \
         this cluster, or let it continue with its other topics by running `norn tier reclaim`"
    )]
    Closed(String),
    #[error(
        "{0} has no conditional puts, so it cannot fence one clone of a cluster from another, and nothing \
         is deleted there: upgrade the store, or set remote.log.delete.unfenced.enable=true"
    )]
    Unfenced(String),
    #[error(
        "uploads and deletions are paused, because a process from before this startup still renews its \
         lease in {0}: reconnect or stop the brokers that cannot reach a controller, and stop any clone of \
         this cluster"
    )]
    Leased(String),
    #[error(
        "uploads, retention, trims and purges wait until the leases from before this startup have fallen \
         silent in {0}, that is, are no longer renewed. After a crash of all brokers, that takes twelve \
         times remote.log.manager.task.interval.ms (six minutes by default), and each further restart of \
         all brokers restarts the wait"
    )]
    AwaitsSilence(String),
    #[error(
        "this cluster may be a clone, because its brokers advertise different addresses than the last \
         owner of {0}, so it neither uploads nor deletes there. If this is not a recovery drill and the \
         original cluster will not return, confirm that with `norn tier reclaim`"
    )]
    Moved(String),
    #[error(
        "uploads and deletions are paused, because a clone of this cluster is also waiting to take \
         ownership of {0}: stop one of the two, and the other continues after ten times \
         remote.log.manager.task.interval.ms"
    )]
    Contested(String),
    #[error(
        "the remote storage does not accept this cluster's owner epoch, so the cluster can delete objects \
         there but cannot upload. If the store is full, trim or delete topics and run `norn tier purge`: \
         {0}"
    )]
    Provisional(Box<TierError>),
    #[error(
        "{location} lacks this cluster's marker and its manifests: mount the store, or correct \
         remote.log.storage.url. If both are right, or the objects are permanently lost, create {marker} \
         with the text {id}"
    )]
    EmptyStore { location: String, marker: String, id: Uuid },
    #[error("the remote storage has not confirmed that this cluster owns it: {0}")]
    NotOwner(String),
    #[error(
        "the groups of __consumer_offsets-{0} have more than 16 MiB of offsets in tiered topics, and a restore would lack the rest: \
         delete unused groups"
    )]
    TooManyOffsets(i32),
}

impl TierError {
    /// Whether the store has answered, but lacks the object or has wrong bytes for it.
    pub fn is_lost_object(&self) -> bool {
        match self {
            TierError::Store(error) => error.kind() == StoreErrorKind::NotFound,
            other => matches!(other, TierError::Corrupt { .. }),
        }
    }
}
