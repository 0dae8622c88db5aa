//! The quorum's part in disaster recovery after the loss of a majority.
//!
//! A recovery bootstraps the quorum again: one surviving node starts a log from its state, as the only initial voter and under a
//! new id. Nodes with different initial voters reject each other, so no former voter can vote in the new quorum, whatever its
//! version. The new id contains the cluster's recovery count, which tells both sides whose log is outdated. The ids of the other
//! survivors carry the same count, so that they never join an earlier quorum.

use crate::config::QuorumConfig;
use crate::error::QuorumError;
use crate::members::Members;
use crate::record::Record;
use crate::replay::Replay;
use crate::snapshot::{self, Snapshot};
use crate::startup::{has_files, replay_error, replay_record};
use bytes::Bytes;
use norn_env::clock::{self, Duration};
use norn_env::disk::Disk;
use norn_env::{rand, task};
use norn_log::wal::{self, Wal};
use raft::eraftpb::{HardState, SnapshotMetadata};
use uuid::Uuid;

/// The marker file in a data directory's root. It holds the number of the latest recovery that this node has learned of from a peer.
const HEARD_OF: &str = ".metadata-log-outdated";
/// How long an outdated node delays its shutdown to write the marker file.
const NOTE_TIMEOUT: Duration = Duration::from_secs(5);

/// The version of UUIDs with a layout of their user's choice (RFC 9562). Those of data directories have version 4.
const CUSTOM_VERSION: u8 = 8;

/// The information that a recovery encodes in a log's id, next to the random bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lineage {
    /// The number of the recovery, from 1.
    pub recovery: u32,
    /// The number of initial voters in the cluster's first log.
    pub initial_voters: u8,
}

impl Lineage {
    /// The lineage in a log's id; `None` for the id of a log that no recovery has begun.
    pub fn of(id: Uuid) -> Option<Lineage> {
        let [a, b, c, d, initial_voters, _, version, ..] = id.into_bytes();
        (version >> 4 == CUSTOM_VERSION)
            .then_some(Lineage { recovery: u32::from_be_bytes([a, b, c, d]), initial_voters })
    }

    /// The number of the recovery that has given out this id; 0 if none has.
    pub fn recovery_of(id: Uuid) -> u32 {
        Lineage::of(id).map_or(0, |lineage| lineage.recovery)
    }

    /// A new id for a log.
    pub fn draw_id(self) -> Uuid {
        self.id(rand::uuid_bytes())
    }

    pub(crate) fn id(self, mut random: [u8; 16]) -> Uuid {
        random[..4].copy_from_slice(&self.recovery.to_be_bytes());
        random[4] = self.initial_voters;
        random[6] = (random[6] & 0x0f) | (CUSTOM_VERSION << 4);
        Uuid::from_bytes(random)
    }
}

impl Members {
    fn lineage(&self) -> Option<Lineage> {
        self.initial_voters().values().find_map(|id| Lineage::of(*id))
    }

    /// The number of the recovery that began the log; 0 for the cluster's first log.
    pub fn recovery(&self) -> u32 {
        self.lineage().map_or(0, |lineage| lineage.recovery)
    }

    /// Returns the cluster's original number of voters. A recovery does not change it, since topic defaults are derived from it.
    pub fn first_voters(&self) -> usize {
        self.lineage().map_or(self.initial_voters().len(), |lineage| lineage.initial_voters.into())
    }
}

/// Writes a log into the empty `config.dir`, durably, of which this node is the only member. It begins with a snapshot of these chunks
/// of the state machine, which follows the entry whose term and index are `last_entry`.
pub async fn begin_log(
    config: &QuorumConfig,
    disk: &Disk,
    last_entry: (u64, u64),
    chunks: impl Iterator<Item = Bytes> + Send + 'static,
) -> Result<(), QuorumError> {
    let (term, index) = last_entry;
    let members = Members::bootstrapped_with(&[(config.node_id, config.directory_id)].into());
    let mut metadata = SnapshotMetadata { index: index + 1, term: term + 1, ..SnapshotMetadata::default() };
    metadata.mut_conf_state().voters = members.raft_ids().collect();
    let hard_state = HardState { term: metadata.term, commit: metadata.index, ..HardState::default() };
    let chunks = Box::new(std::iter::once(members.encode()).chain(chunks));
    let (mut wal, _) = Wal::open(disk.clone(), &config.dir, config.wal, &mut |_| {}).await?;
    let metadata = snapshot::store(disk.clone(), config.dir.clone(), Snapshot { metadata, chunks }).await?;
    Ok(wal.append(&[Record::Local(metadata).encode(), Record::HardState(hard_state).encode()]).await?)
}

/// Completes the rename of a leader's snapshot if a crash interrupted it, as startup does. The node must not be running.
pub async fn finish_installation(disk: &Disk, dir: &str) -> Result<(), QuorumError> {
    if !has_files(disk, dir).await? {
        return Ok(());
    }
    let mut replay = Replay::default();
    let mut replayed = Ok(());
    wal::read(disk, dir, &mut |record| replay_record(&mut replay, &mut replayed, &record)).await?;
    replayed.map_err(replay_error(dir))?;
    match replay.installed() {
        Some(installed) => snapshot::promote_received(disk, dir, installed).await,
        None => Ok(()),
    }
}

/// Returns the number of the latest recovery that this data directory's node has learned of from a peer, or 0 if there is none.
pub async fn heard_of(disk: &Disk) -> u32 {
    let text = disk.read_file(HEARD_OF).await.ok().flatten().unwrap_or_default();
    String::from_utf8_lossy(&text).trim().parse().unwrap_or(0)
}

/// Fails if the node has learned that this membership predates a recovery.
pub(crate) async fn check_current(disk: &Disk, members: &Members) -> Result<(), QuorumError> {
    match heard_of(disk).await {
        recovery if recovery > members.recovery() => Err(QuorumError::Outdated { recovery }),
        _ => Ok(()),
    }
}

/// Writes the outdated-log marker, if an outdated log is why the node is stopping. Otherwise enough former voters could form
/// their old quorum again while the recovered nodes are down.
pub(crate) async fn note_end(disk: &Disk, error: &QuorumError) {
    let QuorumError::Outdated { recovery } = error else { return };
    let writing = disk.replace_file(HEARD_OF, vec![format!("{recovery}\n").into()]);
    let writing = clock::timeout_at(clock::now() + NOTE_TIMEOUT, writing);
    let written = task::wait(|| "the write of the outdated-log marker".to_owned(), writing).await;
    if !matches!(written, Ok(Ok(()))) {
        tracing::warn!(
            "could not write the marker file {HEARD_OF}, which records that `norn metadata recover` has replaced \
             this node's quorum. Do not start this node while the nodes of the new quorum are down: it could form \
             the old quorum again"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Log, soon};
    use norn_env::testing::run;

    const LINEAGE: Lineage = Lineage { recovery: 2, initial_voters: 3 };

    #[test]
    fn a_recovered_log_has_its_state_and_one_member_until_it_is_outdated_for_good() {
        run(|| async {
            let root = tempfile::tempdir().unwrap();
            let disk = Disk::open(root.path()).unwrap();
            assert_eq!(Lineage::of(Uuid::from_bytes(rand::uuid_bytes())), None);
            let config = QuorumConfig { had_log: true, ..QuorumConfig::new(5, LINEAGE.draw_id()) };
            begin_log(&config, &disk, (7, 40), [Bytes::from("kept")].into_iter()).await.unwrap();

            let log = Log::default();
            let (quorum, task) = crate::start(config.clone(), disk.clone(), log.clone()).await.unwrap();
            quorum.read(soon()).await.unwrap();
            let members = quorum.members().borrow().clone();
            assert_eq!(log.commands(), [b"kept"]);
            assert_eq!((members.raft_ids().count(), members.voting_nodes()), (1, [5].into()));
            assert_eq!((members.recovery(), members.first_voters()), (2, 3));
            task.abort();
            assert!(task.await.is_err());

            note_end(&disk, &QuorumError::Outdated { recovery: 2 }).await;
            check_current(&disk, &members).await.unwrap();
            note_end(&disk, &QuorumError::Outdated { recovery: 3 }).await;
            let refused = crate::start(config, disk, Log::default()).await.err().unwrap();
            assert!(matches!(refused, QuorumError::Outdated { recovery: 3 }), "{refused}");
        });
    }
}
