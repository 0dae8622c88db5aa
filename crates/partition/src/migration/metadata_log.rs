//! Stages the new metadata log. A single-node quorum writes it, so it is an ordinary log: the records follow the empty
//! bootstrap snapshot, which a node that joins later writes by itself.

use norn_core::metadata::{Batch, FeatureLevel, Record};
use norn_env::clock::{self, Duration};
use norn_log::dir::{OlderDir, STAGED_METADATA_DIR};
use norn_node::controller::MetadataMachine;
use norn_quorum::{Quorum, QuorumConfig};

use super::MigrationError;

/// The most records in one entry.
const ENTRY_RECORDS_MAX: usize = 10_000;
/// The most bytes in one entry, unless a single record is longer. One message to another node carries this much.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// The timeout of the election, of one entry, and of the quorum's shutdown. Each takes a few fsyncs.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// Writes a metadata log with these records, durably.
pub(super) async fn stage(dir: &OlderDir, records: &[Record]) -> Result<(), MigrationError> {
    let disk = dir.disk();
    let meta = dir.meta();
    let mut config = QuorumConfig::new(meta.node_id as u64, meta.quorum_id());
    config.dir = STAGED_METADATA_DIR.to_owned();
    let (machine, _published) = MetadataMachine::new(FeatureLevel::FIRST);
    let started = norn_quorum::start(config, disk.clone(), machine).await;
    let (quorum, task) = started.map_err(|error| MigrationError::stopped(disk, error))?;
    let written = write(&quorum, records).await;
    let closed = async {
        quorum.close().await;
        task.await
    };

    // The error that stopped the quorum is more informative than the error of a proposal.
    match clock::timeout_at(clock::now() + STEP_TIMEOUT, closed).await {
        Ok(Ok(Ok(()))) => written.map_err(|cause| MigrationError::stopped(disk, cause)),
        Ok(Ok(Err(error))) => Err(MigrationError::stopped(disk, error)),
        _ => Err(MigrationError::stopped(disk, "the new metadata log could not be closed")),
    }
}

async fn write(quorum: &Quorum, mut records: &[Record]) -> Result<(), String> {
    let mut status = quorum.status();
    let elected = async { status.wait_for(|status| status.leader.is_some()).await.is_ok() };
    let deadline = clock::now() + STEP_TIMEOUT;
    let has_leader = matches!(clock::timeout_at(deadline, elected).await, Ok(true));
    if !has_leader {
        return Err("the new metadata log has no leader".to_owned());
    }

    let mut count = ENTRY_RECORDS_MAX;
    while !records.is_empty() {
        let (first, rest) = records.split_at(count.min(records.len()));
        let entry = Batch { records: first.to_vec() }.encode();
        if entry.len() > ENTRY_BYTES_MAX && first.len() > 1 {
            count = first.len() / 2;
            continue;
        }
        quorum.propose(entry, clock::now() + STEP_TIMEOUT).await.map_err(|error| error.to_string())?;
        records = rest;
        count = ENTRY_RECORDS_MAX.min(2 * count);
    }
    Ok(())
}
