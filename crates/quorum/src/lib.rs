//! Replicates commands to a state machine: Raft over the metadata WAL.
//!
//! The commands are opaque: this crate knows bytes, not topics. A proposal is answered once its command is durable
//! and applied here. The `core` decides as a pure state machine. The `driver` is the task around it, which never
//! waits for the disk. The `writer` task owns the WAL, and a `snapshot` is written by a task of its own.
//! `transport` is the interface to other nodes. The `node` crate has the connections.
//!
//! Only the API in docs/embedding.md is stable. Any version may change or remove the other public items.

pub mod bootstrap;
mod config;
mod core;
mod driver;
mod error;
mod handle;
#[cfg(test)]
mod histories;
mod members;
mod observation;
mod opened;
pub mod promise;
mod record;
pub mod recovery;
mod replay;
mod replicated;
mod snapshot;
mod startup;
mod storage;
mod stored;
mod synced_end;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_losses;
#[cfg(test)]
mod tests_peers;
mod transport;
mod writer;

pub use config::QuorumConfig;
pub use error::{Fatal, ProposeError, QuorumError, ReadError};
pub use handle::{Quorum, Status};
pub use members::{Address, Admission, Change, InitialVoters, Member, Members, Refusal};
pub use observation::Observation;
pub use opened::MetadataLog;
pub use snapshot::{ReceivedSnapshot, SnapshotFiles};
pub use stored::{StoredEntry, StoredLog};
pub use transport::{Incoming, Outgoing, PeerQueues, Peers, RaftMessage, SnapshotSend};

use bytes::Bytes;
use norn_env::disk::Disk;
use norn_env::task::Handle;

/// The state that committed commands change. It depends only on the commands and their order: not on a clock,
/// randomness or I/O.
pub trait StateMachine: Send + 'static {
    /// Applies the command at `index`. The result goes to its proposer, and may be a rejection. `Err` is for a
    /// command that this build does not know, and halts the node.
    fn apply(&mut self, index: u64, command: &[u8]) -> Result<Bytes, Fatal>;

    /// Publishes the new state. Called after the state was restored, and once after each group of commands, before
    /// their proposers get the results.
    fn publish(&mut self) {}

    /// Returns whether all nodes support member addresses and an operator's membership [`Change`]. Once true, it stays true.
    fn allows_member_changes(&self) -> bool {
        true
    }

    /// The current state in chunks of about `chunk_bytes`, from which [`StateMachine::restore_chunk`] makes an equal
    /// one. The call is cheap: another task produces and writes the chunks while commands are applied.
    fn snapshot(&self, chunk_bytes: usize) -> Box<dyn Iterator<Item = Bytes> + Send>;

    /// Takes the next chunk of a snapshot, at startup or when a leader has sent one.
    fn restore_chunk(&mut self, chunk: &[u8]) -> Result<(), Fatal>;

    /// Replaces the state by the one from the chunks, which are complete.
    fn restore_end(&mut self) -> Result<(), Fatal>;
}

/// How a quorum ended: closed by its user, or by an error that the node cannot survive.
pub type QuorumExit = Result<(), QuorumError>;

/// Opens the metadata log and starts a quorum of this node alone. The returned handle's task ends when the quorum does, and
/// the node's supervisor watches it. Dropping the handle stops the quorum at once, as a crash would.
pub async fn start(
    config: QuorumConfig,
    disk: Disk,
    machine: impl StateMachine,
) -> Result<(Quorum, Handle<QuorumExit>), QuorumError> {
    let mut log = MetadataLog::open(config, disk, machine).await?;
    log.begin_alone().await?;
    log.start(Peers::none())
}
