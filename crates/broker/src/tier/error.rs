//! Why a step of tiered storage has failed. Each step is tried again.

use norn_core::tier::FormatError;
use norn_env::objects::{StoreError, StoreErrorKind};
use norn_log::ReadError;
use norn_protocol::types::Offset;
use uuid::Uuid;

use crate::controller::RequestError;

#[derive(Debug, thiserror::Error)]
pub(super) enum TierError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Controller(#[from] RequestError),
    #[error("the local log cannot be read: {0}")]
    Log(#[from] ReadError),
    #[error(
        "the local records from offset {0} on are corrupt, and await their repair: all replicas must run"
    )]
    AwaitsRepair(Offset),
    #[error("{name} is corrupt: {cause}")]
    Corrupt { name: String, cause: FormatError },
    #[error("each read of {0} brings other invalid bytes: check the network to the remote storage")]
    Garbled(String),
    #[error(
        "the manifest is lost ({cause}): put it back, or give up the tiered records with \
         `norn topic trim TOPIC -p PARTITION --before {local_start}`"
    )]
    LostManifest { cause: Box<TierError>, local_start: Offset },
    #[error(
        "the remote storage has records from before a recovery, which the log does not continue: restore them into another cluster, \
         and then give them up here with `norn topic trim TOPIC -p PARTITION --before {0}`"
    )]
    OtherHistory(Offset),
    #[error(
        "a clone has tiered other records at the offsets from {first} up to {next}, and the fork with those of this cluster is purged \
         or lost: go on with that clone, or get its records with `norn tier restore TOPIC --as NAME` and then delete the topic"
    )]
    Diverged { first: Offset, next: Offset },
    #[error(
        "{0} has objects that this cluster does not know, as after a start from an older backup, and tiering would delete them: \
         restore them into a new cluster with `norn tier restore`, or delete that folder if nobody needs it"
    )]
    UnknownObjects(String),
    #[error(
        "{location} is nearly full, and copies must leave {kept} bytes free (derived from log.dir.min.free.bytes): add space, \
         or lower retention.ms or retention.bytes of tiered topics and run `norn tier purge`"
    )]
    Full { location: String, kept: u64 },
    #[error(
        "{name} is missing or corrupt, and the disks cannot provide the offsets from {first} up to {next}: put it back, or give up \
         all records up to there with `norn topic trim TOPIC -p PARTITION --before {next}`"
    )]
    LostRecords { name: String, first: Offset, next: Offset },
    #[error("{0} is missing or corrupt right after its put: check the remote storage")]
    NotKept(String),
    #[error(
        "{0} is missing or corrupt, so the disks keep its records: put it back, or run `norn cluster upgrade`, after which they are \
         uploaded again"
    )]
    Unrepaired(String),
    #[error(
        "a restore has taken the topic's objects over, so this cluster neither uploads nor deletes its records: copy out what you need \
         with a consumer, and delete the topic here, which leaves the objects to their new owner"
    )]
    Taken,
    #[error(
        "the partition rejects records until its topic has the longer retention of its newest manifest ({cause}): set that with \
         `norn topic config TOPIC {settings}`"
    )]
    ShorterRetention { settings: String, cause: RequestError },
    #[error(
        "the original of this cluster wrote {0} after the backup, and a restore would take it for the newest manifest: copy its \
         records out of a restore without --take-over if you need them, and then delete it"
    )]
    ForeignManifest(String),
    #[error(
        "{0} is corrupt, and may list records that this cluster does not know: put it back, or delete it to give those records up"
    )]
    CorruptNewest(String),
    #[error("the controller has not accepted the partition's manifest")]
    Rejected,
    #[error("the partition does not answer as its leader: if this lasts, check its disk")]
    PartitionUnavailable,
    #[error(
        "idempotent producers are rejected until the leader has read their states from the remote storage ({0}). If the tiered \
         records are lost for good, give them up with `norn topic trim`"
    )]
    AwaitsProducers(Box<TierError>),
    #[error(
        "{location} lacks this cluster's marker {marker}: remote.log.storage.url must name the same store on all brokers, and a \
         directory must be shared between them. If this is the right store, `norn tier reclaim` puts the marker back"
    )]
    OtherStore { location: String, marker: String },
    #[error(
        "{location} lacks this cluster's marker, and formerly tiered topics still await their deletion from the store that has it: \
         mount that store, or correct remote.log.storage.url. To give it up for good with its objects, create {marker} with the \
         text {id} in the new one"
    )]
    PendingDeletions { location: String, marker: String, id: Uuid },
    #[error(
        "this cluster was started from a backup or recovered, so it only reads {0} while its original may use that. It takes the \
         store over after ten times remote.log.manager.task.interval.ms without a sign of the original. If both have run side by \
         side, or if its brokers have other addresses than the last owner's, that also needs `norn tier reclaim`"
    )]
    Superseded(String),
    #[error(
        "another cluster has taken topics of this one over, so this cluster changes nothing in {0}. Stop it, or let it go on with its \
         other topics by `norn tier reclaim`, which needs feature level 7"
    )]
    Closed(String),
    #[error(
        "{0} has no conditional puts, so it cannot keep two clones of a cluster apart, and nothing is deleted there: update the store, \
         or set remote.log.delete.unfenced.enable=true"
    )]
    Unfenced(String),
    #[error(
        "uploads and deletions wait, since a process from before this start still renews its lease in {0}: reconnect or stop the \
         brokers that reach no controller, and stop any clone of this cluster"
    )]
    Leased(String),
    #[error(
        "uploads, retention, trims and purges wait until the leases from before this start have fallen silent in {0}. After a crash \
         of all brokers, that takes twelve times remote.log.manager.task.interval.ms (six minutes by default), and each further \
         start of all brokers begins the wait again"
    )]
    AwaitsSilence(String),
    #[error(
        "this cluster may be a clone, since its brokers advertise other addresses than the last owner of {0}, so it neither uploads \
         nor deletes there. If this is no drill and the original will not return, confirm that with `norn tier reclaim`"
    )]
    Moved(String),
    #[error(
        "uploads and deletions wait, since a clone of this cluster also waits to own {0}: stop one of the two, and the other goes on \
         after ten times remote.log.manager.task.interval.ms"
    )]
    Contested(String),
    #[error(
        "the remote storage does not accept this cluster's owner epoch, so the cluster only deletes there. If the store is full, \
         trim or delete topics and run `norn tier purge`: {0}"
    )]
    Provisional(Box<TierError>),
    #[error(
        "{location} lacks this cluster's marker and its manifests: mount the store, or correct remote.log.storage.url. If both are \
         right, or the objects are lost for good, create {marker} with the text {id}"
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
